//! What every script does, done on Lua's own stack: it gets its KEYS and ARGV, and calls commands. mlua's way is safe for any
//! use, and makes a reference for each value and a protected call for each allocation; that was most of what a short script cost.
//! The checks in front of some of Lua's own functions are here too, where they count as no instruction, and what makes
//! garbage collection the same on every copy.
//!
//! # Safety argument
//! Lua raises an error by a jump over the functions in between. So where one of its functions may raise one (it allocates, or
//! runs Lua), nothing is alive here that would have to be dropped: [`ask`], which has such things, only looks at what is on the
//! stack. What a script calls finds who answers through [`ASKED`], which is set exactly while [`enter`] lends it.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::c_int;
use std::ptr;

use either::Either;
use mlua::ffi::{self, lua_State};
use mlua::{Function, IntoLuaMulti, Lua, Table, Value};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::number::{parse_i64, write_double_shortest};
use slotcast_wire::reply::Proto;

use crate::logged::budget::{Budget, CALL, SCANNED};
use crate::logged::heard::Answer;
use crate::meter::VALUE;

/// Who answers a script, and what that counts for.
pub struct Asked<'a, 'b> {
    /// Executes what it calls.
    pub answer: &'a mut Answer<'b>,
    /// What it may still do.
    pub budget: &'a Budget,
    /// How it wants to be answered.
    pub proto: &'a Cell<Proto>,
    /// The last reply, or why there is none.
    pub out: Vec<u8>,
}

thread_local! {
    static ASKED: Cell<*mut Asked<'static, 'static>> = const { Cell::new(ptr::null_mut()) };
}

/// Calls the first of `arguments` with the others, KEYS and ARGV; its two results.
pub fn enter(
    lua: &Lua,
    arguments: impl IntoLuaMulti,
    [keys, argv]: [&[&[u8]]; 2],
    mut asked: Asked<'_, '_>,
) -> mlua::Result<(bool, Value)> {
    let before = ASKED.replace((&raw mut asked).cast());
    // SAFETY: the closure holds references only. They outlive the call, and `ASKED` is set back right behind it.
    let ended = unsafe {
        lua.exec_raw(arguments, |state| {
            // Instructions are counted from here, on every copy.
            let (hook, mask) = (ffi::lua_gethook(state), ffi::lua_gethookmask(state));
            ffi::lua_sethook(state, hook, mask, ffi::lua_gethookcount(state));
            push_strings(state, keys);
            push_strings(state, argv);
            ffi::lua_call(state, ffi::lua_gettop(state) - 1, 2);
        })
    };
    ASKED.set(before);
    ended
}

/// The function behind `redis.call`: returns a failure, or nil and the reply.
pub fn function(lua: &Lua) -> mlua::Result<Function> {
    // SAFETY: it does with the stack what Lua allows.
    unsafe { lua.create_c_function(call) }
}

/// Puts checks in front of the functions of Lua that count in a C `int` without looking whether a number fits. `unpack` would
/// write behind its stack (CVE-2025-46817); the others would do much more than they were charged for. Those that make texts
/// are charged for their length.
pub fn check_functions(lua: &Lua) -> mlua::Result<()> {
    let globals = lua.globals();
    let (table, string): (Table, Table) = (globals.get("table")?, globals.get("string")?);
    let checks: [(&Table, &str, ffi::lua_CFunction); 10] = [
        (&globals, "unpack", unpack),
        (&table, "insert", with_integer::<3>),
        (&table, "remove", with_integer::<2>),
        (&string, "rep", with_integer::<2>),
        (&string, "sub", making_text::<1>),
        (&string, "format", making_text::<1>),
        (&table, "concat", making_text::<1>),
        (&string, "lower", making_text::<SCANNED>),
        (&string, "upper", making_text::<SCANNED>),
        (&string, "reverse", making_text::<SCANNED>),
    ];
    for (library, name, check) in checks {
        let unchecked: Function = library.get(name)?;
        // SAFETY: the one value on the stack, a C function without upvalues, becomes the upvalue of the check.
        let checked: Function =
            unsafe { lua.exec_raw(unchecked, |state| ffi::lua_pushcclosure(state, check, 1))? };
        library.set(name, checked)?;
    }
    Ok(())
}

