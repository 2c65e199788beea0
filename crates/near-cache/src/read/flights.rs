//! Reads under way: who wants a key that is being fetched waits for that, and doesn't fetch it again.
//!
//! One leads, the others join and get what it gets, value or error. A leader that gives up (its caller has) leaves the
//! others to choose a new one. Three things must not happen by waiting for another's read:
//!
//! - **An older value than one's own write.** A write that is acknowledged *parts* the key's flight from those who come
//!   later: who was there before gets what it brings, who comes after leads another. (Who came before the acknowledgement
//!   may see either value, as without flights.)
//! - **A value older than the bound.** A flight may be long under way, through a failover; one that began longer ago than
//!   `max_staleness` isn't joined any more.
//! - **What was loaded before a change that the cache has heard of.** Who comes says which is the newest change it knows of
//!   the key; a flight of another history, or from before that index, isn't joined.
//!
//! Only misses come here, so one lock over the table is not in anybody's way.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Flights that may be joined; more reads than that are made by each on its own.
const MAX_FLIGHTS: usize = 16_384;

/// See the module's documentation. `T` is what a read brings.
#[derive(Debug)]
pub struct Flights<T> {
    joinable_for: Duration,
    table: Arc<Mutex<Table<T>>>,
}

#[derive(Debug)]
struct Table<T> {
    flights: HashMap<Bytes, Flight<T>, foldhash::fast::RandomState>,
    last: u64,
}

#[derive(Debug)]
struct Flight<T> {
    number: u64,
    begun: Duration,
    history: u64,
    /// What it brings has every change up to this.
    index: u64,
    outcome: watch::Receiver<Option<T>>,
}

/// What somebody who wants a key is to do.
#[derive(Debug)]
pub enum Place<T> {
    /// Fetch it, for others too.
    Lead(Lead<T>),
    /// Wait.
    Join(Join<T>),
}

/// Whoever fetches a key. When it is dropped before it has landed, those who wait are told that it has given up.
#[derive(Debug)]
pub struct Lead<T> {
    table: Arc<Mutex<Table<T>>>,
    key: Bytes,
    /// 0: nobody can join.
    number: u64,
    outcome: watch::Sender<Option<T>>,
}

/// Somebody who waits.
#[derive(Debug)]
pub struct Join<T>(watch::Receiver<Option<T>>);

impl<T: Clone> Flights<T> {
    /// None under way. They are joined for so long after they have begun.
    pub fn new(joinable_for: Duration) -> Self {
        let table = Table { flights: HashMap::default(), last: 0 };
        Self { joinable_for, table: Arc::new(Mutex::new(table)) }
    }

    /// Finds a place for somebody who wants a key at this time (since an origin of the caller's choice) and knows it in this
    /// history.
    pub fn place(&self, key: &[u8], now: Duration, history: u64) -> Place<T> {
        self.place_since(key, now, history, now.saturating_sub(self.joinable_for))
    }

    /// The same, for somebody who joins only what began at `earliest` or later.
    pub fn place_since(&self, key: &[u8], now: Duration, history: u64, earliest: Duration) -> Place<T> {
        self.place_after(key, now, (history, 0), earliest)
    }

    /// The same, for somebody who knows of a change at this index.
    pub(crate) fn place_after(
        &self,
        key: &[u8],
        now: Duration,
        (history, index): (u64, u64),
        earliest: Duration,
    ) -> Place<T> {
        let mut table = self.table.lock();
        let known = table.flights.get(key);
        let is_recent =
            |known: &&Flight<T>| known.history == history && known.index >= index && known.begun >= earliest;
        if let Some(flight) = known.filter(is_recent) {
            return Place::Join(Join(flight.outcome.clone()));
        }
        let (key, (sender, outcome)) = (Bytes::copy_from_slice(key), watch::channel(None));
        let mut number = 0;
        if known.is_some() || table.flights.len() < MAX_FLIGHTS {
            table.last += 1;
            number = table.last;
            table.flights.insert(key.clone(), Flight { number, begun: now, history, index, outcome });
        }
        Place::Lead(Lead { table: self.table.clone(), key, number, outcome: sender })
    }

    /// The end of a flight that has told its outcome and is storing it, if a change at this index may be the echo of that.
    pub(crate) fn storing(&self, key: &[u8], index: u64) -> Option<impl Future<Output = ()> + use<T>> {
        let table = self.table.lock();
        let flight = table.flights.get(key).filter(|it| it.index < index && it.outcome.borrow().is_some())?;
        let mut outcome = flight.outcome.clone();
        Some(async move { while outcome.changed().await.is_ok() {} })
    }

    /// Who comes from now on doesn't join what is under way for this key.
    pub fn part(&self, key: &[u8]) {
        self.table.lock().flights.remove(key);
    }
}

impl<T> Lead<T> {
    /// Which key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// All who wait get this.
    pub fn land(self, outcome: T) {
        // Not to be joined any more: what it brought may be overtaken by the time somebody comes.
        self.leave();
        self.tell(outcome);
    }

