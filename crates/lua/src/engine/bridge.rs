//! Gives scripts `cmsgpack.pack` and `struct`, which are written with mlua and answer with a failure first.

use std::ffi::{CStr, c_int};

use mlua::{Lua, ffi};

use crate::engine::running::{Current, End, running, steps_of};
use crate::engine::stack::{State, check_text, complain, push, spend, survive, text_at};
use crate::meter::NO_MEMORY;
use crate::{messagepack, packing};

/// Library, function, and its first arguments: `s` a string, `o` an integer that may be missing. They are checked
/// here, as mlua would raise an error of its own kind.
const FUNCTIONS: [(&CStr, &CStr, &[u8]); 4] = [
    (c"cmsgpack", c"pack", b""),
    (c"struct", c"pack", b"s"),
    (c"struct", c"unpack", b"sso"),
    (c"struct", c"size", b"s"),
];

/// Makes the libraries, as global tables.
pub fn make(lua: &Lua) -> mlua::Result<()> {
    lua.globals().raw_set("cmsgpack", messagepack::library(lua, &Current)?)?;
    lua.globals().raw_set("struct", packing::library(lua)?)
}

/// Makes their functions behave like Lua's own.
pub unsafe fn open(state: State) {
    for (library, name, arguments) in FUNCTIONS {
        // SAFETY: see the module.
        unsafe {
            ffi::lua_getglobal(state, library.as_ptr());
            ffi::lua_getfield(state, -1, name.as_ptr());
            push(state, arguments);
            ffi::lua_pushcclosure(state, call, 2);
            ffi::lua_setfield(state, -2, name.as_ptr());
            ffi::lua_pop(state, 1);
        }
    }
}

unsafe extern "C-unwind" fn call(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        for (at, kind) in (1..).zip(check_text(state, ffi::lua_upvalueindex(2))) {
            match kind {
                b's' => spend(state, steps_of(check_text(state, at).len())),
                b'o' if ffi::lua_isnoneornil(state, at) != 0 => {}
                _ => {
                    let number =
                        ffi::luaL_checkinteger(state, at).clamp(c_int::MIN.into(), c_int::MAX.into());
                    ffi::lua_pushinteger(state, number);
                    ffi::lua_replace(state, at);
                }
            }
        }
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET, 0);
        let failure = text_at(state, 1);
        // mlua has no other errors left than for lack of memory or stack. They are values with a finalizer, during which no
        // hook runs: the interpreter is given up rather than left with one.
        if status != ffi::LUA_OK || failure.is_some_and(|text| text.ends_with(NO_MEMORY.as_bytes())) {
            running().end_for(End::NoMemory);
        }
        survive(state, status);
        match failure {
            Some(text) => complain(state, text),
            None => ffi::lua_gettop(state) - 1,
        }
    }
}
