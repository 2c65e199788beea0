//! One thread's interpreter: compiles scripts once and runs them one at a time.
//!
//! A script can tell when garbage is collected: a key that is removed from a table and set again gets another place in its order.
//! So garbage is collected between scripts. One that needs it sooner begins again in a new interpreter
//! (`heard`), which collects at the same points on every copy.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::rc::Rc;

use foldhash::HashMap;
use mlua::chunk::ChunkMode;
use mlua::{Function as LuaFunction, Lua, LuaOptions, StdLib, Table, Value};
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::logged::budget::Budget;
use crate::logged::convert;
use crate::logged::direct::{self, Asked};
use crate::logged::heard::{Answer, Heard};
use crate::logged::host::{self, innermost, one_line, placeless, plain};
use crate::meter::NO_MEMORY;
use crate::program::{Function, Program};
use crate::sources::Sha;

/// Bytes that a thread's interpreter holds at once; beyond it a script ends with "not enough memory".
const MAX_MEMORY: usize = 256 << 20;
/// An interpreter that holds more after a script gives way to a new one.
const KEPT_MEMORY: usize = 16 << 20;
/// A script that has begun again gets so far without a collection: further than its first attempt has on any copy.
const FIRST_COLLECTION: usize = 4 * KEPT_MEMORY;
/// Compiled scripts kept; then all go, and are compiled again when they come again.
const MAX_COMPILED: usize = 500;
/// Bytes that most replies to a script fit in.
const SHORT_REPLY: usize = 128;
/// Bytes by which the names, flags and descriptions of a library's functions may be longer than its text; beyond it is refused.
const MAX_REGISTERED: usize = 1 << 20;
/// What the first line of a script may ask for.
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// What a script gets from outside.
pub struct Call<'a> {
    /// KEYS.
    pub keys: &'a [&'a [u8]],
    /// ARGV.
    pub arguments: &'a [&'a [u8]],
    /// Where its random numbers begin.
    pub seed: u64,
    /// The moment it runs at, in milliseconds.
    pub now: u64,
    /// Bytes of its result, at most.
    pub limit: usize,
}

/// Runs a program on this thread's interpreter and writes its result. `Err`: the error that it ended with.
pub fn run(
    program: Program<'_>,
    call: &Call<'_>,
    answer: &mut Answer<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), String> {
    let (mark, mut heard) = (reply.mark(), Heard::default());
    let ended = with(|interpreter| {
        let budget = interpreter.budget.clone();
        let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
            heard.note(answer, (request, proto), out).unwrap_or_else(|| {
                budget.lack_memory();
                Err(NO_MEMORY.to_owned())
            })
        };
        let ended = interpreter.run(program, call, 2 * KEPT_MEMORY, answer, reply);
        (ended, budget.lacks_memory())
    });
    match ended {
        Some((_, true)) => {
            reply.truncate(mark);
            Interpreter::repeatable()?.run(program, call, MAX_MEMORY, &mut heard.again(answer), reply)
        }
        Some((ended, false)) => ended,
        None => Err("ERR no interpreter for scripts".to_owned()),
    }
}

/// Compiles a script. `Err`: what is wrong with it; the same on every copy, as that is asked of a new interpreter.
pub fn check(sha: &Sha, text: &[u8]) -> Result<(), String> {
    is_harmless(text)?;
    Interpreter::repeatable()?.compile(Program { sha, text, function: None }).map(drop)
}

/// What a library registers; `Err`: as above.
pub fn functions_of(sha: &Sha, text: &[u8]) -> Result<Vec<Function>, String> {
    Interpreter::repeatable()?.functions_of(Program { sha, text, function: Some("") })
}

/// See the module's documentation.
pub struct Interpreter {
    lua: Lua,
    budget: Budget,
    environment: Table,
    run: LuaFunction,
    functions_of: LuaFunction,
    compiled: HashMap<Sha, LuaFunction>,
    random: Rc<Cell<u64>>,
    now: Rc<Cell<u64>>,
    proto: Rc<Cell<Proto>>,
    /// With so many bytes in use garbage is collected after a script.
    collects_at: usize,
}

