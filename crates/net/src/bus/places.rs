//! A bounded number of places for connections, shared out so that nobody can take them all.
//!
//! When all are taken, a new connection gets the oldest place of whoever holds most. Who has few loses none by what
//! others do, and who comes anew (a node that was started again, while its former connections are still believed to
//! live) gets in.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The places. `K` says who holds one.
pub struct Places<K> {
    limit: usize,
    taken: Mutex<Taken<K>>,
}

struct Taken<K> {
    /// The oldest first. Dropping the sender takes the place away.
    places: Vec<(K, u64, oneshot::Sender<Infallible>)>,
    next: u64,
}

/// One place; free again when this is dropped.
pub struct Place<K: Copy + Ord> {
    places: Arc<Places<K>>,
    number: u64,
    lost: oneshot::Receiver<Infallible>,
}

impl<K: Copy + Ord> Places<K> {
    /// So many places, all free.
    pub fn new(limit: usize) -> Arc<Places<K>> {
        Arc::new(Places { limit, taken: Mutex::new(Taken { places: Vec::new(), next: 0 }) })
    }

    /// A place for `holder`, who has `own_limit` at most; at the expense of an older one if there is none left.
    pub fn take(self: &Arc<Self>, holder: K, own_limit: usize) -> Place<K> {
        let mut taken = self.taken.lock();
        let is_own = |(other, ..): &(K, u64, _)| *other == holder;
        let gives_way = if taken.places.iter().filter(|place| is_own(place)).count() >= own_limit {
            taken.places.iter().position(is_own)
        } else if taken.places.len() >= self.limit {
            greediest(&taken.places)
        } else {
            None
        };
        if let Some(at) = gives_way {
            taken.places.remove(at);
        }
        let (number, (held, lost)) = (taken.next, oneshot::channel());
        taken.next += 1;
        taken.places.push((holder, number, held));
        Place { places: self.clone(), number, lost }
    }
}

/// The oldest place of whoever holds most.
fn greediest<K: Copy + Ord, T>(places: &[(K, u64, T)]) -> Option<usize> {
    let mut held: BTreeMap<K, usize> = BTreeMap::new();
    places.iter().for_each(|(holder, ..)| *held.entry(*holder).or_default() += 1);
    let most = held.values().max()?;
    places.iter().position(|(holder, ..)| held.get(holder) == Some(most))
}

impl<K: Copy + Ord> Place<K> {
    /// Does `work` as long as the place is not taken away. `None`: it was.
    pub async fn hold<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = &mut self.lost => None,
            done = work => Some(done),
        }
    }
}

impl<K: Copy + Ord> Drop for Place<K> {
    fn drop(&mut self) {
        self.places.taken.lock().places.retain(|(_, number, _)| *number != self.number);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn is_lost(place: &mut Place<u8>) -> bool {
        place.lost.try_recv() == Err(TryRecvError::Closed)
    }

    #[test]
    fn the_greediest_gives_its_oldest_place_away() {
        let places = Places::new(5);
        let mut honest = places.take(1, 5);
        let mut greedy: Vec<Place<u8>> = (0..4).map(|_| places.take(2, 5)).collect();
        assert!(!greedy.iter_mut().any(is_lost));
        let mut late = places.take(3, 5);
        assert!(is_lost(&mut greedy[0]) && !is_lost(&mut greedy[1]));
        greedy.extend((0..1000).map(|_| places.take(2, 5)));
        assert!(!is_lost(&mut honest) && !is_lost(&mut late));
        assert_eq!(greedy.iter_mut().map(is_lost).filter(|lost| !lost).count(), 3);
        assert!(!is_lost(greedy.last_mut().unwrap()), "the newest stay");
    }

    #[test]
    fn one_holder_has_so_many_at_most_and_a_place_given_back_is_free() {
        let places = Places::new(5);
        let (mut first, mut second) = (places.take(1, 2), places.take(1, 2));
        drop(places.take(2, 2));
        let mut third = places.take(1, 2);
        assert!(is_lost(&mut first) && !is_lost(&mut second) && !is_lost(&mut third));
        drop((first, second, third));
        assert!(places.taken.lock().places.is_empty());
    }
}
