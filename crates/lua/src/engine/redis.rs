//! The functions of the `redis` table.

use std::ffi::c_int;

use mlua::ffi;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::number::{write_double_shortest, write_i64};
use slotcast_wire::reply::Proto;

use crate::engine::replies::push_reply;
use crate::engine::running::{Current, Running, STEP, running, steps_of};
use crate::engine::stack::{State, complain, fail, install, push, push_field, spend, text_at};
use crate::meter::Meter;
use crate::sources::digits_of;

/// What a command counts as. It may take any time, so the clock is read after every few.
const CALL: u64 = STEP / 8;
/// Bytes of a line that a script logs; the rest is left out.
const MAX_LOGGED: usize = 1024;
/// Bytes that most replies to a script fit in.
const SHORT_REPLY: usize = 128;

const NO_ARGUMENTS: &[u8] = b"ERR Please specify at least one argument for this redis lib call";
const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// Puts the functions in place.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        install(
            state,
            c"redis",
            &[
                (c"acl_check_cmd", check_permission),
                (c"call", call::<true>),
                (c"error_reply", error_reply),
                (c"log", log),
                (c"pcall", call::<false>),
                (c"set_repl", set_replication),
                (c"setresp", set_protocol),
                (c"sha1hex", sha1_hex),
                (c"status_reply", status_reply),
            ],
        );
    }
}

/// `redis.call`, which `RAISES` an error reply, and `redis.pcall`.
unsafe extern "C-unwind" fn call<const RAISES: bool>(state: State) -> c_int {
    // SAFETY: see the module. No Lua code runs while the buffer is in use.
    unsafe {
        let running = running();
        if running.is_loading.get() {
            complain(state, b"Script attempted to access nonexistent global variable 'call'");
        }
        let out = running.buffer();
        let asked = ask(state, running, out);
        // What was done must not fail now because the arguments leave no room for the reply.
        ffi::lua_settop(state, 0);
        spend(state, CALL + steps_of(out.len()));
        match asked {
            Ok(()) => push_reply(state, &mut &out[..]),
            Err(refusal) => push_field(state, "err", || push(state, refusal)),
        }
        if RAISES && (asked.is_err() || out.starts_with(b"-")) {
            ffi::lua_error(state);
        }
    }
    1
}

/// Has the command executed whose words are on the stack. It raises no error, so it may hold what has to be dropped.
unsafe fn ask(state: State, running: &Running<'_>, out: &mut Vec<u8>) -> Result<(), &'static [u8]> {
    // SAFETY: only looks at the stack; `text_at` allocates nothing for a string.
    let request: OwnedArgs = unsafe {
        let (count, mut bytes) = (ffi::lua_gettop(state), 0);
        if count == 0 {
            return Err(NO_ARGUMENTS);
        }
        out.reserve(SHORT_REPLY);
        for at in 1..=count {
            match ffi::lua_type(state, at) {
                ffi::LUA_TSTRING => bytes += ffi::lua_objlen(state, at),
                ffi::LUA_TNUMBER => write_word(out, ffi::lua_tonumber(state, at)),
                _ => return Err(b"ERR Lua redis lib command arguments must be strings or integers"),
            }
        }
        if Current.hold(bytes).is_err() || !running.spend(steps_of(bytes)) {
            return Ok(());
        }
        let mut numbers = out.split(|byte| *byte == b' ');
        let word = |at| {
            if ffi::lua_type(state, at) == ffi::LUA_TSTRING { text_at(state, at) } else { numbers.next() }
        };
        (1..=count).map(word).map(Option::unwrap_or_default).collect()
    };
    running.ask(request.as_args(), out);
    Ok(())
}

/// Appends a number as a word of a request, and a space.
fn write_word(out: &mut Vec<u8>, number: f64) {
    if number.trunc() == number && number.abs() < i64::MAX as f64 {
        write_i64(out, number as i64);
    } else {
        write_double_shortest(out, number);
    }
    out.push(b' ');
}

/// Whoever answers knows the user, and is asked with `acl_check_cmd` in front of the command.
unsafe extern "C-unwind" fn check_permission(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) == 0 {
            fail(state, NO_ARGUMENTS);
        }
        push(state, b"acl_check_cmd");
        ffi::lua_insert(state, 1);
        call::<true>(state);
        ffi::lua_pushboolean(state, (ffi::lua_tonumber(state, -1) == 1.0).into());
    }
    1
}

