//! Running a script once, for as long as its caller lets it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::engine::interpreter;
use crate::engine::running::{End, Running};
use crate::program::Program;

/// What a script gets from outside.
pub struct Call<'a> {
    /// KEYS.
    pub keys: &'a [&'a [u8]],
    /// ARGV.
    pub arguments: &'a [&'a [u8]],
    /// Where its random numbers begin.
    pub seed: u64,
    /// Answers `os.clock`, in microseconds.
    pub clock: &'a dyn Fn() -> u64,
    /// Bytes of its result, at most.
    pub limit: usize,
    /// When it is stopped.
    pub patience: &'a Patience,
}

/// When a script is stopped; by default never.
#[derive(Clone, Debug, Default)]
pub struct Patience {
    /// At this moment.
    pub until: Option<Instant>,
    /// Once this is set.
    pub is_killed: Option<Arc<AtomicBool>>,
}

/// A script is to end at once, whatever it catches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop;

/// Answers `redis.call`: writes a reply as this protocol has it.
pub type Answer<'a> = dyn FnMut(Args<'_>, Proto, &mut Vec<u8>) -> Result<(), Stop> + 'a;

/// Why a script has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// With this error, for the client.
    Error(String),
    /// By the limit of its interpreter's memory, with this error.
    NoMemory(String),
    /// By its [`Patience`], or by an answer.
    Stopped,
}

