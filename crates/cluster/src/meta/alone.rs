//! CLUSTER PROMOTE … FORCE: a region goes on alone, without a quorum of anything, because home is gone.
//!
//! One node decides it, by a note on its own disk: it is then the only member of a new cluster's metadata group, whose first entry
//! is what the region's topology is to be ([`Topology::alone`](slotcast_topology::Topology::alone)). Before the note nothing has
//! happened, after it all follows, also if the node has to be started again in between. The region's other nodes have only
//! promised not to decide the same meanwhile; they are told by the new cluster ([`Call`]), again and again, and each goes over by
//! itself with the copies it has. A node that was down is told when it is back. So is one that was left behind: it gives up what it has.
//!
//! Each copy goes on as its *heir* (`raft/recovery/heir`), which lies on the disk beside it before the node's note says that it counts.
//!
//! One rule keeps a cluster from going on twice: as long as a group with a member in the region has a leader, nothing happens.
//! Where home itself goes on with the nodes that it has left (CLUSTER RECOVER FORCE), only the metadata group counts: those nodes
//! may still be the majority of a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::time::Millis;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use slotcast_net::bus::call::Peer;
use slotcast_raft::group::Group;
use slotcast_raft::recovery::heir::{Lack, disinherit};
use slotcast_topology::alone::{Parting, Survivor, Survivors, goes_on};
use slotcast_topology::{Node, Topology};
use tokio::time::Instant;

use crate::meta::identity::NodeIdentity;
use crate::meta::memory::Memory;
use crate::meta::message::{Answer, Call, ClusterId, Hello, Phase, Place, Plan, Request, ask};

/// Nobody has led a group for so long: more than any failover takes.
pub const GONE: Duration = Duration::from_secs(3);
/// For an answer of the region's other nodes; one that takes longer is silent.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that has promised another one not to go on alone keeps to it for so long.
const PROMISE: Duration = Duration::from_secs(10);
/// Clocks differ by less.
const SKEW: Millis = 10_000;

/// Has this node's region go on alone. What may be missing then, in sentences; `Err`: why nothing has happened.
pub async fn go_alone(
    identity: &Arc<NodeIdentity>,
    region: &str,
    now: Millis,
) -> Result<Vec<String>, String> {
    let Ok(_turn) = identity.calls.try_lock() else {
        return Err("this node is already taking part in a forced recovery or promotion".into());
    };
    let gone = decide(identity, region, now).await;
    if gone.is_err() {
        identity.promised.lock().take_if(|(node, _)| *node == identity.site.me);
    }
    gone
}

async fn decide(identity: &Arc<NodeIdentity>, region: &str, now: Millis) -> Result<Vec<String>, String> {
    let (begun, me) = (Instant::now(), identity.site.me);
    let Hello { phase: Phase::Member(from), node: Node { incarnation, .. }, .. } = identity.hello() else {
        return Err("this node belongs to no cluster".into());
    };
    if identity.site.region != region {
        return Err(format!("send a forced promotion to a node in region {region}"));
    }
    let topology = identity.topology().borrow().clone();
    let (survivors, silent) = consent(identity, from, &topology).await?;
    let to = ClusterId(identity.draw());
    let parting = Parting { from: from.0, to: to.0, now };
    let heritage = topology.alone(region, parting, &survivors).map_err(|missing| {
        let missing: Vec<String> = missing.iter().map(|group| group.0.to_string()).collect();
        let of = if region.is_empty() { String::new() } else { format!(" of region {region}") };
        format!("no node{of} has an open replica of these shards: {}", missing.join(", "))
    })?;
    let place = Place::of(&heritage, me).ok_or("the cluster does not know this node")?;
    let node = heritage.nodes.get(&me).cloned().ok_or("the cluster does not know this node")?;
    identity.bequeath(to, &place.heirs).await?;
    // That may have taken a while, and what somebody has written here since is not in it.
    let is_led = identity.check_leaderless(begun.elapsed()).err();
    if let Some(why) = is_led.or(consent(identity, from, &topology).await.err()) {
        disinherit(identity.site.snapshots.as_ref(), &place.heirs).await;
        return Err(why);
    }
    let mut lines = missing(&heritage, &survivors, &silent, now);
    lines.extend(identity.led(GONE).map(|group| {
        format!(
            "Shard {} still has a leader: writes that it acknowledges during the recovery are lost.",
            group.0
        )
    }));
    let plan = Plan {
        cluster: to,
        nodes: BTreeMap::from([(me, node.clone())]),
        meta: BTreeMap::from([(me, place.member)]),
        shards: 0,
        copies: 0,
        heritage: Some(Box::new(heritage)),
    };
    let promised_millis = identity.site.promised_millis();
    let memory =
        Memory { cluster: to, member: place.member, node, promised_millis, plan: Some(Box::new(plan)) };
    go_over(identity, incarnation, memory).await?;
    let who =
        if region.is_empty() { "what is left of the cluster".into() } else { format!("region {region}") };
    tracing::warn!("{who} goes on alone, as cluster {to}: {}", lines.join(" "));
    Ok(lines)
}

