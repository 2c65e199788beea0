//! The table of Rust functions from which `sandbox.lua` builds a script's environment, and the wording of their errors.

use std::cell::Cell;
use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function as LuaFunction, Lua, LuaString, Table, Value};
use slotcast_wire::reply::Proto;

use crate::logged::budget::{Budget, SCANNED};
use crate::logged::direct;
use crate::logged::{bits, convert, json, numbers, strings};
use crate::meter::NO_MEMORY;
use crate::sources::sha_of;
use crate::{messagepack, packing};

/// Bytes of a line that a script logs; the rest is left out.
const MAX_LOGGED: usize = 1024;

/// Builds the table. `random`, `now` and `proto` are the running script's random state, clock and protocol.
pub(super) fn table(
    lua: &Lua,
    budget: &Budget,
    random: &Rc<Cell<u64>>,
    now: &Rc<Cell<u64>>,
    proto: &Rc<Cell<Proto>>,
) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let left = budget.clone();
    host.raw_set("is_spent", lua.create_function(move |_, ()| Ok(left.is_spent()))?)?;
    let left = budget.clone();
    let spend = move |_: &Lua, steps: f64| left.spend(steps as u64).map_err(mlua::Error::runtime);
    host.raw_set("spend", lua.create_function(spend)?)?;
    let left = budget.clone();
    let spend = move |_: &Lua, ()| left.spend_coroutine().map_err(mlua::Error::runtime);
    host.raw_set("spend_coroutine", lua.create_function(spend)?)?;
    let left = budget.clone();
    host.raw_set("plain", lua.create_function(move |lua, problem| plain(lua, &left, problem))?)?;
    let left = budget.clone();
    host.raw_set("handled", lua.create_function(move |lua, problem| handled(lua, &left, problem))?)?;
    let clock = now.clone();
    host.raw_set("clock", lua.create_function(move |_, ()| Ok(clock.get() as f64 / 1000.0))?)?;
    let left = budget.clone();
    host.raw_set("load", lua.create_function(move |lua, text| load(lua, &left, text))?)?;
    host.raw_set("call", direct::function(lua)?)?;
    host.raw_set("pattern", strings::library(lua, budget)?)?;
    host.raw_set("math", numbers::library(lua, random)?)?;
    host.raw_set("redis", redis(lua, proto, budget.clone())?)?;
    host.raw_set("cjson", json::library(lua, budget)?)?;
    host.raw_set("cmsgpack", messagepack::library(lua, budget)?)?;
    host.raw_set("struct", packing::library(lua)?)?;
    host.raw_set("bit", bits::library(lua)?)?;
    Ok(host)
}

pub(super) fn one_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}

/// An error of a host function without what was wrapped around it.
pub(super) fn innermost(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => innermost(cause),
        mlua::Error::BadArgument { cause, pos, .. } => format!("bad argument #{pos} ({})", innermost(cause)),
        other => other.to_string(),
    }
}

/// An error as a script sees it that has caught it.
pub(super) fn plain(lua: &Lua, budget: &Budget, problem: Value) -> mlua::Result<Value> {
    let text = match &problem {
        Value::String(text) => text.to_string_lossy(),
        Value::Error(error) => innermost(error),
        _ => return Ok(problem),
    };
    budget.note_error(&text);
    match (placeless(&text), &problem) {
        (None, Value::String(_)) => Ok(problem),
        (rest, _) => lua.create_string(rest.unwrap_or(&text)).map(Value::String),
    }
}

/// The same for the function that `xpcall` was given. A stack overflow ends the script instead: the garbage collector may have
/// met it, within which no instructions are counted.
fn handled(lua: &Lua, budget: &Budget, problem: Value) -> mlua::Result<Value> {
    if problem.as_string().is_some_and(|text| text.as_bytes().ends_with(b"stack overflow")) {
        budget.spend(u64::MAX).map_err(mlua::Error::runtime)?;
    }
    plain(lua, budget, problem)
}

/// What one of Lua's functions complains of, without the place in the sandbox that has called it.
pub(super) fn placeless(text: &str) -> Option<&str> {
    text.strip_prefix("sandbox:").and_then(|text| text.split_once(": ")).map(|(_, rest)| rest)
}

/// `load`: text only, with the environment that scripts have.
fn load(
    lua: &Lua,
    budget: &Budget,
    (text, name, environment): (LuaString, Option<String>, Table),
) -> mlua::Result<(Option<LuaFunction>, Option<String>)> {
    let text = text.as_bytes();
    budget.spend(text.len() as u64).map_err(mlua::Error::runtime)?;
    let chunk = lua.load(&text[..]).set_mode(ChunkMode::Text).set_name(name.unwrap_or("=(load)".to_owned()));
    Ok(match chunk.set_environment(environment).into_function() {
        Ok(function) => (Some(function), None),
        Err(mlua::Error::MemoryError(_)) => {
            budget.lack_memory();
            return Err(mlua::Error::runtime(NO_MEMORY));
        }
        Err(error) => (None, Some(error.to_string())),
    })
}

/// What `redis` has besides `call`, `pcall` and the two makers of replies.
fn redis(lua: &Lua, proto: &Rc<Cell<Proto>>, budget: Budget) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let sha1hex = move |_: &Lua, text: LuaString| {
        budget.spend_bytes(SCANNED * text.as_bytes().len());
        Ok((Value::Nil, sha_of(&text.as_bytes())))
    };
    table.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    let proto = proto.clone();
    let setresp = move |_: &Lua, version: i64| match convert::proto(version) {
        Some(chosen) => {
            proto.set(chosen);
            Ok(None)
        }
        None => Ok(Some("RESP version must be 2 or 3.")),
    };
    table.raw_set("setresp", lua.create_function(setresp)?)?;
    let log = |_: &Lua, (level, text): (i64, LuaString)| {
        let text = text.as_bytes();
        let text = one_line(&String::from_utf8_lossy(&text[..text.len().min(MAX_LOGGED)]));
        match level {
            0 | 1 => tracing::debug!("a script: {text}"),
            2 => tracing::info!("a script: {text}"),
            3 => tracing::warn!("a script: {text}"),
            _ => return Ok(Some("Invalid debug level.")),
        }
        Ok(None)
    };
    table.raw_set("log", lua.create_function(log)?)?;
    let yes = |_: &Lua, ()| Ok((Value::Nil, true));
    table.raw_set("replicate_commands", lua.create_function(yes)?)?;
    table.raw_set("set_repl", lua.create_function(|_, _: i64| Ok(Value::Nil))?)?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", 0x0007_000f),
    ];
    for (name, number) in numbers {
        table.raw_set(name, number)?;
    }
    table.raw_set("REDIS_VERSION", "7.0.15")?;
    Ok(table)
}