/// The only argument, if it is a string.
unsafe fn only_text<'a>(state: State) -> Option<&'a [u8]> {
    // SAFETY: see the module.
    unsafe {
        let fits = ffi::lua_gettop(state) == 1 && ffi::lua_type(state, 1) == ffi::LUA_TSTRING;
        if fits { text_at(state, 1) } else { None }
    }
}

unsafe extern "C-unwind" fn status_reply(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        match only_text(state) {
            Some(_) => push_field(state, "ok", || ffi::lua_pushvalue(state, 1)),
            None => push_field(state, "err", || push(state, WRONG_ARGUMENTS)),
        }
    }
    1
}

/// A text of one word gets the code `ERR`.
unsafe extern "C-unwind" fn error_reply(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let text = only_text(state).unwrap_or(WRONG_ARGUMENTS);
        let text = text.strip_prefix(b"-").unwrap_or(text);
        let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
        push_field(state, "err", || {
            push(state, if text.contains(&b' ') { b"" } else { b"ERR " });
            push(state, &text[..end]);
            ffi::lua_concat(state, 2);
        });
    }
    1
}

unsafe extern "C-unwind" fn sha1_hex(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            fail(state, b"ERR wrong number of arguments");
        }
        let text = text_at(state, 1).unwrap_or_default();
        spend(state, text.len() as u64);
        push(state, &digits_of(text));
    }
    1
}

unsafe extern "C-unwind" fn set_protocol(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            fail(state, b"ERR redis.setresp() requires one argument.");
        }
        running().proto.set(match ffi::lua_tonumber(state, 1) as i64 {
            2 => Proto::Resp2,
            3 => Proto::Resp3,
            _ => fail(state, b"ERR RESP version must be 2 or 3."),
        });
    }
    0
}

/// Only checks its argument: every write is replicated.
unsafe extern "C-unwind" fn set_replication(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) != 1 {
            fail(state, b"ERR redis.set_repl() requires one argument.");
        }
        if !(0..=3).contains(&(ffi::lua_tonumber(state, 1) as i64)) {
            fail(state, b"ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
        }
    }
    0
}

unsafe extern "C-unwind" fn log(state: State) -> c_int {
    // SAFETY: see the module. No Lua code runs while the buffer is in use.
    unsafe {
        if ffi::lua_gettop(state) < 2 {
            fail(state, b"ERR redis.log() requires two arguments or more.");
        }
        if ffi::lua_isnumber(state, 1) == 0 {
            fail(state, b"ERR First argument must be a number (log level).");
        }
        let level = ffi::lua_tonumber(state, 1) as i64;
        if !(0..=3).contains(&level) {
            fail(state, b"ERR Invalid log level.");
        }
        spend(state, STEP);
        let line = running().buffer();
        for text in (2..=ffi::lua_gettop(state)).filter_map(|at| text_at(state, at)) {
            line.extend(b" ".iter().chain(text).take(MAX_LOGGED - line.len()));
        }
        write_log(level, line);
    }
    0
}

fn write_log(level: i64, line: &[u8]) {
    let line = String::from_utf8_lossy(line).replace(['\r', '\n'], " ");
    match level {
        0 | 1 => tracing::debug!("a script:{line}"),
        2 => tracing::info!("a script:{line}"),
        _ => tracing::warn!("a script:{line}"),
    }
}
