//! What tools have said to a node that belongs to no cluster: which slots it is to have, and whom to meet. So a cluster can
//! be formed by `redis-cli --cluster create`, out of nodes that were started without `cluster-seeds`.
//!
//! Only two things are taken from it: which nodes there are to be, and that nobody else is to come, since all slots are
//! spoken for. Who then serves which slots the new cluster decides itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Addresses remembered; further ones are not met.
const MOST: usize = 1024;
/// An address that nobody has answered at for so long, or that nobody has named since, is forgotten: a mistyped one, or one that a
/// node has left.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);
/// Nobody new has come for so long: all are there. Tools name all nodes within milliseconds.
const QUIET: Duration = Duration::from_millis(500);

/// See the module's documentation. Shared by the connections and the cluster's task.
#[derive(Debug, Default)]
pub struct Gathering(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    slots: BTreeSet<u16>,
    known: BTreeMap<SocketAddr, Known>,
    /// When the last one came.
    since: Option<Instant>,
}

/// An address where a node is, or is said to be.
#[derive(Clone, Copy, Debug)]
struct Known {
    /// It has answered this node, and others are told of it.
    is_met: bool,
    /// When it is forgotten. `None`: it is not.
    until: Option<Instant>,
}

impl State {
    fn know(&mut self, address: SocketAddr, is_met: bool, now: Instant) {
        let until = Some(now + FORGOTTEN_AFTER);
        if let Some(known) = self.known.get_mut(&address) {
            *known = Known { is_met: known.is_met || is_met, until };
        } else if self.known.len() < MOST {
            self.known.insert(address, Known { is_met, until });
            self.since = Some(now);
        }
    }
}

/// What nodes that meet tell each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquaintance {
    /// How many slots the teller is to have.
    pub slots: usize,
    /// Whom it knows, by bus address; itself too.
    pub met: BTreeSet<SocketAddr>,
}

impl Gathering {
    /// Gives the node slots. `Err`: one that it has, or that comes twice; then none is given.
    pub fn take(&self, slots: &[u16]) -> Result<(), u16> {
        let mut state = self.0.lock();
        let mut taken = state.slots.clone();
        match slots.iter().find(|slot| !taken.insert(**slot)) {
            Some(twice) => Err(*twice),
            None => {
                state.slots = taken;
                Ok(())
            }
        }
    }

    /// How many slots it is to have.
    pub fn slots(&self) -> usize {
        self.0.lock().slots.len()
    }

    /// There is a node, somebody says.
    pub fn name(&self, address: SocketAddr, now: Instant) {
        self.0.lock().know(address, false, now);
    }

    /// There is a node: it has answered, and said that it is there.
    pub fn meet(&self, address: SocketAddr, now: Instant) {
        self.0.lock().know(address, true, now);
    }

    /// There is nobody of interest there, or somebody who is to be found at another address.
    pub fn forget(&self, address: SocketAddr) {
        self.0.lock().known.remove(&address);
    }

    /// Forgets addresses where nobody was for long.
    pub fn forget_silent(&self, now: Instant) {
        self.0.lock().known.retain(|_, known| known.until.is_none_or(|until| now < until));
    }

    /// The node belongs to a cluster, with others at these addresses: should it ever begin anew, it finds them again.
    pub fn belong(&self, others: impl IntoIterator<Item = SocketAddr>) {
        let mut state = self.0.lock();
        state.slots.clear();
        state.known.retain(|_, known| !known.is_met);
        state.known.extend(others.into_iter().map(|other| (other, Known { is_met: true, until: None })));
    }

    /// Whom the node has met.
    pub fn met(&self) -> BTreeSet<SocketAddr> {
        self.which(|known| known.is_met)
    }

    /// Who has not answered yet.
    pub fn named(&self) -> BTreeSet<SocketAddr> {
        self.which(|known| !known.is_met)
    }

    fn which(&self, wanted: impl Fn(&Known) -> bool) -> BTreeSet<SocketAddr> {
        let state = self.0.lock();
        state.known.iter().filter(|(_, known)| wanted(known)).map(|(address, _)| *address).collect()
    }

    /// Whether nobody new has come for a while.
    pub fn is_quiet(&self, now: Instant) -> bool {
        self.0.lock().since.is_none_or(|since| now.saturating_duration_since(since) >= QUIET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_given_all_or_none() {
        let gathering = Gathering::default();
        assert_eq!(gathering.take(&[1, 2, 3]), Ok(()));
        assert_eq!(
            (gathering.take(&[4, 3]), gathering.take(&[5, 5]), gathering.slots()),
            (Err(3), Err(5), 3)
        );
    }

    #[test]
    fn who_comes_anew_is_waited_for() {
        let (gathering, start) = (Gathering::default(), Instant::now());
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        assert!(gathering.is_quiet(start));
        gathering.name(address(1), start);
        gathering.forget(address(1));
        gathering.meet(address(2), start + QUIET / 2);
        gathering.meet(address(2), start + QUIET);
        assert!(!gathering.is_quiet(start + QUIET) && gathering.is_quiet(start + QUIET * 3 / 2));
        assert_eq!((gathering.named().len(), gathering.met()), (0, [address(2)].into()));
        (1..=MOST as u16 + 5).for_each(|port| gathering.name(address(port), start));
        assert_eq!(gathering.met().len() + gathering.named().len(), MOST);
    }

    #[test]
    fn an_address_where_nobody_is_is_forgotten() {
        let (gathering, start) = (Gathering::default(), Instant::now());
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        gathering.belong([address(1)]);
        gathering.name(address(2), start);
        gathering.meet(address(3), start);
        gathering.meet(address(3), start + FORGOTTEN_AFTER / 2);
        gathering.forget_silent(start + FORGOTTEN_AFTER);
        assert_eq!((gathering.named(), gathering.met()), ([].into(), [1, 3].map(address).into()));
    }
}
