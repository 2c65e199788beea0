//! Whether a read may be answered here: under the leader's lease, after a quorum has confirmed it, or by a copy that
//! is new enough.
//!
//! A lease is checked before the reads of a turn, to save them, and again after, because only then it says that they
//! were current (Raft thesis §6.4.1). It ends in two ways. It is *revoked* when the leadership is handed over: that is
//! asked behind each read, which is then routed anew. Or its time passes while the process stands still: the clock is asked once a
//! turn, and the connection is closed. It doesn't know what is read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::execute::answer_nowhere;
use slotcast_command::spec::Command;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::is_contended;
use slotcast_keyspace::territory::Territory;
use slotcast_raft::reads::lease::Lease;
use slotcast_shard::Shard;
use slotcast_shard::log::proposer::Proposer;
use slotcast_topology::view::View;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::{ClusterDown, Redirect};
use slotcast_wire::reply::Reply;
use tokio::time::Instant;

use crate::server::dispatch::moving::has_all;
use crate::server::dispatch::step::{Obstacle, Step, Task};
use crate::server::dispatch::{Dispatch, Leased};

impl Leased {
    #[inline]
    fn lease(&self) -> Option<&Lease> {
        self.proposer.as_deref().map(Proposer::lease)
    }

    fn is_valid(&self, now: Instant) -> bool {
        self.lease().is_some_and(|lease| lease.is_valid(now))
    }
}

impl<'a> Dispatch<'a> {
    /// Whether all that was read under leases was current: to be asked after the reads, before their replies leave.
    /// If a lease still holds then, nobody else could have changed what was read.
    pub fn reads_are_current(&self) -> bool {
        self.leased.iter().all(|leased| leased.is_valid(Instant::now()))
    }

    /// Whether the lease is revoked under which a shard has just been read, or its keys were dropped for a snapshot.
    #[inline]
    pub(crate) fn is_revoked(&self, shard: &Shard) -> bool {
        shard.history.was_vacant_since(self.now)
            || self
                .leased
                .iter()
                .any(|leased| leased.shard == shard.id && leased.lease().is_none_or(Lease::is_revoked))
    }

    /// Whether the turn has taken so long that another leader may have been elected before one of its reads.
    pub(crate) fn has_outlasted_a_lease(&self) -> bool {
        self.leased.iter().any(|leased| {
            let now = Instant::now();
            now >= leased.until && !leased.is_valid(now)
        })
    }

    /// Whether a copy that another node leads is new enough to be read.
    pub(crate) fn is_fresh(&self, shard: &Shard) -> bool {
        let live = self.server.context.config.live();
        let limit = match live.replica_max_staleness {
            // Any copy may be read, but a cache must not be filled from one that is cut off: nobody could tell it.
            Duration::ZERO if self.session.tracking.on => live.cluster_node_timeout,
            limit => limit,
        };
        let within = |proposer: Arc<Proposer>| match limit {
            // Of any age, but not one that has yet to be filled.
            Duration::ZERO => proposer.group().state().borrow().last_applied > 0,
            limit => proposer.group().is_within(limit, Instant::now()),
        };
        shard.proposer().inspect(|proposer| proposer.group().note_reader()).is_some_and(within)
            && !shard.history.was_vacant_since(self.now)
    }

    /// A shard that may be served now: under its lease, or after the leadership was confirmed.
    pub(crate) fn under_lease(&mut self, shard: &'a Arc<Shard>) -> Result<&'a Arc<Shard>, Step> {
        if self.session.linearizable && !self.confirmed.has(shard.id) {
            return Err(Step::Retry(Obstacle::Lease(shard.clone())));
        }
        if self.confirmed.has(shard.id) || self.leased.iter().any(|leased| leased.shard == shard.id) {
            return Ok(shard);
        }
        let proposer = shard.lend_proposer();
        let lease = proposer.as_deref().map(Proposer::lease).filter(|lease| lease.is_valid(Instant::now()));
        let Some(until) = lease.and_then(Lease::until) else {
            return Err(Step::Retry(Obstacle::Lease(shard.clone())));
        };
        self.leased.push(Leased { shard: shard.id, proposer, until });
        Ok(shard)
    }
}

/// What a replica answers if some of its copies may be too old to be walked. Redis's words.
const MASTER_DOWN: CommandError =
    CommandError::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");

/// The shards whose keys a walk shows.
struct Shown<'a> {
    view: &'a View,
    shards: BTreeMap<GroupId, &'a Shard>,
}

