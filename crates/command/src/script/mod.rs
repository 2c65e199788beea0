//! EVAL and its kin. A script is [run] once, wherever its caller has a [`Stage`](run::Stage) for it, and the log holds its writes.
//!
//! The functions in the rows are those for entries that hold the script itself (`logged`). The texts that EVALSHA knows are part of a
//! shard's state.

pub mod caller;
pub mod function;
mod heard;
mod in_locks;
mod logged;
mod readings;
pub mod run;
pub mod source;
pub mod tally;

use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_lua::logged::interpreter;
use slotcast_lua::script::check;
use slotcast_lua::sources::{Origin, sha_of};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::script::logged::{eval, eval_ro, evalsha, evalsha_ro};
use crate::spec::{Command, Find, Flags, KeySpec};
use crate::unbatched::ADMINISTERS;

/// Of all commands about scripts.
pub(super) const GROUP: &str = "scripting";
/// The keys that a script declares, behind their number.
pub(super) const KEYS: &[KeySpec] =
    &[KeySpec { flags: "RW ACCESS UPDATE", begin: 2, find: Find::Number { first: 1, step: 1 } }];
/// The same of one that only reads.
pub(super) const READ_KEYS: &[KeySpec] =
    &[KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Number { first: 1, step: 1 } }];
/// Of running one.
pub(super) const COMPLEXITY: &str = "Depends on the script that is executed.";
const ALWAYS: Flags = Flags::NOSCRIPT.or(Flags::STALE);
/// What commands that run scripts have in common.
pub(super) const RUNS: Flags =
    ALWAYS.or(Flags::SKIP_MONITOR).or(Flags::NO_MANDATORY_KEYS).or(Flags::MOVABLEKEYS);

const EVERYWHERE: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::script("eval", -3, eval).flags(RUNS).keys(KEYS).docs(
        GROUP,
        "2.6.0",
        COMPLEXITY,
        "Executes a server-side Lua script.",
    ),
    Command::script("evalsha", -3, evalsha).flags(RUNS).keys(KEYS).docs(
        GROUP,
        "2.6.0",
        COMPLEXITY,
        "Executes a server-side Lua script by SHA1 digest.",
    ),
    Command::script("eval_ro", -3, eval_ro).flags(RUNS.or(Flags::READONLY)).keys(READ_KEYS).docs(
        GROUP,
        "7.0.0",
        COMPLEXITY,
        "Executes a read-only server-side Lua script.",
    ),
    Command::script("evalsha_ro", -3, evalsha_ro).flags(RUNS.or(Flags::READONLY)).keys(READ_KEYS).docs(
        GROUP,
        "7.0.0",
        COMPLEXITY,
        "Executes a read-only server-side Lua script by SHA1 digest.",
    ),
    Command::container(
        "script",
        &[
            Command::write("load", 3, load).without(Flags::WRITE).flags(ALWAYS).tips(EVERYWHERE).docs(
                GROUP,
                "2.6.0",
                "O(N) with N being the length in bytes of the script body.",
                "Loads a server-side Lua script to the script cache.",
            ),
            Command::read("exists", -3, exists)
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT)
                .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
                .docs(
                    GROUP,
                    "2.6.0",
                    "O(N) with N being the number of scripts to check.",
                    "Determines whether server-side Lua scripts exist in the script cache.",
                ),
            Command::write("flush", -2, flush)
                .without(Flags::WRITE)
                .flags(Flags::NOSCRIPT)
                .tips(EVERYWHERE)
                .docs(
                    GROUP,
                    "2.6.0",
                    "O(N) with N being the number of scripts in cache",
                    "Removes all server-side Lua scripts from the script cache.",
                ),
            Command::read("show", 3, show).without(Flags::READONLY).flags(ALWAYS).docs(
                GROUP,
                "8.0.0",
                "O(1)",
                "Returns the text of a script in the script cache.",
            ),
            Command::read("kill", 2, kill)
                .unbatched(ADMINISTERS)
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
                .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
                .docs(GROUP, "2.6.0", "O(1)", "Terminates a server-side Lua script during execution."),
        ],
    )
    .docs(GROUP, "2.6.0", "Depends on subcommand.", "A container for Lua scripts management commands."),
];

fn load(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let text = args.at(2);
    let checked = if keys.rules >= version::LUA_7_4_LOADING {
        check(text)
    } else {
        interpreter::check(&sha_of(text).into(), text)
    };
    checked.map_err(|error| CommandError(error.into()))?;
    reply.bulk(keys.keyspace().scripts.add(text, Origin::Load.under(keys.rules)).as_bytes());
    Ok(())
}

fn exists(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(args.len() - 2);
    for sha in args.from(2) {
        reply.integer(keys.keyspace().scripts.find(sha, false).is_some() as i64);
    }
    Ok(())
}

fn show(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let found = keys.keyspace().scripts.find(args.at(2), false);
    let (_, text) = found.ok_or(CommandError::text("NOSCRIPT No matching script."))?;
    reply.bulk(&text);
    Ok(())
}

fn flush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expect_mode(args, "ERR SCRIPT FLUSH only support SYNC|ASYNC option")?;
    keys.keyspace().scripts.clear();
    reply.ok();
    Ok(())
}

/// SYNC, ASYNC or nothing.
pub(super) fn expect_mode(args: Args<'_>, otherwise: &'static str) -> Outcome {
    let is_mode = |word| is_word(word, "sync") || is_word(word, "async");
    let fits = args.len() <= 3 && args.get(2).is_none_or(is_mode);
    if fits { Ok(()) } else { Err(CommandError::text(otherwise)) }
}

/// While none is running: the dispatcher knows those that are.
pub(super) fn kill(_: &Locked<'_>, _: Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Err(CommandError::text("NOTBUSY No scripts in execution right now."))
}