/// Runs a program on this thread's interpreter and writes its result; nothing is written if it has none.
///
/// A library's variables last from call to call on one thread, for as long as its `Sha` is the same allocation. A function
/// that is stopped may have changed them halfway, so its library starts afresh.
pub fn run(
    program: Program<'_>,
    &Call { keys, arguments, seed, clock, limit, patience }: &Call<'_>,
    answer: &mut Answer<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Ended> {
    let answer =
        &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| answer(request, proto, out).is_ok();
    let running = Running::new(answer, seed, clock).until(patience.until, patience.is_killed.as_deref());
    let mark = reply.mark();
    interpreter::run(program, [keys, arguments], &running, limit, reply).map_err(|error| {
        reply.truncate(mark);
        match running.end() {
            Some(End::Stopped) => Ended::Stopped,
            Some(End::NoMemory) => Ended::NoMemory(error),
            None => Ended::Error(error),
        }
    })
}

/// Compiles a script for SCRIPT LOAD. `Err`: what is wrong with it, the same on every replica.
pub fn check(text: &[u8]) -> Result<(), String> {
    crate::flags::flags_of(text)?;
    interpreter::check(text)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use super::*;
    use crate::STACK;
    use crate::pattern::tests::compare_with_lua;
    use crate::sources::{Sha, sha_of};

    const STOPPED: &str = "stopped";

    /// What a program answers. `redis.call('raw', x)` is answered with the bytes x, `stop` with [`Stop`], and `kill` sets the
    /// flag of its patience; any other request with its words.
    fn run_with(program: Program<'_>, until: Option<Instant>) -> String {
        let (is_killed, mut out) = (Arc::new(AtomicBool::new(false)), Vec::new());
        let patience = &Patience { until, is_killed: Some(is_killed.clone()) };
        let call = Call {
            keys: &[b"key"],
            arguments: &[b"", b"\0"],
            seed: 1,
            clock: &|| 5_000_000,
            limit: 1 << 20,
            patience,
        };
        let mut is_stopped = false;
        let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
            assert!(!is_stopped, "a script has gone on");
            is_stopped = request.name() == b"stop";
            is_killed.fetch_or(request.name() == b"kill", Ordering::Relaxed);
            match request.name() {
                b"raw" => out.extend_from_slice(request.at(1)),
                _ => Reply::new(out, proto).bulk(&request.iter().collect::<Vec<_>>().join(&b' ')),
            }
            if is_stopped { Err(Stop) } else { Ok(()) }
        };
        let ended = super::run(program, &call, answer, &mut Reply::new(&mut out, Proto::Resp3));
        assert!(ended.is_ok() || out.is_empty());
        match ended {
            Ok(()) => String::from_utf8_lossy(&out).replace("\r\n", " "),
            Err(Ended::Error(error) | Ended::NoMemory(error)) => error,
            Err(Ended::Stopped) => STOPPED.to_owned(),
        }
    }

    fn run_until(text: &str, until: Option<Instant>) -> String {
        run_with(
            Program { sha: &sha_of(text.as_bytes()).into(), text: text.as_bytes(), function: None },
            until,
        )
    }

    fn run(text: &str) -> String {
        run_until(text, None)
    }

    /// What a script makes of a list of values, as text.
    fn shown(values: &str) -> String {
        let show = "local t = {...} for i = 1, select('#', ...) do t[i] = tostring(t[i]) end return {ok = table.concat(t, ' ')}";
        let answer = run(&format!("return (function(...) {show} end)({values})"));
        answer.trim_start_matches('+').trim_end().to_owned()
    }

    #[test]
    fn a_script_is_stopped_whatever_it_catches_and_the_next_one_runs() {
        for endless in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local function again() pcall(again) return again() end again()",
            "local f = function() while true do end end while true do coroutine.resume(coroutine.create(f)) end",
            "local function f(n) for i = 1, n > 0 and 9 or 0 do coroutine.wrap(f)(n - 1) end end f(50)",
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
            "xpcall(error, function() while true do end end)",
            "while true do load(function() while true do end end) end",
            "while true do pcall(redis.call) end",
            "pcall(string.find, ('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(40))",
            "pcall(string.gsub, ('a'):rep(4000), '.-.-.-.-b', '')",
            "local t = {} for i = 1, 60 do t = {t, t} end return t",
            "local t = {} for i = 1, 60 do t = {t, t} end pcall(cjson.encode, t)",
            "local t = {1} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end pcall(cmsgpack.pack, t)",
        ] {
            assert_eq!(run(&format!("redis.call('kill') {endless}")), STOPPED, "{endless}");
            assert_eq!(
                run_until(endless, Some(Instant::now() + Duration::from_millis(1))),
                STOPPED,
                "{endless}"
            );
            assert_eq!(run("return redis.call('x')"), "$1 x ");
        }
    }

    #[test]
    fn one_long_library_call_is_stopped() {
        for long in [
            "table.sort(t)",
            "table.insert(t, 1, 1)",
            "table.remove(t, 1)",
            "table.concat(t)",
            "s:upper()",
            "s:find('y')",
            "s:rep(2)",
            "redis.sha1hex(s)",
            "loadstring(s)",
            "cjson.decode(s)",
            "struct.size(s)",
            "collectgarbage()",
        ] {
            let before = "local t, s = {}, (' '):rep(1e5) for i = 1, 5000 do t[i] = -i end s:upper()";
            assert_eq!(run(&format!("{before} redis.call('kill') return 1")), ":1 ");
            assert_eq!(run(&format!("{before} redis.call('kill') {long} return 1")), STOPPED, "{long}");
        }
    }

    #[test]
    fn an_answer_stops_a_script_at_once() {
        for stop in [
            "redis.pcall('stop')",
            "pcall(redis.call, 'stop')",
            "xpcall(function() redis.call('stop') end, function() redis.call('x') end)",
            "coroutine.resume(coroutine.create(function() redis.call('stop') end))",
            "pcall(coroutine.wrap(function() redis.call('stop') end))",
        ] {
            assert_eq!(run(&format!("{stop} return redis.call('x')")), STOPPED, "{stop}");
        }
    }

    #[test]
    fn a_short_script_never_looks_at_the_clock_and_a_long_one_has_no_budget() {
        for _ in 0..1000 {
            assert_eq!(run_until("redis.call('a') return redis.call('b')", Some(Instant::now())), "$1 b ");
        }
        // Two million instructions are the budget of logged scripts in tests.
        assert_eq!(run("local n = 0 for i = 1, 3e6 do n = n + 1 end return n"), ":3000000 ");
    }

    #[test]
    fn memory_and_depth_are_bounded() {
        let thread = std::thread::Builder::new().stack_size(STACK).spawn(expect_bounds);
        thread.unwrap().join().unwrap();
    }

    fn expect_bounds() {
        for (script, end) in [
            (
                "while true do pcall(function() local s = 'x' while true do s = s .. s end end) end",
                "not enough memory",
            ),
            ("pcall(string.rep, 'ab', 1e9)", "not enough memory"),
            ("return ('' ):rep(2e9)", "$0"),
            ("table.insert({}, -2e9, 1)", "out of bounds"),
            ("local t = {} t[1] = t return t", "stack limit"),
            ("return string.rep('x', 2000000)", "exceeds"),
            ("return string.rep('a', 300):find(string.rep('a?', 100000))", "too complex"),
            ("return ('x'):find(string.rep('(', 100))", "too many captures"),
            ("local function f() return f() + 1 end return f()", "stack overflow"),
            ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
            ("local function f() ('x'):gsub('x', f) end f()", "C stack overflow"),
            ("local function f() return f() + 1 end return {xpcall(f, function() return 7 end)}", "*2 _ :7"),
            ("return loadstring('return ' .. string.rep('(', 1e5))", "_"),
            ("return cjson.decode(string.rep('[', 1e5))", "too many nested data structures (1001)"),
            ("cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e5))", "too many nested"),
            ("cjson.encode_max_depth(1e9) local t = {} t[1] = t return cjson.encode(t)", "excessive nesting"),
            ("return #cmsgpack.unpack(string.rep('\\145', 1e5))", "Bad data"),
            ("cmsgpack.unpack(('a'):rep(1e5))", "too many results"),
            ("unpack({}, 0, 2^31 - 1)", "too many results"),
            ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ] {
            let ended = run(script);
            assert!(ended.contains(end), "{script}: {ended:.200}");
        }
        assert_eq!(run("return 1"), ":1 ");
    }

    #[test]
    fn messagepack_is_unpacked_whole_or_in_steps() {
        for (call, values) in [
            (
                "unpack(cmsgpack.pack(nil, true, -1, -200, 2^40, 0.5, 'x'))",
                "nil true -1 -200 1099511627776 0.5 x",
            ),
            (r"unpack('\222\0\1\161k\220\0\2\192\7').k[2]", "7"),
            (r"unpack_one('\1\2')", "1 1"),
            (r"unpack_limit('\1\2\3', 5, 1)", "-1 2 3"),
            (r"unpack_limit('\1\2\3', 0, 1)", "1"),
        ] {
            assert_eq!(shown(&format!("cmsgpack.{call}")), values, "{call}");
        }
        for (call, error) in [
            (r"unpack('\221\255\255\255\255\1')", "Missing bytes"),
            (r"unpack('\129\192\1')", "Bad data"),
            (r"unpack('\129\202\127\192\0\0\1')", "Bad data"),
            ("unpack_one('a', 2)", "Start offset"),
            ("unpack_limit('a')", "bad argument #2"),
        ] {
            assert!(run(&format!("cmsgpack.{call}")).contains(error), "{call}");
        }
    }

    #[test]
    fn nothing_reaches_the_machine_or_the_next_script() {
        for name in [
            "io", "require", "dofile", "loadfile", "debug", "package", "getfenv", "setfenv", "newproxy",
            "print",
        ] {
            assert!(run(&format!("return {name}")).contains("nonexistent global"), "{name}");
        }
        assert_eq!(shown("os.execute, (loadstring(string.dump(function() end)))"), "nil nil");
        assert!(run("\x1bLuaQ").contains("unexpected symbol"));
        for change in [
            "x = 1",
            "KEYS = 1",
            "rawset(_G, 'x', 1)",
            "table.insert(redis, 1)",
            "setmetatable(cjson, {})",
            "getmetatable(_G).__index = nil",
            "getmetatable('').__index.rep = nil",
            "select(2, pairs(string)).rep = nil",
            "loadstring('x = 1')()",
            "coroutine.wrap(function() loadstring('x = 1')() end)()",
        ] {
            assert!(run(change).contains("readonly table"), "{change}");
        }
        let state = "KEYS.mine, cjson.encode({[20] = 1}):sub(1, 1), cjson.encode_number_precision(), math.random(1e9), os.clock()";
        let set = "KEYS.mine = 1 cjson.encode_sparse_array(true) cjson.encode_number_precision(3) math.randomseed(7)";
        let first = shown(&state.replace("20", "2"));
        assert_eq!(
            run(&format!("{set} redis.setresp(3) return cjson.encode({{[20] = math.pi}})")),
            "$11 {\"20\":3.14} "
        );
        assert!(shown(state).contains("excessively sparse"));
        assert!(
            first.starts_with("nil [ 14 ")
                && first.ends_with(" 5")
                && shown(&state.replace("20", "2")) == first
        );
        assert_eq!(run("return false"), "_ ");
    }

    #[test]
    fn a_library_keeps_its_variables_until_it_is_stopped_or_loaded_again() {
        let text = b"#!lua name=a\nlocal n = math.random(1) - 1
            redis.register_function('count', function(keys) n = n + 1 return keys[1] .. n end)
            redis.register_function('random', function() return math.random(1e9) end)
            redis.register_function('stop', function() n = 99 redis.call('stop') end)
            redis.register_function('global', function() return KEYS end)";
        let (first, again): (Sha, Sha) = (sha_of(text).into(), sha_of(text).into());
        let call = |sha, name| run_with(Program { sha, text, function: Some(name) }, None);
        assert_eq!(call(&first, "random"), call(&first, "random"));
        assert_eq!([call(&first, "count"), call(&first, "count")], ["$4 key1 ", "$4 key2 "]);
        assert_eq!(call(&again, "count"), "$4 key1 ");
        assert_eq!([call(&first, "stop"), call(&first, "count")], [STOPPED, "$4 key1 "]);
        assert_eq!(run("while redis.call('kill') do end"), STOPPED);
        assert_eq!(call(&again, "count"), "$4 key2 ", "the interpreter outlives a script that is stopped");
        assert!(
            call(&again, "global")
                .contains("nonexistent global variable 'KEYS' script: global, on @user_function:6.")
        );
    }

    #[test]
    fn more_scripts_than_are_kept_compiled_stay_themselves() {
        for number in (0..2600).chain(2400..2600) {
            assert_eq!(run(&format!("return {number}")), format!(":{number} "));
        }
    }

    #[test]
    fn words_are_strings_and_numbers() {
        let call = "redis.call('set', KEYS[1], 10, 0.5, ARGV[1], -3, 2^53, 1e300), #ARGV[2]";
        assert_eq!(shown(call), "set key 10 0.5  -3 9007199254740992 1e+300 1");
    }

    #[test]
    fn every_reply_is_something_in_lua_and_comes_back() {
        for (reply, json) in [
            ("+OK ", r#"{"ok":"OK"}"#),
            (":-7 ", "-7"),
            ("$3 a_b ", r#""a_b""#),
            ("_ ", "null"),
            ("#t ", "true"),
            ("#f ", "false"),
            (",1.5 ", r#"{"double":1.5}"#),
            ("(12 ", r#"{"big_number":"12"}"#),
            ("*3 :1 *1 $1 x -NO ", r#"[1,["x"],{"err":"NO"}]"#),
            ("%1 $1 a :1 ", r#"{"map":{"a":1}}"#),
            ("~1 $1 a ", r#"{"set":{"a":true}}"#),
        ] {
            let call = format!("redis.call('raw', '{}')", reply.replace(' ', "\\r\\n"));
            assert_eq!(shown(&format!("cjson.encode({call})")), json);
            assert_eq!(run(&format!("redis.setresp(3) return {call}")), reply);
        }
        assert_eq!(run(r"return redis.call('raw', '=5\r\ntxt:a\r\n')"), "=5 txt:a ");
        assert_eq!(shown(r"redis.call('raw', '$-1\r\n'), redis.call('raw', '*-1\r\n')"), "false false");
        assert!(run(r"return redis.call('raw', '-NO x\r\n')").starts_with("NO x script: "));
        assert_eq!(
            shown(r"redis.pcall('raw', '-NO x\r\n').err, pcall(redis.call, 'raw', '-NO y\r\n')"),
            "NO x false NO y"
        );
    }

    /// The expected texts are those of Redis 7.4.
    #[test]
    fn cjson_has_its_settings() {
        for (values, expected) in [
            ("c.encode_sparse_array()", "false 2 10"),
            ("c.encode_sparse_array('on', 3, 4)", "true 3 4"),
            (
                "c.encode_max_depth(), c.decode_max_depth(), c.encode_keep_buffer(), c.decode_invalid_numbers()",
                "1000 1000 true true",
            ),
            (
                "c.encode_invalid_numbers('null'), c.encode({1/0, 0/0}), cjson.encode_invalid_numbers()",
                "null [null,null] false",
            ),
            ("c.encode_invalid_numbers(true), c.encode({1/0, -1/0, 0/0})", "true [inf,-inf,nan]"),
            (
                "c.encode_number_precision(3), c.encode({math.pi, 999, 12345, 1e-7})",
                "3 [3.14,999,1.23e+04,1e-07]",
            ),
            ("c.encode({1e15, 0, 123456789012345})", "[1e+15,0,1.2345678901234e+14]"),
            (
                "c.encode_max_depth(1), pcall(c.encode, {{}})",
                "1 false Cannot serialise, excessive nesting (2)",
            ),
            (
                "c.decode_max_depth(1), pcall(c.decode, '[ [1]]')",
                "1 false Found too many nested data structures (2) at character 3",
            ),
            ("unpack(c.decode('[nan,-Infinity,0x1f,+1,01,1.,-.5]'))", "nan -inf 31 1 1 1 -0.5"),
            (
                "c.decode_invalid_numbers(false), pcall(c.decode, '[01]')",
                "false false Expected value but found invalid number at character 2",
            ),
            (
                "pcall(c.decode, '[1 true]')",
                "false Expected comma or array end but found T_BOOLEAN at character 4",
            ),
            (
                r#"pcall(c.decode, '"a\\ud83d"')"#,
                "false Expected value but found invalid unicode escape code at character 3",
            ),
            (r#"c.decode('{"a\\n":["x\\u00e9\\ud83d\\ude00y"]}')['a\n'][1]"#, "x\u{e9}\u{1f600}y"),
            (
                "pcall(c.encode_number_precision, 15)",
                "false bad argument #1 to '?' (expected integer between 1 and 14)",
            ),
        ] {
            assert_eq!(shown(&format!("(function(c) return {values} end)(cjson.new())")), expected);
        }
    }

    #[test]
    fn patterns_mean_what_they_mean_in_lua() {
        compare_with_lua(run, |text| format!("${} {text} ", text.len()));
    }
}
