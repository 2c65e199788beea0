//! The faults of the campaign for near caches. Each fails unless it has had its intended effect on the cluster.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use nix::sys::signal::Signal;
use rand::RngExt;
use rand::seq::IndexedRandom;
use slotcast_verify::staleness::Share;
use slotcast_verify::writes::Writes;
use slotcast_wire::frame::Frame;
use tokio::time::{sleep, timeout};

use crate::cached::KEYS;
use crate::caches::Watch;
use crate::campaign::RECOVERY;
use crate::client::{Client, Outcome};
use crate::cluster::Cluster;
use crate::connection::{ask, request};
use crate::full::MAXMEMORY;
use crate::load::Load;
use crate::mishaps::copy_files;
use crate::near::late;
use crate::near::relay::Relays;
use crate::node::{Node, STOP};
use crate::slots::Lead;
use crate::source::Source;
use crate::{clock, members};

/// The cluster has so many shards, and one more while it has grown.
pub const SHARDS: usize = 12;
/// How stale the caches may be, in turn.
pub const BOUNDS: [Duration; 2] = [Duration::from_millis(1_000), Duration::from_millis(500)];
/// Longer than any bound, so that a wrong entry is seen before the next fault can drop it.
const OBSERVATION: Duration = Duration::from_millis(1_500);
/// Slots that move together, at most: those of about twenty cached keys.
const MOVING: u16 = 600;
/// Bytes that are written to a cluster that evicts.
const FLOOD: usize = 5 * MAXMEMORY as usize / 2;
/// A fault that takes longer has failed.
const LONGEST: Duration = Duration::from_secs(180);
/// Between two looks.
const GLANCE: Duration = Duration::from_millis(50);
/// The invalidation log that shows whether an absence has outlasted the window.
const LOG: &str = "__inval__:{a}";

/// Kinds of faults, in the order of the first round. The restore leads because it can leave a write-behind queue without a
/// worker for 30 seconds, which pass during the other faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// All directories are put back from a backup, twice.
    Restore,
    /// Slots move to another node.
    Reshard,
    /// The caches are cut off for longer than the invalidation window, and slots move meanwhile.
    Absence,
    /// The cluster gets another node and another shard; the next time it loses them again.
    Grow,
    /// The source is down while the cluster is full and evicts.
    Outage,
    /// Writes behind are abandoned, and can arrive after later writes of their keys.
    Late,
}

/// What the faults act on.
pub struct Stage {
    /// The nodes that run.
    pub cluster: Cluster,
    /// The last node, while it is not part of the cluster.
    pub spare: Option<Node>,
    /// The caches' way to the nodes.
    pub relays: Relays,
    /// The judge of reads, and the writers' lock.
    pub watch: Watch,
    /// The package of the near cache for Node.
    pub node_package: PathBuf,
    /// The judge of writes behind.
    pub source: Rc<RefCell<Source>>,
    /// For the faults' own requests and random choices.
    pub client: Client,
}

impl Stage {
    /// Inflicts a fault, and watches the caches afterwards.
    pub async fn inflict(&mut self, kind: Kind) -> Result<(), String> {
        let fault = async {
            match kind {
                Kind::Restore => self.restore_twice().await,
                Kind::Reshard => self.move_slots().await,
                Kind::Absence => self.stay_away().await,
                Kind::Grow => self.resize().await,
                Kind::Outage => self.fill_without_source().await,
                Kind::Late => {
                    late::abandon_writes(&self.cluster.addresses(), &self.node_package, &self.source).await
                }
            }
        };
        timeout(LONGEST, fault).await.map_err(|_| format!("not done after {LONGEST:?}"))??;
        self.observe().await
    }

    /// Waits until the cluster is healthy and the caches serve, and lets them do so for a while.
    async fn observe(&self) -> Result<(), String> {
        self.cluster.settled(RECOVERY).await?;
        self.caches_serve().await?;
        sleep(OBSERVATION).await;
        Ok(())
    }

