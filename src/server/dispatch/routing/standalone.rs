//! Where a request of the standalone port belongs. Nothing is redirected there: a write is [forwarded](slotcast_shard::forwarding), and a
//! read waits until this node's replica is as new as its leader's. Without a replica that could serve, all is relayed to the leader.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::keys::databases::is_about_databases;
use slotcast_command::needs::needs;
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Needs;
use slotcast_raft::group::Group;
use slotcast_session::Session;
use slotcast_session::remedy::with_remedy;
use slotcast_session::shared::serving::FRESH;
use slotcast_shard::Shard;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::push::mirrored::needs_mirror;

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

/// The replica or stand-in that has taken each shard's requests in this turn. The turn's later requests go the same way.
#[derive(Default)]
pub struct Holders<'a> {
    chosen: SmallVec<[&'a Arc<Shard>; 2]>,
}

impl<'a> Holders<'a> {
    /// The holder for a data command.
    pub fn for_request(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        command: &Command,
        args: Args<'_>,
        needs: &Needs,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        let holder = match (needs, turn.undivided()) {
            (_, Some(only)) => self.of_shard(turn, session, only),
            _ if is_about_databases(command, args) && !knows_layout(turn) => {
                Err(Refusal::Passing(Obstacle::Layout))
            }
            _ if command.alone => {
                Err(needs_one_shard(turn, session, CommandError::not_in_cluster(command.name)))
            }
            (Needs::Slot(_), _) if is_about_databases(command, args) => {
                Err(needs_one_shard(turn, session, refusal(command, args)))
            }
            (Needs::Slot(slot), _) => self.of_slot(turn, session, *slot),
            (Needs::Everything, _) if !command.keys.is_empty() && knows_layout(turn) => {
                Err(needs_one_shard(turn, session, refusal(command, args)))
            }
            // Scripts and functions are the same in all shards.
            (Needs::Nothing, _) if !WALKS.contains(&command.name) => self.of_slot(turn, session, 0),
            _ => Err(cross_slot(turn, session)),
        };
        let holder = holder?;
        if turn.is_too_new(session, command, args) {
            return Err(Refusal::Lasting(CommandError::too_new(command.name)));
        }
        Ok(holder)
    }

    /// The holder of the shard that owns a slot.
    pub fn of_slot(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        slot: u16,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        let Some(owner) = turn.owner(slot) else { return Err(Refusal::PARK) };
        self.of_shard(turn, session, owner)
    }

    /// The selected database of a shard's replica if that can serve, or else of its stand-in.
    pub fn of_shard(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        id: GroupId,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        if session.database > 0 && turn.undivided().is_none() {
            return Err(if knows_layout(turn) {
                needs_one_shard(turn, session, DIVIDED)
            } else {
                Refusal::Passing(Obstacle::Layout)
            });
        }
        if let Some(known) = self.chosen.iter().find(|shard| shard.id == id) {
            return Ok(known.database(session.database));
        }
        let (Some(view), Some(stand_ins)) = (&turn.view, turn.stand_ins) else {
            return Err(Refusal::PARK);
        };
        if view.topology.version < version::FORWARDING {
            return Err(Refusal::Lasting(NOT_YET));
        }
        // A relayed read can be tracked only by a mirror. Where there is to be none, a tracking client waits for the replica.
        let can_serve = |shard: &&Arc<Shard>| {
            shard.lend_proposer().as_ref().is_some_and(|proposer| {
                view.serves(id)
                    || can_follow(shard, proposer.group())
                    || session.tracking.on && !needs_mirror(turn.server, id)
            })
        };
        // A replica that is to go would miss the replies to its last writes. It is still open for a moment when the topology has forgotten it.
        let stays = view.keeps_copy(id);
        let holder = turn.shards.get(&id).filter(|_| stays).filter(can_serve).or_else(|| stand_ins.get(&id));
        let holder = holder.filter(|_| view.leader(id).is_some()).ok_or(Refusal::PARK)?;
        self.chosen.push(holder);
        Ok(holder.database(session.database))
    }
}

/// How a data command fans out, if it takes more than one request to one shard.
pub fn fan_out(turn: &Turn<'_>, command: &Command, args: Args<'_>) -> Option<Afar> {
    if command.name == "kill" {
        return Some(Afar::Kill);
    }
    match needs(command, args).ok().filter(|_| turn.is_divided() && !command.alone)? {
        Needs::Slots(_) if command.splits => Some(Afar::Split(Vec::new())),
        Needs::Nothing if WALKS.contains(&command.name) => Some(Afar::Walk),
        // EVAL leaves its text in one shard.
        Needs::Nothing if matches!(command.name, "exists" | "show") => Some(Afar::Walk),
        Needs::Everything if command.keys.is_empty() => Some(Afar::Sweep),
        _ => None,
    }
}

/// What becomes of a request whose keys are in several slots, unless one shard is known to have all keys.
pub fn cross_slot(turn: &Turn<'_>, session: &Session) -> Refusal {
    if turn.is_standalone() && !knows_layout(turn) {
        Refusal::Passing(Obstacle::Layout)
    } else {
        needs_one_shard(turn, session, CommandError(Redirect::CrossSlot.to_string().into()))
    }
}

/// Whether this node knows how many shards there are. One that has just started may have no topology, or an old one.
fn knows_layout(turn: &Turn<'_>) -> bool {
    let has_shards = turn.view.as_ref().is_some_and(|view| !view.topology.shards.is_empty());
    has_shards && !turn.server.context.users.table().is_behind
}

/// Refuses what would work with one shard. The standalone port goes on to say how to get there.
fn needs_one_shard(turn: &Turn<'_>, session: &Session, error: CommandError) -> Refusal {
    Refusal::Lasting(with_remedy(error, &turn.server.context, session.port))
}