impl Territory for Shown<'_> {
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
        let owner = self.view.topology.slots.owner(slot)?;
        self.shards.get(&owner).map(|shard| &*shard.keyspace)
    }

    fn keyspaces(&self) -> Option<Vec<&Keyspace>> {
        Some(self.shards.values().map(|shard| &*shard.keyspace).collect())
    }

    fn occupied(&self, word: usize) -> u64 {
        self.shards.values().fold(0, |slots, shard| slots | shard.keyspace.occupied(word))
    }
}

/// The slots this node leads, over all its shards: what SCAN, KEYS and DBSIZE show in a cluster. Where it is a replica they
/// show those that it follows.
impl Dispatch<'_> {
    /// Whether a command for all that this node leads has to wait: clients send it to every master that is listed, and a shard that
    /// is between two leaders would get it from none.
    pub(crate) fn would_miss_a_shard(&self, command: &Command, args: Args<'_>) -> bool {
        // A script without keys waits only if it comes to some. And whoever lacks a script's text says so, and is sent it again.
        let is_for_scripts = command.runs_scripts() || args.name().eq_ignore_ascii_case(b"script");
        !is_for_scripts
            && !self.session.port.replica
            && self.view.as_ref().is_some_and(|view| view.awaits_a_leader())
    }

    /// A command without keys, in a cluster: over all shards that this node leads, each under its lease; or over all others,
    /// if each copy is new enough.
    pub(crate) fn everywhere(&mut self, command: &'static Command, args: Args<'_>, needs: &Needs) -> Step {
        if !self.session.port.replica && self.is_too_early_for(command) {
            return Step::Retry(Obstacle::Rejection);
        }
        // A script comes here only where there is no shard.
        if command.is_write() && !command.runs_scripts() {
            return Step::Wait(Task::ProposeAll);
        }
        let (Some(view), shards) = (self.view.clone(), self.shards) else { return Step::Done };
        let replica = self.session.port.replica;
        if replica && !view.topology.shards.keys().all(|group| view.has_copy(*group)) {
            return self.error(&MASTER_DOWN);
        }
        let followed = match self.followed_in_walk(&view, command) {
            Ok(followed) => followed,
            Err(step) => return step,
        };
        let Some(any) = self.any_led() else {
            if command.runs_scripts() && !view.topology.shards.is_empty() {
                // It could neither tell the time nor publish.
                return self.redirect(&Redirect::ClusterDown(ClusterDown::Cluster));
            }
            // A node without copies is an empty master, as tools expect of one that belongs to no cluster yet too.
            answer_nowhere(command, args, &mut Reply::new(self.out, self.session.proto));
            return Step::Done;
        };
        let is_shown = |id| {
            if replica {
                view.keeps_copy(id) && !view.serves(id)
            } else {
                view.serves(id) || followed.contains(&id)
            }
        };
        let mut shown = Shown { view: &view, shards: BTreeMap::new() };
        for (group, shard) in shards.iter().filter(|(group, _)| is_shown(**group)) {
            if replica && (self.session.linearizable || !has_all(&view, shard) || !self.is_fresh(shard)) {
                return self.error(&MASTER_DOWN);
            }
            if view.serves(*group)
                && let Err(step) = self.under_lease(shard)
            {
                return step;
            }
            if is_contended()
                && let Err(taken) = shard.probe((command, args), self.priority())
            {
                return taken.into();
            }
            shown.shards.insert(*group, shard);
        }
        let (occasion, mark) = (self.occasion(any), self.out.len());
        let mut reply = Reply::new(self.out, self.session.proto);
        any.read_over(&shown, (command, args), needs, occasion, &mut reply);
        if let Some(shard) = shards.values().find(|shard| is_shown(shard.id) && self.is_revoked(shard)) {
            self.out.truncate(mark);
            return Step::Retry(Obstacle::Lease(shard.clone()));
        }
        Step::Done
    }
}
