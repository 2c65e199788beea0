//! The `string` functions that can take long: those with patterns, written anew over a matcher that can be stopped, and those
//! that make long texts.

use std::ffi::c_int;
use std::mem::MaybeUninit;

use memchr::memmem;
use mlua::ffi::{self, luaL_Buffer};

use crate::engine::running::{Current, End, running, steps_of};
use crate::engine::stack::{State, check_text, complain, go_on, install, push, spend};
use crate::meter::MAX_MEMORY;
use crate::pattern::{self, BYTES_A_STEP, Found};

type Matcher<'a> = pattern::Matcher<'a, Current>;
/// Where a match begins and ends.
type Span = (usize, usize);

/// Puts the functions in place.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        install(
            state,
            c"string",
            &[
                (c"find", find),
                (c"gfind", each_match),
                (c"gmatch", each_match),
                (c"gsub", substitute),
                (c"lower", making_text),
                (c"match", first_match),
                (c"rep", repeat),
                (c"reverse", making_text),
                (c"upper", making_text),
            ],
        );
        install(state, c"table", &[(c"concat", making_text)]);
    }
}

/// For a function that makes a string bit by bit.
unsafe extern "C-unwind" fn making_text(state: State) -> c_int {
    // SAFETY: see the module. The result is on top of the stack.
    unsafe {
        let results = go_on(state);
        spend(state, steps_of(ffi::lua_objlen(state, -1)));
        results
    }
}

/// Lua's own would count to two billion for an empty string, and fill the memory before it failed.
unsafe extern "C-unwind" fn repeat(state: State) -> c_int {
    // SAFETY: see the module. The count is read as Lua's own function reads it.
    unsafe {
        let (text, count) = (check_text(state, 1), ffi::luaL_checkinteger(state, 2) as c_int);
        let length = text.len().saturating_mul(count.max(0) as usize);
        if length == 0 {
            push(state, b"");
            return 1;
        }
        if length > MAX_MEMORY {
            running().end_for(End::NoMemory);
        }
        spend(state, steps_of(length));
        go_on(state)
    }
}

/// What the matcher has found; its complaint is raised.
unsafe fn sure<T>(state: State, found: Result<T, &'static str>) -> T {
    // SAFETY: see the module.
    found.unwrap_or_else(|failure| unsafe { complain(state, failure.as_bytes()) })
}

unsafe fn push_capture(state: State, matcher: &Matcher<'_>, number: usize, whole: Span) {
    // SAFETY: see the module.
    unsafe {
        match sure(state, matcher.capture(number, whole)) {
            Found::Text(text) => push(state, text),
            Found::Place(place) => ffi::lua_pushinteger(state, place as _),
        }
    }
}

/// Pushes the captures of a match, or all of it if there are none; how many.
unsafe fn push_captures(state: State, matcher: &Matcher<'_>, whole: Span) -> c_int {
    let count = matcher.captures().max(1);
    // SAFETY: see the module.
    unsafe {
        ffi::luaL_checkstack(state, count as c_int + 2, c"too many captures".as_ptr());
        (0..count).for_each(|number| push_capture(state, matcher, number, whole));
    }
    count as c_int
}

/// A matcher, and whether its pattern holds only where the search begins.
fn anchored<'a>(text: &'a [u8], pattern: &'a [u8]) -> (Matcher<'a>, bool) {
    let rest = pattern.strip_prefix(b"^");
    (Matcher::new(text, rest.unwrap_or(pattern), &Current), rest.is_some())
}

/// The text, the pattern and where to begin.
unsafe fn search_arguments<'a>(state: State) -> (&'a [u8], &'a [u8], usize) {
    // SAFETY: see the module.
    unsafe {
        let (text, pattern) = (check_text(state, 1), check_text(state, 2));
        (text, pattern, pattern::start(Some(ffi::luaL_optinteger(state, 3, 1)), text.len()))
    }
}

unsafe fn push_nothing(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { ffi::lua_pushnil(state) };
    1
}

unsafe fn push_span(state: State, (start, end): Span) -> c_int {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_pushinteger(state, start as ffi::lua_Integer + 1);
        ffi::lua_pushinteger(state, end as _);
    }
    2
}

unsafe extern "C-unwind" fn find(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let (text, pattern, from) = search_arguments(state);
        if ffi::lua_toboolean(state, 4) != 0 || pattern::is_plain(pattern) {
            let found = memmem::find(&text[from..], pattern);
            spend(state, (found.unwrap_or(text.len() - from) + pattern.len()) as u64 / BYTES_A_STEP);
            let Some(at) = found else { return push_nothing(state) };
            return push_span(state, (from + at, from + at + pattern.len()));
        }
        let (mut matcher, only_there) = anchored(text, pattern);
        let Some(whole) = sure(state, matcher.search(from, only_there)) else { return push_nothing(state) };
        push_span(state, whole)
            + if matcher.captures() > 0 { push_captures(state, &matcher, whole) } else { 0 }
    }
}

