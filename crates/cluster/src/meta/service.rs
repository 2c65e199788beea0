//! Answers what other nodes ask about the cluster.
//!
//! Who asks knows the cluster's secret, or the bus would not let it in; it need not belong to the cluster. Such a node may
//! ask who is here and what has become of the cluster, and to be let in. Nobody may speak for another node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use slotcast_base::id::NodeId;
use slotcast_net::bus::call::Peer;
use slotcast_topology::Node;
use slotcast_topology::capacity::Reservation;
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::meta::alone::follow;
use crate::meta::bootstrap::{Applicant, admit};
use crate::meta::gathering::acquaintance;
use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, ClusterId, Hello, META_SERVICE, Phase, Request, encode, hello};
use crate::meta::proposer::propose_here;

/// Joins and proposals answered at once; one more is told to come back.
const AT_ONCE: usize = 64;
/// Calls to a node that asks to be let in, before the leader says that it cannot reach it ...
const HELLO_ATTEMPTS: usize = 4;
/// ... and the time between them.
const HELLO_PAUSE: Duration = Duration::from_millis(100);

/// Answers on the identity's bus from now on.
pub fn serve(identity: &Arc<NodeIdentity>, view: Arc<ArcSwap<View>>) {
    let desk = Arc::new(Desk { identity: identity.clone(), view, free: Semaphore::new(AT_ONCE) });
    let answer = move |from: NodeId, body: Bytes| {
        let desk = desk.clone();
        let answered = async move { encode(&desk.answer(from, &body).await) };
        Box::pin(answered) as futures::future::BoxFuture<'static, Bytes>
    };
    identity.bus.serve(META_SERVICE, Arc::new(answer));
}

fn foreign(from: NodeId) -> Answer {
    Answer::Refused(format!("that is not for node {} to ask", from.short()))
}

fn empty_name(identity: &NodeIdentity) -> Option<String> {
    let name = identity.location.now().0.hostname;
    (identity.hello().phase == Phase::Empty && !name.is_empty()).then_some(name)
}

struct Desk {
    identity: Arc<NodeIdentity>,
    view: Arc<ArcSwap<View>>,
    free: Semaphore,
}

impl Desk {
    async fn answer(&self, from: NodeId, body: &[u8]) -> Answer {
        let request = match serde_json::from_slice(body) {
            // Whoever asks would put a placeholder into the topology. A cluster that misses a node here has to be heard, though.
            Ok(request)
                if self.identity.location.known_since().is_none()
                    && !matches!(request, Request::Beckon(..)) =>
            {
                return Answer::Unavailable("it waits for its own name to resolve".into());
            }
            Ok(Request::Hello) => return Answer::Hello(self.identity.hello()),
            Ok(request) => request,
            Err(error) => return Answer::Refused(format!("a request that cannot be read: {error}")),
        };
        let Ok(_turn) = self.free.try_acquire() else {
            return Answer::Unavailable(format!("{AT_ONCE} requests are being answered"));
        };
        match request {
            Request::Hello => Answer::Hello(self.identity.hello()),
            Request::Stopping => {
                self.identity.bus.note_stopping(from);
                Answer::Hello(self.identity.hello())
            }
            Request::Reserve(reservation) => self.reserve(from, reservation),
            Request::EmptyName => Answer::EmptyName(empty_name(&self.identity)),
            Request::Meet(theirs) => {
                // A member is found by all that ask it; whom it is told to meet it asks itself.
                if self.identity.hello().phase == Phase::Empty {
                    theirs.met.iter().for_each(|met| self.identity.gathering.name(*met, Instant::now()));
                }
                Answer::Met(self.identity.hello(), acquaintance(&self.identity))
            }
            Request::Prepare(plan) if !plan.nodes.contains_key(&from) => foreign(from),
            Request::Prepare(plan) => match self.identity.prepare(plan).await {
                Ok(()) => Answer::Prepared,
                Err(why) => Answer::Refused(why),
            },
            Request::Join { id, .. } if id != from => foreign(from),
            Request::Join { id, node, of } => self.join(id, node, of).await,
            // It has lost what it had, and joins whatever goes on.
            Request::Yield(_) if self.identity.hello().phase == Phase::Empty => {
                Answer::Yields(BTreeMap::new())
            }
            Request::Yield(of) if self.identity.hello().phase != Phase::Member(of) => {
                Answer::Refused("it belongs to another cluster".into())
            }
            Request::Yield(_) if !self.identity.topology().borrow().nodes.contains_key(&from) => {
                foreign(from)
            }
            Request::Yield(_) => match self.identity.yield_to(from) {
                Ok(copies) => Answer::Yields(copies),
                Err(why) => Answer::Refused(why),
            },
            Request::Beckon(cluster, addr) => {
                self.identity.note_caller(cluster, addr);
                Answer::Hello(self.identity.hello())
            }
            Request::Copies if self.identity.is_starting() => {
                Answer::Unavailable("it is not back yet".into())
            }
            Request::Copies => Answer::Copies(self.identity.copies()),
            Request::Losses(cluster) => self.identity.tell_losses(cluster, &self.view.load()),
            Request::Follow(call) => follow(&self.identity, call).await,
            Request::Propose(change) if !change.may_be_asked_by(from) => foreign(from),
            Request::Propose(change) => self.propose(from, &change).await,
        }
    }