/// Asks the region's nodes what they have, and not to do the same; gives those too that don't answer.
async fn consent(
    identity: &NodeIdentity,
    of: ClusterId,
    topology: &Topology,
) -> Result<(Survivors, BTreeSet<NodeId>), String> {
    let me = identity.site.me;
    let own = identity.yield_to(me)?;
    let is_near = |(id, node): &(&NodeId, &Node)| **id != me && node.region == identity.site.region;
    let asked = topology.nodes.iter().filter(is_near).map(async |(id, node)| {
        let peer = Peer { node: Some(*id), addr: node.bus };
        (*id, ask(&identity.bus, peer, &Request::Yield(of), ANSWER_TIMEOUT).await)
    });
    let (mut survivors, mut silent) = (BTreeMap::from([(me, own)]), BTreeSet::new());
    for (id, answer) in join_all(asked).await {
        match answer {
            Ok(Answer::Yields(copies)) => drop(survivors.insert(id, copies)),
            Ok(Answer::Refused(why)) => return Err(format!("node {}: {why}", id.short())),
            Ok(other) => {
                return Err(format!("node {} gives an unexpected answer: {other:?}", id.short()));
            }
            Err(_) => drop(silent.insert(id)),
        }
    }
    Ok((survivors, silent))
}

/// What may be missing, in sentences.
fn missing(
    heritage: &Topology,
    survivors: &Survivors,
    silent: &BTreeSet<NodeId>,
    now: Millis,
) -> Vec<String> {
    let copy = |group: &GroupId, home: &NodeId| survivors.get(home)?.get(group).copied();
    let copies = heritage.shards.iter().map(|(group, shard)| (group, shard.home, copy(group, &shard.home)));
    let copies: Vec<(&GroupId, NodeId, Option<Survivor>)> = copies.collect();
    let known = || copies.iter().filter_map(|(group, _, copy)| Some((group, (*copy)?)));
    let lacks: u64 = known().map(|(_, copy)| copy.lacks).sum();
    let oldest = known().max_by_key(|(_, copy)| copy.age_millis.unwrap_or(u64::MAX));
    let age = match oldest.map(|(group, copy)| (group, copy.age_millis)) {
        Some((group, Some(millis))) => format!(
            "What was written in the last {}.{} seconds may be missing (shard {} has been out of date the longest)",
            millis / 1000,
            millis % 1000 / 100,
            group.0
        ),
        _ => "How much is missing is not known: a replica has not heard of its leader since it was started"
            .into(),
    };
    let mut lines = vec![format!("{age}. Log entries known to be lost: {lacks}.")];
    let lacking = known().filter(|(_, copy)| copy.lacks > 0);
    lines.extend(lacking.map(|(group, copy)| format!("Shard {} lacks {} entries.", group.0, copy.lacks)));
    for (group, copy) in known() {
        let since = copy.age_millis.map_or(0, |age| now.saturating_sub(age + SKEW));
        let moved = heritage.migrations.taken_since(**group, since);
        if !moved.is_empty() {
            let moved: Vec<String> = moved.iter().map(|(first, last)| format!("{first}-{last}")).collect();
            lines.push(format!(
                "Slots {} were brought to shard {} lately: its replica here may lack their keys.",
                moved.join(", "),
                group.0
            ));
        }
    }
    for id in silent {
        let held = copies.iter().filter(|(_, home, _)| home == id).map(|(group, ..)| group.0.to_string());
        let held: Vec<String> = held.collect();
        if !held.is_empty() {
            lines.push(format!(
                "Node {} does not answer, and has the only replica of these shards: {}. They are served when it is back.",
                id.short(),
                held.join(", ")
            ));
        }
    }
    lines
}

