//! EVAL and its kin: a script runs under the locks of its keys, and what it calls runs as if it had been sent.
//!
//! On a single node a script may touch any key: it locks further slots as it comes to them (`Locked::reach`), because many
//! programs build the names of keys inside their scripts. In a cluster it is executed by every copy, like any write, and may
//! touch the slot of the keys that it declares. So the texts that EVALSHA knows are part of the state, and only what is
//! executed everywhere adds to them.

pub(crate) mod function;

use std::borrow::Cow;

use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_lua::logged::interpreter::{self, Call};
use slotcast_lua::program::Program;
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::access::permit::{self, WITHOUT_KEYS};
use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::execute::{execute, refusal};
use crate::needs::needs;
use crate::reply_limit::MAX_REPLY;
use crate::spec::{Command, Find, Flags, KeySpec};
use crate::stream::passed_over;
use crate::table;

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
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
                .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
                .docs(GROUP, "2.6.0", "O(1)", "Terminates a server-side Lua script during execution."),
        ],
    )
    .docs(GROUP, "2.6.0", "Depends on subcommand.", "A container for Lua scripts management commands."),
];

/// Whether a request runs a script that says of itself that it may run when memory is full (`#!lua flags=allow-oom`), or that it
/// writes nothing.
pub fn allows_oom(keyspace: &Keyspace, command: &Command, args: Args<'_>) -> bool {
    const FLAGS: [&str; 2] = ["allow-oom", "no-writes"];
    let says = |text: &[u8]| {
        let line = text.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"));
        line.map(String::from_utf8_lossy).is_some_and(|line| FLAGS.iter().any(|flag| line.contains(flag)))
    };
    match command.name {
        "eval" | "eval_ro" => says(args.at(1)),
        "evalsha" | "evalsha_ro" => {
            keyspace.scripts.find(args.at(1), false).is_some_and(|(_, text)| says(&text))
        }
        _ => keyspace.libraries.find(args.at(1)).is_some_and(|(library, at)| {
            library.functions[at].flags.iter().any(|flag| FLAGS.contains(&flag.as_str()))
        }),
    }
}

fn eval(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_text(keys, args, false, reply)
}

fn eval_ro(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_text(keys, args, true, reply)
}

fn evalsha(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_known(keys, args, false, reply)
}

fn evalsha_ro(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_known(keys, args, true, reply)
}

fn run_text(keys: &mut Locked<'_>, args: Args<'_>, only_reads: bool, reply: &mut Reply<'_>) -> Outcome {
    let count = number_of_keys(args, CommandError::NOT_INTEGER)?;
    let text = args.at(1);
    let sha = match keys.execution {
        Execution::Read => sha_of(text).into(),
        Execution::Alone | Execution::Replicated => keys.keyspace().scripts.add(text),
    };
    run_script(keys, (args, count), (&sha, text), only_reads, reply)
}

fn run_known(keys: &mut Locked<'_>, args: Args<'_>, only_reads: bool, reply: &mut Reply<'_>) -> Outcome {
    let count = number_of_keys(args, CommandError::NOT_INTEGER)?;
    let found = keys.keyspace().scripts.find(args.at(1), keys.execution != Execution::Read);
    let (sha, text) = found.ok_or(CommandError::text("NOSCRIPT No matching script. Please use EVAL."))?;
    run_script(keys, (args, count), (&sha, &text), only_reads, reply)
}

