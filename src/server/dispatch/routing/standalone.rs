//! Where a request of the standalone port belongs. Nothing is redirected there: a write is [forwarded](slotcast_shard::forwarding), and a
//! read waits until this node's replica is as new as its leader's. Without a replica that could serve, all is relayed to the leader.
//!
//! With several shards, database 0 is routed by slots, and all numbered databases to the first shard.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::keys::databases::{MIXED, Side, is_about_databases};
use slotcast_command::needs::needs;
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Needs;
use slotcast_raft::group::Group;
use slotcast_session::Session;
use slotcast_session::remedy::with_remedy;
use slotcast_session::shared::serving::FRESH;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::selections::selections;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::push::mirrored::needs_mirror;

/// The reads without keys that are about all keys.
const WALKS: [&str; 4] = ["scan", "keys", "dbsize", "randomkey"];

const NOT_YET: CommandError =
    CommandError::text("CLUSTERDOWN The standalone port serves once all nodes are upgraded");
pub(crate) const NO_REPLICA: CommandError =
    CommandError::text("ERR This takes a replica of the shard on this node, and there is none");
const FOR_ALL_SHARDS: CommandError =
    CommandError::text("ERR This command changes all shards, and cannot be part of a transaction");
/// Only until all nodes know [`version::WHOLE_DATABASES`].
const DIVIDED: CommandError = CommandError::text(
    "ERR The cluster has several shards now, and only database 0 until all nodes are upgraded",
);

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
    chosen: SmallVec<&'a Arc<Shard>, 2>,
}

impl<'a> Holders<'a> {
    /// The holder for a data command in a database.
    pub fn for_request(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        (command, args): (&Command, Args<'_>),
        needs: &Needs,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        let holder = match (needs, turn.whole(0)) {
            (_, Some(only)) => self.of_shard(turn, session, database, only),
            _ if database > 0 || is_about_databases(command, args) => {
                self.beyond_database_zero(turn, session, database, (command, args))
            }
            (Needs::Slot(slot), _) => self.of_slot(turn, session, 0, *slot),
            (Needs::Everything, _) if !command.keys.is_empty() && knows_layout(turn) => {
                Err(needs_one_shard(turn, session, refusal(command, args)))
            }
            // Scripts and functions are the same in all shards.
            (Needs::Nothing, _) if !WALKS.contains(&command.name) => self.of_slot(turn, session, 0, 0),
            _ => Err(cross_slot(turn, session)),
        };
        let holder = holder?;
        if turn.is_too_new(session, command, args) {
            return Err(Refusal::Lasting(CommandError::too_new(command.name)));
        }
        Ok(holder)
    }

    /// With several shards: the holder for a command that is in a numbered database, or names one.
    #[inline(never)]
    fn beyond_database_zero(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        (command, args): (&Command, Args<'_>),
    ) -> Result<&'a Arc<Shard>, Refusal> {
        let error = match (Side::of(database, command, args, turn.databases()), turn.whole(1)) {
            (Side::Numbered(_), Some(_)) if is_for_all_shards(command, args) && command.is_write() => {
                return Err(once_known(turn, FOR_ALL_SHARDS.into()));
            }
            (Side::Numbered(number), Some(first)) => return self.of_shard(turn, session, number, first),
            (Side::Both, Some(_)) => return Err(once_known(turn, MIXED.into())),
            (_, None) if database > 0 => DIVIDED,
            _ if command.alone => CommandError::not_in_cluster(command.name),
            _ => refusal(command, args),
        };
        Err(once_known(turn, needs_one_shard(turn, session, error)))
    }

    /// The holder of the shard that has a database's keys of a slot.
    pub fn of_slot(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        slot: u16,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        match turn.owner(database, slot) {
            Some(owner) => self.of_shard(turn, session, database, owner),
            None if database > 0 => Err(once_known(turn, needs_one_shard(turn, session, DIVIDED))),
            None => Err(Refusal::PARK),
        }
    }

    /// A database of a shard's replica if that can serve, or else of its stand-in. The shard has all of a numbered one.
    pub fn of_shard(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        id: GroupId,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        if let Some(known) = self.chosen.iter().find(|shard| shard.id == id) {
            return Ok(known.database(database));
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
        Ok(holder.database(database))
    }
}

/// The database by which a transaction is routed. With several shards its watched keys and its `data` requests are all in database 0,
/// or all in numbered ones, whichever is selected before and after them.
pub fn database_of_all(
    turn: &Turn<'_>,
    session: &Session,
    queued: &Queued,
    data: &[Resolved<'_>],
) -> Result<u32, Refusal> {
    if !turn.is_standalone() || !turn.is_divided() {
        return Ok(session.database);
    }
    let selections = (queued.requests.len() > data.len()).then(|| selections(turn, session, queued));
    let selected = selections.into_iter().flatten().chain(std::iter::repeat(session.database));
    let of_requests = selected
        .zip(data)
        .map(|(database, (command, args))| Side::of(database, command, *args, turn.databases()));
    let of_watched = queued.watched.iter().map(|watched| Side::of_database(watched.database));
    match of_requests.chain(of_watched).reduce(Side::and) {
        None => Ok(session.database),
        Some(Side::Zero) => Ok(0),
        Some(Side::Numbered(database)) => Ok(database),
        Some(Side::Both) => Err(once_known(turn, MIXED.into())),
    }
}

/// Whether a command reaches all shards from a numbered database too: FLUSHALL, and those about scripts and functions. Queues load
/// their texts and ask for them all the time, so those requests need the first shard alone. The others fetch a text from it.
fn is_for_all_shards(command: &Command, args: Args<'_>) -> bool {
    let is_about_text =
        matches!(command.name, "load" | "exists") && args.name().eq_ignore_ascii_case(b"script");
    command.keys.is_empty() && (command.group == "scripting" || command.name == "flushall") && !is_about_text
}

/// How a data command in a database fans out, if it takes more than one request to one shard.
pub fn fan_out(turn: &Turn<'_>, database: u32, command: &Command, args: Args<'_>) -> Option<Afar> {
    if command.name == "kill" {
        return Some(Afar::Kill);
    }
    if database > 0 && !is_for_all_shards(command, args) {
        return None;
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

/// A refusal that is due to the number of shards, once this node knows that.
fn once_known(turn: &Turn<'_>, refusal: Refusal) -> Refusal {
    if knows_layout(turn) { refusal } else { Refusal::Passing(Obstacle::Layout) }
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