    fn reserve(&self, from: NodeId, reservation: Reservation) -> Answer {
        let topology = self.identity.topology().borrow().clone();
        if !topology.nodes.contains_key(&from) || !topology.shards.contains_key(&reservation.shard) {
            return foreign(from);
        }
        self.identity.reservations.renew(reservation, Instant::now());
        Answer::Hello(self.identity.hello())
    }

    async fn propose(&self, from: NodeId, change: &Change) -> Answer {
        match self.identity.leading_group() {
            None => Answer::NotLeader(self.identity.leader()),
            Some(_) if !self.identity.topology().borrow().nodes.contains_key(&from) => foreign(from),
            Some(group) => match propose_here(&self.identity, &group, change).await {
                Ok(()) => Answer::Applied,
                Err(why) => Answer::Unavailable(why),
            },
        }
    }

    /// Asks who is at an address. A node that has just started is known to the bus as dead a moment longer.
    async fn hello_back(&self, there: Peer) -> Result<Hello, String> {
        let mut answer = hello(&self.identity.bus, there).await;
        for _ in 1..HELLO_ATTEMPTS {
            if answer.is_err() {
                tokio::time::sleep(HELLO_PAUSE).await;
                answer = hello(&self.identity.bus, there).await;
            }
        }
        answer
    }

    /// `of`: see [`Request::Join`].
    async fn join(&self, id: NodeId, node: Node, of: Option<ClusterId>) -> Answer {
        let (identity, phase) = (&self.identity, self.identity.hello().phase);
        if let (Some(theirs), Phase::Member(ours)) = (of, phase) {
            if theirs != ours {
                return Answer::Refused(format!("{} belongs to another cluster", identity.location.bus()));
            }
            // Its members of the groups may be needed before there is a leader to tell everybody where they are.
            identity.bus.watch_address(node.bus);
        }
        let topology = identity.topology().borrow().clone();
        let known = topology.nodes.get(&id);
        let (Some(group), Phase::Member(cluster)) = (identity.leading_group(), phase) else {
            return Answer::NotLeader(identity.leader());
        };
        // After a forced recovery this node leads before it has applied the inherited topology. By an empty one, a replacement
        // would join beside the lost node, and a survivor would count as replaced.
        if topology.nodes.is_empty() {
            return Answer::NotLeader(None);
        }
        if of.is_some() && known.is_none_or(|known| known.incarnation != node.incarnation) {
            return match group.lease().is_valid(Instant::now()) {
                true => Answer::Replaced,
                false => Answer::NotLeader(None),
            };
        }
        if let (Some(_), Some(member)) = (of, topology.meta.get(&id).filter(|_| known == Some(&node))) {
            return Answer::Joined { cluster, member: *member };
        }
        let at_known_address = async {
            let known = known.filter(|known| known.bus != node.bus)?;
            hello(&identity.bus, Peer { node: Some(id), addr: known.bus }).await.ok()
        };
        let (at_its_address, at_known_address) =
            futures::future::join(self.hello_back(Peer::at(node.bus)), at_known_address).await;
        let applicant = Applicant { id, node: &node, at_its_address, at_known_address };
        let find = |other| match other == identity.site.me {
            true => Ok(identity.location.bus()),
            false => identity.bus.find(other),
        };
        let change = match admit(&topology, &applicant, find, identity.site.replace_after) {
            Ok(change) => change,
            Err(why) => return Answer::Refused(why),
        };
        if let Some(why) = identity.sizes.objection(&topology, &change).await {
            return Answer::Refused(why);
        }
        if let Err(why) = propose_here(&self.identity, &group, &change).await {
            return Answer::Unavailable(why);
        }
        let node = node.recorded_in(topology.version);
        let topology = identity.topology().borrow().clone();
        match (topology.nodes.get(&id), topology.meta.get(&id)) {
            (Some(known), Some(member)) if *known == node => {
                tracing::info!("node {} at {} joins the cluster", id.short(), node.client_address());
                Answer::Joined { cluster, member: *member }
            }
            _ => Answer::Unavailable("another change came first".into()),
        }
    }
}
