//! Write-behind: the cluster has a value at once, the application's source gets it later, in portions.
//!
//! What waits for the source lies in the cluster, not in this process: one script sets a key and notes the value in a
//! *queue* beside it, so a process that dies loses nothing. A queue is a hash: of a key the last value waits. Whichever
//! process runs a worker empties the queues, one worker a queue at a time, so that a key's values reach the source in order.
//! What the source has taken leaves the queue only if it is still the last value. So each is stored at least once.
//!
//! The server never evicts a queue or a lease, and refuses a write while the queue takes its share of the memory. It recognises
//! them by their names and by which keys wait in which queue, so neither may change.
//!
//! A worker that stood still for long, or whose lease was lost, may store an old value when another one has stored a new
//! one. It finds out when it reports: then the last values go back into the queue, and all leave it alone until nobody can be
//! at it any more. The cluster still has them unless the worker was away for longer than they live, which is several leases.
//!
//! A report names the version that the worker's lease had when the portion began. So one that arrives late, or twice, takes
//! nothing out of the queue, though the same value may wait there again.
//!
//! Workers go on when memory is full: only what they bring to the source makes room in the queues.
//!
//! The keys' names say in which of the queues they are; for that they lie in a few slots. A value that is no longer in the
//! cluster while it waits is read from its queue: the source has an old one.
//!
//! The near cache for Node shares the queues. Its tests read the scripts from here, and both the names in `write_behind.txt`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::SliceRandom;
use slotcast_wire::frame::Frame;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::time::{Instant, sleep, timeout};

use crate::cache::NearCache;
use crate::error::Error;
use crate::failure::Doing;
use crate::memory::content::{Content, Reason, Stored};
use crate::net::cluster::{Kind, jittered};
use crate::read::loading::Load;
use crate::write::fence::FencedWrite;
use crate::write::immediate::write_now;
use crate::write::turns::Class;

/// Queues of a name. Part of the keys' names, so never another number.
const QUEUES: u16 = 16;
/// Keys that may wait in each; beyond it nothing more is taken, and the writer is told.
const MAX_WAITING: usize = 10_000;
/// Values that are stored together, at most.
const PORTION: usize = 256;
/// And their bytes; one that is larger is stored alone.
const MAX_BYTES: usize = 4 << 20;
/// When so many values have failed alone, the queue's others wait for the next round: other queues wait too.
const MAX_FAILED: usize = 10;
/// A worker looks at the queues so often; meanwhile a key may change again and is stored once.
const LOOKS: Duration = Duration::from_millis(200);
/// After the source has failed.
const PAUSE: Duration = Duration::from_millis(500);
/// A portion that the source takes longer for has failed.
const LONGEST_STORE: Duration = Duration::from_secs(10);
/// A queue is a worker's for so long; each portion renews it. If the worker dies, another one goes on then.
const LEASE: Duration = Duration::from_secs(30);
/// What is written, also that a key is removed, stays in the cluster for so long at least: there a worker that stood still finds
/// what it has overtaken.
const SHORTEST_LIFE: Duration = Duration::from_secs(300);

/// KEYS: the key, its queue. ARGV: the key's name there, the value, its time to live, how many may wait.
const PUT: &str = "\
if redis.call('hexists', KEYS[2], ARGV[1]) == 0 and redis.call('hlen', KEYS[2]) >= tonumber(ARGV[4]) then return 0 end
redis.call('set', KEYS[1], ARGV[2], 'px', ARGV[3])
redis.call('hset', KEYS[2], ARGV[1], ARGV[2])
return 1";

/// KEYS: a queue's worker. ARGV: who wants to be that, its lease. Gives 0, or the lease's version if the user may read that.
const TAKE: &str = "\
#!lua flags=allow-oom
local worker = redis.call('get', KEYS[1])
if worker and worker ~= ARGV[1] then return 0 end
redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2])
local version = redis.pcall('version', KEYS[1])
return version.err and '' or version";

/// KEYS: a queue. ARGV: how many bytes are enough, names. What waits under them, up to the one that would be too much.
const VALUES: &str = "\
#!lua flags=no-writes,allow-oom
local values, bytes = {}, 0
for n = 2, #ARGV do
  local value = redis.call('hget', KEYS[1], ARGV[n])
  bytes = bytes + #(value or '')
  if n > 2 and bytes > tonumber(ARGV[1]) then break end
  values[n - 1] = value
