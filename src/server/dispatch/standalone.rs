//! Where a request of the standalone port belongs. Nothing is redirected there: a write is [forwarded](slotcast_shard::forwarding), and a
//! read waits until this node's replica is as new as its leader's. Without a replica that could serve, all is relayed to the leader.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::keys::databases::is_about_databases;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Run};
use slotcast_keyspace::locked::Needs;
use slotcast_raft::group::Group;
use slotcast_session::remedy::with_remedy;
use slotcast_shard::Shard;
use slotcast_shard::log::selection::Selection;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use tokio::time::Instant;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::moving::has_all;
use crate::server::dispatch::step::{Obstacle, Step};

/// A replica that is further behind than this is passed over: after a night away it would keep its node's clients waiting.
pub const FRESH: Duration = Duration::from_secs(2);

/// The reads without keys that are about all keys.
const WALKS: [&str; 4] = ["scan", "keys", "dbsize", "randomkey"];

const NOT_YET: CommandError =
    CommandError::text("CLUSTERDOWN The standalone port serves once all nodes are upgraded");
pub(crate) const NO_REPLICA: CommandError =
    CommandError::text("ERR This takes a replica of the shard on this node, and there is none");
const DIVIDED: CommandError =
    CommandError::text("ERR The cluster has several shards now, and only database 0");

/// Whether a follower may serve its node's standalone clients.
pub(crate) fn keeps_up(follower: &Group) -> bool {
    follower.is_within(FRESH, Instant::now()) && !follower.is_held_back()
}

/// Whether a follower keeps up, and can also learn from its leader that it is current.
pub(crate) fn can_follow(replica: &Shard, follower: &Group) -> bool {
    keeps_up(follower) && !replica.outbound.lacks_index(Instant::now())
}

impl<'a> Dispatch<'a> {
    /// Whether it is a cluster's standalone port.
    #[inline]
    pub(crate) fn is_standalone(&self) -> bool {
        self.stand_ins.is_some()
    }

    /// The one shard that has all keys, at that port.
    pub(crate) fn undivided(&self) -> Option<GroupId> {
        self.view.as_ref().filter(|_| self.is_standalone())?.topology.undivided()
    }

    /// Whether this node knows how many shards there are. One that has just started may have no topology, or an old one.
    fn knows_layout(&self) -> bool {
        let has_shards = self.view.as_ref().is_some_and(|view| !view.topology.shards.is_empty());
        has_shards && !self.server.context.users.table().is_behind
    }

