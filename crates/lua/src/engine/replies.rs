//! Replies as Lua values and Lua values as replies, by Redis's rules.

use std::ffi::c_int;
use std::ptr;

use mlua::ffi;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};

use crate::engine::running::{running, steps_of};
use crate::engine::stack::{State, field, push, push_field, spend, text_at};

/// Tables within tables of a result.
const MAX_DEPTH: usize = 1000;
/// What a value counts as.
const VALUE: u64 = 4;

/// Takes one reply off `bytes` (as `slotcast_wire::reply` writes them) and pushes what it is in Lua.
pub unsafe fn push_reply(state: State, bytes: &mut &[u8]) {
    let (kind, line) = take_line(bytes);
    let length = parse_i64(line).unwrap_or(-1);
    // SAFETY: see the module.
    unsafe {
        spend(state, VALUE);
        match kind {
            b'+' => push_field(state, "ok", || push(state, line)),
            b'-' => push_field(state, "err", || push(state, line)),
            b':' => ffi::lua_pushinteger(state, length),
            b'$' if length >= 0 => push(state, take_bulk(bytes, length)),
            b'*' | b'>' if length >= 0 => {
                ffi::luaL_checkstack(state, 8, ptr::null());
                ffi::lua_createtable(state, length as c_int, 0);
                for index in 1..=length {
                    push_reply(state, bytes);
                    ffi::lua_rawseti(state, -2, index);
                }
            }
            // RESP3's own, after redis.setresp(3).
            b'%' | b'~' => push_field(state, if kind == b'%' { "map" } else { "set" }, || {
                ffi::luaL_checkstack(state, 8, ptr::null());
                ffi::lua_createtable(state, 0, length.max(0) as c_int);
                for _ in 0..length {
                    push_reply(state, bytes);
                    match kind {
                        b'%' => push_reply(state, bytes),
                        _ => ffi::lua_pushboolean(state, 1),
                    }
                    ffi::lua_rawset(state, -3);
                }
            }),
            b'=' => push_field(state, "verbatim_string", || {
                let text = take_bulk(bytes, length);
                push_field(state, "string", || push(state, text.get(4..).unwrap_or_default()));
                push(state, text.get(..3).unwrap_or_default());
                ffi::lua_setfield(state, -2, c"format".as_ptr());
            }),
            b',' => {
                let number = std::str::from_utf8(line).ok().and_then(|text| text.parse().ok());
                push_field(state, "double", || ffi::lua_pushnumber(state, number.unwrap_or(f64::NAN)));
            }
            b'(' => push_field(state, "big_number", || push(state, line)),
            b'_' => ffi::lua_pushnil(state),
            _ => ffi::lua_pushboolean(state, (kind == b'#' && line == b"t").into()),
        }
    }
}

fn take_line<'a>(bytes: &mut &'a [u8]) -> (u8, &'a [u8]) {
    let end = bytes.iter().position(|byte| *byte == b'\r').unwrap_or(bytes.len());
    take_bulk(bytes, end as i64).split_first().map_or((0, &[]), |(kind, line)| (*kind, line))
}

fn take_bulk<'a>(bytes: &mut &'a [u8], length: i64) -> &'a [u8] {
    let (text, rest) = bytes.split_at_checked(length as usize).unwrap_or_default();
    *bytes = rest.get(2..).unwrap_or_default();
    text
}

/// Writes a script's result.
pub struct Writer<'a, 'b> {
    /// Where the result lies.
    pub state: State,
    /// Where it goes.
    pub reply: &'a mut Reply<'b>,
    /// How long the buffer may become.
    pub limit: usize,
}

