//! `cjson.encode`.

use std::ffi::{CStr, c_char, c_int};

use mlua::ffi;
use slotcast_wire::number::write_i64;

use crate::engine::json::settings::{NotFinite, Settings};
use crate::engine::running::{End, running, steps_of};
use crate::engine::stack::{State, push, spend, text_at};
use crate::meter::MAX_TEXT;

/// What a value counts as.
const VALUE: u64 = 4;

unsafe extern "C" {
    // Lua prints numbers with it too, and `%g` has no equal in Rust.
    fn snprintf(buffer: *mut c_char, size: usize, format: *const c_char, ...) -> c_int;
}

/// Replaces the value on top of the stack by its JSON.
pub unsafe fn push_text(state: State, settings: Settings) {
    // SAFETY: see the module. No Lua code runs while the buffer is in use.
    unsafe {
        let mut writer = Writer { state, settings, out: running().buffer() };
        writer.value(0);
        push(state, writer.out);
    }
}

struct Writer<'a> {
    state: State,
    settings: Settings,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    /// Writes the value on top of the stack, and pops it.
    unsafe fn value(&mut self, depth: c_int) {
        let state = self.state;
        // SAFETY: see the module.
        unsafe {
            match ffi::lua_type(state, -1) {
                ffi::LUA_TSTRING => self.text(-1),
                ffi::LUA_TNUMBER => self.number(-1),
                ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, -1) != 0 => {
                    self.out.extend_from_slice(b"true")
                }
                ffi::LUA_TBOOLEAN => self.out.extend_from_slice(b"false"),
                // `cjson.null` is the only light userdata that a script can have.
                ffi::LUA_TNIL | ffi::LUA_TLIGHTUSERDATA => self.out.extend_from_slice(b"null"),
                ffi::LUA_TTABLE => {
                    if depth >= self.settings.encode_depth || ffi::lua_checkstack(state, 8) == 0 {
                        ffi::luaL_error(
                            state,
                            c"Cannot serialise, excessive nesting (%d)".as_ptr(),
                            depth + 1,
                        );
                    }
                    match self.length() {
                        0 => self.object(depth + 1),
                        length => self.array(length, depth + 1),
                    }
                }
                _ => self.refuse(-1, c"type not supported"),
            }
            ffi::lua_pop(state, 1);
            // A table that holds another twice, and that one a third, is written over and over again.
            if self.out.len() > MAX_TEXT {
                running().end_for(End::NoMemory);
            }
            spend(state, VALUE);
        }
    }

    unsafe fn refuse(&self, at: c_int, why: &CStr) {
        // SAFETY: see the module.
        unsafe {
            let kind = ffi::luaL_typename(self.state, at);
            ffi::luaL_error(self.state, c"Cannot serialise %s: %s".as_ptr(), kind, why.as_ptr());
        }
    }

    /// How long the table on top of the stack is as an array; 0 if it is none.
    unsafe fn length(&self) -> c_int {
        let (state, mut longest, mut count) = (self.state, 0.0f64, 0.0);
        // SAFETY: see the module.
        unsafe {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                let is_number = ffi::lua_type(state, -2) == ffi::LUA_TNUMBER;
                let index = if is_number { ffi::lua_tonumber(state, -2) } else { 0.0 };
                if index < 1.0 || index.trunc() != index {
                    ffi::lua_pop(state, 2);
                    return 0;
                }
                (longest, count) = (longest.max(index), count + 1.0);
                ffi::lua_pop(state, 1);
            }
            let Settings { converts_sparse, sparse_ratio, safe_length, .. } = self.settings;
            if sparse_ratio > 0 && longest > count * f64::from(sparse_ratio) && longest > safe_length.into() {
                if !converts_sparse {
                    self.refuse(-1, c"excessively sparse array");
                }
                return 0;
            }
        }
        longest as c_int
    }

    unsafe fn array(&mut self, length: c_int, depth: c_int) {
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            // SAFETY: see the module.
            unsafe {
                ffi::lua_rawgeti(self.state, -1, index.into());
                self.value(depth);
            }
        }
        self.out.push(b']');
    }

    unsafe fn object(&mut self, depth: c_int) {
        self.out.push(b'{');
        let (state, start) = (self.state, self.out.len());
        // SAFETY: see the module. A key that is a number stays one, for `lua_next`.
        unsafe {
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, -2) != 0 {
                if self.out.len() > start {
                    self.out.push(b',');
                }
                match ffi::lua_type(state, -2) {
                    ffi::LUA_TSTRING => self.text(-2),
                    ffi::LUA_TNUMBER => {
                        self.out.push(b'"');
                        self.number(-2);
                        self.out.push(b'"');
                    }
                    _ => self.refuse(-2, c"table key must be a number or string"),
                }
                self.out.push(b':');
                self.value(depth);
            }
        }
        self.out.push(b'}');
    }

    unsafe fn number(&mut self, at: c_int) {
        let Settings { precision, not_finite, .. } = self.settings;
        let mut digits = [0u8; 32];
        // SAFETY: see the module. `snprintf` is told the size, and 14 digits with sign and exponent take 21 bytes.
        unsafe {
            let number = ffi::lua_tonumber(self.state, at);
            let whole = number as i64;
            match not_finite {
                _ if whole as f64 == number
                    && (1..10u64.pow(precision as u32)).contains(&whole.unsigned_abs()) =>
                {
                    write_i64(self.out, whole);
                }
                NotFinite::Refused if !number.is_finite() => self.refuse(at, c"must not be NaN or Inf"),
                NotFinite::Null if !number.is_finite() => self.out.extend_from_slice(b"null"),
                // C would print its sign.
                _ if number.is_nan() => self.out.extend_from_slice(b"nan"),
                _ => {
                    let length = snprintf(
                        digits.as_mut_ptr().cast(),
                        digits.len(),
                        c"%.*g".as_ptr(),
                        precision,
                        number,
                    );
                    self.out.extend_from_slice(digits.get(..length as usize).unwrap_or_default());
                }
            }
        }
    }

    unsafe fn text(&mut self, at: c_int) {
        // SAFETY: see the module.
        let mut rest = unsafe { text_at(self.state, at) }.unwrap_or_default();
        // SAFETY: see the module.
        unsafe { spend(self.state, steps_of(rest.len())) };
        self.out.push(b'"');
        // Escapes make a text up to six times as long; `value` ends the script at the limit.
        while self.out.len() <= MAX_TEXT
            && let Some(at) =
                rest.iter().position(|byte| matches!(byte, 0..0x20 | b'"' | b'\\' | b'/' | 0x7f))
        {
            self.out.extend_from_slice(&rest[..at]);
            self.out.push(b'\\');
            let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
            match rest[at] {
                b'\x08' => self.out.push(b'b'),
                b'\t' => self.out.push(b't'),
                b'\n' => self.out.push(b'n'),
                b'\x0c' => self.out.push(b'f'),
                b'\r' => self.out.push(b'r'),
                byte @ (b'"' | b'\\' | b'/') => self.out.push(byte),
                byte => self.out.extend([b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]),
            }
            rest = &rest[at + 1..];
        }
        self.out.extend_from_slice(rest);
        self.out.push(b'"');
    }
}
