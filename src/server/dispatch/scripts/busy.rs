//! What other requests meet while a script runs for long: they wait, and after `busy-reply-threshold` they are answered with BUSY.

use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::script::function::put_stats;
use slotcast_command::script::source::is_function;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_shard::Shard;
use slotcast_shard::script::running::Running;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;

use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::step::{Obstacle, Refusal, Step};
use crate::server::dispatch::turn::Turn;

/// Checks that no script has reserved the keys of some requests.
#[cold]
pub fn wait_for_reservations(
    turn: &Turn<'_>,
    shard: &Shard,
    requests: &[Resolved<'_>],
) -> Result<(), Refusal> {
    let mut all = requests.iter().filter_map(|(command, args)| needs(command, *args).ok());
    all.try_for_each(|needs| wait_for_script(turn, shard, &needs.closed()))
}

/// Checks that no script has reserved the slots that a request needs.
#[cold]
pub fn wait_for_script(turn: &Turn<'_>, shard: &Shard, needs: &Needs) -> Result<(), Refusal> {
    let slots = match needs {
        _ if !shard.keyspace.reserved.is_any() => return Ok(()),
        // A single node's script has the whole database.
        _ if turn.view.is_none() => return Err(held_by_script(turn, |_| true)),
        Needs::Slot(slot) => std::slice::from_ref(slot),
        Needs::Slots(slots) => slots,
        _ => &[],
    };
    let reserved = slots.iter().find(|slot| shard.keyspace.reserved.has(**slot));
    reserved.map_or(Ok(()), |slot| Err(held_by_script(turn, |running| running.has(&shard.keyspace, *slot))))
}

/// Holds a follower's read back if it would find a key expired which a script on the leader may still renew.
#[inline]
pub fn wait_for_renewal(turn: &Turn<'_>, shard: &Shard, request: Resolved<'_>) -> Result<(), Refusal> {
    match turn.confirmed.spared(shard.id) {
        Some(spared) if spared.concerns(shard, request, turn.time_of(shard)) => {
            Err(spared.busy.clone().map_or(Refusal::Passing(Obstacle::Script), Refusal::Lasting))
        }
        _ => Ok(()),
    }
}

/// The refusal for a request whose keys are held by a script that `fits`. It is BUSY if that script is overdue.
pub fn held_by_script(turn: &Turn<'_>, fits: impl Fn(&Running) -> bool) -> Refusal {
    let busy = turn.server.scripts.busy(overdue_since(turn), fits);
    busy.map_or(Refusal::Passing(Obstacle::Script), Refusal::Lasting)
}

/// What a single node says to a command that is not about keys, while a script is overdue.
#[inline]
pub fn check_busy(turn: &Turn<'_>, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
    if turn.view.is_some() || !turn.server.scripts.are_any() {
        return Ok(());
    }
    let saves = entry.name == "shutdown" && !args.iter().any(|word| word.eq_ignore_ascii_case(b"nosave"));
    let passes = entry.command.flags.has(Flags::ALLOW_BUSY) && !saves;
    turn.server.scripts.busy(overdue_since(turn), |_| !passes).map_or(Ok(()), Err)
}

/// Scripts that began before this have run for too long to be waited for.
pub fn overdue_since(turn: &Turn<'_>) -> u64 {
    turn.now.saturating_sub(turn.server.context.config.live().busy_reply_threshold.as_millis() as u64)
}

/// Answers SCRIPT KILL, FUNCTION KILL and FUNCTION STATS while scripts run.
#[cold]
pub fn about_scripts(turn: &Turn<'_>, client: &mut Requester<'_>, command: &Command, args: Args<'_>) -> Step {
    let scripts = &turn.server.scripts;
    if command.name == "kill" {
        match scripts.kill(args.name().eq_ignore_ascii_case(b"function")) {
            Ok(()) => client.reply().ok(),
            Err(error) => return client.error(&error),
        }
        return Step::Done;
    }
    let running = scripts.find(|running| is_function(running.request.0));
    let age = |running: &Running| Duration::from_millis(turn.now.saturating_sub(running.since));
    let running = running.as_ref().map(|running| (running.request.1.as_args(), age(running)));
    let libraries = turn.any_led().map(|shard| shard.keyspace.libraries.clone()).unwrap_or_default();
    put_stats(&libraries, running, &mut client.reply());
    Step::Done
}