unsafe extern "C-unwind" fn unpack(state: *mut lua_State) -> c_int {
    // SAFETY: nothing here has to be dropped. The arguments are read as Lua's own function reads them.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 3, ffi::lua_objlen(state, 1) as _) as c_int;
        if first <= last && (last == c_int::MAX || (last + 1).checked_sub(first).is_none()) {
            return ffi::luaL_error(state, c"too many results to unpack".as_ptr());
        }
        go_on(state)
    }
}

/// For a function whose second argument is an integer if it gets so many.
unsafe extern "C-unwind" fn with_integer<const ARGUMENTS: c_int>(state: *mut lua_State) -> c_int {
    let integers = f64::from(c_int::MIN)..=f64::from(c_int::MAX);
    // SAFETY: nothing here has to be dropped.
    unsafe {
        if ffi::lua_gettop(state) >= ARGUMENTS && !integers.contains(&ffi::lua_tonumber(state, 2)) {
            return ffi::luaL_argerror(state, 2, c"number out of range".as_ptr());
        }
        go_on(state)
    }
}

/// For a function that returns a string, each byte of which counts as so many.
unsafe extern "C-unwind" fn making_text<const PRICE: usize>(state: *mut lua_State) -> c_int {
    // SAFETY: nothing here has to be dropped; the result is on top of the stack.
    unsafe {
        let results = go_on(state);
        spend_bytes(PRICE * ffi::lua_objlen(state, -1));
        results
    }
}

/// Charges the script that runs, if one does.
fn spend_bytes(bytes: usize) {
    // SAFETY: it lives as long as the script, and is taken out of `ASKED` while it is changed.
    if let Some(asked) = unsafe { ASKED.get().as_ref() } {
        asked.budget.spend_bytes(bytes);
    }
}

/// Has garbage collected all at once, and scripts charged for each collection. Lua would go step by step, and how far a step
/// gets depends on where things lie in memory. The first collection comes with about `first` bytes in use.
pub fn count_garbage(lua: &Lua, first: usize) -> mlua::Result<()> {
    // SAFETY: takes three places on the stack, and nothing has to be dropped.
    unsafe {
        lua.exec_raw((), |state| {
            ffi::lua_gc(state, ffi::LUA_GCSETSTEPMUL, 0);
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            // The pause is in percent of what a collection leaves.
            let percent = (first >> 10) as c_int * 100 / ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0).max(1);
            let usual = ffi::lua_gc(state, ffi::LUA_GCSETPAUSE, percent);
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            ffi::lua_gc(state, ffi::LUA_GCSETPAUSE, usual);
            ffi::lua_newuserdata(state, 0);
            push_field(state, b"__gc", |state| ffi::lua_pushcfunction(state, collected));
            let_go(state);
        })
    }
}

/// The finalizer of a value that nothing refers to. It leaves another one, so each collection calls it. The next one comes when
/// as much has been allocated as is in use now.
unsafe extern "C-unwind" fn collected(state: *mut lua_State) -> c_int {
    // SAFETY: its argument has a metatable, or it would not be called. Nothing has to be dropped.
    unsafe {
        spend_bytes((ffi::lua_gc(state, ffi::LUA_GCCOUNT, 0) as usize) << 10);
        ffi::lua_newuserdata(state, 0);
        ffi::lua_getmetatable(state, 1);
        let_go(state);
    }
    0
}

/// Gives the metatable on top of the stack to the value below it, and overwrites that: the collector also looks at places on the
/// stack that were only left.
unsafe fn let_go(state: *mut lua_State) {
    // SAFETY: both values are there, and nothing here raises an error.
    unsafe {
        ffi::lua_setmetatable(state, -2);
        ffi::lua_pop(state, 1);
        ffi::lua_pushnil(state);
    }
}