/// Does something with this thread's interpreter. `None`: a script is running on it, or it cannot be made.
fn with<R>(f: impl FnOnce(&mut Interpreter) -> R) -> Option<R> {
    thread_local! {
        static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
    }
    INTERPRETER.with(|interpreter| {
        let mut interpreter = interpreter.try_borrow_mut().ok()?;
        if interpreter.is_none() {
            match Interpreter::new() {
                Ok(new) => interpreter.insert(new).lua.gc_stop(),
                Err(error) => tracing::error!(%error, "no interpreter for scripts"),
            }
        }
        // A panic leaves Lua's stack half unwound. Such an interpreter can neither run nor be freed.
        let mut taken = ManuallyDrop::new(interpreter.take());
        let done = taken.as_mut().map(f);
        *interpreter = ManuallyDrop::into_inner(taken);
        interpreter.take_if(|interpreter| !interpreter.tidy_up());
        done
    })
}

impl Interpreter {
    fn new() -> mlua::Result<Interpreter> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        lua.set_memory_limit(MAX_MEMORY)?;
        direct::check_functions(&lua)?;
        direct::disable_weak_tables(&lua)?;
        let budget = Budget::default();
        budget.begin();
        budget.watch(&lua)?;
        let (random, now): (Rc<Cell<u64>>, Rc<Cell<u64>>) = Default::default();
        let proto = Rc::new(Cell::new(Proto::Resp2));
        let host = host::table(&lua, &budget, &random, &now, &proto)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (environment, run, functions_of) = sandbox.call((host,))?;
        let compiled = HashMap::default();
        Ok(Interpreter {
            lua,
            budget,
            environment,
            run,
            functions_of,
            compiled,
            random,
            now,
            proto,
            collects_at: 0,
        })
    }

    /// A new one, whose memory is used and collected in the same way on every copy.
    fn repeatable() -> Result<Interpreter, String> {
        let made = Interpreter::new()
            .and_then(|new| direct::count_garbage(&new.lua, FIRST_COLLECTION).map(|()| new));
        made.map_err(|error| format!("ERR {error}"))
    }

    /// After a script; whether it can run another one.
    fn tidy_up(&mut self) -> bool {
        // A script that was ended may have left its arguments behind.
        if self.budget.is_spent() || self.budget.has_overflowed() {
            return false;
        }
        if self.lua.used_memory() > self.collects_at {
            if self.lua.gc_collect().is_err() {
                return false;
            }
            self.lua.gc_stop();
            self.collects_at = 2 * self.lua.used_memory();
        }
        self.lua.used_memory() <= KEPT_MEMORY
    }

    /// A program's text, compiled if it isn't yet. `Err`: what is wrong with it.
    fn compile(&mut self, program: Program<'_>) -> Result<LuaFunction, String> {
        if let Some(compiled) = self.compiled.get(program.sha) {
            return Ok(compiled.clone());
        }
        let (name, problem) = match program.function {
            None => ("@user_script", "script (new function)"),
            Some(_) => ("@user_function", "function"),
        };
        // Without the first line, but lines are counted with it.
        let text = program.text;
        let start = if text.starts_with(b"#!") { text.iter().position(|byte| *byte == b'\n') } else { None };
        let chunk = self.lua.load(&text[start.unwrap_or(0)..]).set_name(name).set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.environment.clone()).into_function();
        let function = function.map_err(|error| match error {
            mlua::Error::SyntaxError { message, .. } => format!("ERR Error compiling {problem}: {message}"),
            other => {
                self.budget.lack_memory();
                format!("ERR Error compiling {problem}: {other}")
            }
        })?;
        if self.compiled.len() >= MAX_COMPILED {
            self.compiled.clear();
        }
        self.compiled.insert(program.sha.clone(), function.clone());
        Ok(function)
    }

    fn functions_of(&mut self, library: Program<'_>) -> Result<Vec<Function>, String> {
        let compiled = self.compile(library)?;
        self.budget.begin();
        let ended =
            self.functions_of.call::<(bool, Value)>(compiled).map_err(|error| format!("ERR {error}"))?;
        let registered = match ended {
            (true, Value::Table(functions)) => functions,
            (_, problem) => {
                return Err(format!("ERR Error registering functions: {}", self.explain(&problem).0));
            }
        };
        // Lua holds a text once, however often it is named; here each is a copy.
        let mut room = library.text.len() + MAX_REGISTERED;
        let mut kept = |text: String| {
            room = room.checked_sub(text.len()).ok_or_else(|| mlua::Error::runtime(NO_MEMORY))?;
            Ok(text)
        };
        let functions = registered.sequence_values::<Table>().map(|about| {
            let about = about?;
            Ok(Function {
                name: kept(about.raw_get("function_name")?)?,
                flags: about
                    .raw_get::<Table>("flags")?
                    .sequence_values()
                    .map(|flag| kept(flag?))
                    .collect::<mlua::Result<_>>()?,
                description: about.raw_get::<Option<String>>("description")?.map(&mut kept).transpose()?,
            })
        });
        let functions: Vec<Function> =
            functions.collect::<mlua::Result<_>>().map_err(|error| format!("ERR {error}"))?;
        if functions.is_empty() { Err("ERR No functions registered".to_owned()) } else { Ok(functions) }
    }

    /// Runs a program that may take so much memory and writes its result. `Err`: the error that it ended with.
    fn run(
        &mut self,
        program: Program<'_>,
        call: &Call<'_>,
        memory: usize,
        answer: &mut Answer<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        self.lua.set_memory_limit(memory).map_err(|error| format!("ERR {error}"))?;
        self.budget.begin();
        let compiled = self.compile(program)?;
        self.random.set(call.seed);
        self.now.set(call.now);
        self.proto.set(Proto::Resp2);
        let asked =
            Asked { answer, budget: &self.budget, proto: &self.proto, out: Vec::with_capacity(SHORT_REPLY) };
        // The sandbox is told that there are copies.
        let arguments = (&self.run, &compiled, program.function, true);
        let ended = direct::enter(&self.lua, arguments, [call.keys, call.arguments], asked);
        let name = program.function.unwrap_or(program.sha);
        match ended {
            Ok((true, result)) => convert::write(&result, &self.budget, call.limit, reply),
            Ok((false, problem)) => {
                let (text, place) = self.explain(&problem);
                Err(format!("{text} script: {name}{place}."))
            }
            Err(error) => {
                let _ = plain(&self.lua, &self.budget, Value::Error(error.clone().into()));
                Err(format!("ERR {} script: {name}", one_line(&error.to_string())))
            }
        }
    }

    /// What a client is told of an error that a script didn't catch, and where it happened.
    fn explain(&self, problem: &Value) -> (String, String) {
        let field = |name: &str| problem.as_table().and_then(|table| table.raw_get::<Value>(name).ok());
        let text_of = |name: &str| match field(name) {
            Some(Value::String(text)) => Some(text.to_string_lossy()),
            _ => None,
        };
        let place = text_of("line");
        let text = match (text_of("err"), field("text").as_ref().or(Some(problem))) {
            _ if self.budget.is_spent() => format!("ERR {}", self.budget.why()),
            (Some(error), _) => error,
            (_, Some(Value::String(text))) => {
                let text = text.to_string_lossy();
                self.budget.note_error(&text);
                match (placeless(&text), &place) {
                    (Some(rest), Some(place)) => format!("ERR {place}: {rest}"),
                    (rest, _) => format!("ERR {}", rest.unwrap_or(&text)),
                }
            }
            (_, Some(Value::Error(error))) => {
                let text = innermost(error);
                self.budget.note_error(&text);
                format!("ERR {text}")
            }
            _ => "ERR unknown error".to_owned(),
        };
        (one_line(&text), place.map(|place| format!(", on @{place}")).unwrap_or_default())
    }
}