end
return values";

/// KEYS: a queue, its worker. ARGV: who that should be, its lease, whether the source has taken what follows (1) or may have,
/// the lease's version, then name, value, name, value ... It answers like `TAKE`.
const STORED: &str = "\
#!lua flags=allow-oom
local is_ours = redis.call('get', KEYS[2]) == ARGV[1]
local is_current = is_ours and (ARGV[4] == '' or redis.call('version', KEYS[2]) == ARGV[4])
for n = 5, #ARGV, 2 do
  local waiting = redis.call('hget', KEYS[1], ARGV[n])
  if is_current and ARGV[3] == '1' and waiting == ARGV[n + 1] then redis.call('hdel', KEYS[1], ARGV[n]) end
  local last = not is_current and not waiting and redis.call('get', KEYS[1] .. ':' .. ARGV[n])
  if last then redis.call('hset', KEYS[1], ARGV[n], last) end
end
redis.call('set', KEYS[2], is_ours and ARGV[1] or 'nobody', 'px', ARGV[2])
if not is_ours then return 0 end
return ARGV[4] == '' and '' or redis.call('version', KEYS[2])";

/// See the module's documentation.
///
/// ```no_run
/// # use slotcast_near_cache::{cache::NearCache, content::Json, error::Error};
/// # struct Database;
/// # impl Database {
/// #     async fn save(&self, _: Vec<(bytes::Bytes, Option<Json<u32>>)>) -> Result<(), std::io::Error> { Ok(()) }
/// #     async fn views(&self, _: u32) -> Result<Option<Json<u32>>, std::io::Error> { Ok(None) }
/// # }
/// # async fn example(cache: NearCache, database: &'static Database) -> Result<(), Error> {
/// let views = cache.write_behind("views");
/// let worker = views.clone();
/// tokio::spawn(async move { worker.run(|portion| database.save(portion)).await }); // in one process or in all
///
/// views.put("42", Json(7)).await?; // every process reads it from now on, the database has it soon
/// let seven = views.get_or_load("42", |_| database.views(42)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct WriteBehind {
    cache: NearCache,
    name: Bytes,
}

/// What the source is given: keys, each with its last value; none: it was removed.
pub type Portion<V> = Vec<(Bytes, Option<V>)>;

impl WriteBehind {
    pub(crate) fn new(cache: &NearCache, name: &[u8]) -> WriteBehind {
        WriteBehind { cache: cache.clone(), name: Bytes::copy_from_slice(name) }
    }

    /// Sets a key here and in the cluster, and later in the source. An error that is
    /// [certain](Error::is_certain) means that nothing was done, also because too many keys or bytes wait.
    pub async fn put<V: Stored>(&self, key: impl AsRef<[u8]>, value: V) -> Result<(), Error> {
        let content = Content::of(value).map_err(|reason| Error::Malformed(reason.to_string()))?;
        self.write(key.as_ref(), content, self.cache.policy().ttl).await
    }

