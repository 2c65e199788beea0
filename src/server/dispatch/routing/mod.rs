//! Routing: which shard takes a request, and whether this node may serve that shard now.
//!
//! A single node answers with the selected database. A cluster's own ports follow [`route`], and redirect what belongs elsewhere.
//! The [standalone] port never redirects. Routing writes no replies: a redirect or an error comes back as a [`Refusal`].

pub mod leases;
pub mod moving;
pub mod redirects;
pub mod stale_maps;
pub mod standalone;

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::needs::needs;
use slotcast_command::spec::Command;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_topology::route::{Route, route};
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::SINGLE;
use crate::server::dispatch::routing::leases::{Leases, is_fresh};
use crate::server::dispatch::routing::moving::{has_all, has_come, is_coming};
use crate::server::dispatch::routing::redirects::moved;
use crate::server::dispatch::routing::standalone::{Holders, NO_REPLICA, cross_slot, database_of_all};
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// What a replica answers to a write without keys (FLUSHALL), for which it could not name one master. Redis's words.
pub const READ_ONLY: CommandError =
    CommandError::text("READONLY You can't write against a read only replica.");

/// A request's shard, and the slots that it needs there. A request without a shard covers all that this node leads.
pub type Target<'a> = (Option<&'a Arc<Shard>>, Needs);

/// Routes the requests of one turn, and remembers what its decisions relied on.
pub struct Router<'a> {
    /// The selected database of a single node; `None` in a cluster.
    selected: Option<&'a Arc<Shard>>,
    holders: Holders<'a>,
    leases: Leases,
}

impl<'a> Router<'a> {
    #[inline]
    pub fn new(selected: Option<&'a Arc<Shard>>) -> Self {
        Self { selected, holders: Holders::default(), leases: Leases::default() }
    }