/// Not to be left half done, should whoever asked for it be gone.
async fn go_over(identity: &Arc<NodeIdentity>, incarnation: u64, memory: Memory) -> Result<(), String> {
    let identity = identity.clone();
    let gone = spawn_joined(Class::Control, async move { identity.go_over(incarnation, memory).await });
    gone.await.unwrap_or_else(|_| Err("this node stops".into()))
}

/// A cluster that this node's own goes on as tells it so. Whoever does: it knows this one's name, which was drawn at random.
pub async fn follow(identity: &Arc<NodeIdentity>, call: Call) -> Answer {
    let Ok(_turn) = identity.calls.try_lock() else { return Answer::Unavailable("it is on its way".into()) };
    let (hello, topology) = (identity.hello(), identity.topology().borrow().clone());
    let is_older = call.origin.precedes(call.of.0, topology.origin.as_ref());
    if hello.phase != Phase::Member(call.of) || !is_older {
        return Answer::Refused(format!(
            "{} does not go over to cluster {}",
            identity.location.bus(),
            call.by
        ));
    }
    let incarnation = hello.node.incarnation;
    // A node that was started again is a member at once, but what it has is known only when this runs. It is told again.
    let Some(own) = identity.group().map(|group| group.member()) else {
        return Answer::Unavailable("its member of the metadata group does not run yet".into());
    };
    if call.place.as_ref().is_some_and(|place| place.member <= own) {
        return Answer::Refused("it was decided there earlier than here, by the nodes' clocks".into());
    }
    let is_mine = |place: &Place| goes_on((incarnation, call.of.0), (place.incarnation, call.by.0));
    if let Some(Place { incarnation: next, member, heirs }) = call.place.filter(is_mine) {
        let (node, promised_millis) =
            (Node { incarnation: next, ..hello.node }, identity.site.promised_millis());
        let memory = Memory { cluster: call.by, member, node, promised_millis, plan: None };
        let gone = match identity.bequeath(call.by, &heirs).await {
            Ok(()) => go_over(identity, incarnation, memory).await,
            Err(why) => Err(why),
        };
        if let Err(why) = gone {
            identity
                .complain(&format!("this node's region goes on without it, as cluster {}: {why}", call.by));
            return Answer::Unavailable(why);
        }
        tracing::warn!("this node's region goes on alone, as cluster {}: so does this node", call.by);
        return Answer::Prepared;
    }
    tracing::error!(
        "another region goes on as cluster {} since this node was away. What it has is given up ({}); it begins anew, \
         empty, and joins as a new node",
        call.by,
        identity.holdings()
    );
    identity.summon(call.members);
    identity.give_up(incarnation).await;
    Answer::Prepared
}

impl NodeIdentity {
    /// Promises another node of the region (or this one) not to go on alone beside it; gives what the copies here have.
    /// `Err`: why not.
    pub fn yield_to(&self, node: NodeId) -> Result<BTreeMap<GroupId, Survivor>, String> {
        if self.groups.wal().is_none() {
            return Err(
                "it keeps nothing on disk (durability memory), so its replicas cannot be recovered".into()
            );
        }
        self.check_leaderless(GONE)?;
        if self.is_loading.load(Relaxed) {
            return Err("it is still loading its replicas: try again in a moment".into());
        }
        let mut promised = self.promised.lock();
        if let Some((other, at)) = *promised
            && other != node
            && at.elapsed() < PROMISE
        {
            return Err(format!("node {} is about to do the same", other.short()));
        }
        *promised = Some((node, Instant::now()));
        Ok(self.survivors())
    }

