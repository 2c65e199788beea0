//! Making a run's event happen. An event lasts until every client has got on in spite of it; only bad disks also last for a time.

use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use slotcast_wire::slot::slot_of;
use tokio::process::Command;
use tokio::time::sleep;

use crate::connection::ask;
use crate::disk::fail_syncs;
use crate::disk_trial::{self, DiskFault, MIN_FAULT};
use crate::matrix::fleet::{Fleet, NODES_PER_ZONE, RELEASED_VERSION};
use crate::matrix::health;
use crate::matrix::link::{Link, words};
use crate::matrix::scene::{Case, HANG, Harm, LANE_SLOTS, progress};
use crate::matrix::setup::{Event, Way, word};
use crate::network::{Network, Sender};
use crate::{members, slots};

/// Clients hurry for so long before an event, and as long after its beginning.
const RUSH: Duration = Duration::from_millis(250);

/// One run's event.
pub struct Director<'a> {
    pub fleet: &'a Fleet,
    pub network: Option<&'a Network>,
    /// Whose clients have to get on.
    pub cases: &'a [Case],
}

/// Why this machine cannot make an event.
pub async fn obstacle(event: Event, network: Option<&Network>) -> Option<&'static str> {
    match event {
        _ if event.is_partition() && network.is_none() => Some("the nodes have no network of their own"),
        Event::Disk => {
            let mut probe = Command::new("sh");
            probe.args(["-c", "sleep 1 & strace -qq -o /dev/null -p $!"]).stderr(Stdio::null());
            let attaches = probe.status().await.is_ok_and(|status| status.success());
            (!attaches).then_some("strace is missing, or may not attach to a process")
        }
        _ => None,
    }
}