    /// The same for a key that is to be removed.
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(key.as_ref(), Content::from(Bytes::new()), self.cache.policy().absent_ttl).await
    }

    async fn write(&self, key: &[u8], content: Content, ttl: Duration) -> Result<(), Error> {
        let (queue, name) = (queue_of(&self.name, key), self.key(key));
        let lifetime = self.cache.policy().lifetime(ttl, rand::rng().random()).max(SHORTEST_LIFE);
        let lifetime = lifetime.as_millis().to_string();
        let most = MAX_WAITING.to_string();
        let arguments: [&[u8]; 4] = [key, content.bytes(), lifetime.as_bytes(), most.as_bytes()];
        let fenced = FencedWrite::new(self.cache.fetching(), &name);
        let send = async {
            let (answer, asked) = fenced.evaluate(PUT.as_bytes(), &queue, &arguments).await?;
            match answer.frame {
                Frame::Integer(1) => Ok((answer, asked)),
                _ => Err(Error::Refused(format!("{MAX_WAITING} keys of this queue wait for the source"))),
            }
        };
        write_now(self.cache.loading(), fenced, Class::Behind, Some(&content), send).await.map(drop)
    }

    /// Like [`NearCache::get_or_load`], and what waits for the source is not loaded from there.
    pub async fn get_or_load<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(Load) -> F,
    ) -> Result<Option<Arc<V>>, Error>
    where
        V: Stored,
        E: Into<Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        let (own, waiting) = (self.clone(), Bytes::copy_from_slice(key.as_ref()));
        let load = |load: Load| {
            let loaded = loader(load);
            async move {
                match own.waiting(&waiting).await? {
                    Some(value) => meaning(&value),
                    None => loaded.await.map_err(Into::into),
                }
            }
        };
        self.cache.get_or_load(self.key(key), load).await
    }

    /// A key's name in the cluster.
    pub fn key(&self, key: impl AsRef<[u8]>) -> Bytes {
        name_of(&self.name, key.as_ref())
    }

    /// What of a key waits for the source. Without an answer nobody knows whether the source has the last value.
    async fn waiting(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let queue = queue_of(&self.name, key);
        Ok(bulk(self.ask(&queue, &[b"HGET", &queue, key]).await?))
    }

    /// A request that may be repeated.
    async fn ask(&self, queue: &[u8], words: &[&[u8]]) -> Result<Frame, Error> {
        let answer = self.cache.fetching().cluster.request(slot_of(queue), Kind::Read, words).await;
        Ok(answer?.0.frame)
    }

    /// Has `store` bring what waits to the source, for ever. Run it in one process or in several. It gets 10 s for a portion;
    /// what fails is tried again, in smaller ones, so that a value which the source doesn't want is in nobody's way. What
    /// this version of the application can't read is left to another.
    ///
    /// After its time `store` is dropped, and then it must have no effect any more: a source that goes on by itself may end
    /// with an old value.
    ///
    /// It only ends, with that error, if the user isn't allowed to do this.
    pub async fn run<V, E, F>(&self, store: impl Fn(Portion<V>) -> F) -> Error
    where
        V: Stored,
        F: Future<Output = Result<(), E>>,
    {
        let own = rand::rng().random::<u64>().to_string();
        let fetching = self.cache.fetching();
        let mut queues = Vec::from_iter((0..QUEUES).map(|number| (queue(&self.name, number), None)));
        // The stream costs less than asking for each queue. A cache without room would follow it for nothing else.
        let is_heard =
            fetching.demand.has_room() && queues.iter().all(|(queue, _)| fetching.l1.covers(queue));
        let _following = is_heard.then(|| fetching.demand.hold());
        loop {
            for (queue, empty_at) in &mut queues {
                if empty_at.is_some_and(|at| fetching.is_unchanged_since(queue, at)) {
                    continue;
                }
                match self.empty((queue.clone(), &own), empty_at, &store).await {
                    Err(Error::Refused(why)) if why.starts_with("NOPERM") => return Error::Refused(why),
                    Err(error @ Error::Refused(_)) => {
                        self.cache.reporter().report(Doing::Storing, None, error)
                    }
                    _ => {} // or at the next look
                }
            }
            sleep(jittered(LOOKS)).await;
        }
    }

    /// Stores what waits in a queue, unless another worker does. `empty_at` is set to the position at which nothing waited.
    async fn empty<V, E, F>(
        &self,
        (queue, own): (Bytes, &str),
        empty_at: &mut Option<Position>,
        store: &impl Fn(Portion<V>) -> F,
    ) -> Result<(), Error>
    where
        V: Stored,
        F: Future<Output = Result<(), E>>,
    {
        let cluster = &self.cache.fetching().cluster;
        let (answer, _) = cluster.request(slot_of(&queue), Kind::Read, &[b"HKEYS", &queue]).await?;
        let Frame::Array(names) = answer.frame else { return Ok(()) };
        *empty_at = answer.stamp.filter(|_| names.is_empty()).map(|(position, _)| position);
        let mut round = Round::of(names.into_iter().filter_map(bulk), &mut rand::rng());
        if round.left.is_empty() {
            return Ok(());
        }
        let Some(mut held) = Held::take(self, queue, own).await? else { return Ok(()) };
        while let Some(mut names) = round.next() {
            let values = held.values(&names).await?;
            round.left.extend(names.split_off(values.len().clamp(1, names.len())));
            let (mut portion, mut waiting) = (Vec::new(), Vec::new());
            for (name, value) in names.iter().zip(values) {
                let unreadable = |reason: &Reason| {
                    self.cache.reporter().report(
                        Doing::Storing,
                        Some(name),
                        Error::Malformed(reason.to_string()),
                    );
                };
                if let Some(value) = value
                    && let Ok(meaning) = meaning(&value).inspect_err(unreadable)
                {
                    portion.push((name.clone(), meaning));
                    waiting.push((name.clone(), value));
                }
            }
            if !held.is_certain() {
                return Ok(());
            }
            let is_stored =
                portion.is_empty() || matches!(timeout(LONGEST_STORE, store(portion)).await, Ok(Ok(())));
            if !is_stored {
                // The application's error may be of any type, so only the application can log it.
                let error = Error::unloaded("the store has failed, or taken too long".into());
                self.cache.reporter().report(
                    Doing::Storing,
                    names.first().filter(|_| names.len() == 1),
                    error,
                );
            }
            round.tried(names, is_stored);
            if !held.stored(&waiting, is_stored).await? {
                return Ok(());
            }
            if !is_stored {
                sleep(jittered(PAUSE)).await;
            }
        }
        held.end().await
    }
}

