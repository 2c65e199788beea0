//! Reads of what isn't here: from the cluster, each key once at a time, and into the cache if the rules allow it.
//!
//! While the cluster is away, what is here may be served though nobody vouches for it ([`Policy::stale_for`]): who comes
//! first waits for a moment, the others, as the breaker is open, not at all.
//!
//! [`Policy::stale_for`]: crate::policy::Policy::stale_for

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_wire::frame::Frame;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::Error;
use crate::follow::demand::Demand;
use crate::memory::coarse::CoarseClock;
use crate::memory::content::Content;
use crate::memory::l1::{Found, L1, Value};
use crate::net::breaker::{Breaker, SOMEWHERE};
use crate::net::cluster::{Cluster, Kind};
use crate::net::connection::{Answer, request};
use crate::net::probe;
use crate::policy::{Age, Policy};
use crate::read::flights::{Flights, Join, Place};
use crate::read::lease::Awaited;
use crate::write::recovery::Recovery;

/// A read waits for a suspended stream for `soft_timeout`, and for this at most.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);

/// What the cluster has answered.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// What it has, or what this process wants to write: the newer of the two. Absent if nobody can tell.
    found: Found,
    /// What this process wants to write, if nobody can tell which is newer.
    own: Option<Found>,
    /// When `found` was true in the cluster.
    stamp: Option<Position>,
}

/// What a read brings.
pub type Outcome = Result<Fetched, Error>;

/// What reads need, and their counts.
#[derive(Debug)]
pub struct Fetching {
    /// What is here.
    pub l1: Arc<L1>,
    /// Where the rest is.
    pub cluster: Arc<Cluster>,
    /// Which of its shards don't answer.
    pub breaker: Breaker,
    /// What is to be written when they do.
    pub recovery: Arc<Mutex<Recovery>>,
    /// Changes that loads wait for.
    pub awaited: Arc<Awaited>,
    /// What is on its way.
    pub flights: Flights<Outcome>,
    /// For what no other is given.
    pub policy: Policy,
    /// How long ago a quorum must have vouched for what is served.
    pub max_staleness: Duration,
    /// What durations are counted from.
    pub origin: Instant,
    /// Counts from no later than that.
    pub coarse: CoarseClock,
    /// How long anybody waits.
    pub timeout: Duration,
    /// Shards that a reply came from and nobody follows.
    pub unheard: mpsc::Sender<u32>,
    /// Reads.
    pub counts: Counts,
    /// Who needs the stream.
    pub(crate) demand: Arc<Demand>,
}

/// Reads since the cache was made.
#[derive(Debug, Default)]
pub struct Counts {
    /// Served from here, beside [`L1::hits`].
    pub hits: AtomicU64,
    /// Of what wasn't here.
    pub misses: AtomicU64,
    /// Of what was here and couldn't be vouched for.
    pub bypassed: AtomicU64,
    /// Of both: reads that waited for another's.
    pub coalesced: AtomicU64,
    /// Served from here past their time, or with nobody to vouch for them.
    pub stale: AtomicU64,
}

/// Adds one.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Why a value isn't served from here as one that is known to be fresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missed {
    /// It isn't here.
    Absent,
    /// Nobody vouches for it.
    Unverified,
    /// Nobody vouches for it, and it is served all the same: the cluster doesn't answer.
    Away,
}

/// A value, and why it isn't from here; none: it is.
pub type Read = (Option<Bytes>, Option<Missed>);

/// What is to come of a key.
enum Coming {
    Here(Read),
    /// With what there is if nobody answers.
    Away(Place<Outcome>, Missed, Option<Found>),
}

impl Fetching {
    /// The time, since the cache was made.
    pub fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// A value that is here and known to be fresh; none: it has to be [read](Fetching::read). No future is made for it, which would
    /// cost more than to look.
    #[inline]
    pub fn hit(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.l1.hit(key, self.coarse.at_most().unwrap_or_else(|| self.now()))
    }

    /// Finds out when shards that do not answer are back, for ever.
    pub(crate) async fn probe(self: Arc<Self>) {
        probe::run(&self.cluster, self.l1.clone(), &self.breaker).await;
    }

