//! Running one command's function and writing its reply: the same for a read on a connection's thread, a write at apply
//! and a golden script.

use std::sync::LazyLock;

use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::error::CommandError;
use crate::import::IMPORTING;
use crate::journaling::note_write;
use crate::spec::{Command, Flags, Run};

/// Executes a data command ([`Run::Read`], [`Run::Write`]) whose arity fits ([`Command::for_args`]) on the slots it needs
/// ([`crate::needs::needs`]). Writes exactly one reply: the command's, or its error alone.
#[inline]
pub fn execute(command: &Command, keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) {
    execute_across(command, std::slice::from_mut(keys), args, reply);
}

/// The same on those databases that the request is about, the selected one first.
#[inline]
pub fn execute_across(
    command: &Command,
    databases: &mut [Locked<'_>],
    args: Args<'_>,
    reply: &mut Reply<'_>,
) {
    // Every write passes here under its locks, whichever way it has come.
    if command.flags.has(Flags::WRITE)
        && databases.first().is_some_and(|keys| keys.keyspace().import.is_active())
        && command.may_change(args)
    {
        return reply.error(&IMPORTING.0);
    }
    execute_imported(command, databases, args, reply);
}

/// The same for a request that an open import does not keep out.
#[inline]
pub fn execute_imported(
    command: &Command,
    databases: &mut [Locked<'_>],
    args: Args<'_>,
    reply: &mut Reply<'_>,
) {
    let mark = reply.mark();
    let is_journaled = |keys: &&Locked<'_>| command.is_write() && keys.keyspace().journal.is_on();
    let seed = databases.first().filter(is_journaled).map(Locked::seed);
    let outcome = match (command.run, &mut *databases) {
        (Run::Read(run), [keys, ..]) => run(keys, args, reply),
        (Run::Write(run) | Run::Script(run), [keys, ..]) => {
            keys.events.call_changes(command.event);
            run(keys, args, reply)
        }
        (Run::Across(_, run), [_, ..]) => run(databases, args, reply),
        _ => Err(CommandError::text("ERR this command runs on a connection only")),
    };
    if let Some(seed) = seed {
        note_write((command, args), databases, seed, outcome.is_ok());
    }
    if let Err(CommandError(text)) = outcome {
        reply.truncate(mark);
        reply.error(&text);
    }
}

/// What a request is answered whose keys cannot be told from its arguments: the command knows, which is asked where there
/// is no key.
pub fn refusal(command: &Command, args: Args<'_>) -> CommandError {
    static NOWHERE: LazyLock<Keyspace> = LazyLock::new(Keyspace::new);
    let keys = &mut Locked::new(&NOWHERE, &Needs::Nothing, 0, 0, &Nobody);
    let mut reply = Vec::new();
    let reply = &mut Reply::new(&mut reply, Proto::Resp2);
    let outcome = match command.run {
        Run::Read(run) => run(keys, args, reply),
        Run::Write(run) | Run::Script(run) => run(keys, args, reply),
        Run::Across(_, run) => run(std::slice::from_mut(keys), args, reply),
        Run::Import | Run::Session | Run::Container => Ok(()),
    };
    outcome.err().unwrap_or(CommandError::text("ERR Invalid command specified"))
}

/// What a request without keys is answered where there is nothing to execute it on.
pub fn answer_nowhere(command: &Command, args: Args<'_>, reply: &mut Reply<'_>) {
    let nowhere = Keyspace::new();
    execute(command, &mut Locked::new(&nowhere, &Needs::Everything, 0, 0, &Nobody), args, reply);
}

/// Notes the keys that a command which only reads has looked for in vain.
pub fn note_misses(command: &Command, keys: &mut Locked<'_>, args: Args<'_>) {
    if command.is_write() || command.silent || !keys.events.are_noted() {
        return;
    }
    for position in command.key_positions(args).unwrap_or_default() {
        let key = args.at(position as usize);
        if keys.is_absent(key) {
            keys.events.missed(key);
        }
    }
}
