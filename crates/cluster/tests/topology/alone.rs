//! A region that goes on alone, step by step: three nodes at home, others elsewhere that follow. Where copies are to be is
//! said by the test, when it wants to.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_cluster::meta::bootstrap::{Applicant, admit};
use slotcast_cluster::meta::message::{Answer, Call, ClusterId, Hello, Phase, Request, ask};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::Peer;
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::transport::Tcp;
use slotcast_raft::proposal::Outcome;
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_raft::wal::speed::Speed;
use slotcast_topology::alone::{Parting, Survivor, next_life};
use slotcast_topology::arrangement::Wish;
use slotcast_topology::change::Change;
use slotcast_topology::origin::Origin;
use slotcast_topology::planning::next;
use tokio::runtime::{Builder, Runtime};

use crate::{LIMIT, Node, REPLACE_AFTER, SHARDS, addresses, durable, eventually, id};

/// Nodes 1 to 3 are at home, the others in another region.
struct Regions {
    disks: Vec<SimulatedDisk>,
    buses: [SocketAddr; 6],
    copies: usize,
    nodes: Vec<Option<Node>>,
    runtime: Runtime,
}

impl Regions {
    /// With so many nodes elsewhere.
    fn start(copies: usize, away: usize) -> Regions {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let disks = (0..6).map(|_| SimulatedDisk::default()).collect();
        let nodes = (0..6).map(|_| None).collect();
        let mut regions = Regions { disks, buses: addresses(), copies, nodes, runtime };
        (1..4).for_each(|n| regions.run(n));
        eventually("home leads", || SHARDS.iter().all(|shard| regions.leads(*shard).is_some()));
        for n in 4..4 + away {
            regions.run(n);
            eventually("it is let in", || regions.node(1).topology().nodes.contains_key(&id(n as u8)));
        }
        let wish = Wish { shards: Some(3), copies: Some(copies), ..Wish::default() };
        regions.propose(&Change::Reshape(wish));
        while let Some(change) = next(&regions.node(1).topology(), &BTreeSet::new(), 1) {
            regions.propose(&change);
        }
        for shard in SHARDS {
            // A write would fail if the leadership were still on its way there.
            let preferred = regions.node(1).topology().shards[&shard].home;
            eventually("the preferred node leads", || {
                regions.running().all(|node| node.leader(shard) == Some(preferred))
            });
            let outcome = regions.write(shard, "before");
            assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
            eventually("the other region has it", || {
                let has_it = |n: usize| regions.node(n).written(shard) == ["before"];
                away == 0 || (4..4 + away).any(has_it)
            });
        }
        regions
    }

    fn run(&mut self, n: usize) {
        let durable = durable(&self.disks[n - 1]);
        self.run_on(n, durable.is_some());
    }

    fn run_on(&mut self, n: usize, is_durable: bool) {
        let (durable, copies) = (durable(&self.disks[n - 1]).filter(|_| is_durable), self.copies);
        // Elsewhere they know each other too, so that they are found when home is gone.
        let seeds = if n < 4 { &self.buses[..3] } else { &self.buses[..] };
        let node = Node::start_as(durable, id(n as u8), self.buses[n - 1], seeds, |options| {
            options.region = if n < 4 { "eu" } else { "us" }.into();
            options.copies = copies;
        });
        self.nodes[n - 1] = Some(node);
    }

    fn node(&self, n: usize) -> &Node {
        self.nodes[n - 1].as_ref().unwrap()
    }

    fn crash(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|n| self.nodes[n - 1].take().unwrap().crash());
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    fn leads(&self, shard: GroupId) -> Option<&Node> {
        self.running().find(|node| node.serves(shard))
    }

    fn write(&self, shard: GroupId, text: &'static str) -> Outcome {
        eventually("somebody leads", || self.leads(shard).is_some());
        self.leads(shard).unwrap().write(shard, text)
    }

    /// At whoever leads the metadata group.
    fn propose(&self, change: &Change) {
        eventually("it is proposed", || {
            self.running().any(|node| {
                let leads = node.cluster.groups().iter().any(|group| {
                    let state = group.state();
                    let state = state.borrow();
                    group.id() == GroupId::META && state.am_leader && state.ready
                });
                leads && self.runtime.block_on(node.cluster.propose(change)).is_ok()
            })
        });
    }

    fn force(&self, n: usize, region: &str) -> Result<Vec<String>, String> {
        // By the clock of all these nodes' machine.
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        self.runtime.block_on(self.node(n).cluster.go_alone(region, now))
    }

