//! MULTI, EXEC, DISCARD, WATCH, UNWATCH as a state of the session.
//!
//! Requests are only collected here. EXEC gives them to the dispatcher as one [`Queued`], which becomes one unit of
//! the log; a watched key is a precondition inside the unit, checked where it is applied. It doesn't know slots.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use hashbrown::HashTable;
use slotcast_base::quota::Quota;
use slotcast_command::error::CommandError;
use slotcast_keyspace::absence::Absence;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::args::{Args, OwnedArgs};

/// For queued requests; one beyond it is refused, and the transaction aborts.
const QUEUED: Quota =
    Quota { overhead: size_of::<OwnedArgs>(), granted_items: 1 << 16, granted_bytes: 256 << 20 };
/// For watched keys; WATCH refuses one beyond it. The overhead is a key's entries in the index and the tables of absent keys.
const WATCHED: Quota = Quota { overhead: 144, granted_items: 1 << 14, granted_bytes: 64 << 20 };

const TOO_LARGE: CommandError =
    CommandError::text("ERR Transaction is too large: its commands exceed client-query-buffer-limit");
const TOO_MANY_WATCHED: CommandError =
    CommandError::text("ERR Too many watched keys: they exceed client-query-buffer-limit");

/// A key whose state must stay as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The database that was selected.
    pub database: u32,
    /// See above.
    pub key: Box<[u8]>,
    /// Its state.
    pub stamp: KeyVersion,
}

/// A session's transaction.
#[derive(Default)]
pub struct Transaction {
    open: bool,
    aborted: bool,
    /// The database of its last SELECT, in which further requests are queued.
    pub selected: Option<u32>,
    queued: Vec<OwnedArgs>,
    bytes: usize,
    watched: Vec<Watched>,
    absences: Vec<(usize, Absence)>,
    watched_bytes: usize,
    index: Option<Box<WatchIndex>>,
}

/// Finds a key among the watched ones without comparing it with each.
#[derive(Default)]
struct WatchIndex {
    places: HashTable<usize>,
    hasher: foldhash::fast::RandomState,
}

impl WatchIndex {
    /// Whether `all` has the key of `wanted`. Between calls, `all` may only grow at its end.
    fn contains(&mut self, all: &[Watched], wanted: (u32, &[u8])) -> bool {
        let hash = |watched: &Watched| self.hasher.hash_one((watched.database, &*watched.key));
        for (place, watched) in all.iter().enumerate().skip(self.places.len()) {
            self.places.insert_unique(hash(watched), place, |place| hash(&all[*place]));
        }
        let is_same = |place: &usize| (all[*place].database, &*all[*place].key) == wanted;
        self.places.find(self.hasher.hash_one(wanted), is_same).is_some()
    }
}

/// What EXEC executes.
#[derive(Default)]
pub struct Queued {
    /// The requests, in order.
    pub requests: Vec<OwnedArgs>,
    /// Keys and the state they must still have.
    pub watched: Vec<Watched>,
    /// Of those that were absent at this node's replica, by their place in `watched`.
    pub absences: Vec<(usize, Absence)>,
    /// Answers to those that were allowed when they were queued, and are not any more; by their place.
    pub denied: BTreeMap<usize, CommandError>,
}

/// What EXEC finds.
pub enum Exec {
    /// There is no MULTI.
    NotOpen,
    /// A request could not be queued.
    Aborted,
    /// Execute this.
    Queued(Queued),
}