/// A weak table shows when garbage was collected, which differs between copies, and any assignment to a metatable can make one.
/// The collector knows the key `__mode` by its address; so that string gets another text, and a script's `__mode` is a new one.
pub fn disable_weak_tables(lua: &Lua) -> mlua::Result<()> {
    // SAFETY: the text lies on Lua's heap, and nobody has a reference to it. It stays in the bucket of its old hash. The changed
    // bit is the lowest of the hash too, so the new text is looked for in another bucket: no script gets this string.
    unsafe { lua.exec_raw("__mode", |state| *ffi::lua_tostring(state, -1).cast_mut() ^= 1) }
}

/// Runs the function that a check stands in front of, in the check's place: its errors are the same as without it.
unsafe fn go_on(state: *mut lua_State) -> c_int {
    // SAFETY: it finds the stack as if Lua had called it, and has no upvalues of its own.
    unsafe { ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1)).map_or(0, |unchecked| unchecked(state)) }
}

enum Told {
    Reply,
    Failure,
    /// The script has used up what it may do.
    Over,
}

unsafe extern "C-unwind" fn call(state: *mut lua_State) -> c_int {
    let asked = ASKED.replace(ptr::null_mut());
    // SAFETY: who is asked lives as long as the script; it was taken out of `ASKED`, so nobody else has it.
    unsafe {
        if asked.is_null() {
            push(state, b"ERR no script is running");
            return 1;
        }
        let told = ask(&mut *asked, state);
        ASKED.set(asked);
        // What was done must not fail now because the arguments leave no room for the reply.
        ffi::lua_settop(state, 0);
        let Asked { budget, out, .. } = &*asked;
        match told {
            Told::Reply => {
                budget.spend_bytes(out.len());
                ffi::lua_pushnil(state);
                push_reply(state, budget, &mut &out[..]);
                2
            }
            Told::Failure => {
                push(state, out);
                1
            }
            Told::Over => end(state),
        }
    }
}

/// Has the command executed whose words are on the stack.
unsafe fn ask(asked: &mut Asked<'_, '_>, state: *mut lua_State) -> Told {
    let Asked { answer, budget, proto, out } = asked;
    // SAFETY: strings stay where they are as long as they are on the stack; nothing here allocates in Lua.
    let word = |at| unsafe {
        match ffi::lua_type(state, at) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, at, &mut len).cast::<u8>();
                Some(Either::Left(std::slice::from_raw_parts(text, len)))
            }
            ffi::LUA_TNUMBER => Some(Either::Right(text_of(ffi::lua_tonumber(state, at)))),
            _ => None,
        }
    };
    // SAFETY: as above.
    let count = unsafe { ffi::lua_gettop(state) };
    let texts = (1..=count).filter_map(|at| word(at)?.left());
    let bytes: usize = texts.map(<[u8]>::len).sum();
    if budget.hold(bytes).and_then(|()| budget.spend(CALL + bytes as u64 / 8)).is_err() {
        return Told::Over;
    }
    let mut fail = |text: &[u8]| {
        out.clear();
        out.extend_from_slice(text);
        Told::Failure
    };
    if count == 0 {
        return fail(b"ERR Please specify at least one argument for this redis lib call");
    }
    let Some(request) = (1..=count).map(word).collect::<Option<OwnedArgs>>() else {
        return fail(b"ERR Lua redis lib command arguments must be strings or integers");
    };
    out.clear();
    match answer(request.as_args(), proto.get(), out) {
        Ok(work) if budget.spend(work).is_err() => Told::Over,
        Ok(_) if out.starts_with(b"-") => {
            out.truncate(out.len() - 2);
            out.remove(0);
            Told::Failure
        }
        Ok(_) => Told::Reply,
        Err(text) => {
            *out = text.into_bytes();
            Told::Failure
        }
    }
}

/// A number as a word of a request.
fn text_of(number: f64) -> Vec<u8> {
    if number.trunc() == number && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string().into_bytes();
    }
    let mut text = Vec::new();
    write_double_shortest(&mut text, number);
    text
}

/// Ends the script, whatever it catches: everybody asks the budget.
unsafe fn end(state: *mut lua_State) -> ! {
    // SAFETY: nothing here or in a caller's frame has to be dropped.
    unsafe {
        push(state, b"");
        ffi::lua_error(state)
    }
}

unsafe fn push(state: *mut lua_State, text: &[u8]) {
    // SAFETY: Lua copies the text.
    unsafe { ffi::lua_pushlstring(state, text.as_ptr().cast(), text.len()) };
}