unsafe extern "C-unwind" fn first_match(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let (text, pattern, from) = search_arguments(state);
        let (mut matcher, only_there) = anchored(text, pattern);
        let Some(whole) = sure(state, matcher.search(from, only_there)) else { return push_nothing(state) };
        push_captures(state, &matcher, whole)
    }
}

unsafe extern "C-unwind" fn each_match(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        check_text(state, 1);
        check_text(state, 2);
        ffi::lua_settop(state, 2);
        ffi::lua_pushinteger(state, 0);
        ffi::lua_pushcclosure(state, next_match, 3);
    }
    1
}

/// Its upvalues are the text, the pattern and where to go on.
unsafe extern "C-unwind" fn next_match(state: State) -> c_int {
    let [text, pattern, from] = [1, 2, 3].map(ffi::lua_upvalueindex);
    // SAFETY: see the module.
    unsafe {
        let mut matcher = Matcher::new(check_text(state, text), check_text(state, pattern), &Current);
        let found = matcher.search(ffi::lua_tonumber(state, from) as usize, false);
        let Some((start, end)) = sure(state, found) else { return 0 };
        ffi::lua_pushinteger(state, end.max(start + 1) as _);
        ffi::lua_replace(state, from);
        push_captures(state, &matcher, (start, end))
    }
}

unsafe fn append(out: *mut luaL_Buffer, text: &[u8]) {
    // SAFETY: Lua copies the text.
    unsafe { ffi::luaL_addlstring(out, text.as_ptr().cast(), text.len()) }
}

unsafe extern "C-unwind" fn substitute(state: State) -> c_int {
    let mut out = MaybeUninit::<luaL_Buffer>::uninit();
    let out = out.as_mut_ptr();
    // SAFETY: see the module. The buffer stays in place, and finds its pieces on top of the stack.
    unsafe {
        let (text, pattern) = (check_text(state, 1), check_text(state, 2));
        let most = ffi::luaL_optinteger(state, 4, text.len() as ffi::lua_Integer + 1);
        let kinds = [ffi::LUA_TSTRING, ffi::LUA_TNUMBER, ffi::LUA_TFUNCTION, ffi::LUA_TTABLE];
        let fits = kinds.contains(&ffi::lua_type(state, 3));
        ffi::luaL_argcheck(state, fits.into(), 3, c"string/function/table expected".as_ptr());
        let (mut matcher, only_there) = anchored(text, pattern);
        let (mut copied, mut from, mut count) = (0, 0, 0);
        ffi::luaL_buffinit(state, out);
        while count < most
            && let Some((start, end)) = sure(state, matcher.search(from, only_there))
        {
            append(out, &text[copied..start]);
            append_replacement(state, out, &matcher, text, (start, end));
            (copied, from, count) = (end, end.max(start + 1), count + 1);
            if only_there {
                break;
            }
        }
        append(out, &text[copied..]);
        ffi::luaL_pushresult(out);
        spend(state, steps_of(text.len()));
        ffi::lua_pushinteger(state, count);
    }
    2
}

/// Appends what the third argument makes of a match.
unsafe fn append_replacement(
    state: State,
    out: *mut luaL_Buffer,
    matcher: &Matcher<'_>,
    text: &[u8],
    whole: Span,
) {
    // SAFETY: as in `substitute`.
    unsafe {
        match ffi::lua_type(state, 3) {
            ffi::LUA_TFUNCTION => {
                ffi::lua_pushvalue(state, 3);
                ffi::lua_call(state, push_captures(state, matcher, whole), 1);
            }
            ffi::LUA_TTABLE => {
                push_capture(state, matcher, 0, whole);
                ffi::lua_gettable(state, 3);
            }
            _ => return append_template(state, out, matcher, text, whole),
        }
        if ffi::lua_toboolean(state, -1) == 0 {
            ffi::lua_pop(state, 1);
            return append(out, &text[whole.0..whole.1]);
        }
        if ffi::lua_isstring(state, -1) == 0 {
            ffi::luaL_error(
                state,
                c"invalid replacement value (a %s)".as_ptr(),
                ffi::luaL_typename(state, -1),
            );
        }
        ffi::luaL_addvalue(out);
    }
}

/// Appends the third argument, with captures for `%1` and the like.
unsafe fn append_template(
    state: State,
    out: *mut luaL_Buffer,
    matcher: &Matcher<'_>,
    text: &[u8],
    whole: Span,
) {
    // SAFETY: as in `substitute`.
    unsafe {
        let mut rest = check_text(state, 3);
        spend(state, rest.len() as u64);
        while let Some(at) = memchr::memchr(b'%', rest) {
            append(out, &rest[..at]);
            // Behind a last `%`, Lua finds the zero that ends its strings.
            match rest.get(at + 1).copied().unwrap_or(0) {
                b'0' => append(out, &text[whole.0..whole.1]),
                digit @ b'1'..=b'9' => {
                    push_capture(state, matcher, usize::from(digit - b'1'), whole);
                    ffi::luaL_addvalue(out);
                }
                other => append(out, &[other]),
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        append(out, rest);
    }
}