    /// What an entry is good for. One that was loaded in an outage is as fresh as the start of its load, though no quorum confirms it.
    pub(crate) fn age(&self, key: &[u8], found: &Found, policy: &Policy, now: Duration) -> Age {
        let age = if self.l1.is_suspended(found) {
            // Changes went unheard while the cluster was well, which no `stale_for` excuses. Only a write made since is newer.
            let verified_at = self.recovery.lock().deferred_since(key);
            unconfirmed(policy.age(&Found { verified_at, ..found.clone() }, self.max_staleness, now), policy)
        } else {
            policy.age(found, self.max_staleness, now)
        };
        if age != Age::Gone {
            return age;
        }
        let verified_at = self.recovery.lock().loaded_since(key);
        match policy.age(&Found { verified_at, ..found.clone() }, self.max_staleness, now) {
            Age::Fresh | Age::Due => Age::Unheard,
            age => age,
        }
    }

    /// Resumes a suspended stream and, if the key has an entry, waits briefly until that may be served again.
    pub(crate) async fn catch_up(&self, key: &[u8], policy: &Policy) {
        self.demand.note_access();
        let is_suspended = || self.l1.find(key, self.now()).is_some_and(|found| self.l1.is_suspended(&found));
        self.demand.await_proof(policy.soft_timeout.min(MAX_CATCH_UP), is_suspended).await;
    }

    /// One key.
    pub async fn read(self: &Arc<Self>, key: &[u8]) -> Result<Read, Error> {
        self.read_with(key, &self.policy).await
    }

    pub(crate) async fn read_with(self: &Arc<Self>, key: &[u8], policy: &Policy) -> Result<Read, Error> {
        if self.demand.is_behind() {
            self.catch_up(key, policy).await;
        }
        match self.look(key, policy) {
            Coming::Here(read) => Ok(read),
            Coming::Away(place, missed, None) => {
                Ok(self.told(self.obtain(key, place).await?, missed, policy))
            }
            Coming::Away(place, missed, Some(found)) => {
                let (fetching, owned) = (self.clone(), Bytes::copy_from_slice(key));
                let answer = tokio::spawn(async move { fetching.obtain(&owned, place).await });
                match self.in_time(self.shard_of(key), policy, answer).await {
                    Some(Ok(Ok(fetched))) => Ok(self.told(fetched, missed, policy)),
                    _ => Ok(self.without_cluster(found)),
                }
            }
        }
    }

    /// Many keys: what isn't here is fetched from all nodes at once. In their order.
    pub async fn read_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Read>, Error> {
        self.read_many_with(keys, &self.policy).await
    }