    /// Waits until every cache has served half as many reads from memory as there are keys: one that serves none is never stale.
    pub async fn caches_serve(&self) -> Result<(), String> {
        let shares = || self.watch.judge().tally().shares.clone();
        let before = shares();
        let is_idle = |(now, before): (&Share, &Share)| now.near < before.near + KEYS as u64 / 2;
        let idle = || shares().iter().zip(&before).position(is_idle);
        let serving = async {
            while idle().is_some() {
                sleep(GLANCE).await;
            }
        };
        let _ = timeout(RECOVERY, serving).await;
        idle().map_or(Ok(()), |cache| Err(format!("cache {cache} does not serve from memory")))
    }

    /// After the first restore the caches find the logs behind their positions. After the second they return only when the
    /// logs have passed these again, so nothing but the lineage tells them.
    async fn restore_twice(&mut self) -> Result<(), String> {
        self.back_up().await?;
        self.cluster.settled(RECOVERY).await?;
        self.caches_serve().await?;
        self.restore(false).await?;
        let restored = self.written();
        self.observe().await?;
        let undone = self.restore(true).await? - restored;
        let restored = self.written();
        while self.written() - restored < undone + undone / 4 {
            sleep(GLANCE).await;
        }
        self.relays.set_cut(false);
        let remove = |node: &Node| std::fs::remove_dir_all(node.dir.with_extension("backup"));
        self.cluster.nodes.iter().try_for_each(remove).map_err(|error| error.to_string())
    }

    /// As docs/reference/backup.md says: all nodes stop, and their directories are copied.
    async fn back_up(&self) -> Result<(), String> {
        let _no_writes = self.watch.writers().write().await;
        self.cluster.nodes.iter().for_each(|node| node.signal(Signal::SIGTERM));
        for node in &self.cluster.nodes {
            if !node.ended(STOP).await {
                return Err(format!("node {} does not end on SIGTERM", node.number));
            }
            copy_files(&node.dir, &node.dir.with_extension("backup")).await?;
        }
        self.watch.judge().writes().for_each(Writes::back_up);
        self.source.borrow_mut().writes().for_each(Writes::back_up);
        self.cluster.start()
    }

    /// Returns how many writes had begun before it.
    async fn restore(&self, cuts_caches: bool) -> Result<u32, String> {
        let _no_writes = self.watch.writers().write().await;
        self.relays.set_cut(cuts_caches);
        self.cluster.nodes.iter().for_each(|node| node.signal(Signal::SIGKILL));
        for node in &self.cluster.nodes {
            node.lose().await?;
            copy_files(&node.dir.with_extension("backup"), &node.dir).await?;
        }
        let now = clock::now();
        self.watch.judge().writes().for_each(|writes| writes.restore(now));
        self.source.borrow_mut().writes().for_each(|writes| writes.restore(now));
        self.cluster.start()?;
        Ok(self.written())
    }

    /// Writes of cached keys so far: about as many entries have gone into the logs.
    fn written(&self) -> u32 {
        self.watch.judge().writes().map(|writes| writes.begun()).sum()
    }

