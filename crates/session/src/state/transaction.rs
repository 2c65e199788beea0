//! MULTI, EXEC, DISCARD, WATCH, UNWATCH as a state of the session.
//!
//! Requests are only collected here. EXEC gives them to the dispatcher as one [`Queued`], which becomes one unit of
//! the log; a watched key is a precondition inside the unit, checked where it is applied. It doesn't know slots.

use std::collections::BTreeMap;

use slotcast_command::error::CommandError;
use slotcast_keyspace::absence::Absence;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::args::{Args, OwnedArgs};

/// Requests a transaction may hold; one more is refused and the transaction aborts.
pub const MAX_QUEUED: usize = 1 << 16;
/// Bytes they may hold together, likewise.
pub const MAX_QUEUED_BYTES: usize = 256 << 20;
/// Keys a session may watch; WATCH refuses more.
pub const MAX_WATCHED: usize = 1 << 14;
/// Bytes they may hold together, likewise.
pub const MAX_WATCHED_BYTES: usize = 64 << 20;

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
    queued: Vec<OwnedArgs>,
    bytes: usize,
    watched: Vec<Watched>,
    absences: Vec<(usize, Absence)>,
    watched_bytes: usize,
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

/// More than a limit of this module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

impl Transaction {
    /// Between MULTI and EXEC?
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// MULTI; false if there is one already.
    pub fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.open, true)
    }

    /// Queues a request; drops it if the transaction is to be refused anyway.
    pub fn queue(&mut self, args: Args<'_>) -> Result<(), TooLarge> {
        if self.aborted {
            return Ok(());
        }
        let owned = OwnedArgs::from(args);
        self.bytes += owned.heap_bytes();
        if self.queued.len() >= MAX_QUEUED || self.bytes > MAX_QUEUED_BYTES {
            self.abort();
            return Err(TooLarge);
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
        self.bytes + self.queued.capacity() * size_of::<OwnedArgs>() + self.watched_bytes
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
        *self = Self { open: true, aborted: false, queued, bytes, watched, absences, watched_bytes };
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

    /// Watches a key; the first stamp of a key holds.
    pub fn watch(&mut self, watched: Watched) -> Result<(), TooLarge> {
        let is_same = |other: &Watched| (other.database, &other.key) == (watched.database, &watched.key);
        if self.watched.iter().any(is_same) {
            return Ok(());
        }
        let bytes = self.watched_bytes + watched.key.len() + size_of::<Watched>();
        if self.watched.len() >= MAX_WATCHED || bytes > MAX_WATCHED_BYTES {
            return Err(TooLarge);
        }
        self.watched_bytes = bytes;
        self.watched.push(watched);
        Ok(())
    }

    /// The same for a key that may be absent at this node's replica.
    pub fn watch_here(&mut self, watched: Watched, absence: Option<Absence>) -> Result<(), TooLarge> {
        let place = self.watched.len();
        self.watch(watched)?;
        self.absences.extend(absence.filter(|_| self.watched.len() > place).map(|absence| (place, absence)));
        Ok(())
    }

    /// UNWATCH.
    pub fn unwatch(&mut self) {
        (self.watched, self.absences) = Default::default();
        self.watched_bytes = 0;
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
        transaction.watch(watched(b"a", KeyVersion::Present(1))).unwrap();
        transaction.watch(watched(b"a", KeyVersion::Present(2))).unwrap();
        assert_eq!((transaction.begin(), transaction.begin(), transaction.queued()), (true, false, 0));
        transaction.queue(request(&["set", "a", "1"]).as_args()).unwrap();
        let Exec::Queued(queued) = transaction.exec() else { panic!("a batch") };
        assert_eq!(queued.requests, [request(&["set", "a", "1"])]);
        assert_eq!(queued.watched, [watched(b"a", KeyVersion::Present(1))], "the first look counts");
        assert!(matches!(transaction.exec(), Exec::NotOpen));
        assert_eq!((transaction.queued(), transaction.watched().len()), (-1, 0));
    }

    #[test]
    fn exec_without_multi_keeps_watching() {
        let mut transaction = Transaction::default();
        transaction.watch(watched(b"a", KeyVersion::Absent(1))).unwrap();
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
        transaction.queue(request(&["set", "a", "1"]).as_args()).unwrap();
        transaction.abort();
        transaction.queue(request(&["set", "a", "2"]).as_args()).unwrap();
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
        (0..MAX_QUEUED).for_each(|_| transaction.queue(ping.as_args()).unwrap());
        assert_eq!(transaction.queue(ping.as_args()), Err(TooLarge));
        assert!(matches!(transaction.exec(), Exec::Aborted));
        for key in 0..MAX_WATCHED as u32 {
            transaction.watched.push(watched(&key.to_be_bytes(), KeyVersion::Absent(0)));
        }
        assert_eq!(transaction.watch(watched(b"one more", KeyVersion::Absent(0))), Err(TooLarge));
        assert_eq!(transaction.watch(watched(&[0; 4], KeyVersion::Absent(0))), Ok(()), "watched already");
        transaction.unwatch();
        let half = |byte| watched(&vec![byte; MAX_WATCHED_BYTES / 2], KeyVersion::Absent(0));
        assert_eq!([transaction.watch(half(0)), transaction.watch(half(1))], [Ok(()), Err(TooLarge)]);
    }
}
