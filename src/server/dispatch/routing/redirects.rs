//! MOVED, for keys and for shard channels.

use slotcast_base::id::NodeId;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::cluster::naming::Naming;
use slotcast_session::shared::outage::Outage;
use slotcast_topology::route::{Route, route};
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::step::Refusal;
use crate::server::dispatch::turn::Turn;

/// Sends the client to the node that leads a slot.
pub fn moved(turn: &Turn<'_>, session: &Session, slot: u16, leader: NodeId) -> Refusal {
    let Some(node) = turn.view.as_ref().and_then(|view| view.topology.nodes.get(&leader)) else {
        return Refusal::PARK;
    };
    let naming = Naming::of(&turn.server.context, &session.client);
    Refusal::from(naming.moved(slot, node, session.port.tls))
}

/// Shard channels are served by every node with a copy of the shard, as Redis has it with replicas: messages go to
/// all of them. So subscribers stay where they are when the leadership moves.
///
/// A node that leaves its cluster routes every message like a write of its channel: the others take none from a former member.
pub fn route_channels(
    turn: &Turn<'_>,
    session: &Session,
    command: &'static Command,
    args: Args<'_>,
) -> Result<(), Refusal> {
    if turn.is_standalone() || !command.flags.has(Flags::PUBSUB) {
        return Ok(());
    }
    let (Some(view), Ok(needs)) = (&turn.view, needs(command, args)) else { return Ok(()) };
    let outage = &turn.server.context.observations.outage;
    let is_passed_on = outage.is_on()
        && matches!(command.name, "publish" | "spublish")
        && matches!(outage.current(view), Some((Outage::Leaving | Outage::Removed, _)));
    match if is_passed_on { Needs::Slot(slot_of(args.at(1))) } else { needs } {
        Needs::Slot(slot) => match route(view, slot, !is_passed_on, session.port) {
            Route::Lead(_) | Route::Follow(_) => Ok(()),
            Route::Redirect(leader) => Err(moved(turn, session, slot, leader)),
            Route::Park => Err(Refusal::PARK),
        },
        Needs::Slots(_) => Err(Refusal::from(Redirect::CrossSlot)),
        Needs::Nothing | Needs::AtLeast(_) | Needs::Everything => Ok(()),
    }
}