/// Whether a script says of itself, in its first line (`#!lua flags=no-writes`), that it changes nothing; `None` without such
/// a line.
pub fn is_harmless(text: &[u8]) -> Result<Option<bool>, String> {
    if !text.starts_with(b"#!") {
        return Ok(None);
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?;
    let line = String::from_utf8_lossy(&text[2..end]);
    let mut words = line.split_whitespace();
    if words.next() != Some("lua") {
        return Err("ERR Unexpected engine in script shebang".to_owned());
    }
    let mut no_writes = false;
    for word in words {
        let flags =
            word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            if !FLAGS.contains(&flag) {
                return Err(format!("ERR Unexpected flag in script shebang: {flag}"));
            }
            no_writes |= flag == "no-writes";
        }
    }
    Ok(Some(no_writes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::STACK;
    use crate::logged::budget::SPENT;
    use crate::pattern::tests::compare_with_lua;
    use crate::sources::sha_of;

    /// What a script without keys answers; `redis.call` echoes its first argument.
    fn run(text: &str) -> String {
        let (sha, mut out) = (Sha::from(sha_of(text.as_bytes())), Vec::new());
        let call = Call { keys: &[], arguments: &[], seed: 1, now: 5_000, limit: 1 << 20 };
        let answer = &mut |arguments: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
            Reply::new(out, proto).bulk(arguments.at(0));
            Ok(0)
        };
        let program = Program { sha: &sha, text: text.as_bytes(), function: None };
        match super::run(program, &call, answer, &mut Reply::new(&mut out, Proto::Resp2)) {
            Ok(()) => String::from_utf8_lossy(&out).into_owned(),
            Err(error) => error,
        }
    }

    #[test]
    fn a_function_that_is_ended_at_any_instruction_leaves_nothing_for_the_next_script() {
        for steps in 0..1000 {
            let text = format!("for i = 1, {steps} do end string.rep('x', 1e12)");
            let sha = Sha::from(sha_of(text.as_bytes()));
            let call = Call { keys: &[], arguments: &[], seed: 1, now: 0, limit: 100 };
            let program = Program { sha: &sha, text: text.as_bytes(), function: Some("any") };
            super::run(program, &call, &mut |_, _, _| Ok(0), &mut Reply::new(&mut Vec::new(), Proto::Resp2))
                .unwrap_err();
            assert_eq!(run("return redis.call('a')"), "$1\r\na\r\n", "{steps}");
        }
    }

    #[test]
    fn long_sets_and_maps_are_answered_whole() {
        for (kind, count) in [("set", 9000), ("map", 18000)] {
            let text =
                format!("local t = {{}} for i = 1, 9000 do t['k' .. i] = 'k' end return {{{kind} = t}}");
            let answer = run(&text);
            assert!(
                answer.starts_with(&format!("*{count}\r")) && answer.matches('k').count() == count,
                "{kind}"
            );
        }
    }

    #[test]
    fn the_host_holds_little_for_a_script() {
        let library = b"local s = ('x'):rep(1e6)
            for i = 1, 9 do redis.register_function{function_name = 'f' .. i, callback = type, description = s} end";
        assert!(functions_of(&sha_of(library).into(), library).is_err_and(|error| error.contains(NO_MEMORY)));
        for call in ["struct.unpack(('b'):rep(1e5), ('a'):rep(1e5))", "cmsgpack.unpack(('a'):rep(1e5))"] {
            assert!(run(call).contains("too many results"), "{call}");
        }
    }

    #[test]
    fn a_script_ends_whatever_it_catches_and_the_next_one_runs() {
        for endless in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local function again() pcall(again) return again() end again()",
            "local f = function() while true do end end while true do coroutine.resume(coroutine.create(f)) end",
            "while true do coroutine.wrap(function() for i = 1, 200 do end end)() end",
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
            "xpcall(error, function() while true do end end)",
            "local function f(n) if n > 0 then return pcall(f, n - 1) end
                xpcall(function() for i = 1, 5e4 do local t = {} end end, function() while true do end end) end
            for d = 199, 185, -1 do for i = 1, 50 do pcall(bit.bnot) end f(d) end while true do end",
            "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) while true do pcall(function() return t[1] end) end",
            "while true do redis.call('x') end",
            "while true do pcall(redis.call) end",
        ] {
            assert!(run(endless).contains(SPENT), "{endless}: {}", run(endless));
        }
        assert_eq!(run("return redis.call('x')"), "$1\r\nx\r\n");
    }

    #[test]
    fn no_single_instruction_takes_for_ever() {
        for long in [
            "return string.rep('a', 30):find(string.rep('a?', 30) .. string.rep('a', 30))",
            "return string.rep('a', 100000):match('.-.-.-b')",
            "return string.rep('', 2000000000)",
            "return string.rep('ab', 1e9)",
            "table.insert({}, -2000000000, 1)",
            "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.insert(t, 1, 1) end",
            "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.sort(t) end",
            "local t = {} for i = 1, 60 do t = {t, t} end return t",
            "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
            "local t = {1} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end return cmsgpack.pack(t)",
            "local s = 'return ' .. string.rep(' ', 1e5) while true do loadstring(s) end",
        ] {
            let ended = run(long);
            let is_bounded = ended.contains(SPENT) || ended.contains(NO_MEMORY) || ended == "$0\r\n\r\n";
            assert!(is_bounded, "{long}: {ended:.99}");
        }
    }

    #[test]
    fn loops_over_long_texts_end_without_a_clock() {
        for step in [
            "s = s .. 'x'",
            "s:upper()",
            "s:sub(2)",
            "table.concat({s})",
            "cjson.encode(s)",
            "redis.sha1hex(s)",
        ] {
            let ended = run(&format!("local s = ('x'):rep(1e6) for i = 1, 9000 do {step} end return 1"));
            assert!(ended.contains(SPENT), "{step}: {ended}");
        }
    }

    #[test]
    fn a_script_that_is_ended_has_made_the_same_calls_on_every_copy() {
        for step in ["s = s .. 'x'", "t[{}] = s .. i local _ = {s .. -i, {}}"] {
            let text =
                format!("local s, t = ('x'):rep(4e5), {{}} for i = 1, 1e9 do {step} redis.call('a') end");
            let program =
                Program { sha: &sha_of(text.as_bytes()).into(), text: text.as_bytes(), function: None };
            let call = Call { keys: &[], arguments: &[], seed: 1, now: 0, limit: 100 };
            let calls = [0, 1_000, 50_000].map(|garbage| {
                run(&format!("for i = 1, {garbage} do local _ = {{}} end"));
                let mut calls = 0;
                let answer = &mut |_: Args<'_>, _: Proto, _: &mut Vec<u8>| {
                    calls += 1;
                    Ok(0)
                };
                super::run(program, &call, answer, &mut Reply::new(&mut Vec::new(), Proto::Resp2))
                    .unwrap_err();
                calls
            });
            assert!(calls[0] > 100 && calls == [calls[0]; 3], "{step}: {calls:?}");
        }
    }

    #[test]
    fn order_and_depth_do_not_depend_on_the_scripts_before() {
        let order = "local t = {} for i = 1, 30 do t['k' .. i] = i end
            for i = 1, 30 do t['k' .. i] = nil for j = 1, 300 do local _ = {} end t['k' .. i] = i end
            return cjson.encode(t)";
        let depth = "local n = 0 local function f() n = n + 1 f() end pcall(f) return n";
        for text in [order, depth] {
            let first = run(text);
            for garbage in [0, 700, 2_000, 9_000, 100_000] {
                run(&format!("for i = 1, {garbage} do local _ = {{}} end"));
                assert_eq!(run(text), first);
            }
        }
    }

    #[test]
    fn no_table_is_weak() {
        let text =
            "local kind = {} local t = setmetatable({{}, {}}, kind) kind.__mode, kind['^_mode'] = 'v', 'v'
            local s = ('x'):rep(1e6) for i = 1, 200 do local _ = s .. i end return #t";
        assert_eq!(run(text), ":2\r\n");
    }

    #[test]
    fn memory_and_depth_are_bounded() {
        let thread = std::thread::Builder::new().stack_size(STACK).spawn(expect_bounds);
        thread.unwrap().join().unwrap();
    }

    fn expect_bounds() {
        for greedy in [
            "local s = 'x' while true do s = s .. s end",
            "while true do pcall(function() local s = 'x' while true do s = s .. s end end) end",
            "local s = string.rep('x', 1e7) local t = {} for i = 1, 100 do t[i] = s end return cjson.encode(t)",
            "return (string.rep('x', 1e4):gsub('x', string.rep('y', 1e5)))",
        ] {
            let ended = run(greedy);
            assert!(ended.contains(NO_MEMORY) || ended.contains(SPENT), "{greedy}: {ended:.99}");
        }
        let deep = [
            ("local t = {} t[1] = t return t", "stack limit"),
            ("return string.rep('x', 2000000)", "exceeds"),
            ("return string.rep('a', 300):find(string.rep('a?', 100000))", "too complex"),
            ("return ('x'):find(string.rep('(', 100))", "too many captures"),
            ("local function f() return f() + 1 end return f()", "stack overflow"),
            ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
            ("local function f() local ok = pcall(f) return ok end f() return 'ended'", "ended"),
            ("return loadstring('return ' .. string.rep('(', 1e5))", "$-1"),
            ("return loadstring('return ' .. string.rep('{', 1e5))", "$-1"),
            ("return cjson.decode(string.rep('[', 1e5))", "too many nested"),
            ("local t = {} for i = 1, 1100 do t = {t} end return cjson.encode(t)", "excessive depth"),
            ("local t = {} for i = 1, 1000 do t = {a = {t}} end return cjson.encode(t)", "excessive depth"),
            ("local t = {} for i = 1, 999 do t = {a = t} end return #cjson.encode(t)", ":"),
            ("return #cmsgpack.unpack(string.rep('\\145', 1e5))", "Bad data"),
            ("local t = {} for i = 1, 1e5 do t[i] = i end return unpack(t)", "too many results"),
            ("return setmetatable({}, {__index = function(t, k) return t[k] end}).x", "stack overflow"),
        ];
        for (script, end) in deep {
            let ended = run(script);
            assert!(ended.contains(end), "{script}: {ended:.200}");
        }
        assert_eq!(run("return 1"), ":1\r\n");
    }

    #[test]
    fn what_differs_between_copies_is_refused_or_made_equal() {
        assert!(run("for k in pairs({[{}] = 1}) do end").contains("no order"));
        assert!(run("return next({[print or tostring] = 1})").contains("nonexistent"));
        assert!(run("return next({[tostring] = 1})").contains("no order"));
        assert_eq!(run("local n = 0 for k, v in pairs({1, 2, x = 3}) do n = n + v end return n"), ":6\r\n");
        let named = "local a, b = {}, {} return tostring(b) .. tostring(a) .. tostring(b)";
        assert_eq!(run(named), run(named));
        assert!(run("return tostring({})").contains("table: 0x00000000000001"));
        assert_eq!(run("return math.random(1, 1000)"), run("return math.random(1, 1000)"));
    }

    #[test]
    fn nothing_reaches_the_machine_or_the_next_script() {
        for name in ["os.execute", "os.exit"] {
            assert_eq!(run(&format!("return {name}")), "$-1\r\n", "{name}");
        }
        for name in [
            "io", "require", "dofile", "loadfile", "debug", "package", "getfenv", "setfenv", "newproxy",
            "module",
        ] {
            assert!(run(&format!("return {name}")).contains("nonexistent global"), "{name}");
        }
        assert!(run("return loadstring(string.char(27) .. 'Lua')").starts_with("$-1"), "no bytecode");
        run("KEYS.mine = 1 table.insert(ARGV, 1)");
        assert_eq!(run("return {KEYS.mine, #ARGV}"), "*0\r\n");
        assert_eq!(run("return os.clock()"), ":5\r\n");
    }

    #[test]
    fn patterns_mean_what_they_mean_in_lua() {
        compare_with_lua(run, |text| format!("${}\r\n{text}\r\n", text.len()));
    }
}