    /// All who wait get this, and those too who come until this is dropped.
    pub fn tell(&self, outcome: T) {
        self.outcome.send_replace(Some(outcome));
    }

    /// What it brings has every change up to this index.
    pub(crate) fn includes(&self, index: u64) {
        let mut table = self.table.lock();
        if let Some(flight) = table.flights.get_mut(&self.key).filter(|flight| flight.number == self.number) {
            flight.index = index;
        }
    }

    /// Waits like the others.
    pub fn join(&self) -> Join<T> {
        Join(self.outcome.subscribe())
    }

    fn leave(&self) {
        let mut table = self.table.lock();
        if table.flights.get(&self.key).is_some_and(|flight| flight.number == self.number) {
            table.flights.remove(&self.key);
        }
    }
}

impl<T> Drop for Lead<T> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl<T: Clone> Join<T> {
    /// What the leader gets; none: it has given up.
    pub async fn outcome(mut self) -> Option<T> {
        let landed = self.0.wait_for(Option::is_some).await.ok()?;
        landed.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    type Outcome = Result<Option<Bytes>, Error>;

    const NOW: Duration = Duration::from_secs(10);

    fn flights() -> Flights<Outcome> {
        Flights::new(Duration::from_secs(2))
    }

    #[track_caller]
    fn lead(flights: &Flights<Outcome>, key: &str, now: Duration) -> Lead<Outcome> {
        match flights.place(key.as_bytes(), now, 7) {
            Place::Lead(lead) => lead,
            Place::Join(_) => panic!("{key} is under way"),
        }
    }

    #[track_caller]
    fn join(flights: &Flights<Outcome>, key: &str) -> Join<Outcome> {
        match flights.place(key.as_bytes(), NOW, 7) {
            Place::Join(join) => join,
            Place::Lead(_) => panic!("{key} isn't under way"),
        }
    }

    fn value(text: &'static str) -> Outcome {
        Ok(Some(Bytes::from_static(text.as_bytes())))
    }

    #[tokio::test]
    async fn one_fetches_and_all_get_it_value_or_error() {
        let flights = flights();
        for outcome in [value("v"), Ok(None), Err(Error::Unserved("no".into()))] {
            let (leader, other) = (lead(&flights, "a", NOW), lead(&flights, "b", NOW));
            let joined = [join(&flights, "a"), join(&flights, "a")];
            leader.land(outcome.clone());
            for join in joined {
                assert_eq!(join.outcome().await, Some(outcome.clone()));
            }
            drop(other);
            assert!(flights.table.lock().flights.is_empty());
        }
    }

    #[tokio::test]
    async fn who_waits_for_one_that_gives_up_is_told() {
        let flights = Arc::new(flights());
        let leader = lead(&flights, "a", NOW);
        let joined = join(&flights, "a");
        drop(leader);
        assert_eq!(joined.outcome().await, None);
        lead(&flights, "a", NOW).land(value("v"));
    }

    #[tokio::test]
    async fn who_comes_after_a_write_does_not_get_what_was_read_before() {
        let flights = flights();
        let before = lead(&flights, "a", NOW);
        let early = join(&flights, "a");
        flights.part(b"a");
        let after = lead(&flights, "a", NOW);
        let late = join(&flights, "a");
        before.land(value("old"));
        assert_eq!(early.outcome().await, Some(value("old")));
        let later = join(&flights, "a");
        after.land(value("new"));
        assert_eq!((late.outcome().await, later.outcome().await), (Some(value("new")), Some(value("new"))));
    }

    #[tokio::test]
    async fn who_has_heard_of_a_change_does_not_join_what_began_before_it() {
        let flights = flights();
        let before = lead(&flights, "a", NOW);
        let Place::Lead(after) = flights.place(b"a", NOW, 8) else { panic!("it began before the change") };
        before.tell(value("old"));
        let Place::Join(join) = flights.place(b"a", NOW, 8) else { panic!("it is under way") };
        after.tell(value("new"));
        let Place::Join(late) = flights.place(b"a", NOW, 8) else { panic!("it has been told, and goes on") };
        assert_eq!((join.outcome().await, late.outcome().await), (Some(value("new")), Some(value("new"))));
    }

    #[tokio::test]
    async fn what_is_long_under_way_is_not_joined_and_the_table_is_bounded() {
        let flights = flights();
        let _long = lead(&flights, "a", NOW - Duration::from_millis(2001));
        let fresh = lead(&flights, "a", NOW);
        join(&flights, "a");
        let many: Vec<Lead<Outcome>> =
            (1..MAX_FLIGHTS).map(|n| lead(&flights, &n.to_string(), NOW)).collect();
        assert_eq!(flights.table.lock().flights.len(), MAX_FLIGHTS);
        let alone = [lead(&flights, "b", NOW), lead(&flights, "b", NOW)];
        join(&flights, "7");
        drop((fresh, many, alone));
        assert!(flights.table.lock().flights.is_empty());
    }
}
