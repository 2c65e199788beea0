//! A hundred nodes with a thousand shards, in virtual time: what one process a machine could not show.
//!
//! That takes long, so the gate runs a fifth of it, and `scripts/test --long` all.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::id::{GroupId, MemberId};
use slotcast_raft::group::Group;
use slotcast_raft::proposal::Outcome;
use slotcast_raft::state::{GroupOptions, Member, Timing};
use tokio::time::{Instant, sleep};

use crate::cluster::{Journal, Node, eventually, host, in_virtual_time, network, write};

const SHARDS_PER_NODE: usize = 10;
const COPIES: usize = 3;
/// Of the metadata group.
const VOTERS: usize = 5;
/// Bytes of a topology with so many shards, about.
const TOPOLOGY: usize = 256 << 10;

/// Starts this node's member of a group. It has the node's number.
async fn join(node: &Node, group: GroupId, member: MemberId) -> (Group, Journal) {
    let journal = Journal::default();
    let options = GroupOptions {
        cluster: 1,
        group,
        member,
        me: node.as_member(),
        timing: Timing::default(),
        log_bytes: 1 << 20,
        snapshots: None,
    };
    (node.groups.start(options, Box::new(journal.clone())).await.unwrap(), journal)
}

/// The groups' members by number, all with a leader.
async fn form(nodes: &[Node]) -> Vec<BTreeMap<usize, Group>> {
    let mut shards = Vec::new();
    for shard in 0..nodes.len() * SHARDS_PER_NODE {
        let mut members = BTreeMap::new();
        for n in (0..COPIES).map(|copy| (shard + copy) % nodes.len()) {
            members.insert(n, join(&nodes[n], GroupId(1 + shard as u32), n as MemberId).await.0);
        }
        let all: BTreeMap<MemberId, Member> =
            members.keys().map(|n| (*n as MemberId, nodes[*n].as_member())).collect();
        members[&(shard % nodes.len())].initialize(all).await.unwrap();
        shards.push(members);
    }
    for members in &shards {
        eventually("each shard to have a leader", || led(members, None)).await;
    }
    shards
}

/// The node that leads, if that is another than `lost`.
fn led(members: &BTreeMap<usize, Group>, lost: Option<usize>) -> Option<usize> {
    let leads = |(n, group): (&usize, &Group)| {
        (Some(*n) != lost && group.lease().is_valid(Instant::now())).then_some(*n)
    };
    members.iter().find_map(leads)
}

#[test]
fn a_dead_nodes_shards_are_led_by_others_within_a_second_and_news_reach_all_nodes() {
    lose_one_of(20);
}

#[test]
#[ignore = "takes half a minute: scripts/test --long"]
fn the_same_holds_of_a_hundred_nodes() {
    lose_one_of(100);
}

fn lose_one_of(count: usize) {
    in_virtual_time(async {
        let network = network(1);
        let mut nodes = Vec::new();
        for n in 0..count {
            nodes.push(Node::start(1 + n as u8, Some(&network)).await);
        }
        let shards = form(&nodes).await;
        let lost = count / 2;
        let its: Vec<_> = shards.iter().filter(|members| led(members, None) == Some(lost)).collect();
        assert!(its.len() >= SHARDS_PER_NODE / 2, "it leads {} shards", its.len());

        let begun = Instant::now();
        network.die(host(1 + lost as u8), false);
        network.isolate(host(1 + lost as u8)); // its tasks go on here, and would connect anew
        for members in &its {
            eventually("others to lead", || led(members, Some(lost))).await;
        }
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
        println!("{} shards lost their leader for {:?} at most", its.len(), begun.elapsed());
        sleep(Duration::from_secs(1)).await;
        let elsewhere = shards.iter().filter(|members| led(members, Some(lost)).is_none()).count();
        assert_eq!(elsewhere, 0, "a shard is without a leader");
        tell_all(&nodes, lost).await;
    });
}

/// The metadata group tells all nodes that are there of a new topology.
async fn tell_all(nodes: &[Node], lost: usize) {
    let mut members = Vec::new();
    for n in (0..nodes.len()).filter(|n| *n != lost) {
        members.push((n, join(&nodes[n], GroupId::META, n as MemberId).await));
    }
    let member = |n: usize| (n as MemberId, nodes[n].as_member());
    let first = &members[0].1.0;
    first.initialize((0..VOTERS).map(member).collect()).await.unwrap();
    let leader = eventually("a leader of all", || {
        members.iter().map(|(_, (group, _))| group).find(|group| group.lease().is_valid(Instant::now()))
    })
    .await;
    for (n, _) in members.iter().filter(|(n, _)| *n >= VOTERS) {
        leader.add_learner(*n as MemberId, nodes[*n].as_member()).await.unwrap();
    }
    let begun = Instant::now();
    let topology = Bytes::from(vec![7; TOPOLOGY]);
    assert!(matches!(write(leader, topology.clone()).await, Outcome::Applied { .. }));
    for (n, (_, journal)) in &members {
        eventually(&format!("node {n} to hear of it"), || {
            (journal.0.lock().last() == Some(&topology)).then_some(())
        })
        .await;
    }
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    println!("a topology of {TOPOLOGY} bytes was with all nodes after {:?}", begun.elapsed());
}