    /// Routes a data command. `slot` is that of its only key, if the parser has found one.
    #[inline(always)] // saves a single node's GET and SET a call
    pub fn target(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        command: &Command,
        args: Args<'_>,
        slot: Option<u16>,
    ) -> Result<Target<'a>, Refusal> {
        match (self.selected, slot) {
            (Some(database), Some(slot)) => Ok((Some(database), Needs::Slot(slot))),
            _ => self.target_in(turn, session, session.database, (command, args), slot),
        }
    }

    /// The same in any database of a cluster: a transaction may select another one than its session has.
    pub fn target_in(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        (command, args): (&Command, Args<'_>),
        slot: Option<u16>,
    ) -> Result<Target<'a>, Refusal> {
        let Ok(needs) = slot.map_or_else(|| needs(command, args), |slot| Ok(Needs::Slot(slot))) else {
            return Err(Refusal::Lasting(refusal(command, args)));
        };
        if let Some(selected) = self.selected {
            return Ok((Some(selected), needs));
        }
        let needs = needs.closed();
        if turn.is_standalone() {
            let holder = self.holders.for_request(turn, session, database, (command, args), &needs)?;
            return Ok((Some(holder), needs));
        }
        if command.alone {
            return Err(Refusal::Lasting(CommandError::not_in_cluster(command.name)));
        }
        match &needs {
            Needs::Slot(slot) => {
                let readonly = session.reads_replicas() && !command.is_write();
                let shard = self.shard_of(turn, session, *slot, readonly)?;
                // Checked after routing, because the shard's leader is sure to know the topology.
                match turn.is_too_new(session, command, args) {
                    true => Err(Refusal::Lasting(CommandError::too_new(command.name))),
                    false => Ok((Some(shard), needs)),
                }
            }
            Needs::Slots(_) => Err(cross_slot(turn, session)),
            // The command names keys, and may reach others in any slot.
            Needs::Everything if !command.keys.is_empty() => Err(Refusal::Lasting(refusal(command, args))),
            _ if session.port.replica && command.is_write() && !command.runs_scripts() => {
                Err(Refusal::Lasting(READ_ONLY))
            }
            // In a transaction even a script that only reads may come into the log.
            _ if (command.is_write() || command.runs_scripts())
                && turn.is_too_new(session, command, args) =>
            {
                Err(Refusal::Lasting(CommandError::too_new(command.name)))
            }
            _ if would_miss_a_shard(turn, session, command, args) => Err(Refusal::PARK),
            Needs::Nothing | Needs::AtLeast(_) | Needs::Everything => Ok((None, needs)),
        }
    }

    /// The shard that serves a slot on this node. With `readonly`, a follower that is fresh enough will do.
    pub fn shard_of(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        slot: u16,
        readonly: bool,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        let Some(view) = &turn.view else { return self.selected.ok_or(Refusal::PARK) };
        if turn.is_standalone() {
            return self.shard_in(turn, session, session.database, slot);
        }
        let shards = turn.shards;
        match route(view, slot, readonly, session.port) {
            Route::Lead(group) => {
                let shard = shards.get(&group).filter(|shard| shard.ownership.serves(slot));
                let shard = shard.ok_or(Refusal::PARK)?;
                self.leases.rely_on(turn, session, shard)?;
                Ok(shard)
            }
            Route::Follow(group) => {
                let has_slot =
                    |shard: &Arc<Shard>| has_come(view, shard, slot) && is_fresh(turn, session, shard);
                match shards.get(&group).filter(|shard| has_slot(shard)) {
                    Some(shard) => Ok(shard),
                    None => self.shard_of(turn, session, slot, false),
                }
            }
            Route::Redirect(_) if is_coming(view, shards, slot) => Err(Refusal::PARK),
            Route::Redirect(leader) => Err(moved(turn, session, slot, leader)),
            Route::Park => Err(Refusal::PARK),
        }
    }

    /// The shard in which a slot of any database may be read on this node.
    pub fn shard_in(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        slot: u16,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        if !turn.is_standalone() {
            return self.shard_of(turn, session, slot, false);
        }
        let shard = self.holders.of_slot(turn, session, database, slot)?;
        self.require_current(turn, session, shard)?;
        Ok(shard)
    }

    /// The shard that takes a slot's writes. At the standalone port its replica need not be current for that.
    pub fn shard_for_write(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        slot: u16,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        if turn.is_standalone() {
            self.holders.of_slot(turn, session, database, slot)
        } else {
            self.shard_of(turn, session, slot, false)
        }
    }

    /// The one shard of a transaction's keys, in its [database](database_of_all), and in a cluster their slot. There is no shard if it has no keys, and either no data
    /// commands or a node without replicas.
    pub fn shard_of_all(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        queued: &Queued,
        data: &[Resolved<'_>],
    ) -> Result<(Option<&'a Arc<Shard>>, Option<u16>), Refusal> {
        let mut shard: Option<&'a Arc<Shard>> = None;
        let mut slot = None;
        let database = database_of_all(turn, session, queued, data)?;
        for watched in &queued.watched {
            let of_key = slot_of(&watched.key);
            shard = Some(self.shard_for_write(turn, session, database, of_key)?);
            require_same_slot(turn, session, database, &mut slot, of_key)?;
        }
        for (command, args) in data {
            let (target, needs) = self.target_in(turn, session, database, (command, *args), None)?;
            if let (Some(_), Needs::Slot(of_key)) = (&target, needs) {
                require_same_slot(turn, session, database, &mut slot, of_key)?;
                shard = target;
            }
            // A command without keys walks the shard of the others, or any.
            shard = shard.or(target).or_else(|| turn.any_led());
        }
        if shard.is_none() {
            self.send_scripts_on(turn, session, data)?;
        }
        Ok((shard, slot))
    }

    /// At a node without replicas a script could neither tell the time nor publish. It goes to the first slot's leader.
    pub fn send_scripts_on(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        requests: &[Resolved<'_>],
    ) -> Result<(), Refusal> {
        let has_shards = turn.view.as_ref().is_some_and(|view| !view.topology.shards.is_empty());
        if has_shards && requests.iter().any(|(command, _)| command.runs_scripts()) {
            self.shard_for_write(turn, session, 0, 0)?;
        }
        Ok(())
    }

    /// The replica or stand-in that takes a shard's requests in a database, at the standalone port.
    pub fn holder(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        database: u32,
        id: GroupId,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        self.holders.of_shard(turn, session, database, id)
    }

    /// The [holder](Router::holder) of the shard that has a slot of the selected database.
    pub fn holder_of(
        &mut self,
        turn: &Turn<'a>,
        session: &Session,
        slot: u16,
    ) -> Result<&'a Arc<Shard>, Refusal> {
        self.holders.of_slot(turn, session, session.database, slot)
    }

    /// Whether even the reads of a slot are relayed to its leader.
    pub fn is_relayed(&mut self, turn: &Turn<'a>, session: &Session, slot: u16) -> bool {
        self.holder_of(turn, session, slot).is_ok_and(|shard| shard.outbound.is_relayed)
    }

    /// Checks that the standalone port may read a replica: it must have been current at some moment since the request arrived.
    #[inline]
    pub fn require_current(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        shard: &Arc<Shard>,
    ) -> Result<(), Refusal> {
        let Some(view) = turn.view.as_ref().filter(|_| turn.is_standalone()) else { return Ok(()) };
        if shard.outbound.is_relayed {
            return Err(Refusal::Lasting(NO_REPLICA));
        }
        if view.serves(shard.id) {
            return self.leases.rely_on(turn, session, shard);
        }
        // Slots may have come since the replica was confirmed.
        let is_whole = shard.keyspace.number > 0 || has_all(view, shard);
        if turn.confirmed.has(shard.id) && is_whole {
            Ok(())
        } else {
            Err(Refusal::Passing(Obstacle::Lease(shard.clone())))
        }
    }

    /// Checks that this node may act as a shard's leader now.
    #[inline]
    pub fn require_lease(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        shard: &Arc<Shard>,
    ) -> Result<(), Refusal> {
        self.leases.rely_on(turn, session, shard)
    }

    /// The leases that the turn has relied on so far. They have to be checked again after a read.
    #[inline]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// The selected database of a single node.
    pub fn selected(&self) -> Option<&'a Arc<Shard>> {
        self.selected
    }

    /// Looks the selected database up again, after a session command that may have been SELECT.
    #[inline]
    pub fn follow_selection(&mut self, turn: &Turn<'a>, session: &Session) {
        if self.selected.is_some() {
            self.selected = turn.shards.get(&SINGLE).map(|first| first.database(session.database));
        }
    }

    /// The keyspace in which this thread would execute a command on a slot; `None` if the command only goes through a log.
    #[inline]
    pub fn keyspace_of(&self, turn: &Turn<'a>, command: &Command, slot: u16) -> Option<&'a Keyspace> {
        let shard = match &turn.view {
            None => self.selected,
            Some(_) if command.is_write() && !turn.fills_early => None,
            Some(view) => turn.shards.get(&view.topology.slots.owner(slot)?),
        };
        shard.map(|shard| &*shard.keyspace)
    }
}

/// In one log entry all keys of a transaction share a slot, unless their database is whole. Others may [span shards](super::spanning).
fn require_same_slot(
    turn: &Turn<'_>,
    session: &Session,
    database: u32,
    slot: &mut Option<u16>,
    of_key: u16,
) -> Result<(), Refusal> {
    if turn.view.is_some()
        && turn.whole(database).is_none()
        && slot.replace(of_key).is_some_and(|other| other != of_key)
    {
        return Err(cross_slot(turn, session));
    }
    Ok(())
}

/// Whether a command for all that this node leads has to wait: clients send it to every master that is listed, and a shard that
/// is between two leaders would get it from none.
fn would_miss_a_shard(turn: &Turn<'_>, session: &Session, command: &Command, args: Args<'_>) -> bool {
    // A script without keys waits only if it comes to some. And whoever lacks a script's text says so, and is sent it again.
    let is_for_scripts = command.runs_scripts() || args.name().eq_ignore_ascii_case(b"script");
    !is_for_scripts && !session.port.replica && turn.view.as_ref().is_some_and(|view| view.awaits_a_leader())
}
