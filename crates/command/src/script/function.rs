//! FUNCTION and FCALL: scripts that stay, by name, in libraries.
//!
//! A library is part of the state, as a script's text is (`command::script`). What it keeps in variables of its own is
//! not: each thread that runs its functions has its own.

use std::time::Duration;

use slotcast_base::glob::matches;
use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::rdb::payload::{self, Refused};
use slotcast_lua::flags::NAMES;
use slotcast_lua::libraries::{Libraries, Library};
use slotcast_lua::program::Program;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::script::logged::run;
use crate::script::source::{HAS_WRITES, number_of_keys};
use crate::script::{COMPLEXITY, GROUP, KEYS, READ_KEYS, RUNS, expect_mode, kill};
use crate::spec::{Command, Flags};
use crate::unbatched::ADMINISTERS;

const CHANGES: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::script("fcall", -3, fcall).flags(RUNS).keys(KEYS).docs(
        GROUP,
        "7.0.0",
        COMPLEXITY,
        "Invokes a function.",
    ),
    Command::script("fcall_ro", -3, fcall_ro).flags(RUNS.or(Flags::READONLY)).keys(READ_KEYS).docs(
        GROUP,
        "7.0.0",
        COMPLEXITY,
        "Invokes a read-only function.",
    ),
    Command::container(
        "function",
        &[
            Command::write("load", -3, load).flags(Flags::NOSCRIPT.or(Flags::DENYOOM)).tips(CHANGES).docs(
                GROUP,
                "7.0.0",
                "O(1) (considering compilation time is redundant)",
                "Creates a library.",
            ),
            Command::write("delete", 3, delete).flags(Flags::NOSCRIPT).tips(CHANGES).docs(
                GROUP,
                "7.0.0",
                "O(1)",
                "Deletes a library and its functions.",
            ),
            Command::write("flush", -2, flush).flags(Flags::NOSCRIPT).tips(CHANGES).docs(
                GROUP,
                "7.0.0",
                "O(N) where N is the number of functions deleted",
                "Deletes all libraries and functions.",
            ),
            Command::read("dump", 2, dump).without(Flags::READONLY).flags(Flags::NOSCRIPT).docs(
                GROUP,
                "7.0.0",
                "O(N) where N is the number of functions",
                "Dumps all libraries into a serialized binary payload.",
            ),
            Command::write("restore", -3, restore)
                .flags(Flags::NOSCRIPT.or(Flags::DENYOOM))
                .tips(CHANGES)
                .docs(
                    GROUP,
                    "7.0.0",
                    "O(N) where N is the number of functions on the payload",
                    "Restores all libraries from a payload.",
                ),
            Command::read("list", -2, list)
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT)
                .tips(&["nondeterministic_output_order"])
                .docs(
                    GROUP,
                    "7.0.0",
                    "O(N) where N is the number of functions",
                    "Returns information about all libraries.",
                ),
            Command::read("stats", 2, stats)
                .unbatched(ADMINISTERS)
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .docs(GROUP, "7.0.0", "O(1)", "Returns information about a function during execution."),
            Command::read("kill", 2, kill)
                .unbatched(ADMINISTERS)
                .without(Flags::READONLY)
                .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
                .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
                .docs(GROUP, "7.0.0", "O(1)", "Terminates a function during execution."),
        ],
    )
    .docs(GROUP, "7.0.0", "Depends on subcommand.", "A container for function commands."),
];

fn fcall(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    call(keys, args, false, reply)
}

fn fcall_ro(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    call(keys, args, true, reply)
}

fn call(keys: &mut Locked<'_>, args: Args<'_>, only_reads: bool, reply: &mut Reply<'_>) -> Outcome {
    let count = number_of_keys(args, CommandError::text("ERR Bad number of keys provided"))?;
    let found = keys.keyspace().libraries.find_logged(args.at(1));
    let (library, at) = found.ok_or(CommandError::text("ERR Function not found"))?;
    let function = &library.logged()[at];
    let is_harmless = function.flags.iter().any(|flag| flag == "no-writes");
    if only_reads && !is_harmless {
        return Err(HAS_WRITES);
    }
    let program = Program { sha: &library.sha, text: &library.text, function: Some(&function.name) };
    run(keys, (args, count), program, is_harmless, reply)
}