impl Transaction {
    /// Between MULTI and EXEC?
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// MULTI; false if there is one already.
    pub fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.open, true)
    }

    /// Queues a request; drops it if the transaction is to be refused anyway. `limit` is `client-query-buffer-limit`.
    pub fn queue(&mut self, args: Args<'_>, limit: u64) -> Result<(), CommandError> {
        if self.aborted {
            return Ok(());
        }
        let owned = OwnedArgs::from(args);
        self.bytes += owned.heap_bytes();
        if !QUEUED.admits(self.queued.len() + 1, self.bytes, limit) {
            self.abort();
            return Err(TOO_LARGE);
        }
        self.queued.push(owned);
        Ok(())
    }

    /// A request could not be queued: EXEC will refuse.
    pub fn abort(&mut self) {
        self.aborted = true;
        self.queued = Vec::new();
        self.bytes = 0;
    }

    /// Number of requests in the queue; -1 outside of MULTI (CLIENT LIST's `multi`).
    pub fn queued(&self) -> i64 {
        if self.open { self.queued.len() as i64 } else { -1 }
    }

    /// What is in it.
    pub fn requests(&self) -> impl Iterator<Item = Args<'_>> {
        self.queued.iter().map(OwnedArgs::as_args)
    }

    /// Memory it takes.
    pub fn bytes(&self) -> usize {
        let overhead = self.watched.len().saturating_sub(WATCHED.granted_items) * WATCHED.overhead;
        self.bytes + self.queued.capacity() * size_of::<OwnedArgs>() + self.watched_bytes + overhead
    }

    /// EXEC: ends the transaction, watching included.
    pub fn exec(&mut self) -> Exec {
        let ended = std::mem::take(self);
        match ended {
            Self { open: false, .. } => {
                *self = ended;
                Exec::NotOpen
            }
            Self { aborted: true, .. } => Exec::Aborted,
            Self { queued, watched, absences, .. } => {
                Exec::Queued(Queued { requests: queued, watched, absences, denied: BTreeMap::new() })
            }
        }
    }

    /// Takes back an EXEC that has done nothing, and will be tried again.
    pub fn restore(&mut self, Queued { requests: queued, watched, absences, .. }: Queued) {
        let bytes = queued.iter().map(OwnedArgs::heap_bytes).sum();
        let watched_bytes = watched.iter().map(|watched| watched.key.len() + size_of::<Watched>()).sum();
        *self = Self { open: true, queued, bytes, watched, absences, watched_bytes, ..Self::default() };
    }

    /// DISCARD: ends the transaction, watching included; false if there is none.
    pub fn discard(&mut self) -> bool {
        let open = self.open;
        if open {
            *self = Self::default();
        }
        open
    }

    /// Keys being watched.
    pub fn watched(&self) -> &[Watched] {
        &self.watched
    }

    /// Whether a key of a database is watched.
    pub fn is_watching(&mut self, database: u32, key: &[u8]) -> bool {
        !self.watched.is_empty()
            && self.index.get_or_insert_default().contains(&self.watched, (database, key))
    }

    /// Watches a key; the first stamp of a key holds. `limit` is `client-query-buffer-limit`.
    pub fn watch(&mut self, watched: Watched, limit: u64) -> Result<(), CommandError> {
        if self.is_watching(watched.database, &watched.key) {
            return Ok(());
        }
        let bytes = self.watched_bytes + watched.key.len() + size_of::<Watched>();
        if !WATCHED.admits(self.watched.len() + 1, bytes, limit) {
            return Err(TOO_MANY_WATCHED);
        }
        self.watched_bytes = bytes;
        self.watched.push(watched);
        Ok(())
    }

    /// The same for a key that may be absent at this node's replica.
    pub fn watch_here(
        &mut self,
        watched: Watched,
        absence: Option<Absence>,
        limit: u64,
    ) -> Result<(), CommandError> {
        let place = self.watched.len();
        self.watch(watched, limit)?;
        self.absences.extend(absence.filter(|_| self.watched.len() > place).map(|absence| (place, absence)));
        Ok(())
    }

    /// UNWATCH.
    pub fn unwatch(&mut self) {
        (self.watched, self.absences) = Default::default();
        self.watched_bytes = 0;
        self.index = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watched(key: &[u8], stamp: KeyVersion) -> Watched {
        Watched { database: 0, key: key.into(), stamp }
    }

    fn request(words: &[&str]) -> OwnedArgs {
        words.iter().collect()
    }

    #[test]
    fn exec_takes_the_requests_and_what_was_watched() {
        let mut transaction = Transaction::default();
        transaction.watch(watched(b"a", KeyVersion::Present(1)), 0).unwrap();
        transaction.watch(watched(b"a", KeyVersion::Present(2)), 0).unwrap();
        assert_eq!((transaction.begin(), transaction.begin(), transaction.queued()), (true, false, 0));
        transaction.queue(request(&["set", "a", "1"]).as_args(), 0).unwrap();
        let Exec::Queued(queued) = transaction.exec() else { panic!("a batch") };
        assert_eq!(queued.requests, [request(&["set", "a", "1"])]);
        assert_eq!(queued.watched, [watched(b"a", KeyVersion::Present(1))], "the first look counts");
        assert!(matches!(transaction.exec(), Exec::NotOpen));
        assert_eq!((transaction.queued(), transaction.watched().len()), (-1, 0));
    }

    #[test]
    fn exec_without_multi_keeps_watching() {
        let mut transaction = Transaction::default();
        transaction.watch(watched(b"a", KeyVersion::Absent(1)), 0).unwrap();
        assert!(matches!(transaction.exec(), Exec::NotOpen));
        assert!(!transaction.discard());
        assert_eq!(transaction.watched().len(), 1);
        transaction.begin();
        assert!(transaction.discard());
        assert_eq!(transaction.watched().len(), 0);
    }

    #[test]
    fn an_aborted_transaction_collects_nothing_more_and_is_refused_whole() {
        let mut transaction = Transaction::default();
        transaction.begin();
        transaction.queue(request(&["set", "a", "1"]).as_args(), 0).unwrap();
        transaction.abort();
        transaction.queue(request(&["set", "a", "2"]).as_args(), 0).unwrap();
        assert_eq!(transaction.queued(), 0);
        assert!(matches!(transaction.exec(), Exec::Aborted));
        assert!(transaction.begin(), "the next begins anew");
        assert!(matches!(transaction.exec(), Exec::Queued(_)));
    }

    #[test]
    fn requests_and_watched_keys_are_limited() {
        let mut transaction = Transaction::default();
        transaction.begin();
        let ping = request(&["ping"]);
        for _ in 0..QUEUED.granted_items {
            assert_eq!(transaction.queue(ping.as_args(), 0), Ok(()));
        }
        assert_eq!(transaction.queue(ping.as_args(), 1 << 30), Ok(()));
        assert_eq!(transaction.queue(ping.as_args(), 1 << 20), Err(TOO_LARGE));
        assert!(matches!(transaction.exec(), Exec::Aborted));
        let absent = |key: &[u8]| watched(key, KeyVersion::Absent(0));
        for key in 0..WATCHED.granted_items as u32 {
            assert_eq!(transaction.watch(absent(&key.to_be_bytes()), 0), Ok(()));
        }
        assert_eq!(transaction.watch(absent(b"one more"), 1 << 20), Err(TOO_MANY_WATCHED));
        assert_eq!(transaction.watch(absent(&[0; 4]), 0), Ok(()), "watched already");
        assert_eq!(transaction.watch(absent(b"one more"), 1 << 30), Ok(()));
        transaction.unwatch();
        let half = |byte| absent(&vec![byte; WATCHED.granted_bytes / 2]);
        assert_eq!(
            [transaction.watch(half(0), 0), transaction.watch(half(1), 0)],
            [Ok(()), Err(TOO_MANY_WATCHED)]
        );
    }
}
