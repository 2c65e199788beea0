//! `cjson.decode`.

use std::ffi::{CStr, c_char, c_int};
use std::ptr;

use mlua::ffi;

use crate::engine::json::settings::Settings;
use crate::engine::running::{running, steps_of};
use crate::engine::stack::{State, push, spend};

/// What a token counts as.
const TOKEN: u64 = 4;

unsafe extern "C" {
    // Lua reads numbers with it too. Unlike Rust's parser it says where a number ends, and knows `0x1f`.
    fn strtod(text: *const c_char, end: *mut *mut c_char) -> f64;
}

/// Pushes the value that a Lua string holds as JSON.
pub unsafe fn push_value(state: State, text: &[u8], settings: Settings) {
    // SAFETY: see the module. No Lua code runs while the buffer is in use.
    unsafe {
        let mut parser = Parser { state, settings, text, at: 0, start: 0, unescaped: running().buffer() };
        let first = parser.token();
        parser.value(first, 0);
        let last = parser.token();
        parser.expect(last, Token::End, c"the end");
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    /// One of `{}[]:,`.
    Sign(u8),
    /// A string, which has been pushed.
    Text,
    /// Another value that has been pushed, by lua-cjson's name for its kind.
    Plain(&'static CStr),
    End,
    Invalid(&'static CStr),
}

impl Token {
    fn name(self) -> &'static CStr {
        match self {
            Token::Sign(b'{') => c"T_OBJ_BEGIN",
            Token::Sign(b'}') => c"T_OBJ_END",
            Token::Sign(b'[') => c"T_ARR_BEGIN",
            Token::Sign(b']') => c"T_ARR_END",
            Token::Sign(b':') => c"T_COLON",
            Token::Sign(_) => c"T_COMMA",
            Token::Text => c"T_STRING",
            Token::End => c"T_END",
            Token::Plain(name) | Token::Invalid(name) => name,
        }
    }
}

struct Parser<'a> {
    state: State,
    settings: Settings,
    /// A Lua string, so a zero follows it.
    text: &'a [u8],
    at: usize,
    /// Where the last token begins, or what is wrong with it.
    start: usize,
    unescaped: &'a mut Vec<u8>,
}

impl Parser<'_> {
    unsafe fn expect(&self, found: Token, wanted: Token, name: &CStr) {
        if found != wanted {
            // SAFETY: see the module.
            unsafe { self.refuse(found, name) };
        }
    }

    unsafe fn refuse(&self, found: Token, expected: &CStr) {
        let format = c"Expected %s but found %s at character %d".as_ptr();
        // SAFETY: see the module.
        unsafe {
            ffi::luaL_error(
                self.state,
                format,
                expected.as_ptr(),
                found.name().as_ptr(),
                self.start as c_int + 1,
            )
        };
    }

    /// Leaves the value that begins with this token on the stack.
    unsafe fn value(&mut self, first: Token, depth: c_int) {
        // SAFETY: see the module.
        unsafe {
            let Token::Sign(sign @ (b'{' | b'[')) = first else {
                if !matches!(first, Token::Text | Token::Plain(_)) {
                    self.refuse(first, c"value");
                }
                return;
            };
            if depth >= self.settings.decode_depth || ffi::lua_checkstack(self.state, 8) == 0 {
                let format = c"Found too many nested data structures (%d) at character %d".as_ptr();
                ffi::luaL_error(self.state, format, depth + 1, self.at as c_int);
            }
            ffi::lua_newtable(self.state);
            if sign == b'{' { self.object(depth + 1) } else { self.array(depth + 1) }
        }
    }

    unsafe fn array(&mut self, depth: c_int) {
        // SAFETY: see the module.
        unsafe {
            let mut token = self.token();
            if token == Token::Sign(b']') {
                return;
            }
            for index in 1.. {
                self.value(token, depth);
                ffi::lua_rawseti(self.state, -2, index);
                match self.token() {
                    Token::Sign(b']') => return,
                    other => self.expect(other, Token::Sign(b','), c"comma or array end"),
                }
                token = self.token();
            }
        }
    }

    unsafe fn object(&mut self, depth: c_int) {
        // SAFETY: see the module.
        unsafe {
            let mut key = self.token();
            if key == Token::Sign(b'}') {
                return;
            }
            loop {
                self.expect(key, Token::Text, c"object key string");
                let colon = self.token();
                self.expect(colon, Token::Sign(b':'), c"colon");
                let first = self.token();
                self.value(first, depth);
                ffi::lua_rawset(self.state, -3);
                match self.token() {
                    Token::Sign(b'}') => return,
                    other => self.expect(other, Token::Sign(b','), c"comma or object end"),
                }
                key = self.token();
            }
        }
    }

    unsafe fn token(&mut self) -> Token {
        let (state, before) = (self.state, self.at);
        self.at += self.text[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.start = self.at;
        let rest = &self.text[self.at..];
        // SAFETY: see the module.
        unsafe {
            let (token, length) = match rest {
                [] => (Token::End, 0),
                [sign @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Sign(*sign), 1),
                [b'"', ..] => (self.string(), 0),
                [b't', b'r', b'u', b'e', ..] | [b'f', b'a', b'l', b's', b'e', ..] => {
                    ffi::lua_pushboolean(state, (rest[0] == b't').into());
                    (Token::Plain(c"T_BOOLEAN"), if rest[0] == b't' { 4 } else { 5 })
                }
                [b'n', b'u', b'l', b'l', ..] => {
                    ffi::lua_pushlightuserdata(state, ptr::null_mut());
                    (Token::Plain(c"T_NULL"), 4)
                }
                _ => self.number(rest),
            };
            self.at += length;
            spend(state, TOKEN + steps_of(self.at - before));
            token
        }
    }

    /// The number that `rest` begins with, and its length.
    unsafe fn number(&self, rest: &[u8]) -> (Token, usize) {
        let looks_like_one = matches!(rest, [b'-' | b'0'..=b'9', ..]);
        let is_read = if is_beyond_json(rest) { self.settings.reads_invalid_numbers } else { looks_like_one };
        let invalid =
            Token::Invalid(if looks_like_one || is_read { c"invalid number" } else { c"invalid token" });
        let mut end = ptr::null_mut();
        // SAFETY: see the module. `strtod` stops at the zero behind the text at the latest.
        unsafe {
            let number = strtod(rest.as_ptr().cast(), &mut end);
            let length = end.addr() - rest.as_ptr().addr();
            if !is_read || length == 0 {
                return (invalid, 0);
            }
            ffi::lua_pushnumber(self.state, number);
            (Token::Plain(c"T_NUMBER"), length)
        }
    }

    /// Takes a string, from its first quote on.
    unsafe fn string(&mut self) -> Token {
        self.unescaped.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let Some(length) = memchr::memchr2(b'"', b'\\', rest) else {
                self.start = self.text.len();
                return Token::Invalid(c"unexpected end of string");
            };
            self.at += length;
            if rest[length] == b'"' {
                self.at += 1;
                let whole = if self.unescaped.is_empty() {
                    &rest[..length]
                } else {
                    self.unescaped.extend_from_slice(&rest[..length]);
                    &self.unescaped[..]
                };
                // SAFETY: see the module.
                unsafe { push(self.state, whole) };
                return Token::Text;
            }
            self.unescaped.extend_from_slice(&rest[..length]);
            match unescape(&rest[length..]) {
                Ok((letter, taken)) => {
                    self.unescaped.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += taken;
                }
                Err(what) => {
                    self.start = self.at;
                    return Token::Invalid(what);
                }
            }
        }
    }
}

/// Whether a text begins with a number that C knows and JSON doesn't.
fn is_beyond_json(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'+', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
        rest => rest
            .get(..3)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")),
    }
}

/// What the escape means that a text begins with, and its length.
fn unescape(text: &[u8]) -> Result<(char, usize), &'static CStr> {
    let letter = match text.get(1) {
        Some(byte @ (b'"' | b'\\' | b'/')) => char::from(*byte),
        Some(b'b') => '\x08',
        Some(b't') => '\t',
        Some(b'n') => '\n',
        Some(b'f') => '\x0c',
        Some(b'r') => '\r',
        Some(b'u') => {
            let units = [0, 6].into_iter().map_while(|at| code_unit(text.get(at..)?));
            let letter = char::decode_utf16(units).next().and_then(Result::ok);
            return letter
                .map(|letter| (letter, 6 * letter.len_utf16()))
                .ok_or(c"invalid unicode escape code");
        }
        _ => return Err(c"invalid escape code"),
    };
    Ok((letter, 2))
}

/// The number of a `\u` and four digits.
fn code_unit(text: &[u8]) -> Option<u16> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
}
