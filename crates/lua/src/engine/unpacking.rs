//! `cmsgpack.unpack` and its kin, on Lua's own stack: job queues pass their arguments this way with every call.

use std::ffi::c_int;

use mlua::ffi;

use crate::engine::running::steps_of;
use crate::engine::stack::{State, check_text, complain, install, push, spend};
use crate::messagepack::{BAD, BEYOND_END, MAX_DEPTH, Token};
use crate::meter::{TOO_MANY_RESULTS, VALUE};

/// Places on the stack for a value, or for the two parts of an error.
const ROOM: c_int = 3;

/// Puts the functions in place.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        install(
            state,
            c"cmsgpack",
            &[(c"unpack", unpack), (c"unpack_one", unpack_one), (c"unpack_limit", unpack_limit)],
        );
    }
}

unsafe extern "C-unwind" fn unpack(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { push_values(state, &mut input(state), c_int::MAX.into()) }
}

unsafe extern "C-unwind" fn unpack_one(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { unpack_from(state, input(state), 1, ffi::luaL_optinteger(state, 2, 0)) }
}

unsafe extern "C-unwind" fn unpack_limit(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        unpack_from(state, input(state), ffi::luaL_checkinteger(state, 2), ffi::luaL_optinteger(state, 3, 0))
    }
}

unsafe fn input<'a>(state: State) -> &'a [u8] {
    // SAFETY: see the module. The text stays on the stack as the first argument.
    unsafe {
        let text = check_text(state, 1);
        spend(state, steps_of(text.len()));
        text
    }
}

/// Returns the offset at which to go on, or -1 at the end, and behind it up to `most` values.
unsafe fn unpack_from(state: State, text: &[u8], most: i64, offset: i64) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let Some(mut rest) = usize::try_from(offset).ok().and_then(|offset| text.get(offset..)) else {
            complain(state, BEYOND_END.as_bytes());
        };
        let count = push_values(state, &mut rest, most);
        ffi::lua_pushinteger(state, if rest.is_empty() { -1 } else { (text.len() - rest.len()) as i64 });
        ffi::lua_insert(state, -count - 1);
        count + 1
    }
}

/// Pushes up to `most` values, and returns their number.
unsafe fn push_values(state: State, from: &mut &[u8], most: i64) -> c_int {
    let mut count = 0;
    // SAFETY: see the module.
    unsafe {
        ffi::lua_settop(state, 1);
        while !from.is_empty() && i64::from(count) < most {
            if let Err(failure) = push_value(state, from, 0) {
                ffi::lua_settop(state, 0);
                complain(state, failure.as_bytes());
            }
            count += 1;
        }
    }
    count
}

/// Tables grow element by element, as in Redis: their sizes decide the order of `pairs`, and the length of an array with holes.
unsafe fn push_value(state: State, from: &mut &[u8], depth: usize) -> Result<(), &'static str> {
    if depth > MAX_DEPTH {
        return Err(BAD);
    }
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_checkstack(state, ROOM) == 0 {
            return Err(TOO_MANY_RESULTS);
        }
        spend(state, VALUE);
        match Token::read(from)? {
            Token::Nil => ffi::lua_pushnil(state),
            Token::Boolean(value) => ffi::lua_pushboolean(state, value.into()),
            Token::Integer(number) => ffi::lua_pushinteger(state, number),
            Token::Number(number) => ffi::lua_pushnumber(state, number),
            Token::Text(text) => {
                spend(state, steps_of(text.len()));
                push(state, text);
            }
            Token::Array(length) => {
                ffi::lua_newtable(state);
                for index in (1..).take(length) {
                    push_value(state, from, depth + 1)?;
                    ffi::lua_rawseti_(state, -2, index);
                }
            }
            Token::Map(length) => {
                ffi::lua_newtable(state);
                for _ in 0..length {
                    push_value(state, from, depth + 1)?;
                    push_value(state, from, depth + 1)?;
                    // NaN differs from itself.
                    if ffi::lua_isnil(state, -2) != 0 || ffi::lua_rawequal(state, -2, -2) == 0 {
                        return Err(BAD);
                    }
                    ffi::lua_rawset(state, -3);
                }
            }
        }
    }
    Ok(())
}