fn load(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = args.to(args.len() - 1).from(2);
    let is_repeated = options.len() > 1 && keys.rules < version::LUA_7_4_LOADING;
    if let Some(option) = options.iter().find(|option| is_repeated || !is_word(option, "replace")) {
        let option = String::from_utf8_lossy(option);
        return Err(CommandError(format!("ERR Unknown option given: {option}").into()));
    }
    let name = keys.keyspace().libraries.accept(args.at(args.len() - 1), !options.is_empty(), keys.rules);
    reply.bulk(name.map_err(|error| CommandError(error.into()))?.as_bytes());
    Ok(())
}

fn delete(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !keys.keyspace().libraries.delete(args.at(2)) {
        return Err(CommandError::text("ERR Library not found"));
    }
    reply.ok();
    Ok(())
}

fn flush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expect_at_most(args, 3)?;
    expect_mode(args, "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")?;
    keys.keyspace().libraries.clear();
    reply.ok();
    Ok(())
}

/// Redis has other words for this than for a wrong arity.
fn expect_at_most(args: Args<'_>, count: usize) -> Outcome {
    if args.len() <= count {
        return Ok(());
    }
    let word = String::from_utf8_lossy(args.at(1));
    let error =
        format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try FUNCTION HELP.");
    Err(CommandError(error.into()))
}

fn dump(keys: &Locked<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let libraries = keys.keyspace().libraries.all();
    reply.bulk(&payload::dump_libraries(libraries.iter().map(|library| &*library.text)));
    Ok(())
}

fn restore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let is = |policy| args.get(3).is_some_and(|given| is_word(given, policy));
    expect_at_most(args, 4)?;
    if args.len() == 4 && !is("flush") && !is("replace") && !is("append") {
        return Err(CommandError::text(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    }
    let texts = payload::restore_libraries(args.at(2), keys.rules).map_err(|refused| match refused {
        Refused::Foreign => CommandError::text("ERR DUMP payload version or checksum are wrong"),
        Refused::Unfit(why) => CommandError(format!("ERR {why}").into()),
    })?;
    let restored = keys.keyspace().libraries.restore(&texts, is("flush"), is("replace"), keys.rules);
    // A name stands between no quotes here.
    restored.map_err(|error| CommandError(error.replace('\'', "").into()))?;
    reply.ok();
    Ok(())
}

fn list(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut with_code, mut pattern) = (false, None);
    let mut options = args.from(2).iter();
    while let Some(option) = options.next() {
        if is_word(option, "withcode") && !with_code {
            with_code = true;
        } else if is_word(option, "libraryname") && pattern.is_none() {
            let given = options.next();
            pattern = Some(given.ok_or(CommandError::text("ERR library name argument was not given"))?);
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError(format!("ERR Unknown argument {option}").into()));
        }
    }
    let libraries = keys.keyspace().libraries.all();
    let pattern = pattern.map(<[u8]>::to_ascii_lowercase);
    let is_wanted = |library: &Library| {
        pattern.as_ref().is_none_or(|pattern| matches(pattern, library.name.to_ascii_lowercase().as_bytes()))
    };
    let libraries: Vec<_> = libraries.iter().filter(|library| is_wanted(library)).collect();
    reply.array(libraries.len());
    for library in libraries {
        describe(library, with_code, reply);
    }
    Ok(())
}

fn describe(library: &Library, with_code: bool, reply: &mut Reply<'_>) {
    reply.map(3 + usize::from(with_code));
    reply.bulk(b"library_name");
    reply.bulk(library.name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name.as_bytes());
        reply.bulk(b"description");
        match &function.description {
            Some(description) => reply.bulk(description.as_bytes()),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        let flags = NAMES.iter().filter(|name| function.flags.iter().any(|flag| flag == *name));
        reply.set(flags.clone().count());
        flags.for_each(|flag| reply.simple(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.text);
    }
}

fn stats(keys: &Locked<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    put_stats(&keys.keyspace().libraries, None, reply);
    Ok(())
}

/// The answer to FUNCTION STATS; `running`: an FCALL, and for how long it has run.
pub fn put_stats(libraries: &Libraries, running: Option<(Args<'_>, Duration)>, reply: &mut Reply<'_>) {
    let libraries = libraries.all();
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        Some((request, duration)) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(request.at(1));
            reply.bulk(b"command");
            reply.array(request.len());
            request.iter().for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.integer(duration.as_millis() as i64);
        }
        None => reply.null(),
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(libraries.len() as i64);
    reply.bulk(b"functions_count");
    reply.integer(libraries.iter().map(|library| library.functions.len()).sum::<usize>() as i64);
}
