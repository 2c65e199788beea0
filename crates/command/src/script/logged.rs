//! Scripts as entries of versions up to 4 hold them: every replica executes the script itself, under a budget of instructions, within
//! the slot of the keys that it declares. Such entries are written until all nodes know version 5, and must replay as they ran.

use std::borrow::Cow;

use slotcast_base::version;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_lua::logged::interpreter::{self, Call};
use slotcast_lua::program::Program;
use slotcast_lua::sources::{Origin, Sha};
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
use crate::script::run::{FOREIGN_KEY, NOT_ALLOWED, ONLY_READS, UNKNOWN, WRONG_NUMBER};
use crate::script::source::{HAS_WRITES, NO_SCRIPT, number_of_keys};
use crate::spec::{Command, Flags};
use crate::stream::passed_over;
use crate::table;

pub(super) fn eval(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_text(keys, args, false, reply)
}

pub(super) fn eval_ro(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_text(keys, args, true, reply)
}

pub(super) fn evalsha(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_known(keys, args, false, reply)
}

pub(super) fn evalsha_ro(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    run_known(keys, args, true, reply)
}

fn run_text(keys: &mut Locked<'_>, args: Args<'_>, only_reads: bool, reply: &mut Reply<'_>) -> Outcome {
    let count = number_of_keys(args, CommandError::NOT_INTEGER)?;
    let text = args.at(1);
    let sha = keys.keyspace().scripts.add(text, Origin::Eval.under(keys.rules));
    run_script(keys, (args, count), (&sha, text), only_reads, reply)
}

fn run_known(keys: &mut Locked<'_>, args: Args<'_>, only_reads: bool, reply: &mut Reply<'_>) -> Outcome {
    let count = number_of_keys(args, CommandError::NOT_INTEGER)?;
    let found = keys.keyspace().scripts.find(args.at(1), true);
    let (sha, text) = found.ok_or(NO_SCRIPT)?;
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

/// What a script may do.
#[derive(Clone, Copy)]
struct Bounds {
    only_reads: bool,
    /// The slot that it declares, if any.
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
    let given: SmallVec<&[u8], 8> = args.from(3).iter().collect();
    let (declared, arguments) = given.split_at(count);
    let bounds = Bounds { only_reads, home: declared.first().map(|key| slot_of(key)) };
    let call = Call { keys: declared, arguments, seed: keys.random(), now: keys.now(), limit: MAX_REPLY };
    let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
        let (reply, checked) = (&mut Reply::new(out, proto), keys.permit.len() as u64 / PERMIT_BYTES);
        let work = call_command(keys, request, bounds, reply).map_err(|error| reply.error(&error.0));
        Ok(checked + work.unwrap_or(0))
    };
    interpreter::run(program, &call, answer, reply).map_err(|error| CommandError(error.into()))
}

/// Commands that look at all of what their keys hold, however little they answer.
#[rustfmt::skip]
const WALKS: [&str; 27] = [
    "bitcount", "bitop", "bitpos", "copy", "lcs", "linsert", "lpos", "lrem", "pfcount", "pfmerge", "sdiff", "sdiffstore",
    "sinter", "sintercard", "sinterstore", "sort", "sort_ro", "sunion", "sunionstore", "zdiff", "zdiffstore", "zinter",
    "zintercard", "zinterstore", "zunion", "zunionstore", "dump",
];

/// What OBJECT and MEMORY say of a key: it differs between copies.
const OF_ONE_COPY: [&str; 4] = ["encoding", "freq", "idletime", "usage"];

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
    const ROW: Command = Command::session("", -1);
    let name = WITHOUT_KEYS.iter().find(|name| is_word(args.name(), name))?;
    Some(check_permit(keys, name, &ROW, args))
}

/// `redis.acl_check_cmd`: whether the script's user may call this.
fn is_permitted(keys: &Locked<'_>, args: Args<'_>) -> Result<bool, CommandError> {
    let Some(named) =
        table::find(args.name()).filter(|row| row.version <= keys.rules.max(version::ACL_CHECK_BASELINE))
    else {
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
    let is_known = |row: &Command| row.version <= keys.rules.max(version::SCRIPTS);
    if !is_known(named) {
        return Err(UNKNOWN);
    }
    let row = named.for_args(args).ok().filter(|row| is_known(row)).ok_or(WRONG_NUMBER)?;
    // What would wait answers at once, as in a transaction.
    if row.flags.has(Flags::NOSCRIPT)
        && !(row.flags.has(Flags::BLOCKING) && keys.rules >= version::BLOCKING_IN_SCRIPTS)
    {
        return Err(NOT_ALLOWED);
    }
    check_permit(keys, &whole_name(named, row), row, args)?;
    if OF_ONE_COPY.contains(&row.name) {
        return Err(NOT_ALLOWED);
    }
    if bounds.only_reads && row.is_write() {
        return Err(ONLY_READS);
    }
    let needs = needs(row, args).map_err(|_| refusal(row, args))?;
    if !matches!(needs, Needs::Slot(slot) if Some(slot) == bounds.home) {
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
        (b"acl_check_cmd", 2..) if keys.rules >= version::PERMITS => {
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