    pub(crate) async fn read_many_with<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        policy: &Policy,
    ) -> Result<Vec<Read>, Error> {
        if self.demand.is_behind() {
            for key in keys {
                self.catch_up(key.as_ref(), policy).await;
            }
        }
        let (mut reads, mut leads, mut requests) = (Vec::with_capacity(keys.len()), Vec::new(), Vec::new());
        for (at, key) in keys.iter().enumerate() {
            reads.push(match self.look(key.as_ref(), policy) {
                Coming::Here(read) => Ok(read),
                Coming::Away(Place::Join(join), missed, fallback) => Err((Some(join), missed, fallback)),
                Coming::Away(Place::Lead(lead), missed, fallback) => {
                    requests.push((slot_of(lead.key()), request(&[&b"GET"[..], &lead.key()[..]])));
                    let was_deferred = self.is_deferred(lead.key());
                    leads.push(Some((at, lead, missed, was_deferred, fallback)));
                    Ok((None, Some(missed)))
                }
            });
        }
        let can_do_without = leads.iter().flatten().all(|(.., fallback)| fallback.is_some());
        let mut failed = None;
        let land = |place: usize, answer| {
            let Some((at, lead, missed, was_deferred, fallback)) =
                leads.get_mut(place).and_then(Option::take)
            else {
                return;
            };
            let Some(outcome) = self.take_in(lead.key(), was_deferred, answer).transpose() else {
                // The lead is given up: two callers that kept theirs could wait for each other below.
                reads[at] = Err((None, missed, fallback));
                return;
            };
            lead.land(outcome.clone());
            match (outcome, fallback, reads.get_mut(at)) {
                (Ok(fetched), _, Some(read)) => *read = Ok(self.told(fetched, missed, policy)),
                (Err(_), Some(found), Some(read)) => *read = Ok(self.without_cluster(found)),
                (outcome, ..) => failed = failed.take().or(outcome.err()),
            }
        };
        let reading = self.cluster.read_all(&requests, land);
        match can_do_without {
            true => drop(timeout(policy.soft_timeout, reading).await),
            false => reading.await,
        }
        if let Some(error) = failed {
            return Err(error);
        }
        for (at, lead, .., fallback) in leads.into_iter().flatten() {
            self.breaker.failed(self.shard_of(lead.key()), self.now());
            if let (Some(found), Some(read)) = (fallback, reads.get_mut(at)) {
                *read = Ok(self.without_cluster(found));
            }
        }
        // Only now: of a key that is named twice, one waits for the other.
        let mut all = Vec::with_capacity(reads.len());
        for (key, read) in keys.iter().zip(reads) {
            all.push(match read {
                Ok(read) => read,
                Err((join, missed, fallback)) => {
                    self.read_late(key.as_ref(), (join, missed), fallback, policy).await?
                }
            });
        }
        Ok(all)
    }

    /// What another's read brings, else a new one; or in time what there is without it.
    async fn read_late(
        &self,
        key: &[u8],
        (join, missed): (Option<Join<Outcome>>, Missed),
        fallback: Option<Found>,
        policy: &Policy,
    ) -> Result<Read, Error> {
        let place = join.map_or_else(|| self.flights.place(key, self.now(), 0), Place::Join);
        let obtained = self.obtain(key, place);
        let Some(found) = fallback else { return Ok(self.told(obtained.await?, missed, policy)) };
        match self.in_time(self.shard_of(key), policy, obtained).await {
            Some(Ok(fetched)) => Ok(self.told(fetched, missed, policy)),
            _ => Ok(self.without_cluster(found)),
        }
    }

    /// A key's entry, else its deferred write: that outlasts an eviction, and the late acknowledgement of an earlier write.
    pub(crate) fn find(&self, key: &[u8], now: Duration) -> Option<Found> {
        self.l1.find(key, now).or_else(|| self.recovery.lock().find(&self.l1, key, now))
    }

    /// Whether a value that was found earlier is still the key's last known one. `stamp` speaks for a value that has no entry.
    pub(crate) fn is_last_value(
        &self,
        key: &[u8],
        content: &Option<Content>,
        stamp: Option<Position>,
    ) -> bool {
        let now = self.now();
        if let Some((deferred, _)) = self.recovery.lock().waiting(key, now) {
            return deferred == *content;
        }
        if let Some(found) = self.l1.find(key, now) {
            return found.content == *content;
        }
        let Some(stamp) = stamp else { return false };
        let is_followed = self.l1.position_of(key).is_some();
        !is_followed || (self.l1.is_told_since(key, stamp) && self.l1.changed_key(key) <= stamp.index)
    }

    /// What is here, or how it is to be had; counted.
    fn look(&self, key: &[u8], policy: &Policy) -> Coming {
        let now = self.now();
        let (missed, found) = match self.find(key, now) {
            Some(found) if self.l1.is_vouched_for(&found, now) => {
                count(&self.counts.hits);
                return Coming::Here((bytes(found), None));
            }
            Some(found) => (Missed::Unverified, Some(found)),
            None => (Missed::Absent, None),
        };
        self.demand.note_access();
        let may_be_served = |found: &Found| self.age(key, found, policy, now).is_stale();
        let fallback = found.filter(may_be_served);
        if let Some(found) = &fallback
            && !self.breaker.admits(self.shard_of(key), now)
        {
            return Coming::Here(self.without_cluster(found.clone()));
        }
        match missed {
            Missed::Absent => count(&self.counts.misses),
            _ => count(&self.counts.bypassed),
        };
        let place = self.flights.place(key, now, 0);
        if matches!(place, Place::Join(_)) {
            count(&self.counts.coalesced);
        }
        Coming::Away(place, missed, fallback)
    }

    /// What a shard brings within the time that is worth waiting for something newer: none, if it has just failed to.
    pub async fn in_time<T>(&self, shard: u32, policy: &Policy, work: impl Future<Output = T>) -> Option<T> {
        let is_open = self.breaker.is_open(shard);
        let patience = if is_open { Duration::ZERO } else { policy.soft_timeout };
        let done = timeout(patience, work).await.ok();
        if done.is_none() && !is_open {
            self.breaker.failed(shard, self.now());
        }
        done
    }

    /// What is read where the cluster has answered: what this process wants to write only marked, and if it may be stale.
    fn told(&self, Fetched { found, own, .. }: Fetched, missed: Missed, policy: &Policy) -> Read {
        match own.filter(|own| self.age_of_own(own, policy).is_stale()) {
            Some(own) => self.without_cluster(own),
            None => (bytes(found), Some(missed)),
        }
    }

    /// A deferred write that may be overtaken is never fresh. Its date cannot say so in a cache younger than the bound.
    fn age_of_own(&self, own: &Found, policy: &Policy) -> Age {
        unconfirmed(policy.age(own, self.max_staleness, self.now()), policy)
    }

    fn without_cluster(&self, found: Found) -> Read {
        count(&self.counts.stale);
        (bytes(found), Some(Missed::Away))
    }

    /// Whether a stream that was vouched for within the bound tells of this key's changes.
    pub(crate) fn is_heard(&self, key: &[u8], now: Duration) -> bool {
        self.l1.heard_until(key).is_some_and(|at| now.saturating_sub(at) <= self.max_staleness)
    }

    /// Whether a confirmed stream shows no change of the key after this position.
    pub(crate) fn is_unchanged_since(&self, key: &[u8], at: Position) -> bool {
        self.is_heard(key, self.now())
            && self.l1.is_told_since(key, at)
            && self.l1.changed_key(key) <= at.index
    }

    /// The shard that has a key, as far as is known.
    pub fn shard_of(&self, key: &[u8]) -> u32 {
        self.l1.position_of(key).map_or(SOMEWHERE, |position| position.shard)
    }

    /// Fetches a key, or waits for who does; who gives up is followed by another.
    async fn obtain(&self, key: &[u8], mut place: Place<Outcome>) -> Outcome {
        let deadline = Instant::now() + self.timeout;
        loop {
            match place {
                Place::Lead(lead) => {
                    let outcome = self.ask(lead.key()).await;
                    lead.land(outcome.clone());
                    return outcome;
                }
                Place::Join(join) => match timeout_at(deadline, join.outcome()).await {
                    Ok(Some(outcome)) => return outcome,
                    Ok(None) => place = self.flights.place(key, self.now(), 0),
                    Err(_) => return Err(Error::Unserved("no reply in time".into())),
                },
            }
        }
    }

    /// What is known of a key once the cluster has answered. Kept if it may be. It fails where a deferred write hides the value.
    pub async fn fetch(&self, key: &Bytes) -> Result<Found, Error> {
        let Fetched { found, own, .. } = self.ask(key).await?;
        if own.as_ref().is_some_and(|own| own.content.is_none()) {
            return Err(Error::Unserved("a write of the key is still deferred".into()));
        }
        Ok(own.unwrap_or(found))
    }

    /// What is known of a key, what it is good for, and its stamp. The cluster's answer is current for who asked, however long it took.
    pub(crate) async fn fetch_aged(
        &self,
        key: &Bytes,
        policy: &Policy,
    ) -> Result<(Age, Found, Option<Position>), Error> {
        let Fetched { found, own, stamp } = self.ask(key).await?;
        // Beside a deferred write, a value is found only if both agree.
        Ok(match own.filter(|_| found.content.is_none()) {
            Some(own) => (self.age_of_own(&own, policy), own, None),
            None => (policy.age(&found, Duration::MAX, self.now()), found, stamp),
        })
    }

    async fn ask(&self, key: &Bytes) -> Outcome {
        let mut was_deferred = self.is_deferred(key);
        loop {
            let answer = self.cluster.request(slot_of(key), Kind::Read, &[b"GET", key]).await;
            match self.take_in(key, was_deferred, answer)? {
                Some(fetched) => return Ok(fetched),
                // The second answer is always taken: a write that is deferred from now on is later than this read.
                None => was_deferred = false,
            }
        }
    }

    fn is_deferred(&self, key: &[u8]) -> bool {
        self.recovery.lock().waiting(key, self.now()).is_some()
    }

    /// `was_deferred`: a write of the key waited when the request began. If that is over, the answer may be from before it:
    /// then this gives none, and the key must be asked for again.
    fn take_in(
        &self,
        key: &Bytes,
        was_deferred: bool,
        answer: Result<(Answer, Instant), Error>,
    ) -> Result<Option<Fetched>, Error> {
        let shard = self.shard_of(key);
        let (answer, asked) = self.noted(shard, answer)?;
        let there = match answer.frame {
            Frame::Bulk(bytes) => Some(Content::from(Bytes::from(bytes))),
            Frame::Null => None,
            other => return Err(Error::Refused(format!("GET was answered with {other}"))),
        };
        let taken_at = asked.saturating_duration_since(self.origin);
        let found = |content, expires_at| Found {
            content,
            expires_at,
            taken_at,
            spared_until: Duration::ZERO,
            verified_at: Some(taken_at),
        };
        // Held through the fill, which would else replace a write that another thread defers meanwhile.
        let recovery = self.recovery.lock();
        // What this process wants to write is newer than what the cluster has, unless others may have changed the key since:
        // then only the source knows, and this is as good as something that nobody vouches for.
        if let Some((content, is_overtaken)) = recovery.waiting(key, self.now()) {
            let own = found(content, None);
            let heard = Found { verified_at: self.l1.verified_at(shard), ..own.clone() };
            if !is_overtaken && recovery.is_told(&self.l1, key) && self.l1.is_vouched_for(&heard, self.now())
            {
                return Ok(Some(Fetched { found: own, own: None, stamp: None }));
            }
            let unheard = taken_at.saturating_sub(self.max_staleness + Duration::from_micros(1));
            let own = Found { verified_at: Some(unheard), ..own };
            // Any other value may be the very one that this process has replaced.
            let agreed =
                there.filter(|there| own.content.as_ref().map(Content::bytes) == Some(there.bytes()));
            return Ok(Some(Fetched { found: found(agreed, None), own: Some(own), stamp: None }));
        }
        if was_deferred {
            return Ok(None);
        }
        let value = self.value(there.clone(), answer.stamp, asked);
        let expires_at = value.as_ref().and_then(|value| value.expires_at);
        match value {
            Some(value) => _ = self.l1.fill(key, value),
            // What is here may be older than what this read returns.
            None => self.l1.forget(key),
        }
        let stamp = answer.stamp.map(|(position, _)| position);
        Ok(Some(Fetched { found: found(there, expires_at), own: None, stamp }))
    }

    /// Tells the breaker whether a shard has answered.
    pub fn noted<T>(&self, shard: u32, outcome: Result<T, Error>) -> Result<T, Error> {
        match outcome {
            Err(Error::Unserved(_) | Error::Uncertain(_)) => self.breaker.failed(shard, self.now()),
            _ => self.breaker.answered(shard),
        }
        outcome
    }

    /// A write is acknowledged: it is what this cache reads from now on, unless a deferred write hides it.
    pub fn wrote(&self, key: &[u8], content: Option<Content>, answer: (&Answer, Instant)) {
        self.wrote_locked(&self.recovery.lock(), key, content, answer);
    }

    pub(crate) fn wrote_locked(
        &self,
        recovery: &Recovery,
        key: &[u8],
        content: Option<Content>,
        (answer, asked): (&Answer, Instant),
    ) {
        // With no time to live it only keeps older replies out.
        let is_hidden = recovery.hides(key, content.as_ref());
        let stamp = answer.stamp.map(|(position, pttl)| (position, if is_hidden { 0 } else { pttl }));
        match self.value(content, stamp, asked) {
            Some(value) => self.l1.written(key, value),
            None => self.l1.forget(key),
        }
        self.flights.part(key);
    }

    /// What is here of a key may be overtaken: a write of it has an unknown outcome.
    pub fn doubt(&self, key: &[u8]) {
        self.recovery.lock().doubt(key);
        self.l1.forget(key);
        self.flights.part(key);
    }

    /// A value as the cache takes it; none if the reply says nothing of when it was true.
    fn value(
        &self,
        content: Option<Content>,
        stamp: Option<(Position, i64)>,
        asked: Instant,
    ) -> Option<Value> {
        let (stamp, pttl) = stamp?;
        if self.l1.cursor(stamp.shard).is_none() {
            let _ = self.unheard.try_send(stamp.shard); // when it is full, they are busy with others
        }
        // Counted from before the request was sent: rather too early than too late.
        let taken_at = asked.saturating_duration_since(self.origin);
        let left = u64::try_from(pttl).ok().map(Duration::from_millis);
        Some(Value { content, stamp, expires_at: left.map(|left| taken_at + left), taken_at })
    }
}

/// What a value is good for if its proof does not count, however young that is.
fn unconfirmed(age: Age, policy: &Policy) -> Age {
    match age {
        Age::Fresh | Age::Due if policy.stale_for.is_zero() => Age::Gone,
        Age::Fresh | Age::Due => Age::Unheard,
        age => age,
    }
}

fn bytes(found: Found) -> Option<Bytes> {
    found.content.map(|content| content.bytes().clone())
}

#[cfg(test)]
mod tests;
