//! Which other nodes refuse growth. A leader with room refuses it too if it has no majority without them: their logs would fill
//! up, and then no removal could commit.
//!
//! Only a node that refuses sends anything. Nodes of earlier versions neither send nor understand it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::Lane;
use tokio::time::Instant;

use crate::member::inside::Inside;
use crate::space::budget::DiskBudget;

const SPACE_SERVICE: u8 = 53;
/// Between two announcements, at least.
const PACE: Duration = Duration::from_millis(200);
/// An announcement holds for so long.
const LIFETIME: Duration = Duration::from_secs(1);

/// This node's end of the announcements.
pub struct Peers {
    bus: Bus,
    heard: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    announced: Option<Instant>,
}

impl Peers {
    /// Listens from now on.
    pub fn begin(bus: Bus, budget: Arc<DiskBudget>) -> Peers {
        let heard = Arc::<Mutex<BTreeMap<NodeId, Instant>>>::default();
        let noted = heard.clone();
        let answer = move |from, _: Bytes| {
            if noted.lock().insert(from, Instant::now()).is_none() {
                budget.outdated.notify_one();
            }
            Box::pin(std::future::ready(Bytes::new())) as _
        };
        bus.serve(SPACE_SERVICE, Arc::new(answer));
        Peers { bus, heard, announced: None }
    }

    /// Tells the others that this node refuses growth.
    pub fn announce(&mut self, now: Instant) {
        if self.announced.is_some_and(|last| now < last + PACE) {
            return;
        }
        self.announced = Some(now);
        for peer in self.bus.answering() {
            let bus = self.bus.clone();
            spawn(Class::Control, async move {
                // A lost announcement is repeated.
                let _ = bus.call(peer, Lane::Control, SPACE_SERVICE, Bytes::new(), LIFETIME).await;
            });
        }
    }

    /// The shards that this node leads, and whose majority needs a node that refuses growth.
    pub fn outvoted(&self, members: &[Arc<Inside>], now: Instant) -> BTreeSet<GroupId> {
        let mut heard = self.heard.lock();
        heard.retain(|_, last| now < *last + LIFETIME);
        let is_outvoted = |member: &&Arc<Inside>| {
            let state = member.state.borrow();
            let nodes = || state.voters.values().map(|voter| voter.node);
            let has_room = |node: &NodeId| !heard.contains_key(node) && self.bus.is_reachable(*node);
            state.am_leader
                && nodes().any(|node| heard.contains_key(&node))
                && nodes().filter(has_room).count() <= state.voters.len() / 2
        };
        let groups = members.iter().filter(is_outvoted).map(|member| member.options.group);
        groups.filter(|group| *group != GroupId::META).collect()
    }
}
