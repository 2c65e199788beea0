//! Which requests go into a single node's [journal](slotcast_keyspace::journal): those that have changed something.

use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::unit::{note, note_for, note_functions};
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;

use crate::spec::{Command, Flags};
use crate::vacancy;

/// Notes a write that was just executed, with the seed that it began with. A worker that polls an empty queue costs no disk.
pub(crate) fn note_write(
    (command, args): (&Command, Args<'_>),
    databases: &mut [Locked<'_>],
    seed: u64,
    has_succeeded: bool,
) {
    let touched = databases.iter_mut().map(|keys| usize::from(std::mem::take(&mut keys.is_touched)));
    // FLUSHALL, SWAPDB and FUNCTION LOAD change no single key.
    let sweeps = has_succeeded && command.keys.is_empty() && command.flags.has(Flags::WRITE);
    if touched.sum::<usize>() == 0 && !sweeps {
        return;
    }
    let numbers = databases.iter().map(|keys| keys.keyspace().number).collect();
    let Some(selected) = databases.first_mut() else { return };
    selected.has_noted = true;
    if args.name().eq_ignore_ascii_case(b"function") {
        return note_functions(&selected.keyspace().libraries);
    }
    // Most commands draw nothing, and a seed takes ten bytes.
    let seed = if selected.seed() == seed { 0 } else { seed };
    // Its condition has held, perhaps by removals that a replay from a snapshot does not know.
    let mut version = vacancy::version_position(args).map(|at| (at, args.at(at).to_vec()));
    version.iter_mut().for_each(|(_, version)| vacancy::confirm(version));
    let words = args.iter().enumerate().map(|(nth, word)| match &version {
        Some((at, version)) if *at == nth => &version[..],
        _ => word,
    });
    let entry = Entry::Request { now: selected.now(), seed, databases: numbers, words: words.collect() };
    match command.key_positions(args) {
        Ok(keys) if !keys.is_empty() => note_for(&entry, keys.iter().map(|at| args.at(*at as usize))),
        _ => note(&entry),
    }
}
