//! The matrix's dimensions other than the workload, their names, and which values go together.

use std::fmt;

use clap::ValueEnum;

use crate::disk_trial::DiskFault;

/// How clients reach the keys. With several shards, a node's role is the one it has in the shard of slot 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Way {
    /// A single node.
    Single,
    /// A single node with `appendonly yes`.
    Journal,
    /// A cluster's `port`, following redirects.
    Cluster,
    /// The leader's standalone port.
    Leader,
    /// A follower's standalone port.
    Follower,
    /// The standalone port of a node without a replica.
    Relay,
    /// The standalone port that the Sentinel ports name.
    Sentinel,
}

impl Way {
    /// Whether there is one node, and no cluster.
    pub fn is_single(self) -> bool {
        matches!(self, Way::Single | Way::Journal)
    }
}

/// What happens to a node while the clients work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Event {
    /// Nothing.
    None,
    /// SIGKILL, and a restart.
    Kill,
    /// SIGTERM, and a restart.
    Stop,
    /// The same for each node in turn. They begin with the last released format version, and come back with the newest.
    Upgrade,
    /// A partition from the other nodes. Clients still reach it.
    Cutoff,
    /// Among six nodes, it hears none of the others, although its own packets reach them.
    Oneway,
    /// Among six nodes, it and one other do not reach each other.
    Split,
    /// Its syncs fail.
    Disk,
    /// Its disk is slow; then a follower's is, and then all are.
    Slowdisk,
    /// The same with disks that hang.
    Hungdisk,
    /// The same with disks that are full.
    Nospace,
    /// Another node joins.
    Add,
    /// It leaves the cluster, and is stopped.
    Remove,
    /// Slots move to another shard, and back.
    Reshard,
    /// Its replica is made to differ, so that the cluster replaces it while the process lives.
    Rebuild,
    /// Its whole zone is killed, and restarted: two of six nodes.
    Zone,
    /// A backup is taken through it. That is restored when the clients have ended.
    Backup,
    /// The keys are followed to a spare node through it, and imported again when the clients have ended.
    Import,
}

impl Event {
    /// What it does to disks that recover without a restart.
    pub fn disk_fault(self) -> Option<DiskFault> {
        match self {
            Event::Slowdisk => Some(DiskFault::Slow),
            Event::Hungdisk => Some(DiskFault::Hung),
            Event::Nospace => Some(DiskFault::Full),
            _ => None,
        }
    }

    /// Whether it breaks only some links, or one direction. These events are in neither the gate nor `pairs`, but in `six`.
    pub fn is_partial_partition(self) -> bool {
        matches!(self, Event::Oneway | Event::Split)
    }

    /// Whether nodes keep running, and miss what others say.
    pub fn is_partition(self) -> bool {
        self == Event::Cutoff || self.is_partial_partition()
    }

    /// Whether an operator would do it on purpose, and expect that clients see no error.
    pub fn is_planned(self) -> bool {
        matches!(
            self,
            Event::None
                | Event::Stop
                | Event::Upgrade
                | Event::Add
                | Event::Remove
                | Event::Reshard
                | Event::Backup
                | Event::Import
        )
    }
}

/// A way in which the state differs from one shard, database 0, spare memory without gaps, small values, the user `default`
/// and `fill-ack quorum`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum State {
    /// One shard per node.
    Shards,
    /// A database other than 0.
    Db,
    /// The nodes are at `maxmemory`, and evict all the time.
    Full,
    /// Large values, pipelines and replies.
    Huge,
    /// A user that is restricted to some keys, channels and commands.
    User,
    /// `fill-ack leader`, for the keys with a TTL.
    Early,
    /// Keys are deleted here and there, and the nodes defragment all the time.
    Gaps,
}

/// One value of each dimension: what the cells that share a set of nodes have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    pub way: Way,
    pub event: Event,
    /// Sorted.
    pub states: Vec<State>,
}

impl Setup {
    /// All that are possible, in a fixed order, but for partial partitions. Upgrades take long, and come only by one way in.
    pub fn all() -> Vec<Setup> {
        let states = State::value_variants();
        let mut all = Vec::new();
        for &way in Way::value_variants() {
            for &event in Event::value_variants() {
                for bits in 0..1 << states.len() {
                    let chosen = states.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
                    all.push(Setup { way, event, states: chosen.map(|(_, state)| *state).collect() });
                }
            }
        }
        all.retain(|setup| setup.conflict().is_none() && !setup.event.is_partial_partition());
        all.retain(|setup| setup.event != Event::Upgrade || setup.way == Way::Follower);
        all
    }

    pub fn has(&self, state: State) -> bool {
        self.states.contains(&state)
    }

    /// Whether one request may use keys of any slots.
    pub fn mixes_slots(&self) -> bool {
        self.way != Way::Cluster && (!self.has(State::Shards) || self.has(State::Db))
    }

    /// Why these values do not go together.
    pub fn conflict(&self) -> Option<&'static str> {
        let suits_one_node = matches!(
            self.event,
            Event::None | Event::Stop | Event::Kill | Event::Disk | Event::Backup | Event::Import
        );
        if self.way.is_single() && (self.has(State::Shards) || self.has(State::Early) || !suits_one_node) {
            Some("a single node has no shards and no peers")
        } else if self.way == Way::Single && !self.event.is_planned() {
            Some("without a journal, a single node promises nothing after a failure")
        } else if self.has(State::Db) && !self.mixes_slots() {
            Some("only single nodes and standalone ports have several databases")
        } else if self.event == Event::Upgrade && self.has(State::Db) && self.has(State::Shards) {
            Some("before an upgrade, several shards have only database 0")
        } else if self.event == Event::Reshard && !self.has(State::Shards) {
            Some("slots move only between several shards")
        } else {
            None
        }
    }
}

/// A value's word on the command line.
pub fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", word(&self.way), word(&self.event))?;
        self.states.iter().try_for_each(|state| write!(f, "-{}", word(state)))
    }
}
