//! The `cjson` library: Lua values as JSON and back, with lua-cjson's choices, settings and errors.

mod decode;
mod encode;
pub mod settings;

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::ptr;

use mlua::ffi;

use crate::engine::running::running;
use crate::engine::stack::{Functions, State, check_text, push};
use settings::{NotFinite, Settings};

const FUNCTIONS: Functions<'_> = &[
    (c"decode", decode),
    (c"decode_invalid_numbers", decode_invalid_numbers),
    (c"decode_max_depth", decode_max_depth),
    (c"encode", encode),
    (c"encode_invalid_numbers", encode_invalid_numbers),
    (c"encode_keep_buffer", encode_keep_buffer),
    (c"encode_max_depth", encode_max_depth),
    (c"encode_number_precision", encode_number_precision),
    (c"encode_sparse_array", encode_sparse_array),
    (c"new", new),
];

/// Makes the global table, whose settings are those of the running script.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_pushnil(state);
        push_library(state);
        ffi::lua_setglobal(state, c"cjson".as_ptr());
    }
}

/// `cjson.new`: the library once more, with settings of its own.
unsafe extern "C-unwind" fn new(state: State) -> c_int {
    // SAFETY: see the module. Lua aligns a userdata for any type, and settings need no dropping.
    unsafe {
        ffi::lua_newuserdata(state, size_of::<Cell<Settings>>())
            .cast::<Cell<Settings>>()
            .write(Cell::default());
        push_library(state);
    }
    1
}

/// Replaces the top of the stack by a table of functions that have it as their upvalue.
unsafe fn push_library(state: State) {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_createtable(state, 0, FUNCTIONS.len() as c_int + 3);
        for (name, function) in FUNCTIONS {
            ffi::lua_pushvalue(state, -2);
            ffi::lua_pushcclosure(state, *function, 1);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        ffi::lua_pushlightuserdata(state, ptr::null_mut());
        ffi::lua_setfield(state, -2, c"null".as_ptr());
        for (name, text) in [(c"_NAME", b"cjson"), (c"_VERSION", b"2.1.0")] {
            push(state, text);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        ffi::lua_remove(state, -2);
    }
}

/// The settings of the library whose function runs.
unsafe fn own_settings<'a>(state: State) -> &'a Cell<Settings> {
    // SAFETY: see the module. The upvalue is nil, or what `new` has made.
    unsafe {
        let own = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        own.cast::<Cell<Settings>>().as_ref().unwrap_or(&running().json)
    }
}

unsafe fn expect_one_argument(state: State) {
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_argcheck(state, (ffi::lua_gettop(state) == 1).into(), 1, c"expected 1 argument".as_ptr())
    }
}

unsafe extern "C-unwind" fn encode(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        expect_one_argument(state);
        encode::push_text(state, own_settings(state).get());
    }
    1
}

unsafe extern "C-unwind" fn decode(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        expect_one_argument(state);
        decode::push_value(state, check_text(state, 1), own_settings(state).get());
    }
    1
}

/// For a function that takes so many settings, leaves those that are nil, and returns them all.
unsafe fn configure(state: State, count: c_int, change: impl FnOnce(&mut Settings)) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let fits = ffi::lua_gettop(state) <= count;
        ffi::luaL_argcheck(state, fits.into(), count + 1, c"found too many arguments".as_ptr());
        ffi::lua_settop(state, count);
        let mut settings = own_settings(state).get();
        change(&mut settings);
        own_settings(state).set(settings);
    }
    count
}

/// Sets a number from an argument, and pushes it.
unsafe fn number(state: State, at: c_int, setting: &mut c_int, (least, most): (c_int, c_int)) {
    // SAFETY: see the module.
    unsafe {
        let given = ffi::luaL_optinteger(state, at, (*setting).into());
        if !(least.into()..=most.into()).contains(&given) {
            let expected =
                ffi::lua_pushfstring(state, c"expected integer between %d and %d".as_ptr(), least, most);
            // lua-cjson names the first argument, whichever it is.
            ffi::luaL_argerror(state, 1, expected);
        }
        *setting = given as c_int;
        ffi::lua_pushinteger(state, given);
    }
}

/// Which of the words, the first two being "off" and "on", an argument chooses; `None`: it is nil.
unsafe fn choice(state: State, at: c_int, third: Option<&CStr>) -> Option<c_int> {
    let words = [c"off".as_ptr(), c"on".as_ptr(), third.map_or(ptr::null(), CStr::as_ptr), ptr::null()];
    // SAFETY: see the module. The list of words ends with a null.
    unsafe {
        match ffi::lua_type(state, at) {
            ffi::LUA_TNIL => None,
            ffi::LUA_TBOOLEAN => Some(ffi::lua_toboolean(state, at)),
            _ => Some(ffi::luaL_checkoption(state, at, ptr::null(), words.as_ptr())),
        }
    }
}

/// Sets a switch from the first argument, and pushes it.
unsafe fn switch(state: State, setting: &mut bool) {
    // SAFETY: see the module.
    unsafe {
        *setting = choice(state, 1, None).map_or(*setting, |chosen| chosen == 1);
        ffi::lua_pushboolean(state, (*setting).into());
    }
}

unsafe extern "C-unwind" fn encode_sparse_array(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        configure(state, 3, |settings| {
            switch(state, &mut settings.converts_sparse);
            number(state, 2, &mut settings.sparse_ratio, (0, c_int::MAX));
            number(state, 3, &mut settings.safe_length, (0, c_int::MAX));
        })
    }
}

unsafe extern "C-unwind" fn encode_max_depth(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { configure(state, 1, |settings| number(state, 1, &mut settings.encode_depth, (1, c_int::MAX))) }
}

unsafe extern "C-unwind" fn decode_max_depth(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { configure(state, 1, |settings| number(state, 1, &mut settings.decode_depth, (1, c_int::MAX))) }
}

unsafe extern "C-unwind" fn encode_number_precision(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { configure(state, 1, |settings| number(state, 1, &mut settings.precision, (1, 14))) }
}

unsafe extern "C-unwind" fn encode_keep_buffer(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { configure(state, 1, |settings| switch(state, &mut settings.keeps_buffer)) }
}

unsafe extern "C-unwind" fn decode_invalid_numbers(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { configure(state, 1, |settings| switch(state, &mut settings.reads_invalid_numbers)) }
}

unsafe extern "C-unwind" fn encode_invalid_numbers(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        configure(state, 1, |settings| {
            settings.not_finite = match choice(state, 1, Some(c"null")) {
                None => settings.not_finite,
                Some(0) => NotFinite::Refused,
                Some(1) => NotFinite::Written,
                Some(_) => NotFinite::Null,
            };
            match settings.not_finite {
                NotFinite::Null => push(state, b"null"),
                other => ffi::lua_pushboolean(state, (other == NotFinite::Written).into()),
            }
        })
    }
}