    /// Moves the first slots of some long range to another node.
    async fn move_slots(&mut self) -> Result<(), String> {
        let mut leads = self.cluster.settled(RECOVERY).await?;
        leads.retain(|(slots, _)| slots.len() > usize::from(MOVING));
        let (slots, from) =
            leads.choose(&mut self.client.rng).ok_or("no node leads a long range of slots")?;
        let others = Vec::from_iter(self.cluster.nodes.iter().filter(|node| node.address != *from));
        let to = others.choose(&mut self.client.rng).ok_or("there is no other node")?;
        let last = slots.start() + self.client.rng.random_range(MOVING / 2..MOVING);
        let id = members::id(to).await.ok_or_else(|| format!("node {} does not answer", to.number))?;
        let range = [*slots.start(), last].map(|slot| slot.to_string());
        order(*from, &["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &range[0], &range[1], "NODE", &id]).await?;
        let has_arrived = |(slots, owner): &Lead| slots.contains(&last) && *owner == to.address;
        while !self.cluster.leads().await.is_some_and(|leads| leads.iter().any(has_arrived)) {
            sleep(GLANCE).await;
        }
        Ok(())
    }

    /// The window is short only meanwhile: otherwise its flushes would hide what the other faults leave in a cache.
    async fn stay_away(&mut self) -> Result<(), String> {
        self.relays.set_cut(true);
        self.configure(&["invalidation-window-seconds", "1"]).await?;
        self.move_slots().await?;
        let id = loop {
            let fields = self.ask_log(&["XINFO", "STREAM", LOG]).await;
            let Some(Frame::Array(fields)) = fields else { continue };
            let mut texts = fields.iter().map(|field| field.as_bytes().unwrap_or_default());
            let id = texts.find(|text| *text == b"last-generated-id").and(texts.next());
            break String::from_utf8_lossy(id.ok_or("XINFO STREAM gives no id")?).into_owned();
        };
        let xread = ["XREAD", "COUNT", "1", "STREAMS", LOG, &id];
        while !self.ask_log(&xread).await.is_some_and(|reply| reply.to_string().contains("window")) {}
        self.configure(&["invalidation-window-seconds", "600"]).await?;
        self.relays.set_cut(false);
        Ok(())
    }

    /// Pauses, then sends a request about [`LOG`]; `None` if it fails.
    async fn ask_log(&mut self, words: &[&str]) -> Option<Frame> {
        sleep(GLANCE).await;
        let Outcome::Answer(mut replies) = self.client.call(LOG, &[request(words)]).await.outcome else {
            return None;
        };
        replies.pop()
    }

    async fn resize(&mut self) -> Result<(), String> {
        let shards = SHARDS + usize::from(self.spare.is_some());
        members::tell(&self.cluster.nodes[0], &["CLUSTER", "ARRANGE", "SHARDS", &shards.to_string()]).await?;
        if let Some(node) = self.spare.take() {
            self.cluster.nodes.push(node);
            return self.cluster.restart(self.cluster.nodes.len() - 1, false);
        }
        let node = self.cluster.nodes.pop().ok_or("there is no node")?;
        let id = members::id(&node).await.ok_or_else(|| format!("node {} does not answer", node.number))?;
        members::tell(&self.cluster.nodes[0], &["CLUSTER", "FORGET", &id]).await?;
        members::forgotten(&self.cluster.nodes[0], &id).await;
        node.lose().await?;
        self.spare = Some(node);
        Ok(())
    }

    /// Memory is short only meanwhile, so that at other times an absent key is judged like any value.
    async fn fill_without_source(&mut self) -> Result<(), String> {
        let refused = self.source.borrow().refused;
        self.source.borrow_mut().is_down = true;
        while self.source.borrow().refused == refused {
            sleep(GLANCE).await;
        }
        self.watch.judge().writes().for_each(Writes::eviction_begins);
        self.configure(&["maxmemory", &MAXMEMORY.to_string()]).await?;
        let mut load = Load::new(&self.cluster, usize::MAX / 2);
        while load.written() < FLOOD {
            load.write().await;
        }
        // The workers must empty the queues of a cluster that is still full.
        self.source.borrow_mut().is_down = false;
        sleep(OBSERVATION / 2).await;
        self.configure(&["maxmemory", "0"]).await?;
        // These writes follow the last evictions through the logs.
        load.delete().await;
        sleep(OBSERVATION / 2).await;
        self.watch.judge().writes().for_each(Writes::eviction_ends);
        Ok(())
    }

    async fn configure(&self, setting: &[&str]) -> Result<(), String> {
        for node in &self.cluster.nodes {
            order(node.address, &[&["CONFIG", "SET"], setting].concat()).await?;
        }
        Ok(())
    }
}

/// Sends a command that must be answered with a status.
async fn order(node: SocketAddr, words: &[&str]) -> Result<(), String> {
    match ask(node, words, RECOVERY).await {
        Some(Frame::Simple(_)) => Ok(()),
        other => Err(format!("{node} answers {} with {other:?}", words.join(" "))),
    }
}