unsafe fn push_strings(state: *mut lua_State, strings: &[&[u8]]) {
    // SAFETY: takes two places on the stack, of which Lua keeps twenty free.
    unsafe {
        ffi::lua_createtable(state, strings.len() as c_int, 0);
        for (at, string) in (1..).zip(strings) {
            push(state, string);
            ffi::lua_rawseti(state, -2, at);
        }
    }
}

/// Takes one reply off `bytes` (as `slotcast_wire::reply` writes them) and pushes what it is in Lua.
unsafe fn push_reply(state: *mut lua_State, budget: &Budget, bytes: &mut &[u8]) {
    let (kind, line) = take_line(bytes);
    let length = parse_i64(line).unwrap_or(-1);
    // SAFETY: each reply within another finds room on the stack, and nothing has to be dropped.
    unsafe {
        if budget.spend(VALUE).is_err() {
            end(state);
        }
        ffi::luaL_checkstack(state, 4, ptr::null());
        match kind {
            b'+' => push_field(state, b"ok", |state| push(state, line)),
            b'-' => push_field(state, b"err", |state| push(state, line)),
            b':' => ffi::lua_pushinteger(state, length as ffi::lua_Integer),
            b'$' | b'=' if length >= 0 => {
                let (text, rest) = bytes.split_at_checked(length as usize).unwrap_or_default();
                *bytes = rest.get(2..).unwrap_or_default();
                push(state, if kind == b'=' { text.get(4..).unwrap_or_default() } else { text });
            }
            b'*' | b'>' if length >= 0 => {
                ffi::lua_createtable(state, length as c_int, 0);
                for index in 1..=length {
                    push_reply(state, budget, bytes);
                    ffi::lua_rawseti(state, -2, index as ffi::lua_Integer);
                }
            }
            // RESP3's own, after redis.setresp(3).
            b'%' | b'~' => push_field(state, if kind == b'%' { b"map" } else { b"set" }, |state| {
                ffi::lua_createtable(state, 0, length.max(0) as c_int);
                for _ in 0..length {
                    push_reply(state, budget, bytes);
                    match kind {
                        b'%' => push_reply(state, budget, bytes),
                        _ => ffi::lua_pushboolean(state, 1),
                    }
                    ffi::lua_rawset(state, -3);
                }
            }),
            b',' => {
                let number = std::str::from_utf8(line).ok().and_then(|text| text.parse().ok());
                push_field(state, b"double", |state| ffi::lua_pushnumber(state, number.unwrap_or(f64::NAN)));
            }
            b'_' => ffi::lua_pushnil(state),
            _ => ffi::lua_pushboolean(state, (kind == b'#' && line == b"t").into()),
        }
    }
}

/// Pushes a table of one field.
unsafe fn push_field(state: *mut lua_State, name: &[u8], push_value: impl FnOnce(*mut lua_State)) {
    // SAFETY: as in `push_reply`.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push(state, name);
        push_value(state);
        ffi::lua_rawset(state, -3);
    }
}