    /// Whether none of the groups with a member here has had a leader for so long. `Err`: which have.
    fn check_leaderless(&self, time: Duration) -> Result<(), String> {
        self.group().ok_or("it is not back yet")?;
        let is_home = self.topology().borrow().is_at_home(self.site.me);
        let led = self.led(time).filter(|group| !is_home || *group == GroupId::META);
        let led: Vec<String> = led.map(|group| group.to_string()).collect();
        match led.is_empty() {
            true => Ok(()),
            false if self.site.region.is_empty() => {
                Err("most replicas answer, or have within the last seconds: there is nothing to recover"
                    .into())
            }
            false => Err(format!(
                "home answers, or has within the last seconds ({}): leave FORCE out, and nothing is lost",
                led.join(", ")
            )),
        }
    }

    /// The groups with a member here that have had a leader within so long.
    pub(super) fn led(&self, time: Duration) -> impl Iterator<Item = GroupId> + use<> {
        self.groups.all().into_iter().filter(move |group| group.headless_for() < time).map(|group| group.id())
    }

    /// How far its copies of shards are.
    pub(super) fn survivors(&self) -> BTreeMap<GroupId, Survivor> {
        let runs = |group: &Group| group.id() != GroupId::META && group.state().borrow().failed.is_none();
        let copies = self.groups.all().into_iter().filter(runs);
        let survivor = |group: Group| {
            let Lack { last, term, entries, age } = group.lack();
            (
                group.id(),
                Survivor { last, term, lacks: entries, age_millis: age.map(|age| age.as_millis() as u64) },
            )
        };
        copies.map(survivor).collect()
    }

    /// The same for people.
    fn holdings(&self) -> String {
        let copy = |(id, copy): (&GroupId, &Survivor)| format!("{id} up to entry {}", copy.last);
        self.survivors().iter().map(copy).collect::<Vec<_>>().join(", ")
    }

    /// Lays the heirs of this node's copies beside them: of all, or none is begun.
    async fn bequeath(&self, to: ClusterId, heirs: &BTreeMap<GroupId, MemberId>) -> Result<(), String> {
        let open = heirs.iter().map(|(id, heir)| Ok((self.member_of(*id).ok_or(*id)?, *heir)));
        let open: Result<Vec<(Group, MemberId)>, GroupId> = open.collect();
        let open = open.map_err(|id| format!("{id}: this node's replica is not open; its log says why"))?;
        for (group, heir) in open {
            if let Err(error) = group.bequeath(to.0, heir).await {
                disinherit(self.site.snapshots.as_ref(), heirs).await;
                return Err(format!("{}: {error}", group.id()));
            }
        }
        Ok(())
    }

    /// Says once why the node stays behind.
    fn complain(&self, why: &str) {
        if self.waits().borrow().as_deref() != Some(why) {
            tracing::error!("{why}");
            self.wait_for(Some(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::TransferId;
    use slotcast_topology::change::Change;
    use slotcast_topology::migrations::Wanted;
    use slotcast_topology::slot_map::SlotMap;

    use super::*;

    #[test]
    fn slots_that_were_brought_lately_are_named() {
        let (node, [from, to]) = (NodeId::from_bytes([1; 20]), [1, 2].map(GroupId));
        let shard = slotcast_topology::Shard {
            home: node,
            copies: BTreeMap::new(),
            following: Default::default(),
            leaving: BTreeMap::new(),
            arranged: 0,
            founders: BTreeMap::new(),
            leadership: None,
        };
        let shards = BTreeMap::from([(from, shard.clone()), (to, shard)]);
        let mut topology = Topology { shards, slots: SlotMap::even(&[from, to]), ..Topology::default() };
        let wanted = vec![Wanted { slots: vec![(5, 9)], from, to }];
        topology.apply(1, &Change::Migrate { wanted, now: 1 });
        let transfer = TransferId { migration: 1, term: 1, turn: 1 };
        topology.apply(2, &Change::Migrated { transfer, slots: vec![(5, 9)], now: 100_000, failed: None });
        let names_them = |age_millis| {
            let copy = Survivor { last: 7, term: 1, lacks: 0, age_millis };
            let survivors = BTreeMap::from([(node, BTreeMap::from([(from, copy), (to, copy)]))]);
            let said = missing(&topology, &survivors, &BTreeSet::new(), 200_000);
            said.iter().filter(|line| line.contains("Slots 5-9 were brought to shard 2 lately")).count()
        };
        assert_eq!([Some(80_000), Some(95_000), None].map(names_them), [0, 1, 1]);
    }
}
