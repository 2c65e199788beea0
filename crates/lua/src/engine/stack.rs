//! Small steps on Lua's stack, and the ways to raise an error. All are unsafe by the rules of the parent module.

use std::ffi::{CStr, c_int};

use mlua::ffi;

use crate::engine::running::{End, running};

/// An interpreter, or one of its coroutines.
pub type State = *mut ffi::lua_State;
/// Functions of a library, by name.
pub type Functions<'a> = &'a [(&'a CStr, ffi::lua_CFunction)];

/// Pushes a string.
pub unsafe fn push(state: State, text: &[u8]) {
    // SAFETY: Lua copies the text.
    unsafe { ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len()) };
}

/// Pushes a table of one field.
pub unsafe fn push_field(state: State, name: &str, push_value: impl FnOnce()) {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push(state, name.as_bytes());
        push_value();
        ffi::lua_rawset(state, -3);
    }
}

/// Pushes a field of the table at an absolute position, without asking its metatable; the field's type.
pub unsafe fn field(state: State, table: c_int, name: &str) -> c_int {
    // SAFETY: see the module.
    unsafe {
        push(state, name.as_bytes());
        ffi::lua_rawget(state, table)
    }
}

/// The string at a position. A number there is turned into one.
pub unsafe fn text_at<'a>(state: State, at: c_int) -> Option<&'a [u8]> {
    let mut len = 0;
    // SAFETY: see the module.
    unsafe {
        let text = ffi::lua_tolstring(state, at, &mut len);
        (!text.is_null()).then(|| std::slice::from_raw_parts(text.cast(), len))
    }
}

/// The same of an argument, which has to be one.
pub unsafe fn check_text<'a>(state: State, at: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: see the module.
    unsafe {
        let text = ffi::luaL_checklstring(state, at, &mut len);
        std::slice::from_raw_parts(text.cast(), len)
    }
}

/// Pushes a text as a function; otherwise Lua's error code, and pushes its message.
pub unsafe fn compile(state: State, text: &[u8], name: &CStr) -> c_int {
    // Lua trusts bytecode, which it knows by the first byte. Behind a space that byte is a syntax error.
    let text = if text.starts_with(b"\x1b") { b" \x1b" } else { text };
    // SAFETY: see the module.
    unsafe {
        let status = ffi::luaL_loadbuffer(state, text.as_ptr().cast(), text.len(), name.as_ptr());
        survive(state, status);
        status
    }
}

/// Puts functions into the global table of that name, which is made if it is not there. Each gets what it replaces as its
/// upvalue, for [`go_on`].
pub unsafe fn install(state: State, library: &CStr, functions: Functions<'_>) {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_findtable(state, ffi::LUA_GLOBALSINDEX, library.as_ptr(), 0);
        for (name, function) in functions {
            ffi::lua_getfield(state, -1, name.as_ptr());
            ffi::lua_pushcclosure(state, *function, 1);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        ffi::lua_pop(state, 1);
    }
}

/// Runs the function of Lua's that the running one has replaced, in its place: its errors are the same as without it.
pub unsafe fn go_on(state: State) -> c_int {
    // SAFETY: it finds the stack as if Lua had called it, and has no upvalues of its own.
    unsafe { ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1)).map_or(0, |replaced| replaced(state)) }
}

/// Raises an error as Lua's libraries do, behind the caller's line.
pub unsafe fn complain(state: State, text: &[u8]) -> ! {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_where(state, 1);
        push(state, text);
        ffi::lua_concat(state, 2);
        ffi::lua_error(state)
    }
}

/// Raises an error reply, which the client gets as it is.
pub unsafe fn fail(state: State, text: &[u8]) -> ! {
    // SAFETY: see the module.
    unsafe {
        push_field(state, "err", || push(state, text));
        ffi::lua_error(state)
    }
}

/// Counts work, and ends the script if it has to.
#[inline]
pub unsafe fn spend(state: State, steps: u64) {
    // SAFETY: see the module.
    unsafe {
        if !running().spend(steps) {
            // Nobody looks at the error: all who catch one ask `survive`.
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

/// After a protected call that has ended with `status`: passes on the end of the script, which nobody may catch.
pub unsafe fn survive(state: State, status: c_int) {
    // SAFETY: see the module.
    unsafe {
        // Its results may have filled the frame.
        ffi::lua_checkstack(state, 2);
        if status == ffi::LUA_ERRMEM {
            running().end_for(End::NoMemory);
        }
        spend(state, 0);
    }
}