    /// As soon as nobody leads.
    #[track_caller]
    fn force_soon(&self, n: usize, region: &str) -> Vec<String> {
        let begun = Instant::now();
        loop {
            match self.force(n, region) {
                Ok(said) => return said,
                Err(why) => assert!(why.contains("leave FORCE out") && begun.elapsed() < LIMIT, "{why}"),
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn all_belong_to(&self, cluster: Phase) -> bool {
        let is_known = |node: &Node| {
            let me = node.cluster.view().load().me;
            self.running().all(|other| other.topology().nodes.contains_key(&me))
        };
        self.running().all(|node| node.cluster.phase() == cluster && is_known(node))
    }

    fn end(mut self) {
        self.nodes.iter_mut().filter_map(Option::take).for_each(Node::crash);
    }
}

#[test]
fn a_former_home_serves_nobody_and_follows_whoever_leads_by_then() {
    let mut regions = Regions::start(3, 1);
    regions.crash(1..4);
    let said = regions.force_soon(4, "us");
    assert!(said[0].contains("known to be lost: 0."), "{said:?}");
    assert!(matches!(regions.write(SHARDS[0], "after"), Outcome::Applied { .. }));
    let now = regions.node(4).cluster.phase();
    // Home has never heard of this one.
    regions.run(5);
    let leads_meta = |regions: &Regions, n: usize| {
        let groups = regions.node(n).cluster.groups();
        let meta = groups.into_iter().find(|group| group.id() == GroupId::META);
        meta.filter(|meta| meta.state().borrow().am_leader)
    };
    eventually("it leads the metadata group", || {
        if let Some((meta, heir)) = leads_meta(&regions, 4).zip(regions.node(4).topology().meta.get(&id(5))) {
            let _ = regions.runtime.block_on(meta.transfer_leader(*heir));
        }
        leads_meta(&regions, 5).is_some()
    });
    (1..4).for_each(|n| regions.run(n));
    eventually("the former home belongs to the region's cluster", || {
        let home = (1..4).map(|n| regions.node(n));
        let has_served = home
            .filter(|node| node.cluster.phase() != now)
            .any(|node| SHARDS.iter().any(|shard| node.serves(*shard)));
        assert!(!has_served, "what was long ago is served");
        regions.all_belong_to(now)
    });
    assert_eq!(regions.node(4).written(SHARDS[0]), ["before", "after"]);
    regions.end();
}

#[test]
fn nothing_happens_while_a_shard_is_led_anywhere_and_not_without_disks() {
    let mut regions = Regions::start(1, 1);
    regions.run_on(5, false);
    eventually("it is let in", || regions.node(4).topology().nodes.contains_key(&id(5)));
    // One of three is no majority, but it leads the shard that it alone has.
    regions.crash([2, 3]);
    thread::sleep(Duration::from_secs(4));
    let led = regions.force(4, "us").unwrap_err();
    assert!(led.contains("shard-1") && !led.contains("meta"), "{led}");
    regions.crash([1]);
    eventually("a node without a log yields nothing", || {
        regions.force(4, "us").is_err_and(|why| why.contains("durability memory"))
    });
    regions.end();
}

#[test]
fn a_region_is_rescued_although_it_is_home_already() {
    let mut regions = Regions::start(3, 1);
    regions.propose(&Change::Promote { region: "us".into() });
    eventually("it is told", || regions.node(4).topology().home == "us");
    regions.crash(1..4);
    regions.force_soon(4, "us");
    assert!(SHARDS.iter().all(|shard| matches!(regions.write(*shard, "after"), Outcome::Applied { .. })));
    let before = regions.node(4).topology().epoch;
    assert!(before > 1 << 40, "epochs go on from where no cluster before has come: {before}");
    regions.end();
}

#[test]
fn the_last_copy_is_waited_for_and_heirs_that_are_not_to_be_go() {
    let mut regions = Regions::start(3, 2);
    let topology = regions.node(4).topology();
    let (mine, theirs): (Vec<GroupId>, Vec<GroupId>) =
        SHARDS.iter().partition(|shard| topology.shards[shard].copies.contains_key(&id(4)));
    assert!(!mine.is_empty() && !theirs.is_empty(), "{topology:?}");
    regions.crash([1, 2, 3, 5]);
    let said = regions.force_soon(4, "us");
    assert!(said.iter().any(|line| line.contains("has the only replica of these shards")), "{said:?}");
    regions.run(6);
    eventually("an empty node is let in, beside the one that is away", || {
        let nodes = regions.node(4).topology().nodes.clone();
        nodes.contains_key(&id(6)) && nodes.contains_key(&id(5))
    });
    regions.run(5);
    for shard in theirs {
        assert!(matches!(regions.write(shard, "after"), Outcome::Applied { .. }));
        assert_eq!(regions.leads(shard).unwrap().written(shard), ["before", "after"]);
    }
    regions.end();
}

#[test]
fn whoever_knows_a_cluster_s_name_is_believed_and_a_summons_outlasts_a_restart() {
    let mut regions = Regions::start(3, 0);
    let Phase::Member(of) = regions.node(1).cluster.phase() else { panic!() };
    let [nobody] = addresses();
    let told = |cluster: ClusterId, n: usize| {
        let origin = Origin { clusters: [cluster.0].into(), since: 1, left: Default::default() };
        let call = Call { of, by: ClusterId(77), origin, members: [nobody].into(), place: None };
        let addr = regions.buses[n - 1];
        regions.runtime.block_on(async {
            let bus = Bus::start(
                NodeId::from_bytes([99; 20]),
                Secret::none(),
                ([127, 0, 0, 1], 0).into(),
                Arc::new(Tcp),
            );
            let bus = bus.await.unwrap();
            ask(&bus, Peer { node: None, addr }, &Request::Follow(call), LIMIT).await.unwrap()
        })
    };
    assert!(matches!(told(ClusterId(of.0 ^ 1), 1), Answer::Refused(_)));
    assert!((1..4).all(|n| told(of, n) == Answer::Prepared));
    regions.crash(1..4);
    (1..4).for_each(|n| regions.run(n));
    eventually("they don't form another cluster", || regions.node(1).waits_for("on its way into another"));
    assert!(regions.running().all(|node| node.cluster.phase() == Phase::Empty));
    regions.end();
}

#[test]
fn the_last_of_three_goes_on_with_all_there_is_and_the_others_follow() {
    let mut regions = Regions::start(3, 0);
    regions.crash([2, 3]);
    regions.force_soon(1, "eu");
    assert!(SHARDS.iter().all(|shard| matches!(regions.write(*shard, "after"), Outcome::Applied { .. })));
    let now = regions.node(1).cluster.phase();
    (2..4).for_each(|n| regions.run(n));
    eventually("the others follow", || {
        let others = [2, 3].map(|n| regions.node(n)).into_iter().filter(|node| node.cluster.phase() != now);
        assert!(
            !others.into_iter().any(|node| SHARDS.iter().any(|shard| node.serves(*shard))),
            "they have a majority"
        );
        regions.all_belong_to(now)
    });
    regions.end();
}

#[test]
fn a_lost_node_is_replaced_before_the_recovered_shards_have_leaders() {
    let regions = Regions::start(3, 0);
    let former = regions.node(1).topology();
    regions.end();
    let replica = Survivor { last: 7, term: 1, lacks: 0, age_millis: Some(0) };
    let survivors = [(id(1), SHARDS.map(|shard| (shard, replica)).into())].into();
    let mut topology = former.alone("eu", Parting { from: 1, to: 2, now: 1 }, &survivors).unwrap();
    // The lost nodes do not count as silent yet, so the planner assigns them new replicas.
    topology.apply(2, &next(&topology, &BTreeSet::new(), 1).unwrap());
    assert!(topology.shards.values().all(|shard| shard.votes(id(2))));

    let node = &former.nodes[&id(2)];
    let hello = Hello {
        id: id(9),
        node: node.clone(),
        phase: Phase::Empty,
        bad_disk_seconds: None,
        is_stopping: false,
    };
    let applicant = Applicant { id: id(9), node, at_its_address: Ok(hello), at_known_address: None };
    let find = |other| if other == id(1) { Ok(former.nodes[&other].bus) } else { Err(REPLACE_AFTER) };
    let change = admit(&topology, &applicant, find, REPLACE_AFTER);
    assert!(matches!(change, Ok(Change::Replace { old, .. }) if old == id(2)), "{change:?}");
    assert!(topology.shards.values().all(|shard| shard.counts_on(id(1))), "the survivor has the only data");
}

#[test]
fn a_recovering_cluster_judges_no_join_before_it_has_its_topology() {
    /// Leaves time for requests between the election and the first entry.
    const DISK_DELAY: Duration = Duration::from_millis(30);
    let mut regions = Regions::start(3, 0);
    let mut node = regions.node(1).topology().nodes[&id(2)].clone();
    regions.crash([2, 3]);
    let bus = Bus::start(id(2), Secret::none(), ([127, 0, 0, 1], 0).into(), Arc::new(Tcp));
    let bus = regions.runtime.block_on(bus).unwrap();
    regions.disks[0].set_speed(Speed { write: DISK_DELAY, sync: DISK_DELAY });
    regions.force_soon(1, "eu");
    let Phase::Member(cluster) = regions.node(1).cluster.phase() else { panic!("it has not recovered") };
    node.incarnation = next_life(node.incarnation, cluster.0);
    let request = Request::Join { id: id(2), node, of: Some(cluster) };
    eventually("the other node is known", || {
        let answer = regions.runtime.block_on(ask(&bus, Peer::at(regions.buses[0]), &request, LIMIT));
        assert_ne!(answer, Ok(Answer::Replaced));
        matches!(answer, Ok(Answer::Joined { .. }))
    });
    regions.end();
}
