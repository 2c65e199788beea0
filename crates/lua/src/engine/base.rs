//! What stands in front of Lua's basic, `table` and `coroutine` functions: shared tables cannot be changed, the end of a script
//! cannot be caught, and long work is counted.

use std::ffi::{CStr, c_int, c_void};

use mlua::ffi;

use crate::engine::running::{STEP, running, steps_of};
use crate::engine::stack::{
    State, check_text, compile, complain, fail, field, go_on, install, spend, survive,
};
use crate::meter::TOO_MANY_RESULTS;

/// Elements that `table.insert` or `table.remove` moves at most. No table within the memory limit has more; but a sparse one
/// can claim to, and the loop cannot be stopped.
const MAX_MOVED: i64 = 1 << 24;
/// A longer table is sorted with a comparison that can be stopped, which takes twice as long.
const SORTED_AT_ONCE: usize = 4096;

/// Its address is the key under which the metatable of a read-only table has the content.
static CONTENT: u8 = 0;

/// See [`CONTENT`].
pub fn content_key() -> *mut c_void {
    (&raw const CONTENT).cast_mut().cast()
}

/// Puts the functions in place.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_getglobal(state, c"next".as_ptr());
        install(
            state,
            c"_G",
            &[
                (c"collectgarbage", collect_garbage),
                (c"loadstring", load_string),
                (c"next", reading),
                (c"pcall", protected_call),
                (c"rawget", reading),
                (c"rawset", changing),
                (c"setmetatable", changing),
                (c"unpack", unpack),
                (c"xpcall", handled_call),
            ],
        );
        ffi::lua_getglobal(state, c"next".as_ptr());
        ffi::lua_pushcclosure(state, pairs, 2);
        ffi::lua_setglobal(state, c"pairs".as_ptr());
        install(
            state,
            c"table",
            &[(c"foreach", reading), (c"insert", insert), (c"remove", remove), (c"sort", sort)],
        );
        install(state, c"coroutine", &[(c"create", spawning), (c"wrap", spawning), (c"resume", resume)]);
    }
}

/// If the first argument is a read-only table, pushes its content.
unsafe fn push_content(state: State) -> bool {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_getmetatable(state, 1) == 0 {
            return false;
        }
        ffi::lua_pushlightuserdata(state, content_key());
        let is_read_only = ffi::lua_rawget(state, -2) != ffi::LUA_TNIL;
        ffi::lua_remove(state, -2);
        if !is_read_only {
            ffi::lua_pop(state, 1);
        }
        is_read_only
    }
}

/// For a function that reads a table past its metatable, and doesn't hand it out.
unsafe extern "C-unwind" fn reading(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if push_content(state) {
            ffi::lua_replace(state, 1);
        }
        go_on(state)
    }
}

/// For a function that changes a table past its metatable.
unsafe extern "C-unwind" fn changing(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if push_content(state) {
            fail(state, b"ERR Attempt to modify a readonly table");
        }
        go_on(state)
    }
}

/// Its upvalues are Lua's own `next`, and the one that knows read-only tables.
unsafe extern "C-unwind" fn pairs(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let next = if push_content(state) { 2 } else { 1 };
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(next));
        ffi::lua_pushvalue(state, 1);
        ffi::lua_pushnil(state);
    }
    3
}

/// Lua's own counts in a C `int` without looking whether the range fits, and would write behind its stack (CVE-2025-46817).
unsafe extern "C-unwind" fn unpack(state: State) -> c_int {
    // SAFETY: see the module. The arguments are read as Lua's own function reads them.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 3, ffi::lua_objlen(state, 1) as _) as c_int;
        if first <= last && (last == c_int::MAX || (last + 1).checked_sub(first).is_none()) {
            complain(state, TOO_MANY_RESULTS.as_bytes());
        }
        go_on(state)
    }
}

/// `pcall`. Of an error reply it gives the text, as in Redis.
unsafe extern "C-unwind" fn protected_call(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_checkany(state, 1);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET, 0);
        survive(state, status);
        if status != ffi::LUA_OK && ffi::lua_type(state, 1) == ffi::LUA_TTABLE {
            let has_text = field(state, 1, "err") == ffi::LUA_TSTRING;
            ffi::lua_remove(state, if has_text { 1 } else { 2 });
        }
        ffi::lua_pushboolean(state, (status == ffi::LUA_OK).into());
        ffi::lua_insert(state, 1);
        ffi::lua_gettop(state)
    }
}