impl Director<'_> {
    /// Hits the leader, and then the clients' own node if that is another one.
    pub async fn play(&self) -> Result<(), String> {
        let (fleet, scene) = (self.fleet, &self.fleet.scene);
        let (way, event, entry) = (scene.setup.way, scene.setup.event, scene.entry.get());
        let leader = if way.is_single() { entry } else { fleet.leader().await? };
        let mut victims = match event {
            Event::None | Event::Backup | Event::Import => Vec::new(),
            Event::Slowdisk | Event::Hungdisk | Event::Nospace => vec![leader, fleet.follower().await?],
            Event::Upgrade => fleet.members(),
            Event::Add => vec![fleet.nodes.len() - 1],
            Event::Reshard => vec![leader],
            // There is no replica to rebuild at a relaying node, and it gains one if the leader leaves.
            Event::Remove | Event::Rebuild if way == Way::Relay => vec![leader],
            Event::Remove => vec![entry],
            _ => vec![leader, entry],
        };
        victims.dedup();
        for victim in victims {
            scene.rush.set(Instant::now() + 2 * RUSH);
            sleep(RUSH).await;
            scene.calm_since.set(None);
            scene.victims.borrow_mut().insert(victim);
            *scene.phase.borrow_mut() = format!("at {} of node {}", word(&event), victim + 1);
            scene.set_harm(Harm::Changing);
            self.hit(event, victim).await?;
            // Health cannot speak for a node that has yet to join.
            if event != Event::Add {
                scene.set_harm(Harm::Undone);
            }
            *scene.phase.borrow_mut() = format!("after {} of node {}", word(&event), victim + 1);
            fleet.settled().await?;
            scene.calm_since.set(Some(Instant::now()));
            if fleet.members().contains(&victim) {
                scene.avoided.borrow_mut().remove(&victim);
            }
            progress(self.cases).await;
        }
        if event == Event::Upgrade {
            self.await_new_version().await?;
        }
        if let Some(fault) = event.disk_fault() {
            self.spoil_all_disks(fault).await?;
        }
        if scene.has_failure() {
            scene.has_recovered.set(true);
            *scene.phase.borrow_mut() = "after the recovery".into();
            progress(self.cases).await;
        }
        Ok(())
    }

    async fn hit(&self, event: Event, victim: usize) -> Result<(), String> {
        match event {
            Event::None | Event::Backup | Event::Import => Ok(()),
            Event::Kill | Event::Stop | Event::Upgrade => {
                self.end(victim, event != Event::Kill).await?;
                self.fleet.nodes[victim].version.set(None);
                self.others_serve().await;
                self.start(victim)
            }
            Event::Zone => self.lose_zone(victim / NODES_PER_ZONE).await,
            Event::Cutoff | Event::Oneway => self.cut_off(victim, event == Event::Cutoff).await,
            Event::Split => self.split(victim).await,
            Event::Disk => self.fail_disk(victim).await,
            Event::Slowdisk | Event::Hungdisk | Event::Nospace => self.spoil_disk(event, victim).await,
            Event::Add => {
                self.start(victim)?;
                self.fleet.members.borrow_mut().push(victim);
                Ok(())
            }
            Event::Remove => self.remove(victim).await,
            Event::Reshard => self.reshard(victim).await,
            Event::Rebuild => self.rebuild(victim).await,
        }
    }

    async fn await_new_version(&self) -> Result<(), String> {
        let old = format!("cluster_version:{RELEASED_VERSION}\r");
        for node in &self.fleet.nodes {
            let is_raised = async || {
                let info = ask(node.address, &["CLUSTER", "INFO"], HANG).await?;
                (!String::from_utf8_lossy(info.as_bytes()?).contains(&old)).then_some(())
            };
            self.fleet.until("the cluster's version is not raised", is_raised).await?;
        }
        self.fleet.scene.has_old_nodes.set(false);
        *self.fleet.scene.phase.borrow_mut() = "after the upgrade".into();
        progress(self.cases).await;
        Ok(())
    }

    async fn others_serve(&self) {
        if !self.fleet.scene.setup.way.is_single() {
            self.fleet.scene.set_harm(Harm::Done);
            progress(self.cases).await;
            health::write_behind_its_back(self.fleet).await;
            self.fleet.scene.set_harm(Harm::Changing);
        }
    }

    async fn lose_zone(&self, zone: usize) -> Result<(), String> {
        let mut nodes = zone * NODES_PER_ZONE..(zone + 1) * NODES_PER_ZONE;
        self.fleet.scene.victims.borrow_mut().extend(nodes.clone());
        try_join_all(nodes.clone().map(|node| self.end(node, false))).await?;
        self.others_serve().await;
        nodes.try_for_each(|node| self.start(node))
    }

    async fn end(&self, victim: usize, gracefully: bool) -> Result<(), String> {
        let node = &self.fleet.nodes[victim];
        self.fleet.weigh(victim);
        self.fleet.scene.avoided.borrow_mut().insert(victim);
        if gracefully {
            node.terminate().await?;
            let failure = node.exit.get().filter(|exit| !exit.success());
            return failure.map_or(Ok(()), |exit| Err(format!("node {} stops with {exit}", node.number)));
        }
        node.kill().await;
        Ok(())
    }

    /// Clients come as soon as the port is open.
    fn start(&self, victim: usize) -> Result<(), String> {
        self.fleet.scene.starting.borrow_mut().insert(victim);
        self.fleet.scene.avoided.borrow_mut().remove(&victim);
        self.fleet.start(victim)
    }

    async fn cut_off(&self, victim: usize, both_ways: bool) -> Result<(), String> {
        let network = self.network.ok_or("there is no network to cut")?;
        self.fleet.scene.avoided.borrow_mut().insert(victim);
        for other in self.fleet.members().into_iter().filter(|other| *other != victim) {
            network.cut(Sender::Node(other), victim).await?;
            if both_ways {
                network.cut(Sender::Node(victim), other).await?;
            }
        }
        self.others_serve().await;
        network.heal().await
    }

    /// Breaks the link to the clients' own node, or to the opposite one if the victim is that. Clients may have to leave either end.
    async fn split(&self, victim: usize) -> Result<(), String> {
        let network = self.network.ok_or("there is no network to cut")?;
        let scene = &self.fleet.scene;
        let count = self.fleet.nodes.len();
        let other =
            Some(scene.entry.get()).filter(|entry| *entry != victim).unwrap_or((victim + count / 2) % count);
        scene.victims.borrow_mut().insert(other);
        scene.avoided.borrow_mut().extend([victim, other]);
        network.cut(Sender::Node(other), victim).await?;
        network.cut(Sender::Node(victim), other).await?;
        // No client may need this link, so their progress does not show that the nodes have missed each other.
        health::wait_until_nobody_says_good(self.fleet).await?;
        self.others_serve().await;
        scene.avoided.borrow_mut().remove(&other);
        network.heal().await
    }

    async fn fail_disk(&self, victim: usize) -> Result<(), String> {
        let (fleet, node) = (self.fleet, &self.fleet.nodes[victim]);
        let is_single = fleet.scene.setup.way.is_single();
        let has_failed = async || match is_single {
            true => {
                (fleet.field(victim, "persistence", "aof_last_write_status").await? == "err").then_some(())
            }
            // Only the log's failure takes the node out. A snapshot that fails first is written again later.
            false => node.logged_since(0).contains("the disk below dir has failed").then_some(()),
        };
        fleet.scene.avoided.borrow_mut().insert(victim);
        let pid = node.pid().ok_or("the node does not run")?;
        // A node without a replica syncs only for the metadata group, so that is given something to write.
        let wish = async {
            if !is_single {
                let other = &fleet.nodes[(victim + 1) % fleet.nodes.len()];
                members::tell(other, &["ACL", "SETUSER", &format!("unused{victim}"), "off"]).await?;
            }
            Ok::<(), String>(())
        };
        let noticed = async {
            let (noticed, wished) = tokio::join!(fleet.until("the disk does not fail", has_failed), wish);
            noticed.and(wished)
        };
        fail_syncs(pid, noticed).await??;
        if is_single {
            // It rewrites its journal, and goes on by itself.
            return Ok(());
        }
        self.others_serve().await;
        self.end(victim, false).await?;
        self.start(victim)
    }

    /// No load balancer avoids the victim: its own clients must get on too.
    async fn spoil_disk(&self, event: Event, victim: usize) -> Result<(), String> {
        let fault = event.disk_fault().ok_or("the event spoils no disk")?;
        let scene = &self.fleet.scene;
        let meanwhile = async {
            sleep(MIN_FAULT).await;
            // A slow or full disk may still keep up, but a hung one has certainly cost a replica.
            if fault == DiskFault::Hung {
                scene.set_harm(Harm::Done);
            }
            progress(self.cases).await;
            scene.set_harm(Harm::Changing);
        };
        let verdict = disk_trial::run(&self.fleet.nodes, fault, Some(victim), meanwhile).await;
        self.fleet.case.check("availability", verdict);
        Ok(())
    }

    async fn spoil_all_disks(&self, fault: DiskFault) -> Result<(), String> {
        let scene = &self.fleet.scene;
        let event = word(&scene.setup.event);
        scene.calm_since.set(None);
        scene.victims.borrow_mut().extend(self.fleet.members());
        *scene.phase.borrow_mut() = format!("at {event} of all nodes");
        scene.set_harm(Harm::Changing);
        let verdict = disk_trial::run(&self.fleet.nodes, fault, None, async { sleep(MIN_FAULT).await }).await;
        self.fleet.case.check("availability", verdict);
        scene.set_harm(Harm::Undone);
        *scene.phase.borrow_mut() = format!("after {event} of all nodes");
        self.fleet.settled().await?;
        scene.calm_since.set(Some(Instant::now()));
        progress(self.cases).await;
        Ok(())
    }

    async fn remove(&self, victim: usize) -> Result<(), String> {
        let fleet = self.fleet;
        let id = fleet.until("it has no id", async || members::id(&fleet.nodes[victim]).await).await?;
        fleet.members.borrow_mut().retain(|member| *member != victim);
        fleet.scene.avoided.borrow_mut().insert(victim);
        let other = &fleet.nodes[fleet.members()[0]];
        members::tell(other, &["CLUSTER", "FORGET", &id]).await?;
        let has_left = async || {
            let nodes = ask(other.address, &["CLUSTER", "NODES"], HANG).await?;
            (!String::from_utf8_lossy(nodes.as_bytes()?).contains(&id)).then_some(())
        };
        fleet.until("the node has not left", has_left).await?;
        self.end(victim, true).await
    }

    /// Moves the first lane's slots to a shard that the clients' node leads, or to another one if it leads them, and back.
    async fn reshard(&self, leader: usize) -> Result<(), String> {
        let (fleet, entry) = (self.fleet, self.fleet.scene.entry.get());
        let target = if entry == leader { (leader + 1) % fleet.nodes.len() } else { entry };
        let (first, last) = (LANE_SLOTS[0].start, LANE_SLOTS[0].end + 1_000);
        for (source, target) in [(leader, target), (target, leader)] {
            let (source, target) = (&fleet.nodes[source], &fleet.nodes[target]);
            let id = fleet.until("the target has no id", async || members::id(target).await).await?;
            let range = [first, last].map(|slot| slot.to_string());
            let order = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &range[0], &range[1], "NODE", &id];
            members::tell(source, &order).await?;
            let have_moved = async || {
                let leads = slots::leads(target.address).await?;
                let (slots, owner) = leads.iter().find(|(slots, _)| slots.contains(&first))?;
                (slots.contains(&last) && *owner == target.address).then_some(())
            };
            fleet.until("the slots have not moved", have_moved).await?;
            fleet.settled().await?;
            progress(self.cases).await;
        }
        Ok(())
    }

    /// Removes keys that no workload uses from one replica alone. Replicas compare samples, so there are several keys.
    async fn rebuild(&self, victim: usize) -> Result<(), String> {
        let (fleet, node) = (self.fleet, &self.fleet.nodes[victim]);
        let first_shard = slots::leads(node.address).await.and_then(|leads| leads.into_iter().next());
        let (slots, _) = first_shard.ok_or("CLUSTER SLOTS is not answered")?;
        let mut operator = Link::operator(&fleet.case);
        let keys = (0..32).map(|number| format!("spare:{victim}:{number}"));
        let keys = keys.filter(|key| slots.contains(&slot_of(key.as_bytes())));
        let keys: Vec<String> = keys.collect();
        for key in &keys {
            operator.insist(key, &["SET", key, "1"]).await;
        }
        let mark = node.log_mark();
        let is_given_up = async || {
            for key in &keys {
                if node.logged_since(mark).contains("differs from a majority") {
                    return Some(());
                }
                ask(node.address, &["DEBUG", "DIVERGE", key], HANG).await;
            }
            None
        };
        fleet.until("the replica is not found to differ", is_given_up).await?;
        let is_rebuilt = async || {
            let health = words(&ask(node.address, &["CLUSTER", "HEALTH"], HANG).await?).join(" ");
            let named = format!("{} has given up a replica", node.address);
            (health.starts_with("good") && health.contains(&named)).then_some(())
        };
        fleet.until("the replica is not rebuilt", is_rebuilt).await
    }
}
