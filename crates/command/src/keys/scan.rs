//! Commands on all keys: walking them, counting them, removing them.

use slotcast_base::glob::matches;
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::iteration::scan_options::{Own, ScanOptions, cursor, slot_of_pattern, write_cursor};
use crate::spec::{Command, Flags};
use crate::unbatched::WALKS_ALL;

/// Of commands that each node has to be asked for.
pub const EVERY_SHARD: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("scan", -2, scan)
        .tips(&["nondeterministic_output", "request_policy:special"])
        .docs(
            "generic",
            "2.8.0",
            "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
            "Iterates over the key names in the database.",
        ),
    Command::read("keys", 2, keys).unbatched(WALKS_ALL)
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .categories(&["@keyspace", "@dangerous"])
        .docs(
            "generic",
            "1.0.0",
            "O(N) with N being the number of keys in the database.",
            "Returns all key names that match a pattern.",
        ),
    Command::read("dbsize", 1, dbsize)
        .flags(Flags::FAST)
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .categories(&["@keyspace"])
        .docs("server", "1.0.0", "O(1)", "Returns the number of keys in the database."),
    Command::read("randomkey", 1, randomkey)
        .tips(&["request_policy:all_shards", "nondeterministic_output"])
        .docs("generic", "1.0.0", "O(1)", "Returns a random key name from the database."),
    Command::write("flushdb", -1, flush)
        .tips(EVERY_SHARD)
        .categories(&["@keyspace", "@dangerous"])
        .docs(
            "server",
            "1.0.0",
            "O(N) where N is the number of keys in the selected database.",
            "Remove all keys from the current database.",
        ),
];

/// The slots whose keys a command without keys is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walked {
    /// The one that its pattern's hash tag names.
    Slot(u16),
    /// All.
    All,
}

/// Of a command without keys; `None`: it is not about keys.
pub fn walked(command: &Command, args: Args<'_>, rules: u16) -> Option<Walked> {
    let slot = match command.name {
        "keys" => slot_of_pattern(args.at(1)),
        "scan" => ScanOptions::parse(args.from(2), Some(Own::Type), rules).ok()?.slot(),
        "dbsize" | "randomkey" | "flushdb" | "flushall" | "swapdb" => None,
        _ => return None,
    };
    Some(slot.map_or(Walked::All, Walked::Slot))
}

/// The cursor and the COUNT of a SCAN request, if it is valid.
pub fn scan_page(args: Args<'_>, rules: u16) -> Option<(u64, usize)> {
    let options = ScanOptions::parse(args.from(2), Some(Own::Type), rules).ok()?;
    Some((cursor(args.at(1)).ok()?, options.count))
}

fn scan(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = cursor(args.at(1))?;
    let options = ScanOptions::parse(args.from(2), Some(Own::Type), keys.rules)?;
    let (mut elements, mut found) = (Vec::new(), 0);
    let mut list = Reply::new(&mut elements, reply.proto());
    let next = keys.scan(start, options.count, options.slot(), |record| {
        if options.wants(record.key()) && options.wants_type(record.value().type_name()) {
            list.bulk(record.key());
            found += 1;
        }
    });
    write_cursor(reply, next);
    reply.array(found);
    reply.raw(&elements);
    Ok(())
}

fn keys(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let pattern = args.at(1);
    let mark = reply.mark();
    let mut found = 0;
    let mut show = |key: Option<&[u8]>| match key {
        Some(key) if pattern == b"*" || matches(pattern, key) => {
            reply.bulk(key);
            found += 1;
        }
        Some(_) => {}
        None => {
            reply.truncate(mark);
            found = 0;
        }
    };
    match slot_of_pattern(pattern) {
        Some(slot) => keys.walk(slot, |records| records.for_each(|record| show(Some(record.key())))),
        None => keys.list(show),
    }
    reply.array_at(mark, found);
    Ok(())
}

fn dbsize(keys: &Locked<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.count() as i64);
    Ok(())
}

fn randomkey(keys: &Locked<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match keys.random_key() {
        Some(key) => reply.bulk(&key),
        None => reply.null(),
    }
    Ok(())
}

/// FLUSHDB's and FLUSHALL's options: many keys are freed by another thread either way.
pub fn check_flush(args: Args<'_>) -> Outcome {
    let mode = args.at(1);
    if args.len() > 2 || args.len() == 2 && !is_word(mode, "sync") && !is_word(mode, "async") {
        return Err(CommandError::SYNTAX);
    }
    Ok(())
}

fn flush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    check_flush(args)?;
    keys.flush();
    reply.ok();
    Ok(())
}