fn queue(name: &[u8], number: u16) -> Bytes {
    [b"{", name, b":", number.to_string().as_bytes(), b"}"].concat().into()
}

/// The queue that a key waits in.
fn queue_of(name: &[u8], key: &[u8]) -> Bytes {
    queue(name, slot_of(key) % QUEUES)
}

/// A key's name in the cluster.
fn name_of(name: &[u8], key: &[u8]) -> Bytes {
    [&queue_of(name, key)[..], b":", key].concat().into()
}

/// What a value in a queue says: the empty one, that there is none.
fn meaning<V: Stored>(value: &Bytes) -> Result<Option<V>, Reason> {
    if value.is_empty() { Ok(None) } else { V::decode(value).map(Some) }
}

fn bulk(frame: Frame) -> Option<Bytes> {
    match frame {
        Frame::Bulk(bytes) => Some(bytes.into()),
        _ => None,
    }
}

/// A queue that is this worker's for a while.
struct Held<'a> {
    behind: &'a WriteBehind,
    queue: Bytes,
    /// The key that says whose it is.
    worker: Bytes,
    /// What it says then.
    own: &'a str,
    /// That key's version; empty if the user may not read it.
    version: Bytes,
    /// It was so at this time.
    since: Instant,
}

impl<'a> Held<'a> {
    /// None: it is another's.
    async fn take(behind: &'a WriteBehind, queue: Bytes, own: &'a str) -> Result<Option<Held<'a>>, Error> {
        let worker = Bytes::from([&queue, &b"worker"[..]].concat());
        let (since, lease) = (Instant::now(), LEASE.as_millis().to_string());
        let words: [&[u8]; 6] = [b"EVAL", TAKE.as_bytes(), b"1", &worker, own.as_bytes(), lease.as_bytes()];
        let version = bulk(behind.ask(&queue, &words).await?);
        Ok(version.map(|version| Held { behind, queue, worker, own, version, since }))
    }

    /// Whether nobody else can be at it before a portion is stored.
    fn is_certain(&self) -> bool {
        self.since.elapsed() + LONGEST_STORE < LEASE
    }

    /// What waits under these names now: of the first of them, as many as make a portion.
    async fn values(&self, names: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let enough = MAX_BYTES.to_string();
        let script = [b"EVAL", VALUES.as_bytes(), b"1", &self.queue, enough.as_bytes()];
        let words: Vec<&[u8]> = script.into_iter().chain(names.iter().map(|name| &name[..])).collect();
        match self.behind.ask(&self.queue, &words).await? {
            Frame::Array(values) => Ok(values.into_iter().map(bulk).collect()),
            other => Err(Error::Refused(format!("a script was answered with {other}"))),
        }
    }

    /// These have been, or perhaps; the lease begins anew. False: another one may have been at it too.
    async fn stored(&mut self, tried: &[(Bytes, Bytes)], is_stored: bool) -> Result<bool, Error> {
        let (since, lease) = (Instant::now(), LEASE.as_millis().to_string());
        let script = [b"EVAL", STORED.as_bytes(), b"2", &self.queue, &self.worker, self.own.as_bytes()];
        let about = [lease.as_bytes(), if is_stored { b"1" } else { b"0" }, &self.version];
        let tried = tried.iter().flat_map(|(name, value)| [&name[..], &value[..]]);
        let words: Vec<&[u8]> = script.into_iter().chain(about).chain(tried).collect();
        let Some(version) = bulk(self.behind.ask(&self.queue, &words).await?) else { return Ok(false) };
        (self.version, self.since) = (version, since);
        Ok(true)
    }

    async fn end(self) -> Result<(), Error> {
        let words: [&[u8]; 4] = match self.version.is_empty() {
            true => [b"DELEX", &self.worker, b"IFEQ", self.own.as_bytes()],
            false => [b"DELEX", &self.worker, b"IFVERSION", &self.version],
        };
        self.behind.ask(&self.queue, &words).await.map(drop)
    }
}