fn run_script(
    keys: &mut Locked<'_>,
    request: (Args<'_>, usize),
    (sha, text): (&Sha, &[u8]),
    only_reads: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let says = interpreter::is_harmless(text).map_err(|error| CommandError(error.into()))?;
    if only_reads && says == Some(false) {
        return Err(HAS_WRITES);
    }
    let program = Program { sha, text, function: None };
    run(keys, request, program, only_reads || says == Some(true), reply)
}

/// How many keys a script declares.
pub(super) fn number_of_keys(args: Args<'_>, no_number: CommandError) -> Result<usize, CommandError> {
    match usize::try_from(parse_i64(args.at(2)).ok_or(no_number)?) {
        Err(_) => Err(CommandError::text("ERR Number of keys can't be negative")),
        Ok(count) if count > args.len() - 3 => {
            Err(CommandError::text("ERR Number of keys can't be greater than number of args"))
        }
        Ok(count) => Ok(count),
    }
}

/// What a script may do.
#[derive(Clone, Copy)]
struct Bounds {
    only_reads: bool,
    /// Where there are copies: the slot that it declares, if any.
    home: Option<u16>,
}

/// Runs a program for a request that declares so many keys.
pub(super) fn run(
    keys: &mut Locked<'_>,
    (args, count): (Args<'_>, usize),
    program: Program<'_>,
    only_reads: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let given: SmallVec<[&[u8]; 8]> = args.from(3).iter().collect();
    let (declared, arguments) = given.split_at(count);
    let bounds = Bounds { only_reads, home: declared.first().map(|key| slot_of(key)) };
    let call = Call {
        keys: declared,
        arguments,
        seed: keys.random(),
        now: keys.now(),
        limit: MAX_REPLY,
        has_copies: keys.execution == Execution::Replicated,
    };
    let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
        let (reply, checked) = (&mut Reply::new(out, proto), keys.permit.len() as u64 / PERMIT_BYTES);
        let work = call_command(keys, request, bounds, reply).map_err(|error| reply.error(&error.0));
        Ok(checked + work.unwrap_or(0))
    };
    interpreter::run(program, &call, answer, reply).map_err(|error| CommandError(error.into()))
}

const UNKNOWN: CommandError = CommandError::text("ERR Unknown Redis command called from script");
const WRONG_NUMBER: CommandError =
    CommandError::text("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED: CommandError = CommandError::text("ERR This Redis command is not allowed from script");
const ONLY_READS: CommandError =
    CommandError::text("ERR Write commands are not allowed from read-only scripts.");
/// A script that may write was to be run by a command that only reads.
pub(super) const HAS_WRITES: CommandError =
    CommandError::text("ERR Can not execute a script with write flag using *_ro command.");
const FOREIGN_KEY: CommandError =
    CommandError::text("ERR Script attempted to access a non local key in a cluster node");

/// Commands that look at all of what their keys hold, however little they answer.
#[rustfmt::skip]
const WALKS: [&str; 27] = [
    "bitcount", "bitop", "bitpos", "copy", "lcs", "linsert", "lpos", "lrem", "pfcount", "pfmerge", "sdiff", "sdiffstore",
    "sinter", "sintercard", "sinterstore", "sort", "sort_ro", "sunion", "sunionstore", "zdiff", "zdiffstore", "zinter",
    "zintercard", "zinterstore", "zunion", "zunionstore", "dump",
];

/// What OBJECT and MEMORY say of a key: it differs between copies.
const OF_ONE_COPY: [&str; 4] = ["encoding", "freq", "idletime", "usage"];

/// The first [version](slotcast_base::version) in which scripts may call BLPOP and its kin.
const BLOCKING_SINCE: u16 = 3;
/// Reading so many bytes of a permit counts as an instruction.
const PERMIT_BYTES: u64 = 4;

fn check_permit(keys: &Locked<'_>, name: &str, row: &Command, args: Args<'_>) -> Outcome {
    permit::admit(keys.permit, name, row, args).map_err(|denied| denied.script_error())
}

fn whole_name(named: &Command, row: &Command) -> Cow<'static, str> {
    match named.subcommands {
        [] => row.name.into(),
        _ => format!("{}|{}", named.name, row.name).into(),
    }
}

/// The same check for the commands without keys; `None`: it is none of them.
fn check_without_keys(keys: &Locked<'_>, args: Args<'_>) -> Option<Outcome> {
    // Their rows are the sessions'. All that rights need to know of them is that they name no keys.
    const ROW: Command = Command::read("", -1, kill);
    let name = WITHOUT_KEYS.iter().find(|name| is_word(args.name(), name))?;
    Some(check_permit(keys, name, &ROW, args))
}

/// `redis.acl_check_cmd`: whether the script's user may call this.
fn is_permitted(keys: &Locked<'_>, args: Args<'_>) -> Result<bool, CommandError> {
    let Some(named) = table::find(args.name()) else {
        let invalid = CommandError::text("ERR Invalid command passed to redis.acl_check_cmd()");
        return Ok(check_without_keys(keys, args).ok_or(invalid)?.is_ok());
    };
    let row = named.for_args(args).map_err(|_| WRONG_NUMBER)?;
    Ok(check_permit(keys, &whole_name(named, row), row, args).is_ok())
}

/// Executes what a script calls.
fn call_command(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    bounds: Bounds,
    reply: &mut Reply<'_>,
) -> Result<u64, CommandError> {
    let Some(named) = table::find(args.name()) else {
        return without_keys(keys, args, bounds, reply).map(|()| 0);
    };
    // A copy that doesn't know a command yet may execute the same entry. All that run scripts know version 2.
    let is_known = |row: &Command| row.version <= keys.rules.max(2);
    if !is_known(named) {
        return Err(UNKNOWN);
    }
    let row = named.for_args(args).ok().filter(|row| is_known(row)).ok_or(WRONG_NUMBER)?;
    // What would wait answers at once, as in a transaction.
    if row.flags.has(Flags::NOSCRIPT) && !(row.flags.has(Flags::BLOCKING) && keys.rules >= BLOCKING_SINCE) {
        return Err(NOT_ALLOWED);
    }
    check_permit(keys, &whole_name(named, row), row, args)?;
    if keys.execution == Execution::Replicated && OF_ONE_COPY.contains(&row.name) {
        return Err(NOT_ALLOWED);
    }
    if bounds.only_reads && row.is_write() {
        return Err(ONLY_READS);
    }
    let needs = needs(row, args).map_err(|_| refusal(row, args))?;
    let is_near = match keys.execution {
        Execution::Alone => keys.reach(&needs),
        _ => matches!(needs, Needs::Slot(slot) if Some(slot) == bounds.home),
    };
    if !is_near {
        return Err(FOREIGN_KEY);
    }
    let work = work_of(row, keys, args);
    execute(row, keys, args, reply);
    Ok(work)
}

/// For how many instructions a call counts that looks at all of what its keys hold.
fn work_of(row: &Command, keys: &Locked<'_>, args: Args<'_>) -> u64 {
    if matches!(row.name, "xadd" | "xtrim") {
        return 8 * passed_over(keys, args, row.name == "xadd") as u64;
    }
    if !WALKS.contains(&row.name) {
        return 0;
    }
    let of_record = |record: &Record| match record.value() {
        ValueRef::Bytes(text) => text.len() / 32,
        ValueRef::Collection(value) => value.collection().map_or(0, |(_, elements)| 8 * elements.len()),
    };
    let positions = row.key_positions(args).unwrap_or_default();
    let records = positions.iter().filter_map(|at| keys.live(args.at(*at as usize)));
    records.map(|record| of_record(record) as u64).sum()
}

/// The few commands without keys that scripts call.
fn without_keys(keys: &mut Locked<'_>, args: Args<'_>, bounds: Bounds, reply: &mut Reply<'_>) -> Outcome {
    check_without_keys(keys, args).transpose()?;
    match (args.name(), args.len()) {
        (b"acl_check_cmd", 2..) if keys.rules >= permit::SINCE => {
            reply.integer(is_permitted(keys, args.from(1))?.into())
        }
        (name, 1) if is_word(name, "time") => {
            reply.array(2);
            reply.bulk((keys.now() / 1000).to_string().as_bytes());
            reply.bulk((keys.now() % 1000 * 1000).to_string().as_bytes());
        }
        (name, 1) if is_word(name, "ping") => reply.simple("PONG"),
        (name, 2) if is_word(name, "ping") || is_word(name, "echo") => reply.bulk(args.at(1)),
        (name, 2)
            if is_word(name, "select") && parse_i64(args.at(1)) == Some(keys.keyspace().number.into()) =>
        {
            reply.ok()
        }
        (name, 3) if is_word(name, "publish") && !bounds.only_reads => {
            // Who receives it shows when the script is over, and differs between copies.
            keys.messages.push((args.at(1).into(), args.at(2).into()));
            reply.integer(0);
        }
        (name, _) => {
            let others = ["auth", "client", "config", "exec", "hello", "info", "multi", "subscribe", "watch"];
            let is_known = others.iter().any(|other| is_word(name, other));
            return Err(if is_known { NOT_ALLOWED } else { UNKNOWN });
        }
    }
    Ok(())
}

fn load(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let text = args.at(2);
    interpreter::check(&sha_of(text).into(), text).map_err(|error| CommandError(error.into()))?;
    reply.bulk(keys.keyspace().scripts.add(text).as_bytes());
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

/// Scripts end by themselves before anybody could want to end them.
pub(super) fn kill(_: &Locked<'_>, _: Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Err(CommandError::text("NOTBUSY No scripts in execution right now."))
}