    pub(super) fn is_divided(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.topology.shards.len() > 1)
    }

    /// What becomes of a request whose keys are in several slots, unless one shard is known to have all keys.
    pub(super) fn cross_slot(&mut self) -> Step {
        if self.is_standalone() && !self.knows_layout() {
            Step::Retry(Obstacle::Layout)
        } else {
            self.needs_one_shard(CommandError(Redirect::CrossSlot.to_string().into()))
        }
    }

    /// Whether the standalone port will refuse a request because there is only database 0.
    #[inline]
    pub(super) fn lacks_databases_for(&self, command: &Command, args: Args<'_>) -> bool {
        is_about_databases(command, args) && self.is_standalone() && self.undivided().is_none()
    }

    /// Refuses what would work with one shard. The standalone port goes on to say how to get there.
    fn needs_one_shard(&mut self, error: CommandError) -> Step {
        self.error(&with_remedy(error, &self.server.context, self.session.port))
    }

    /// What takes a shard's requests, in the selected database: its replica, or else its stand-in.
    pub(crate) fn holder(&mut self, id: GroupId) -> Result<&'a Arc<Shard>, Step> {
        if self.session.database > 0 && self.undivided().is_none() {
            return Err(if self.knows_layout() {
                self.needs_one_shard(DIVIDED)
            } else {
                Step::Retry(Obstacle::Layout)
            });
        }
        if let Some(known) = self
            .holders
            .iter()
            .find(|shard| shard.id == id && !(self.session.tracking.on && shard.outbound.is_relayed))
        {
            return Ok(known.database(self.session.database));
        }
        let (Some(view), Some(stand_ins), shards) = (&self.view, self.stand_ins, self.shards) else {
            return Err(Step::PARK);
        };
        if view.topology.version < version::FORWARDING {
            return Err(self.error(&NOT_YET));
        }
        // Only a replica can tell a client of changes, so one that tracks keys waits for it.
        let can_serve = |shard: &&Arc<Shard>| {
            shard.lend_proposer().as_ref().is_some_and(|proposer| {
                view.serves(id) || self.session.tracking.on || can_follow(shard, proposer.group())
            })
        };
        // One that is to go would miss the replies to its last writes. It is still open for a moment when the topology has forgotten it.
        let stays = view.keeps_copy(id);
        let holder = shards.get(&id).filter(|_| stays).filter(can_serve).or_else(|| stand_ins.get(&id));
        let holder = holder.filter(|_| view.leader(id).is_some()).ok_or(Step::PARK)?;
        if holder.outbound.is_relayed && self.session.tracking.on {
            // After a start it takes a while to open.
            return Err(if stays { Step::PARK } else { self.error(&NO_REPLICA) });
        }
        self.holders.push(holder);
        Ok(holder.database(self.session.database))
    }

    /// The same for the shard that has a slot.
    pub(crate) fn holder_of(&mut self, slot: u16) -> Result<&'a Arc<Shard>, Step> {
        let owner = self.view.as_ref().and_then(|view| view.topology.slots.owner(slot));
        self.holder(owner.ok_or(Step::PARK)?)
    }

    /// The same as [`Dispatch::holder`], but writes no error.
    pub(super) fn find_holder(&mut self, id: GroupId) -> Option<&'a Arc<Shard>> {
        let mark = self.out.len();
        self.holder(id).inspect_err(|_| self.out.truncate(mark)).ok()
    }

    /// Whether a slot's requests are relayed.
    pub(super) fn is_relayed(&mut self, slot: u16) -> bool {
        let owner = self.view.as_ref().and_then(|view| view.topology.slots.owner(slot));
        owner.and_then(|id| self.find_holder(id)).is_some_and(|shard| shard.outbound.is_relayed)
    }

    /// Whether a shard's keys may be read here: as of a moment since the request has come.
    #[inline]
    pub(crate) fn current(&mut self, shard: &'a Arc<Shard>) -> Result<(), Step> {
        let Some(view) = self.view.as_ref().filter(|_| self.is_standalone()) else { return Ok(()) };
        if shard.outbound.is_relayed {
            return Err(self.error(&NO_REPLICA));
        }
        if view.serves(shard.id) {
            return self.under_lease(shard).map(drop);
        }
        // Slots may have come since it was confirmed.
        let is_whole = shard.keyspace.number > 0 || has_all(view, shard);
        if self.confirmed.has(shard.id) && is_whole {
            Ok(())
        } else {
            Err(Step::Retry(Obstacle::Lease(shard.clone())))
        }
    }

    /// What becomes of a read.
    pub(super) fn read_anywhere(&mut self, shard: &'a Arc<Shard>, request: Resolved<'_>) -> Result<(), Step> {
        match shard.outbound.is_relayed {
            true => Err(Step::Propose(shard.clone())),
            false => self.current(shard).and_then(|()| {
                self.wait_for_renewal(shard, request).map_err(|refusal| self.refused(refusal))
            }),
        }
    }

    /// Whether a data command is more than one shard's request.
    pub(super) fn afar(&self, command: &Command, args: Args<'_>) -> Option<Afar> {
        if command.name == "kill" {
            return Some(Afar::Kill);
        }
        match needs(command, args).ok().filter(|_| self.is_divided() && !command.alone)? {
            Needs::Slots(_) if command.splits => Some(Afar::Split(Vec::new())),
            Needs::Nothing if WALKS.contains(&command.name) => Some(Afar::Walk),
            // EVAL leaves its text in one shard.
            Needs::Nothing if matches!(command.name, "exists" | "show") => Some(Afar::Walk),
            Needs::Everything if command.keys.is_empty() => Some(Afar::Sweep),
            _ => None,
        }
    }

    /// Where a data command belongs, as [`Dispatch::target`] says it.
    pub(super) fn anywhere(
        &mut self,
        command: &Command,
        args: Args<'_>,
        needs: Needs,
    ) -> Result<(Option<&'a Arc<Shard>>, Needs), Step> {
        let holder = match (&needs, self.undivided()) {
            (_, Some(only)) => self.holder(only),
            _ if is_about_databases(command, args) && !self.knows_layout() => {
                Err(Step::Retry(Obstacle::Layout))
            }
            _ if command.alone => Err(self.needs_one_shard(CommandError::not_in_cluster(command.name))),
            (Needs::Slot(_), _) if is_about_databases(command, args) => {
                Err(self.needs_one_shard(refusal(command, args)))
            }
            (Needs::Slot(slot), _) => self.holder_of(*slot),
            (Needs::Everything, _) if !command.keys.is_empty() && self.knows_layout() => {
                Err(self.needs_one_shard(refusal(command, args)))
            }
            // Scripts and functions are the same in all shards.
            (Needs::Nothing, _) if !WALKS.contains(&command.name) => self.holder_of(0),
            _ => Err(self.cross_slot()),
        };
        let holder = holder?;
        if self.is_too_new(command, args) {
            return Err(self.error(&CommandError::too_new(command.name)));
        }
        Ok((Some(holder), needs))
    }

    /// What stands in front of a request's unit.
    pub(super) fn selection(&self, shard: &Shard, command: &Command) -> Selection {
        match matches!(command.run, Run::Across(..)) && self.undivided().is_some() {
            true => Selection { count: self.server.context.config.startup.databases, ..shard.selection() },
            false if matches!(command.run, Run::Import) => {
                Selection { database: 0, count: self.importable_databases() }
            }
            false => shard.selection(),
        }
    }
}
