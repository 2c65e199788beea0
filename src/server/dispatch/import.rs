//! Routes IMPORT, which names its shard by a slot's number instead of a key.

use std::sync::Arc;

use slotcast_base::version::NEWEST;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::import::{Action, slot};
use slotcast_command::spec::Command;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::import::batch::Batch;
use slotcast_wire::args::Args;

use crate::server::dispatch::routing::Router;
use crate::server::dispatch::step::Refusal;
use crate::server::dispatch::turn::Turn;

/// The shard that takes an IMPORT, if the cluster's version and topology allow the request.
pub fn route_import<'a>(
    turn: &Turn<'a>,
    session: &Session,
    router: &mut Router<'a>,
    command: &'static Command,
    args: Args<'_>,
) -> Result<&'a Arc<Shard>, Refusal> {
    let slot = slot(args.at(2))?;
    let action = Action::parse(command, args)?;
    let shard = router.shard_for_write(turn, session, 0, slot)?;
    if turn.is_too_new(session, command, args) {
        return Err(CommandError::too_new("import").into());
    }
    check_topology(turn, &action, slot)?;
    Ok(shard)
}

/// How many databases a batch can name, at any port.
pub fn importable_databases(turn: &Turn<'_>) -> u32 {
    let has_numbered = turn.view.as_ref().is_none_or(|view| view.topology.whole(1).is_some());
    if has_numbered { turn.server.context.config.startup.databases } else { 1 }
}

/// A full shard still takes batches that only remove keys or move a position. Without them no import could finish there.
#[cold]
pub fn import_needs_room(turn: &Turn<'_>, command: &Command, args: Args<'_>) -> bool {
    let Ok(Action::Apply(_, advance)) = Action::parse(command, args) else { return false };
    Batch::parse(&advance.requests(), importable_databases(turn)).is_ok_and(|batch| batch.needs_room())
}

/// Checks what a shard cannot tell from its own log.
fn check_topology(turn: &Turn<'_>, action: &Action<'_>, slot: u16) -> Outcome {
    let Some(topology) = turn.view.as_ref().map(|view| &view.topology) else { return Ok(()) };
    let owner = topology.slots.owner(slot);
    if let Action::Apply(_, advance) = action
        && topology.version < NEWEST
        && Batch::parse(&advance.requests(), importable_databases(turn))
            .is_ok_and(|batch| batch.version() > topology.version)
    {
        return Err(CommandError::too_new("import"));
    }
    match action {
        Action::Begin(_) if !topology.migrations.open.is_empty() => {
            // A repeat changes nothing, and no move takes place in a shard that has an import.
            let is_active = turn
                .shards
                .values()
                .any(|shard| Some(shard.id) == owner && shard.keyspace.import.is_active());
            is_active.then_some(()).ok_or(CommandError::text(
                "TRYAGAIN Slots are moving: begin the import when they have arrived",
            ))
        }
        Action::Apply(_, advance) if topology.undivided().is_none() => {
            let requests = advance.requests();
            // One that does not parse breaks the import at apply.
            let Ok(batch) = Batch::parse(&requests, importable_databases(turn)) else { return Ok(()) };
            batch
                .check_databases(topology.whole(1) == owner)
                .and_then(|()| batch.check_slots(|slot| topology.slots.owner(slot) == owner))
                .map_err(|why| CommandError(format!("ERR {why}").into()))
        }
        _ => Ok(()),
    }
}