/// `xpcall`.
unsafe extern "C-unwind" fn handled_call(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_checkany(state, 2);
        ffi::lua_settop(state, 2);
        if ffi::lua_type(state, 2) == ffi::LUA_TFUNCTION {
            ffi::lua_pushcclosure(state, handle, 1);
        }
        ffi::lua_insert(state, 1);
        let status = ffi::lua_pcall(state, 0, ffi::LUA_MULTRET, 1);
        survive(state, status);
        ffi::lua_pushboolean(state, (status == ffi::LUA_OK).into());
        ffi::lua_replace(state, 1);
        ffi::lua_gettop(state)
    }
}

/// Calls a script's error handler, unless the script has ended: that error comes from within the hook, where no further hook
/// could stop the handler.
unsafe extern "C-unwind" fn handle(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if running().end().is_none() {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, 1, 1);
        }
    }
    1
}

/// A new coroutine counts its instructions from zero, so many short ones would never be looked at.
unsafe extern "C-unwind" fn spawning(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        spend(state, STEP / 4);
        go_on(state)
    }
}

unsafe extern "C-unwind" fn resume(state: State) -> c_int {
    // SAFETY: see the module. Lua's function refuses what is no coroutine, and leaves one on the stack.
    unsafe {
        let coroutine = ffi::lua_tothread(state, 1);
        let results = go_on(state);
        survive(state, ffi::lua_status(coroutine));
        results
    }
}

/// Collects and counts. How the collector is tuned is not a script's to say: it would last beyond the script.
unsafe extern "C-unwind" fn collect_garbage(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let option = CStr::from_ptr(ffi::luaL_optstring(state, 1, c"collect".as_ptr()));
        match option.to_bytes() {
            b"stop" | b"restart" | b"setpause" | b"setstepmul" => {
                ffi::lua_pushinteger(state, 0);
                return 1;
            }
            b"count" => {}
            _ => spend(state, steps_of((ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0) as usize) << 10)),
        }
        go_on(state)
    }
}

unsafe extern "C-unwind" fn load_string(state: State) -> c_int {
    // SAFETY: see the module. A Lua string ends with a zero.
    unsafe {
        let text = check_text(state, 1);
        let name = CStr::from_ptr(ffi::luaL_optstring(state, 2, text.as_ptr().cast()));
        spend(state, text.len() as u64);
        if compile(state, text, name) == ffi::LUA_OK {
            return 1;
        }
        ffi::lua_pushnil(state);
        ffi::lua_insert(state, -2);
    }
    2
}

/// Counts the elements behind the position that the second argument names.
unsafe fn spend_moved(state: State) {
    // SAFETY: see the module. The arguments are read as Lua's own functions read them.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let length = ffi::lua_objlen(state, 1) as i64;
        let moved = length - i64::from(ffi::luaL_optinteger(state, 2, length) as c_int);
        ffi::luaL_argcheck(state, (moved <= MAX_MOVED).into(), 2, c"position out of bounds".as_ptr());
        spend(state, moved.max(0) as u64);
    }
}

unsafe extern "C-unwind" fn insert(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) == 3 {
            spend_moved(state);
        }
        changing(state)
    }
}

unsafe extern "C-unwind" fn remove(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        if ffi::lua_gettop(state) > 1 {
            spend_moved(state);
        }
        go_on(state)
    }
}

unsafe extern "C-unwind" fn sort(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let length = ffi::lua_objlen(state, 1);
        if length <= SORTED_AT_ONCE {
            spend(state, 16 * length as u64);
        } else if ffi::lua_isnoneornil(state, 2) != 0 {
            ffi::lua_settop(state, 1);
            ffi::lua_pushcfunction(state, is_less);
        }
        go_on(state)
    }
}

unsafe extern "C-unwind" fn is_less(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        spend(state, 4);
        ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2));
    }
    1
}
