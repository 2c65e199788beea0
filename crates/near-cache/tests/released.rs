//! Every public item that a release of this crate has offered, with its signature. What would break a user's build
//! breaks that of this file: another type or bound, a lost trait, a new field of a literal, a new variant in a match.
//! Add to it at a release; never change what it has.
//!
//! One function per module. The compiler is the test: nothing here is run. `_` stands for a type that users cannot name.

#![allow(dead_code, clippy::type_complexity)]

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::ops::{Deref, DerefMut};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use slotcast_near_cache::{
    batch, builder, cache, changes, content, error, events, failure, l1, loading, options, policy, positions,
    recovering, recovery, scope, told, write_behind,
};
use slotcast_wire::invalidation::Push;
use slotcast_wire::position::Position;

/// The type implements each of the traits.
macro_rules! implements {
    ($type:ty: $($bound:path),+) => {$({
        fn check<T: $bound>() {}
        check::<$type>();
    })+};
}

/// The struct has exactly these fields, so users can write it as a literal.
macro_rules! literal {
    ($type:ident: $($(#[$when:meta])? $field:ident: $of:ty),+) => {
        let _ = |$($(#[$when])? $field: $of),+| $type { $($(#[$when])? $field),+ };
    };
}

/// The struct has these public fields, and may have others.
macro_rules! fields {
    ($type:ty: $($field:ident: $of:ty),+) => {
        $(let _ = |it: &$type| is::<*const $of>(&raw const it.$field);)+
    };
}

trait Threadsafe {}
impl<T: Send + Sync + Unpin> Threadsafe for T {}

/// Has all auto traits.
trait Plain {}
impl<T: Threadsafe + UnwindSafe + RefUnwindSafe> Plain for T {}

fn is<T>(_: T) {}

fn sendable<T>(_: impl Future<Output = T> + Send) {}

fn batch() {
    use slotcast_near_cache::batch::*;

    implements!(Batch: Clone, Debug, Threadsafe);
    fn _put<V: content::Stored>(it: &Batch, key: impl AsRef<[u8]>, value: V) -> Result<(), error::Error> {
        Batch::put::<V>(it, key, value)
    }
    fn _remove(it: &Batch, key: impl AsRef<[u8]>) -> Result<(), error::Error> {
        Batch::remove(it, key)
    }
    let _: fn(&Batch, &scope::Scope) -> Result<(), error::Error> = Batch::clear;
    fn _remove_by_tag(it: &Batch, scope: &scope::Scope, tag: impl AsRef<[u8]>) -> Result<(), error::Error> {
        Batch::remove_by_tag(it, scope, tag)
    }
    let _ = |it: &Batch| sendable::<Result<recovering::Sent, error::Error>>(Batch::send(it));
}

fn builder() {
    use slotcast_near_cache::builder::*;

    implements!(Builder: Debug, Threadsafe);
    fn _name(it: Builder, name: impl Into<String>) -> Builder {
        Builder::name(it, name)
    }
    let _: fn(Builder) -> Builder = Builder::newest_wins;
    fn _positions(it: Builder, store: impl positions::PositionStore) -> Builder {
        Builder::positions(it, store)
    }
    fn _on_first_sync<F, E>(
        it: Builder,
        hook: impl Fn(cache::NearCache) -> F + Send + Sync + 'static,
    ) -> Builder
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<content::Reason>,
    {
        Builder::on_first_sync::<F, E>(it, hook)
    }
    fn _on_cold_start<F, E>(
        it: Builder,
        hook: impl Fn(cache::NearCache) -> F + Send + Sync + 'static,
    ) -> Builder
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<content::Reason>,
    {
        Builder::on_cold_start::<F, E>(it, hook)
    }
    fn _on_change<F, E>(it: Builder, hook: impl Fn(changes::Changes) -> F + Send + Sync + 'static) -> Builder
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<content::Reason>,
    {
        Builder::on_change::<F, E>(it, hook)
    }
    let _ = |it: Builder| sendable::<Result<cache::NearCache, error::Error>>(Builder::connect(it));
}

fn cache() {
    use slotcast_near_cache::cache::*;

    implements!(Source: Copy, Debug, Eq, Plain);
    let _ = |it: Source| match it {
        Source::Near | Source::Cluster | Source::Bypass | Source::Loader | Source::Stale => {}
    };

    implements!(Stats: Copy, Debug, Default, Eq, Plain);
    literal!(Stats: hits: u64, misses: u64, bypassed: u64, coalesced: u64, stale: u64, loads: u64,
        waiting: u64, recovery: recovery::Ends, refused: u64, invalidated_keys: u64, invalidated_slots: u64,
        evicted: u64, streams: u64, shards: u64, subscriptions: u64, resumed: u64, flushed: u64,
        entries: usize, bytes: usize);

    implements!(NearCache: Clone, Debug, Threadsafe);
    let _ =
        |options: options::Options| sendable::<Result<NearCache, error::Error>>(NearCache::connect(options));
    let _: fn(options::Options) -> builder::Builder = NearCache::builder;
    async fn _connect_since(
        options: options::Options,
        since: impl IntoIterator<Item = Position>,
    ) -> Result<(NearCache, events::Listener), error::Error> {
        NearCache::connect_since(options, since).await
    }
    let _: fn(&NearCache, policy::Policy) -> NearCache = NearCache::with;
    fn _scope(it: &NearCache, name: impl AsRef<[u8]>) -> scope::Scope {
        NearCache::scope(it, name)
    }
    async fn _get_or_load<V, E, F>(
        it: &NearCache,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(loading::Load) -> F,
    ) -> Result<Option<Arc<V>>, error::Error>
    where
        V: content::Stored,
        E: Into<content::Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        NearCache::get_or_load::<V, E, F>(it, key, loader).await
    }
    async fn _read_or_load<V, E, F>(
        it: &NearCache,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(loading::Load) -> F,
    ) -> Result<(Option<Arc<V>>, Source), error::Error>
    where
        V: content::Stored,
        E: Into<content::Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        NearCache::read_or_load::<V, E, F>(it, key, loader).await
    }
    async fn _get(it: &NearCache, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, error::Error> {
        NearCache::get(it, key).await
    }
    async fn _read(it: &NearCache, key: impl AsRef<[u8]>) -> Result<(Option<Bytes>, Source), error::Error> {
        NearCache::read(it, key).await
    }
    async fn _mget<K: AsRef<[u8]>>(
        it: &NearCache,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, error::Error> {
        NearCache::mget::<K>(it, keys).await
    }
    async fn _read_many<K: AsRef<[u8]>>(
        it: &NearCache,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Option<Bytes>, Source)>, error::Error> {
        NearCache::read_many::<K>(it, keys).await
    }
    async fn _put<V: content::Stored>(
        it: &NearCache,
        key: impl AsRef<[u8]>,
        value: V,
    ) -> Result<recovering::Sent, error::Error> {
        NearCache::put::<V>(it, key, value).await
    }
    async fn _remove(it: &NearCache, key: impl AsRef<[u8]>) -> Result<recovering::Sent, error::Error> {
        NearCache::remove(it, key).await
    }
    async fn _write_through<V: content::Stored, E: Into<content::Reason>>(
        it: &NearCache,
        key: impl AsRef<[u8]>,
        value: V,
        store: impl Future<Output = Result<(), E>>,
    ) -> Result<recovering::Sent, error::Error> {
        NearCache::write_through::<V, E>(it, key, value, store).await
    }
    fn _write_behind(it: &NearCache, name: impl AsRef<[u8]>) -> write_behind::WriteBehind {
        NearCache::write_behind(it, name)
    }
    let _: fn(&NearCache) -> batch::Batch = NearCache::batch;
    async fn _set(
        it: &NearCache,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<(), error::Error> {
        NearCache::set(it, key, value, ttl).await
    }
    async fn _del(it: &NearCache, key: impl AsRef<[u8]>) -> Result<bool, error::Error> {
        NearCache::del(it, key).await
    }
    let _: fn(&NearCache) -> events::Listener = NearCache::events;
    let _: fn(&NearCache) -> failure::Failures = NearCache::failures;
    let _: fn(&NearCache) -> Stats = NearCache::stats;
    let _: fn(&NearCache) -> Option<Duration> = NearCache::verified;
    let _: fn(&NearCache) -> Vec<Position> = NearCache::cursors;
    let _ = |it: NearCache| sendable::<()>(NearCache::close(it));
}

fn changes() {
    use slotcast_near_cache::changes::*;

    implements!(Changes: Clone, Debug, Default, Eq, Plain);
    fields!(Changes: keys: BTreeSet<Bytes>, slots: BTreeSet<u16>);
    fn _contains(it: &Changes, key: impl AsRef<[u8]>) -> bool {
        Changes::contains(it, key)
    }
    let _: fn(&Changes) -> bool = Changes::is_empty;
}

fn content() {
    use slotcast_near_cache::content::*;
    let _ = |it: Reason| -> Box<dyn std::error::Error + Send + Sync> { it };

    implements!(Json<u8>: Copy, Debug, Default, Eq, Deref<Target = u8>, DerefMut, Stored, Plain);
    let _: fn(u8) -> Json<u8> = Json;

    implements!(Content: Clone, From<Bytes>, Eq, Debug, Threadsafe);
    fn _of<V: Stored>(value: V) -> Result<Content, Reason> {
        Content::of::<V>(value)
    }
    let _: fn(&Content) -> &Bytes = Content::bytes;
    fn _decoded<V: Stored>(it: &Content) -> Result<Arc<V>, Reason> {
        Content::decoded::<V>(it)
    }
    fn _is_readable<V: Stored>(content: &Content) -> bool {
        is_readable::<V>(content)
    }
}

fn error() {
    use slotcast_near_cache::error::*;

    implements!(Error: Clone, Debug, Display, std::error::Error, Eq, Threadsafe);
    let _ = |it: Error| match it {
        Error::Refused(a) => is::<String>(a),
        Error::Unserved(a) => is::<String>(a),
        Error::Uncertain(a) => is::<String>(a),
        Error::Source(a) => is::<Arc<dyn std::error::Error + Send + Sync>>(a),
        Error::Malformed(a) => is::<String>(a),
    };
    let _: fn(&Error) -> bool = Error::is_certain;
}

fn events() {
    use slotcast_near_cache::events::*;

    implements!(Event: Clone, Debug, Eq, Threadsafe);
    let _ = |it: Event| match it {
        Event::Subscribed(a) => is::<told::Subscribed>(a),
        Event::Changed { keys, to } => is::<(Arc<[Bytes]>, Position)>((keys, to)),
        Event::Dropped { slots, reason, to } => {
            is::<(Vec<(u16, u16)>, slotcast_wire::invalidation::Reason, Position)>((slots, reason, to))
        }
        Event::Breaker { shard, is_open } => is::<(Option<u32>, bool)>((shard, is_open)),
        Event::Loaded { key, is_refresh, error } => {
            is::<(Bytes, bool, Option<error::Error>)>((key, is_refresh, error))
        }
        Event::Ended { key, end } => is::<(Bytes, End)>((key, end)),
        Event::Missed(a) => is::<u64>(a),
    };

    implements!(End: Copy, Debug, Eq, Plain);
    let _ = |it: End| match it {
        End::Recovered | End::Overtaken | End::Dropped => {}
    };

    implements!(Events: Clone, Debug, Default, Threadsafe);
    let _: fn(&Events) -> Listener = Events::listen;
    let _: fn(&Events) -> bool = Events::is_heard;
    fn _tell(it: &Events, event: impl FnOnce() -> Event) {
        Events::tell(it, event)
    }
    let _: fn(&Events, &l1::L1, &Push) -> Option<Event> = Events::of;

    implements!(Listener: Debug, Plain);
    let _ = |it: &mut Listener| sendable::<Option<Event>>(Listener::next(it));
}

fn failure() {
    use slotcast_near_cache::failure::*;

    implements!(Doing: Copy, Debug, Eq, Plain);
    let _ = [
        Doing::Subscribing,
        Doing::Identifying,
        Doing::Keeping,
        Doing::Writing,
        Doing::Storing,
        Doing::Syncing,
        Doing::Saving,
    ];

    implements!(Failure: Clone, Debug, Eq, Display, Threadsafe);
    fields!(Failure: doing: Doing, key: Option<Bytes>, error: error::Error);

    implements!(Failures: Debug, Plain);
    let _ = |it: &mut Failures| sendable::<Option<Failure>>(Failures::next(it));
}

fn follow() {
    use slotcast_near_cache::follow::*;
    let _ = |it: Node| -> Arc<str> { it };

    implements!(Offer: Copy, Debug, Eq, Plain);
    literal!(Offer: lineage: u64, floor: u64);

    implements!(Act: Clone, Debug, Eq, Plain);
    let _ = |it: Act| match it {
        Act::Ask(a) => is::<Node>(a),
        Act::Subscribe(a, b) => is::<(Node, Vec<u32>)>((a, b)),
        Act::Leave(a) => is::<Node>(a),
        Act::Locate => {}
    };

    implements!(Follow: Debug, Plain);
    let _: fn(&mut Follow, &l1::L1, Duration) -> Vec<Act> = Follow::decide;
    let _: fn(&Follow) -> bool = Follow::is_calm;
    let _: fn(Duration, u64) -> Follow = Follow::new;
    let _: fn(&mut Follow, Vec<Node>, Duration) = Follow::located;
    let _: fn(&mut Follow, &Node, Option<Vec<(u32, Offer)>>, Duration) = Follow::offered;
    let _: fn(&mut Follow, u32, Duration) = Follow::heard_of;
    let _: fn(
        &mut Follow,
        &l1::L1,
        &Node,
        &[(u32, Option<told::Subscribed>)],
        Duration,
    ) -> Vec<told::Subscribed> = Follow::answered;
    let _: fn(&mut Follow, &Node, Duration) = Follow::lost;
    let _: fn(&mut Follow, &l1::L1, &Node, &Push, Duration, Duration) -> bool = Follow::take;
    fn _shards(it: &Follow) -> impl Iterator<Item = u32> {
        Follow::shards(it)
    }
    fn _followed_at<'a>(it: &'a Follow, node: &'a Node) -> impl Iterator<Item = u32> + 'a {
        Follow::followed_at(it, node)
    }
}

fn l1() {
    use slotcast_near_cache::l1::*;

    implements!(Limits: Clone, Debug, Plain);
    literal!(Limits: max_entries: usize, max_bytes: usize, max_staleness: Duration,
        prefixes: Vec<Bytes>);

    implements!(Lookup: Clone, Debug, Eq, Plain);
    let _ = |it: Lookup| match it {
        Lookup::Hit(a) => is::<Option<Bytes>>(a),
        Lookup::Miss | Lookup::Unverified => {}
    };

    implements!(Found: Clone, Debug, Eq, Threadsafe);
    literal!(Found: content: Option<content::Content>, expires_at: Option<Duration>, taken_at: Duration,
        spared_until: Duration, verified_at: Option<Duration>);

    implements!(Counters: Debug, Default, Plain);
    literal!(Counters: keys: AtomicU64, slots: AtomicU64, refused: AtomicU64, evicted: AtomicU64);

    implements!(Value: Clone, Debug, Threadsafe);
    literal!(Value: content: Option<content::Content>, stamp: Position, expires_at: Option<Duration>,
        taken_at: Duration);

    implements!(L1: Debug, Threadsafe);
    fields!(L1: counters: Counters);
    let _: fn(Limits) -> L1 = L1::new;
    let _: fn(&L1) -> usize = L1::entries;
    let _: fn(&L1) -> usize = L1::bytes;
    let _: fn(&L1, &[u8], Duration) -> Lookup = L1::lookup;
    let _: fn(&L1, &[u8], Duration) -> Option<Option<Bytes>> = L1::hit;
    let _: fn(&L1) -> u64 = L1::hits;
    let _: fn(&L1, &[u8], Duration) -> Option<Found> = L1::find;
    let _: fn(&L1, &Found, Duration) -> bool = L1::is_vouched_for;
    let _: fn(&L1, u32) -> Option<Duration> = L1::verified_at;
    let _: fn(&L1, &[u8], Value) -> bool = L1::fill;
    let _: fn(&L1, &[u8], Value) = L1::written;
    let _: fn(&L1, &[u8]) = L1::forget;
    let _: fn(&L1) -> Vec<Position> = L1::cursors;
    let _: fn(&L1, u32) -> Option<Position> = L1::cursor;
    let _: fn(&L1, &[u8]) -> Option<Position> = L1::position_of;
    let _: fn(&L1, &[u8], Position) -> bool = L1::is_told_since;
    let _: fn(&L1, &[u8]) -> u64 = L1::changed;
    let _: fn(&L1, &[u8], Duration) = L1::spare;
    let _: fn(&L1, &[u8]) -> bool = L1::covers;
    let _: fn(&L1, &[Position]) = L1::resume;
    let _: fn(&L1, &told::Subscribed) -> told::Start = L1::subscribed;
    let _: fn(&L1, u32, &[(u16, u16)]) -> Vec<(u16, u16)> = L1::not_of;
    let _: fn(&L1, &Push, Option<Duration>) -> Result<(), told::Gap> = L1::take;
    let _: fn(&L1, Position, u64, Option<Duration>) -> Result<(), told::Gap> = L1::vouched;
}

fn loading() {
    use slotcast_near_cache::loading::*;

    implements!(From: Copy, Debug, Eq, Plain);
    let _ = |it: From| match it {
        From::Here | From::Stale | From::Cluster | From::Source => {}
    };
    let _ = |it: Loaded| -> Result<(Option<content::Content>, From), error::Error> { it };
    let _ =
        |it: Work| -> Pin<Box<dyn Future<Output = Result<Option<content::Content>, error::Error>> + Send>> {
            it
        };
    let _ = |it: Readable| -> fn(&content::Content) -> bool { it };

    implements!(Load: Clone, Debug, Default, Threadsafe);
    fn _before<V: content::Stored>(it: &Load) -> Option<Arc<V>> {
        Load::before::<V>(it)
    }
    fn _unchanged<V>(it: &Load) -> Option<V> {
        Load::unchanged::<V>(it)
    }
    let _: fn(&Load, Duration) = Load::set_ttl;

    implements!(Loading: Debug, Threadsafe);
    fields!(Loading: fetching: Arc<_>, recovering: Arc<recovering::Recovering>, flights: _,
        loads: AtomicU64);
    let _: fn(Arc<recovering::Recovering>, events::Events) -> Loading = Loading::new;
    async fn _obtain(
        it: &Arc<Loading>,
        key: &[u8],
        policy: &policy::Policy,
        readable: Readable,
        work: impl FnOnce(Load) -> Work,
    ) -> Loaded {
        Loading::obtain(it, key, policy, readable, work).await
    }
}

fn options() {
    use slotcast_near_cache::options::*;

    implements!(Login: Clone, Eq, Debug, Plain);
    literal!(Login: user: String, password: String);

    implements!(Options: Clone, Debug, Threadsafe);
    #[cfg(not(feature = "tls"))]
    implements!(Options: Plain);
    literal!(Options: seeds: Vec<String>, login: Option<Login>, addresses: Vec<(String, String)>,
        max_staleness: Duration, max_entries: usize, max_bytes: usize, prefixes: Vec<Bytes>,
        heartbeat: Duration, timeout: Duration, policy: policy::Policy, recovery: recovery::Bounds,
        #[cfg(feature = "tls")] tls: Option<Arc<tokio_rustls::rustls::ClientConfig>>);
    fn _new<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Options {
        Options::new::<S>(seeds)
    }
}

fn policy() {
    use slotcast_near_cache::policy::*;

    implements!(Policy: Clone, Debug, PartialEq, Default, Plain);
    literal!(Policy: ttl: Duration, absent_ttl: Duration, jitter: f64, refresh_at: f64,
        stale_for: Duration, soft_timeout: Duration, lease: Duration, hard_timeout: Duration);
    let _: fn(&Policy, &l1::Found, Duration, Duration) -> Age = Policy::age;
    let _: fn(&Policy, Duration, f64) -> Duration = Policy::lifetime;

    implements!(Age: Copy, Debug, Eq, Plain);
    let _ = |it: Age| match it {
        Age::Fresh | Age::Due | Age::Unheard | Age::Over | Age::Tried | Age::Gone => {}
    };
    let _: fn(Age) -> bool = Age::is_stale;
}

fn positions() {
    use slotcast_near_cache::positions::*;

    implements!(PositionFile: Clone, Debug, PositionStore, Plain);
    fn _new(path: impl Into<PathBuf>) -> PositionFile {
        PositionFile::new(path)
    }
}

fn recovering() {
    use slotcast_near_cache::recovering::*;

    implements!(Sent: Copy, Debug, Eq, Plain);
    let _ = |it: Sent| match it {
        Sent::Now | Sent::Later => {}
    };

    implements!(Write: Clone, Debug, Threadsafe);
    literal!(Write: content: Option<content::Content>, lifetime: Duration, begun: Option<Begun>);

    implements!(Begun: Clone, Debug, Plain);
    literal!(Begun: version: Option<Bytes>, at: Option<Position>);

    implements!(Recovering: Debug, Threadsafe);
    fields!(Recovering: fetching: Arc<_>);
    let _: fn(Arc<_>) -> Recovering = Recovering::new;
    let _ = |it: &Recovering, key: &Bytes, write: Write| {
        sendable::<Result<Sent, error::Error>>(Recovering::bring(it, key, write))
    };
    async fn _write_through(
        it: &Recovering,
        key: &Bytes,
        value: (content::Content, Duration),
        policy: &policy::Policy,
        store: impl Future<Output = Result<(), error::Error>>,
    ) -> Result<Sent, error::Error> {
        Recovering::write_through(it, key, value, policy, store).await
    }
    let _ = |it: &Recovering, key: &Bytes| {
        sendable::<Result<(Bytes, Option<Position>), error::Error>>(Recovering::version(it, key))
    };
    let _ = |it: Arc<Recovering>| sendable::<()>(Recovering::run(it));
}

fn recovery() {
    use slotcast_near_cache::recovery::*;

    implements!(Bounds: Copy, Debug, Eq, Default, Plain);
    literal!(Bounds: max_intents: usize, max_bytes: usize, max_age: Duration);
    const _: u32 = UNKNOWN;

    implements!(Intent: Clone, Debug, Eq, Threadsafe);
    fields!(Intent: content: Option<content::Content>, expires_at: Duration, changes: u32);

    implements!(Attempt: Copy, Debug, Eq, Plain);
    let _ = |it: Attempt| match it {
        Attempt::Written | Attempt::Failed | Attempt::Overtaken | Attempt::Refused => {}
    };

    implements!(Ends: Copy, Debug, Default, Eq, Plain);
    literal!(Ends: recovered: u64, overtaken: u64, dropped: u64);

    implements!(Recovery: Debug, Default, Threadsafe);
    fields!(Recovery: ends: Ends, events: events::Events);
    let _: fn(Bounds) -> Recovery = Recovery::new;
    let _: fn(&Recovery) -> usize = Recovery::len;
    let _: fn(&Recovery) -> bool = Recovery::is_empty;
    let _: fn(
        &mut Recovery,
        &l1::L1,
        &Bytes,
        Option<content::Content>,
        (Duration, Option<Position>),
        Duration,
    ) -> Option<u64> = Recovery::intend;
    let _: fn(&mut Recovery, &Push) = Recovery::heard;
    fn _due(
        it: &mut Recovery,
        l1: &l1::L1,
        now: Duration,
        most: usize,
        admits: impl Fn(u32) -> bool,
    ) -> Vec<(Bytes, u64)> {
        Recovery::due(it, l1, now, most, admits)
    }
    let _: fn(&Recovery, &l1::L1, &Bytes, u64, Position, Duration) -> Option<Intent> = Recovery::judge;
    let _: fn(&mut Recovery, &l1::L1, &Bytes, u64, Attempt, bool) = Recovery::tried;
    let _: fn(&mut Recovery, &[u8], Duration) = Recovery::supersede;
    let _: fn(&Recovery, &[u8], Duration) -> Option<(Option<content::Content>, bool)> = Recovery::waiting;
    let _: fn(&Recovery, &[u8]) -> bool = Recovery::holds;
}

fn scope() {
    use slotcast_near_cache::scope::*;

    implements!(Scope: Clone, Debug, Threadsafe);
    async fn _key(it: &Scope, key: impl AsRef<[u8]>) -> Result<Bytes, error::Error> {
        Scope::key(it, key).await
    }
    async fn _tagged(
        it: &Scope,
        key: impl AsRef<[u8]>,
        tags: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Bytes, error::Error> {
        Scope::tagged(it, key, tags).await
    }
    async fn _remove_by_tag(it: &Scope, tag: impl AsRef<[u8]>) -> Result<recovering::Sent, error::Error> {
        Scope::remove_by_tag(it, tag).await
    }
    let _ = |it: &Scope| sendable::<Result<recovering::Sent, error::Error>>(Scope::clear(it));
}

fn told() {
    use slotcast_near_cache::told::*;

    implements!(Subscribed: Clone, Debug, Eq, Plain);
    literal!(Subscribed: start: Start, position: Position, epoch: u64, slots: Vec<(u16, u16)>);

    implements!(Start: Copy, Debug, Eq, Plain);
    let _ = |it: Start| match it {
        Start::Fresh | Start::Resumed | Start::Flush => {}
    };

    implements!(Gap: Copy, Debug, Eq, Plain);
}

fn write_behind() {
    use slotcast_near_cache::write_behind::*;

    implements!(WriteBehind: Clone, Debug, Threadsafe);
    async fn _put<V: content::Stored>(
        it: &WriteBehind,
        key: impl AsRef<[u8]>,
        value: V,
    ) -> Result<(), error::Error> {
        WriteBehind::put::<V>(it, key, value).await
    }
    async fn _remove(it: &WriteBehind, key: impl AsRef<[u8]>) -> Result<(), error::Error> {
        WriteBehind::remove(it, key).await
    }
    async fn _get_or_load<V, E, F>(
        it: &WriteBehind,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(loading::Load) -> F,
    ) -> Result<Option<Arc<V>>, error::Error>
    where
        V: content::Stored,
        E: Into<content::Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        WriteBehind::get_or_load::<V, E, F>(it, key, loader).await
    }
    fn _key(it: &WriteBehind, key: impl AsRef<[u8]>) -> Bytes {
        WriteBehind::key(it, key)
    }
    async fn _run<V, E, F>(it: &WriteBehind, store: impl Fn(Portion<V>) -> F) -> error::Error
    where
        V: content::Stored,
        F: Future<Output = Result<(), E>>,
    {
        WriteBehind::run::<V, E, F>(it, store).await
    }
    let _ = |it: Portion<u8>| -> Vec<(Bytes, Option<u8>)> { it };
}

// Whether a generic function's future is `Send` depends on its arguments, so these are also called as a user calls them.

async fn loader(_: slotcast_near_cache::loading::Load) -> Result<Option<String>, std::io::Error> {
    Ok(None)
}

async fn store() -> Result<(), slotcast_near_cache::error::Error> {
    Ok(())
}

async fn generic_cache(cache: slotcast_near_cache::cache::NearCache) {
    use slotcast_near_cache::cache::NearCache;
    use slotcast_near_cache::options::Options;
    let _ = NearCache::connect_since(Options::new(["127.0.0.1:7001"]), cache.cursors()).await;
    let _ = (cache.get("key").await, cache.read("key").await);
    let _ = (cache.mget(["key"]).await, cache.read_many(["key"]).await);
    let _ = (cache.get_or_load("key", loader).await, cache.read_or_load("key", loader).await);
    let _ = (cache.set("key", "value", None).await, cache.del("key").await);
    let _ = (cache.put("key", String::new()).await, cache.remove("key").await);
    let _ = cache.write_through("key", String::new(), store()).await;

    let scope = cache.scope("name");
    let _ = (scope.key("key").await, scope.tagged("key", ["tag"]).await, scope.remove_by_tag("tag").await);

    let behind = cache.write_behind("name");
    let _ = (behind.put("key", String::new()).await, behind.remove("key").await);
    let _ = (behind.key("key"), behind.get_or_load("key", loader).await);
    let _ = behind.run(|_: Vec<(Bytes, Option<String>)>| store()).await;
}

fn generic_content() {
    use slotcast_near_cache::content::{Content, Json, Reason, Stored, is_readable};
    /// A user's own type: a new method without a default would break it.
    struct Own;
    impl Stored for Own {
        fn encode(&self) -> Result<Bytes, Reason> {
            Ok(Bytes::new())
        }

        fn decode(_: &Bytes) -> Result<Own, Reason> {
            Ok(Own)
        }
    }
    implements!(Bytes: Stored);
    implements!(String: Stored);
    implements!(Json<u64>: Stored);
    implements!(Content: From<Bytes>);
    let _ = (Json::<u64>, Content::of::<Own>, Content::decoded::<Own>, is_readable::<Own>);
}

fn generic_events(events: slotcast_near_cache::events::Events) {
    events.tell(|| slotcast_near_cache::events::Event::Missed(1));
}

async fn generic_loading(
    loading: Arc<slotcast_near_cache::loading::Loading>,
    policy: &slotcast_near_cache::policy::Policy,
) {
    use slotcast_near_cache::loading::Load;
    let _ = (Load::before::<String>, Load::unchanged::<String>);
    let _ = loading.obtain(b"key", policy, |_| true, |_| Box::pin(async { Ok(None) })).await;
}

async fn generic_recovering(
    recovering: &slotcast_near_cache::recovering::Recovering,
    policy: &slotcast_near_cache::policy::Policy,
) {
    let value = (Bytes::new().into(), Duration::ZERO);
    let _ = recovering.write_through(&Bytes::new(), value, policy, store()).await;
}

fn generic_recovery(
    recovery: &mut slotcast_near_cache::recovery::Recovery,
    l1: &slotcast_near_cache::l1::L1,
) {
    recovery.due(l1, Duration::ZERO, 1, |_| true);
}

fn futures_are_send() {
    let _ = |cache| sendable(generic_cache(cache));
    let _ = |loading, policy| sendable(generic_loading(loading, policy));
    let _ = |recovering, policy| sendable(generic_recovering(recovering, policy));
}

fn position_store() -> Box<dyn positions::PositionStore> {
    struct Own;
    impl positions::PositionStore for Own {
        fn load(&self) -> std::io::Result<Vec<Position>> {
            Ok(Vec::new())
        }

        fn save(&self, _: &[Position]) -> std::io::Result<()> {
            Ok(())
        }
    }
    Box::new(Own)
}