impl Writer<'_, '_> {
    /// Writes the value on top of the stack, and pops it. `Err`: it is too deep or too long.
    pub unsafe fn value(&mut self, depth: usize) -> Result<(), &'static str> {
        let (state, before) = (self.state, self.reply.mark());
        // SAFETY: see the module.
        unsafe {
            let at = ffi::lua_gettop(state);
            match ffi::lua_type(state, at) {
                ffi::LUA_TSTRING => {
                    self.reply.bulk(text_at(state, at).unwrap_or_default());
                    spend(state, steps_of(self.reply.mark() - before));
                }
                ffi::LUA_TNUMBER => self.reply.integer(ffi::lua_tonumber(state, at) as i64),
                ffi::LUA_TBOOLEAN => match (ffi::lua_toboolean(state, at) != 0, running().proto.get()) {
                    (value, Proto::Resp3) => self.reply.boolean(value),
                    (true, Proto::Resp2) => self.reply.integer(1),
                    (false, Proto::Resp2) => self.reply.null(),
                },
                ffi::LUA_TTABLE if depth == MAX_DEPTH || ffi::lua_checkstack(state, 8) == 0 => {
                    return Err("ERR reached lua stack limit");
                }
                ffi::LUA_TTABLE => self.table(at, depth + 1)?,
                _ => self.reply.null(),
            }
            ffi::lua_settop(state, at - 1);
            spend(state, VALUE);
        }
        if self.reply.mark() > self.limit {
            Err("ERR reply exceeds 1 GiB; ask for less at a time")
        } else {
            Ok(())
        }
    }

    unsafe fn table(&mut self, table: c_int, depth: usize) -> Result<(), &'static str> {
        let state = self.state;
        // SAFETY: see the module. A line is made, written and dropped without a call of Lua in between.
        unsafe {
            let has = |name: &str, kind: c_int| {
                ffi::lua_settop(state, table);
                field(state, table, name) == kind
            };
            let line = || one_line(text_at(state, -1).unwrap_or_default());
            if has("err", ffi::LUA_TSTRING) {
                self.reply.error(&line());
            } else if has("ok", ffi::LUA_TSTRING) {
                self.reply.simple(&line());
            } else if has("double", ffi::LUA_TNUMBER) {
                self.reply.double(ffi::lua_tonumber(state, -1));
            } else if has("big_number", ffi::LUA_TSTRING) {
                self.reply.big_number(&line());
            } else if has("verbatim_string", ffi::LUA_TTABLE)
                && ["format", "string"].iter().all(|name| field(state, table + 1, name) == ffi::LUA_TSTRING)
            {
                let [format, text] = [-2, -1].map(|at| text_at(state, at).unwrap_or_default());
                let format = [0, 1, 2].map(|at| format.get(at).copied().filter(u8::is_ascii).unwrap_or(b' '));
                self.reply.verbatim(&one_line(&format), text);
            } else if has("map", ffi::LUA_TTABLE) {
                self.pairs(table + 1, true, depth)?;
            } else if has("set", ffi::LUA_TTABLE) {
                self.pairs(table + 1, false, depth)?;
            } else {
                self.array(table, depth)?;
            }
        }
        Ok(())
    }

    /// The elements up to the first nil.
    unsafe fn array(&mut self, table: c_int, depth: usize) -> Result<(), &'static str> {
        let (state, mut count) = (self.state, 0);
        // SAFETY: see the module.
        unsafe {
            while ffi::lua_rawgeti(state, table, count + 1) != ffi::LUA_TNIL {
                ffi::lua_pop(state, 1);
                count += 1;
            }
            ffi::lua_settop(state, table);
            self.reply.array(count as usize);
            for index in 1..=count {
                // Only a weak table can have lost the element since; then it is a null.
                ffi::lua_rawgeti(state, table, index);
                self.value(depth)?;
            }
        }
        Ok(())
    }

    /// A map, or without values a set.
    unsafe fn pairs(&mut self, table: c_int, has_values: bool, depth: usize) -> Result<(), &'static str> {
        let (state, mark, mut count) = (self.state, self.reply.mark(), 0);
        // SAFETY: see the module.
        unsafe {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, table) != 0 {
                ffi::lua_pushvalue(state, -2);
                self.value(depth)?;
                if has_values {
                    self.value(depth)?
                } else {
                    ffi::lua_pop(state, 1)
                }
                count += 1;
            }
        }
        if has_values {
            self.reply.map_at(mark, count)
        } else {
            self.reply.set_at(mark, count)
        }
        Ok(())
    }
}

/// Text without ends of lines, which would end a reply.
pub fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
