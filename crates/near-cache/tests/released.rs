//! Every public item that a release of this crate has offered. An item that is removed or renamed breaks the
//! build of this file, as it would break a user's. Add to it at a release; never take anything out.
//!
//! One function per module. The compiler is the test: nothing here is run.

#![allow(dead_code)]

use std::fmt::{Debug, Display};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

/// The type implements each of the traits.
macro_rules! implements {
    ($type:ty: $($bound:path),+) => {$({
        fn check<T: $bound>() {}
        check::<$type>();
    })+};
}

/// The struct has each of the fields, and they are public.
macro_rules! fields {
    ($type:ty: $($field:tt),+) => {
        let _ = |it: $type| {
            $(let _ = &it.$field;)+
        };
    };
}

fn cache() {
    use slotcast_near_cache::cache::{NearCache, Source, Stats};
    implements!(Source: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Source| matches!(it, Source::Near);
    let _ = |it: Source| matches!(it, Source::Cluster);
    let _ = |it: Source| matches!(it, Source::Bypass);
    let _ = |it: Source| matches!(it, Source::Loader);
    let _ = |it: Source| matches!(it, Source::Stale);
    implements!(Stats: Copy, Debug, Default, Eq, Send, Sync);
    fields!(Stats: hits, misses, bypassed, coalesced, stale, loads, waiting, recovery, refused,
        invalidated_keys, invalidated_slots, evicted, streams, shards, subscriptions, resumed, flushed,
        entries, bytes);
    implements!(NearCache: Clone, Debug, Send, Sync);
    let _ = (NearCache::connect, NearCache::with, NearCache::events, NearCache::stats, NearCache::verified);
    let _ = (NearCache::cursors, NearCache::close);
}

fn content() {
    use slotcast_near_cache::content::{Content, Json, Reason};
    let _: Option<Reason> = None;
    implements!(Json<()>: Copy, Debug, Default, Eq, Deref, DerefMut, Send, Sync);
    fields!(Json<()>: 0);
    implements!(Content: Clone, Debug, Eq, Send, Sync);
    let _ = Content::bytes;
}

fn error() {
    use slotcast_near_cache::error::Error;
    implements!(Error: Clone, Debug, Eq, Display, std::error::Error, Send, Sync);
    let _ = |it: Error| matches!(it, Error::Refused(_));
    let _ = |it: Error| matches!(it, Error::Unserved(_));
    let _ = |it: Error| matches!(it, Error::Uncertain(_));
    let _ = |it: Error| matches!(it, Error::Source(_));
    let _ = |it: Error| matches!(it, Error::Malformed(_));
    let _ = Error::is_certain;
}

fn events() {
    use slotcast_near_cache::events::{End, Event, Events, Listener};
    implements!(Event: Clone, Debug, Eq, Send, Sync);
    let _ = |it: Event| matches!(it, Event::Subscribed(_));
    let _ = |it: Event| matches!(it, Event::Changed { keys: _, to: _ });
    let _ = |it: Event| matches!(it, Event::Dropped { slots: _, reason: _, to: _ });
    let _ = |it: Event| matches!(it, Event::Breaker { shard: _, is_open: _ });
    let _ = |it: Event| matches!(it, Event::Loaded { key: _, is_refresh: _, error: _ });
    let _ = |it: Event| matches!(it, Event::Ended { key: _, end: _ });
    let _ = |it: Event| matches!(it, Event::Missed(_));
    implements!(End: Copy, Debug, Eq, Send, Sync);
    let _ = |it: End| matches!(it, End::Recovered);
    let _ = |it: End| matches!(it, End::Overtaken);
    let _ = |it: End| matches!(it, End::Dropped);
    implements!(Events: Clone, Debug, Default, Send, Sync);
    let _ = (Events::listen, Events::is_heard, Events::of);
    implements!(Listener: Debug, Send, Sync);
    let _ = Listener::next;
}

fn follow() {
    use slotcast_near_cache::follow::{Act, Follow, Node, Offer};
    let _: Option<Node> = None;
    implements!(Offer: Copy, Debug, Eq, Send, Sync);
    fields!(Offer: lineage, floor);
    implements!(Act: Clone, Debug, Eq, Send, Sync);
    let _ = |it: Act| matches!(it, Act::Locate);
    let _ = |it: Act| matches!(it, Act::Ask(_));
    let _ = |it: Act| matches!(it, Act::Subscribe(_, _));
    let _ = |it: Act| matches!(it, Act::Leave(_));
    implements!(Follow: Debug, Send, Sync);
    let _ = (Follow::decide, Follow::is_calm, Follow::new, Follow::located, Follow::offered);
    let _ = (Follow::heard_of, Follow::answered, Follow::lost, Follow::take, Follow::shards);
    let _ = Follow::followed_at;
}

fn l1() {
    use slotcast_near_cache::l1::{Counters, Found, L1, Limits, Lookup, Value};
    implements!(Limits: Clone, Debug, Send, Sync);
    fields!(Limits: max_entries, max_bytes, max_staleness, prefixes);
    implements!(Lookup: Clone, Debug, Eq, Send, Sync);
    let _ = |it: Lookup| matches!(it, Lookup::Hit(_));
    let _ = |it: Lookup| matches!(it, Lookup::Miss);
    let _ = |it: Lookup| matches!(it, Lookup::Unverified);
    implements!(Found: Clone, Debug, Eq, Send, Sync);
    fields!(Found: content, expires_at, taken_at, spared_until, verified_at);
    implements!(Counters: Debug, Default, Send, Sync);
    fields!(Counters: keys, slots, refused, evicted);
    implements!(Value: Clone, Debug, Send, Sync);
    fields!(Value: content, stamp, expires_at, taken_at);
    implements!(L1: Debug, Send, Sync);
    fields!(L1: counters);
    let _ = (L1::new, L1::entries, L1::bytes, L1::lookup, L1::hit, L1::hits, L1::find, L1::is_vouched_for);
    let _ = (L1::verified_at, L1::fill, L1::written, L1::forget, L1::cursors, L1::cursor, L1::position_of);
    let _ = (L1::is_told_since, L1::changed, L1::spare, L1::covers, L1::resume, L1::subscribed, L1::not_of);
    let _ = (L1::take, L1::vouched);
}

fn loading() {
    use slotcast_near_cache::loading::{From, Load, Loaded, Loading, Readable, Work};
    implements!(From: Copy, Debug, Eq, Send, Sync);
    let _ = |it: From| matches!(it, From::Here);
    let _ = |it: From| matches!(it, From::Stale);
    let _ = |it: From| matches!(it, From::Cluster);
    let _ = |it: From| matches!(it, From::Source);
    let _: Option<Loaded> = None;
    let _: Option<Work> = None;
    let _: Option<Readable> = None;
    implements!(Load: Clone, Debug, Default, Send, Sync);
    let _ = Load::set_ttl;
    implements!(Loading: Debug, Send, Sync);
    fields!(Loading: fetching, recovering, flights, loads);
    let _ = Loading::new;
}

fn options() {
    use slotcast_near_cache::options::{Login, Options};
    implements!(Login: Clone, Debug, Eq, Send, Sync);
    fields!(Login: user, password);
    implements!(Options: Clone, Debug, Send, Sync);
    fields!(Options: seeds, login, addresses, max_staleness, max_entries, max_bytes, prefixes, heartbeat,
        timeout, policy, recovery);
}

fn policy() {
    use slotcast_near_cache::policy::{Age, Policy};
    implements!(Policy: Clone, Debug, Default, PartialEq, Send, Sync);
    fields!(Policy: ttl, absent_ttl, jitter, refresh_at, stale_for, soft_timeout, lease, hard_timeout);
    let _ = (Policy::age, Policy::lifetime);
    implements!(Age: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Age| matches!(it, Age::Fresh);
    let _ = |it: Age| matches!(it, Age::Due);
    let _ = |it: Age| matches!(it, Age::Unheard);
    let _ = |it: Age| matches!(it, Age::Over);
    let _ = |it: Age| matches!(it, Age::Tried);
    let _ = |it: Age| matches!(it, Age::Gone);
    let _ = Age::is_stale;
}

fn recovering() {
    use slotcast_near_cache::recovering::{Begun, Recovering, Sent, Write};
    implements!(Sent: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Sent| matches!(it, Sent::Now);
    let _ = |it: Sent| matches!(it, Sent::Later);
    implements!(Write: Clone, Debug, Send, Sync);
    fields!(Write: content, lifetime, begun);
    implements!(Begun: Clone, Debug, Send, Sync);
    fields!(Begun: version, at);
    implements!(Recovering: Debug, Send, Sync);
    fields!(Recovering: fetching);
    let _ = (Recovering::new, Recovering::bring, Recovering::version, Recovering::run);
}

fn recovery() {
    use slotcast_near_cache::recovery::{Attempt, Bounds, Ends, Intent, Recovery, UNKNOWN};
    implements!(Bounds: Copy, Debug, Default, Eq, Send, Sync);
    fields!(Bounds: max_intents, max_bytes, max_age);
    let _ = UNKNOWN;
    implements!(Intent: Clone, Debug, Eq, Send, Sync);
    fields!(Intent: content, expires_at, changes);
    implements!(Attempt: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Attempt| matches!(it, Attempt::Written);
    let _ = |it: Attempt| matches!(it, Attempt::Failed);
    let _ = |it: Attempt| matches!(it, Attempt::Overtaken);
    let _ = |it: Attempt| matches!(it, Attempt::Refused);
    implements!(Ends: Copy, Debug, Default, Eq, Send, Sync);
    fields!(Ends: recovered, overtaken, dropped);
    implements!(Recovery: Debug, Default, Send, Sync);
    fields!(Recovery: ends, events);
    let _ = (Recovery::new, Recovery::len, Recovery::is_empty, Recovery::intend, Recovery::heard);
    let _ = (Recovery::judge, Recovery::tried, Recovery::supersede, Recovery::waiting, Recovery::holds);
}

fn scope() {
    use slotcast_near_cache::scope::Scope;
    implements!(Scope: Clone, Debug, Send, Sync);
    let _ = Scope::clear;
}

fn told() {
    use slotcast_near_cache::told::{Gap, Start, Subscribed};
    implements!(Subscribed: Clone, Debug, Eq, Send, Sync);
    fields!(Subscribed: start, position, epoch, slots);
    implements!(Start: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Start| matches!(it, Start::Fresh);
    let _ = |it: Start| matches!(it, Start::Resumed);
    let _ = |it: Start| matches!(it, Start::Flush);
    implements!(Gap: Copy, Debug, Eq, Send, Sync);
}

fn write_behind() {
    use slotcast_near_cache::write_behind::{Portion, WriteBehind};
    implements!(WriteBehind: Clone, Debug, Send, Sync);
    let _: Option<Portion<()>> = None;
}

#[cfg(feature = "tls")]
fn options_with_tls() {
    fields!(slotcast_near_cache::options::Options: tls);
}

// A generic function has no path expression of its own, so the rest are called as a user calls them.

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