fn take_line<'a>(bytes: &mut &'a [u8]) -> (u8, &'a [u8]) {
    let end = memchr::memchr(b'\r', bytes).unwrap_or(bytes.len());
    let (line, rest) = bytes.split_at(end);
    *bytes = rest.get(2..).unwrap_or_default();
    line.split_first().map_or((0, line), |(kind, line)| (*kind, line))
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::Args;
    use slotcast_wire::reply::{Proto, Reply};

    use crate::logged::budget::SPENT;
    use crate::logged::interpreter::{Call, run};
    use crate::program::Program;
    use crate::sources::sha_of;

    /// What a script answers whose calls are answered so; the last request stands in front.
    fn answered(text: &str, with: &[u8]) -> String {
        let (sha, mut out, mut asked) = (sha_of(text.as_bytes()).into(), Vec::new(), Vec::new());
        let long = vec![b'k'; 70_000];
        let (keys, arguments) = ([&b"key"[..], &long], [&b""[..], b"\0\xff"]);
        let call = Call { keys: &keys, arguments: &arguments, seed: 1, now: 0, limit: 1 << 20 };
        let answer = &mut |request: Args<'_>, _: Proto, out: &mut Vec<u8>| {
            asked = request.iter().collect::<Vec<_>>().join(&b' ');
            out.extend_from_slice(with);
            Ok(0)
        };
        let program = Program { sha: &sha, text: text.as_bytes(), function: None };
        let ended = run(program, &call, answer, &mut Reply::new(&mut out, Proto::Resp2));
        let shown = ended.map_or_else(|error| error, |()| String::from_utf8_lossy(&out).replace("\r\n", " "));
        format!("{}> {shown}", String::from_utf8_lossy(&asked))
    }

    #[test]
    fn numbers_that_do_not_fit_an_int_are_refused() {
        for (call, part) in [
            ("unpack({}, 0, 2^31 - 1)", "too many results"),
            ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
            ("unpack({1, 2}, '-2147483648')", "too many results"),
            ("unpack({}, 2^31, 0)", "too many results"),
            ("table.insert({}, 2^31, 1)", "out of range"),
            ("table.insert({}, 0/0, 1)", "out of range"),
            ("table.remove({1}, 2^32 + 1)", "out of range"),
            ("('x'):rep(2e7 - 2^32)", "out of range"),
            ("table.insert({}, 2^40), unpack({1, 2, 3}, 2)", "*0"),
            ("table.remove({4}), unpack({1, 2, 3}, 2)", "*3 :4 :2 :3"),
        ] {
            let answer = answered(&format!("return {{{call}}}"), b"");
            assert!(answer.contains(part), "{call}: {answer}");
        }
    }

    #[test]
    fn words_are_strings_and_numbers() {
        let call = "return redis.call('set', KEYS[1], 10, 0.5, -3, 2^53, 1e300)";
        assert_eq!(answered(call, b"+OK\r\n"), "set key 10 0.5 -3 9007199254740992 1e+300> +OK ");
        assert_eq!(
            answered("return {#KEYS[2], #ARGV[1], ARGV[2] == '\\0\\255' and 1}", b""),
            "> *3 :70000 :0 :1 "
        );
        for (call, error) in [
            ("redis.call()", "at least one argument"),
            ("redis.call('get', {})", "must be strings or integers"),
        ] {
            assert!(answered(call, b"").contains(error), "{}", answered(call, b""));
        }
    }

    #[test]
    fn every_reply_is_something_in_lua() {
        let shown = |reply: &[u8]| {
            answered("return cjson.encode(redis.call('x'))", reply).split_once("> ").unwrap().1.to_owned()
        };
        for (reply, json) in [
            (&b"+OK\r\n"[..], r#"{"ok":"OK"}"#),
            (b":-7\r\n", "-7"),
            (b"$3\r\na\rb\r\n", r#""a\rb""#),
            (b"$-1\r\n", "false"),
            (b"*-1\r\n", "false"),
            (b"_\r\n", "null"),
            (b"#t\r\n", "true"),
            (b"#f\r\n", "false"),
            (b",1.5\r\n", r#"{"double":1.5}"#),
            (b"=5\r\ntxt:a\r\n", r#""a""#),
            (b"*3\r\n:1\r\n*1\r\n$1\r\nx\r\n-ERR no\r\n", r#"[1,["x"],{"err":"ERR no"}]"#),
            (b"%1\r\n$1\r\na\r\n:1\r\n", r#"{"map":{"a":1}}"#),
            (b"~1\r\n$1\r\na\r\n", r#"{"set":{"a":true}}"#),
        ] {
            assert_eq!(shown(reply), format!("${} {json} ", json.len()));
        }
        assert!(answered("return redis.call('x')", b"-ERR no\r\n").contains("ERR no script: "));
        assert!(answered("return redis.pcall('x').err", b"-ERR no\r\n").ends_with("> $6 ERR no "));
    }

    #[test]
    fn a_reply_too_long_for_the_budget_ends_the_script() {
        let many = [&b"*200000\r\n"[..], &b":1\r\n".repeat(200_000)].concat();
        assert!(answered("while true do pcall(redis.call, 'x') end", &many).contains(SPENT));
    }
}