/// What is left to be stored of a queue, and how much at once: less after each failure, so that what the source doesn't
/// want ends alone; then it waits for the next round.
struct Round {
    left: VecDeque<Bytes>,
    portion: usize,
    /// Values that have failed alone.
    failed: usize,
}

impl Round {
    /// In any order: what is left over isn't always the same.
    fn of(names: impl Iterator<Item = Bytes>, random: &mut impl RngExt) -> Round {
        let mut left: Vec<Bytes> = names.collect();
        left.shuffle(random);
        Round { left: left.into(), portion: PORTION, failed: 0 }
    }

    fn next(&mut self) -> Option<Vec<Bytes>> {
        let portion: Vec<Bytes> = self.left.drain(..self.portion.min(self.left.len())).collect();
        (!portion.is_empty()).then_some(portion)
    }

    fn tried(&mut self, names: Vec<Bytes>, is_stored: bool) {
        if is_stored {
            self.portion = (self.portion * 2).min(PORTION);
            return;
        }
        self.portion = (names.len() / 2).max(1);
        if names.len() > 1 {
            return self.left.extend(names);
        }
        self.failed += 1;
        if self.failed == MAX_FAILED {
            self.left.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    /// Plays a round against a source that fails the first few times, and never takes these. Gives the rest.
    fn play(names: usize, mut failures: usize, unwanted: &[usize]) -> (usize, usize) {
        let name = |n: usize| Bytes::from(n.to_string());
        let unwanted: Vec<Bytes> = unwanted.iter().map(|n| name(*n)).collect();
        let mut round = Round::of((0..names).map(name), &mut SmallRng::seed_from_u64(1));
        let (mut stored, mut attempts) = (Vec::new(), 0);
        while let Some(portion) = round.next() {
            attempts += 1;
            let is_stored = failures == 0 && !portion.iter().any(|name| unwanted.contains(name));
            failures = failures.saturating_sub(1);
            if is_stored {
                stored.extend(portion.clone());
            }
            round.tried(portion, is_stored);
        }
        stored.sort();
        stored.dedup();
        (names - stored.len(), attempts)
    }

    #[test]
    fn what_the_source_does_not_want_is_in_nobodys_way() {
        assert_eq!(play(1000, 0, &[]), (0, 4));
        let (left, attempts) = play(1000, 0, &[3, 500, 501]);
        assert!(left == 3 && attempts < 100, "{left} are left after {attempts} attempts");
        let (left, attempts) = play(1000, 5, &[]);
        assert!(left == 0 && attempts < 20, "{left} are left after {attempts} attempts");
        assert_eq!(play(0, 0, &[]), (0, 0));
        let (left, attempts) = play(1000, 0, &Vec::from_iter(0..1000));
        assert!(left == 1000 && attempts < 30, "other queues wait for {attempts} attempts");
    }

    #[test]
    fn a_key_has_the_same_name_for_all_clients() {
        for line in include_str!("write_behind.txt").lines() {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(name_of(words[0], words[1]), words[2], "{line}");
        }
    }

    #[test]
    fn a_removed_key_has_no_value() {
        assert_eq!(meaning::<String>(&Bytes::new()).unwrap(), None);
        assert_eq!(meaning::<String>(&Bytes::from_static(b"v")).unwrap().as_deref(), Some("v"));
    }
}
