//! Valkey's names in Lua: the global `server`, which is the table `redis`, and three constants in that table.
//!
//! They are no part of `sandbox.lua`, because FUNCTION LOAD in a log entry of version 5 or 6 must find the interpreter of its time.

use std::ffi::CStr;

use mlua::ffi;

use crate::engine::stack::{State, push};

const SERVER_NAME: &[u8] = b"valkey";
/// The release whose commands and Lua API slotcast is compared with.
const VERSION: &[u8] = b"9.1.0";
const VERSION_NUMBER: u32 = 0x09_01_00;

/// The names that Lua code finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Only Redis's.
    Redis,
    /// Valkey's too.
    Valkey,
}

/// Adds or removes Valkey's names. Pops the content of `_G`.
pub unsafe fn set_names(state: State, dialect: Dialect) {
    // SAFETY: see the module. The sandbox gives `redis` a metatable whose `__index` is its content, and scripts cannot change that.
    unsafe {
        let globals = ffi::lua_gettop(state);
        ffi::lua_getfield(state, globals, c"redis".as_ptr());
        let redis = ffi::lua_gettop(state);
        ffi::luaL_getmetafield(state, redis, c"__index".as_ptr());
        let content = ffi::lua_gettop(state);
        let set = |table, name: &CStr, push_value: &dyn Fn()| {
            match dialect {
                Dialect::Redis => ffi::lua_pushnil(state),
                Dialect::Valkey => push_value(),
            }
            ffi::lua_setfield(state, table, name.as_ptr());
        };
        set(globals, c"server", &|| ffi::lua_pushvalue(state, redis));
        set(content, c"SERVER_NAME", &|| push(state, SERVER_NAME));
        set(content, c"VALKEY_VERSION", &|| push(state, VERSION));
        set(content, c"VALKEY_VERSION_NUM", &|| ffi::lua_pushnumber(state, VERSION_NUMBER.into()));
        ffi::lua_settop(state, globals - 1);
    }
}
