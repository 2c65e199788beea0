//! A thread's interpreter: compiles scripts and loads libraries once, and runs them one at a time.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int};
use std::mem::ManuallyDrop;
use std::sync::{Arc, Weak};
use std::{mem, ptr};

use foldhash::HashMap;
use mlua::ffi::{self, LUA_REGISTRYINDEX};
use mlua::{Lua, LuaOptions, StdLib};
use slotcast_wire::reply::{Proto, Reply};

use crate::engine::replies::{Writer, one_line};
use crate::engine::running::{End, Failure, Running, STEP, running};
use crate::engine::stack::{State, compile, fail, field, push, spend, text_at};
use crate::engine::valkey::{self, Dialect};
use crate::engine::{base, bridge, json, numbers, redis, strings, unpacking};
use crate::flags;
use crate::meter::{MAX_MEMORY, NO_MEMORY};
use crate::program::{Function, Program};
use crate::sources::Sha;

/// An interpreter that holds more after a script collects its garbage, and gives way to a new one if over half of this stays.
const KEPT_MEMORY: usize = 32 << 20;
/// Compiled scripts kept; then all go, and are compiled again when they come again.
const MAX_COMPILED: usize = 2500;
/// Steps that a library's text may take when it is loaded: about the half second that Redis gives it.
const LOADING_STEPS: u64 = if cfg!(test) { 2_000_000 } else { 100_000_000 };
/// Bytes by which the names, flags and descriptions of a library's functions may be longer than its text; beyond it is refused.
const MAX_REGISTERED: usize = 1 << 20;
/// Frames that are searched for the script's line, from where an error was raised.
const MAX_FRAMES: c_int = 12;
/// Bytes of a chunk's name in an error; that of `loadstring` is its whole text.
const MAX_SOURCE: usize = 256;

const SANDBOX: &CStr = c"=sandbox";

/// Runs a program on this thread's interpreter with KEYS and ARGV, and writes its result of at most `limit` bytes. `Err`: the
/// error for the client; a part of the result may have been written.
pub fn run(
    program: Program<'_>,
    given: [&[&[u8]]; 2],
    running: &Running<'_>,
    limit: usize,
    reply: &mut Reply<'_>,
) -> Result<(), String> {
    thread_local! {
        static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
    }
    INTERPRETER.with(|kept| {
        let mut kept = kept.try_borrow_mut().map_err(|_| "ERR a script is running on this thread")?;
        // A panic leaves Lua's stack half unwound. Such an interpreter can neither run nor be freed.
        let mut interpreter = ManuallyDrop::new(kept.take().map_or_else(Interpreter::new, Ok)?);
        let ended = interpreter.run(program, given, running, limit, reply);
        let is_sound = running.end() != Some(End::NoMemory) && interpreter.tidy_up(running);
        let interpreter = ManuallyDrop::into_inner(interpreter);
        *kept = is_sound.then_some(interpreter);
        ended
    })
}

/// Compiles a script. `Err`: what is wrong with it.
pub fn check(text: &[u8]) -> Result<(), String> {
    repeatably(|interpreter, running| interpreter.compile(text, false, running).map(drop))
}

/// What a library registers, and the dialect that it needs for that. `Err`: what is wrong with it.
pub fn functions_of(text: &[u8], allowed: Dialect) -> Result<(Vec<Function>, Dialect), String> {
    repeatably(|interpreter, running| {
        let mut functions = Vec::new();
        let needed = interpreter.load(text, allowed, running, |state| {
            functions.clear();
            let mut room = text.len() + MAX_REGISTERED;
            // SAFETY: see the module. `load` leaves the list on top of the stack.
            unsafe { read_functions(state, &mut functions, &mut room) }
        })?;
        Ok((functions, needed))
    })
}

/// Does what every replica does, so it must end alike on all: in a new interpreter, within a number of steps, and without
/// collecting garbage, whose progress depends on where things lie in memory.
fn repeatably<R>(work: impl FnOnce(&Interpreter, &Running<'_>) -> Result<R, String>) -> Result<R, String> {
    let interpreter = Interpreter::new()?;
    interpreter.lua.gc_collect().map_err(|error| format!("ERR {error}"))?;
    interpreter.lua.gc_stop();
    work(&interpreter, &Running::new(&mut |_, _, _| false, 0, &|| 0).within(LOADING_STEPS))
}

/// The place of a value in Lua's registry.
#[derive(Clone, Copy, Default)]
struct Kept(c_int);

impl Kept {
    /// Pops a value into the registry.
    unsafe fn new(state: State) -> Kept {
        // SAFETY: see the module.
        Kept(unsafe { ffi::luaL_ref(state, LUA_REGISTRYINDEX) })
    }

    unsafe fn push(self, state: State) {
        // SAFETY: see the module.
        unsafe { ffi::lua_rawgeti_(state, LUA_REGISTRYINDEX, self.0) }
    }

    /// Raises no error, as the place exists. `luaL_unref` could: it keeps a list of free places, without which `luaL_ref`
    /// takes any place that is nil.
    unsafe fn release(self, state: State) {
        // SAFETY: see the module.
        unsafe {
            ffi::lua_pushnil(state);
            ffi::lua_rawseti_(state, LUA_REGISTRYINDEX, self.0);
        }
    }
}

/// A library whose text has run in an interpreter.
struct Instance {
    /// Tells when the library is gone, and until then keeps the address of its SHA1 from being used again.
    sha: Weak<str>,
    /// A table of them, by name.
    callbacks: Kept,
    /// What its text has chosen with `redis.setresp`, for all its functions.
    proto: Proto,
}

/// What an interpreter keeps of its own.
#[derive(Default)]
struct Fixtures {
    explain: Kept,
    enter: Kept,
    /// The content of `_G`.
    globals: Kept,
    load_library: Kept,
}

struct Interpreter {
    lua: Lua,
    /// The main thread of `lua`.
    state: State,
    fixtures: Fixtures,
    dialect: Cell<Dialect>,
    scripts: HashMap<Sha, Kept>,
    /// By the address of a library's SHA1, so that one which is loaded again starts afresh.
    libraries: HashMap<usize, Instance>,
}

impl Interpreter {
    fn new() -> Result<Interpreter, String> {
        let make = || {
            let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
            bridge::make(&lua)?;
            let (mut state, mut fixtures) = (ptr::null_mut(), Fixtures::default());
            // SAFETY: see the module. The closure holds references only, and runs on the main thread.
            Running::new(&mut |_, _, _| false, 0, &|| 0).lend(|| unsafe {
                lua.exec_raw::<()>((), |main| (state, fixtures) = (main, furnish(main)))
            })?;
            lua.set_memory_limit(MAX_MEMORY)?;
            Ok(Interpreter {
                lua,
                state,
                fixtures,
                dialect: Cell::new(Dialect::Redis),
                scripts: HashMap::default(),
                libraries: HashMap::default(),
            })
        };
        make().map_err(|error: mlua::Error| format!("ERR no interpreter for scripts: {error}"))
    }

    /// Does work on an empty stack, as the running script. `Err`: the error that it has raised.
    ///
    /// # Safety
    /// `work` keeps the rules of the module.
    unsafe fn protect(&self, running: &Running<'_>, mut work: &mut dyn FnMut(State)) -> Result<(), Failure> {
        let state = self.state;
        // SAFETY: nothing allocates outside the protected call, and `work` outlives it.
        let status = running.lend(|| unsafe {
            // This also restarts the count, so a short script never gets to the hook.
            ffi::lua_sethook(state, Some(look), ffi::LUA_MASKCOUNT, STEP as c_int);
            self.fixtures.explain.push(state);
            self.fixtures.enter.push(state);
            ffi::lua_pushlightuserdata(state, (&raw mut work).cast());
            let status = ffi::lua_pcall(state, 1, 0, -3);
            ffi::lua_pop(state, if status == ffi::LUA_OK { 1 } else { 2 });
            status
        });
        if status == ffi::LUA_ERRMEM {
            running.end_for(End::NoMemory);
        }
        let text = match running.end() {
            None if status == ffi::LUA_OK => return Ok(()),
            None => match running.failure.take() {
                Some(failure) => return Err(failure),
                None => "error in error handling",
            },
            Some(End::NoMemory) => NO_MEMORY,
            // A script that is stopped has no error; a library that is loaded has this one.
            Some(End::Stopped) => "FUNCTION LOAD timeout",
        };
        Err(Failure { text: format!("ERR {text}"), place: None })
    }

    /// Compiles a script or a library. `Err`: what is wrong with it.
    fn compile(&self, text: &[u8], is_library: bool, running: &Running<'_>) -> Result<Kept, String> {
        let (name, what) = if is_library {
            (c"@user_function", "function")
        } else {
            (c"@user_script", "script (new function)")
        };
        // Without the first line, but lines are counted with it.
        let start = if text.starts_with(b"#!") { memchr::memchr(b'\n', text) } else { None };
        let mut compiled = Err(String::new());
        // SAFETY: see the module. The message is copied after the last call that can raise an error.
        let ended = unsafe {
            self.protect(running, &mut |state| {
                compiled = match compile(state, &text[start.unwrap_or(0)..], name) {
                    ffi::LUA_OK => Ok(Kept::new(state)),
                    _ => Err(one_line(text_at(state, -1).unwrap_or_default())),
                };
            })
        };
        ended
            .map_err(|_| NO_MEMORY.to_owned())
            .and(compiled)
            .map_err(|why| format!("ERR Error compiling {what}: {why}"))
    }

    /// Runs a library's text; `then` finds its callbacks by name, and on top of them the list of its functions.
    ///
    /// The text gets Valkey's names only if it fails without them. So one that tests for them registers the same functions as
    /// in a release that lacks them. Returns the dialect in which it has run.
    fn load(
        &self,
        text: &[u8],
        allowed: Dialect,
        running: &Running<'_>,
        mut then: impl FnMut(State),
    ) -> Result<Dialect, String> {
        let proto = running.proto.get();
        match self.load_in(Dialect::Redis, text, running, &mut then) {
            Ok(()) => Ok(Dialect::Redis),
            Err(_) if allowed == Dialect::Valkey && running.end().is_none() => {
                running.proto.set(proto);
                self.load_in(Dialect::Valkey, text, running, then)?;
                Ok(Dialect::Valkey)
            }
            Err(error) => Err(error),
        }
    }

    fn load_in(
        &self,
        dialect: Dialect,
        text: &[u8],
        running: &Running<'_>,
        mut then: impl FnMut(State),
    ) -> Result<(), String> {
        let library = self.compile(text, true, running)?;
        // A library is the same whichever call loads it, and that call is the same as one that finds it loaded.
        let random = running.random.replace(0);
        running.is_loading.set(true);
        let mut has_functions = false;
        // SAFETY: see the module.
        let ended = unsafe {
            self.protect(running, &mut |state| {
                self.set_dialect(state, dialect);
                self.set_given(state, None);
                self.fixtures.load_library.push(state);
                library.push(state);
                library.release(state);
                ffi::lua_call(state, 1, 2);
                has_functions = ffi::lua_objlen(state, -1) > 0;
                if has_functions {
                    then(state);
                }
            })
        };
        running.is_loading.set(false);
        running.random.set(random);
        running.json.take();
        ended.map_err(|failure| format!("ERR Error registering functions: {}", failure.text))?;
        if has_functions { Ok(()) } else { Err("ERR No functions registered".to_owned()) }
    }

    /// A script as a function.
    fn script(&mut self, program: Program<'_>, running: &Running<'_>) -> Result<Kept, String> {
        if let Some(script) = self.scripts.get(program.sha) {
            return Ok(*script);
        }
        if self.scripts.len() >= MAX_COMPILED {
            // SAFETY: raises no error.
            self.scripts.drain().for_each(|(_, script)| unsafe { script.release(self.state) });
        }
        let script = self.compile(program.text, false, running)?;
        self.scripts.insert(program.sha.clone(), script);
        Ok(script)
    }

    /// A library's callbacks by name.
    fn loaded_library(&mut self, program: Program<'_>, running: &Running<'_>) -> Result<Kept, String> {
        if let Some(instance) = self.libraries.get(&address(program.sha)) {
            running.proto.set(instance.proto);
            return Ok(instance.callbacks);
        }
        for (_, Instance { callbacks, .. }) in
            self.libraries.extract_if(|_, instance| instance.sha.strong_count() == 0)
        {
            // SAFETY: raises no error.
            unsafe { callbacks.release(self.state) };
        }
        let mut callbacks = Kept::default();
        // SAFETY: see the module.
        self.load(program.text, Dialect::Valkey, running, |state| unsafe {
            ffi::lua_pop(state, 1);
            callbacks = Kept::new(state);
        })?;
        let instance = Instance { sha: Arc::downgrade(program.sha), callbacks, proto: running.proto.get() };
        self.libraries.insert(address(program.sha), instance);
        Ok(callbacks)
    }

    unsafe fn set_dialect(&self, state: State, dialect: Dialect) {
        if self.dialect.get() != dialect {
            // SAFETY: see the module.
            unsafe {
                self.fixtures.globals.push(state);
                valkey::set_names(state, dialect);
            }
            self.dialect.set(dialect);
        }
    }

    /// Sets KEYS and ARGV, or removes them.
    unsafe fn set_given(&self, state: State, given: Option<[&[&[u8]]; 2]>) {
        // SAFETY: see the module.
        unsafe {
            self.fixtures.globals.push(state);
            for (at, name) in [c"KEYS", c"ARGV"].into_iter().enumerate() {
                match given {
                    Some(given) => push_strings(state, given[at]),
                    None => ffi::lua_pushnil(state),
                }
                ffi::lua_setfield(state, -2, name.as_ptr());
            }
            ffi::lua_pop(state, 1);
        }
    }

    fn run(
        &mut self,
        program: Program<'_>,
        given: [&[&[u8]]; 2],
        running: &Running<'_>,
        limit: usize,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        let kept = if program.function.is_some() {
            self.loaded_library(program, running)
        } else {
            self.script(program, running)
        }?;
        let (limit, mut written) = (reply.mark().saturating_add(limit), Ok(()));
        // SAFETY: see the module.
        let ended = unsafe {
            self.protect(running, &mut |state| {
                self.set_dialect(state, Dialect::Valkey);
                self.set_given(state, program.function.is_none().then_some(given));
                kept.push(state);
                if let Some(name) = program.function {
                    if field(state, 1, name) != ffi::LUA_TFUNCTION {
                        fail(state, b"ERR Function not found");
                    }
                    given.into_iter().for_each(|strings| push_strings(state, strings));
                }
                ffi::lua_call(state, if program.function.is_some() { 2 } else { 0 }, 1);
                written = Writer { state, reply, limit }.value(0);
            })
        };
        let Err(Failure { text, place }) = ended else { return written.map_err(str::to_owned) };
        if running.end().is_some()
            && let Some(Instance { callbacks, .. }) = self.libraries.remove(&address(program.sha))
        {
            // SAFETY: raises no error.
            unsafe { callbacks.release(self.state) };
        }
        let place = place.map(|place| format!(", on {place}")).unwrap_or_default();
        Err(format!("{text} script: {}{place}.", program.function.unwrap_or(program.sha)))
    }

    /// After a script; whether it can run another one.
    fn tidy_up(&self, running: &Running<'_>) -> bool {
        if self.lua.used_memory() <= KEPT_MEMORY {
            return true;
        }
        // SAFETY: see the module.
        let _ = unsafe {
            self.protect(running, &mut |state| {
                self.set_given(state, None);
                ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            })
        };
        self.lua.used_memory() <= KEPT_MEMORY / 2
    }
}

fn address(sha: &Sha) -> usize {
    Arc::as_ptr(sha).addr()
}

/// Puts all that scripts see into a new interpreter.
unsafe fn furnish(state: State) -> Fixtures {
    // SAFETY: see the module.
    unsafe {
        for open in
            [base::open, strings::open, numbers::open, redis::open, json::open, bridge::open, unpacking::open]
        {
            open(state);
        }
        if compile(state, include_bytes!("sandbox.lua"), SANDBOX) != ffi::LUA_OK {
            ffi::lua_error(state);
        }
        ffi::lua_pushlightuserdata(state, base::content_key());
        ffi::lua_pushcfunction(state, is_loading);
        push_strings(state, &flags::NAMES.map(str::as_bytes));
        ffi::lua_call(state, 3, 3);
        // From now on, whatever is compiled has the read-only globals.
        ffi::lua_replace(state, ffi::LUA_GLOBALSINDEX);
        let [load_library, globals] = [(); 2].map(|()| Kept::new(state));
        let [explain, enter] = [explain as ffi::lua_CFunction, enter].map(|function| {
            ffi::lua_pushcfunction(state, function);
            Kept::new(state)
        });
        Fixtures { explain, enter, globals, load_library }
    }
}

unsafe fn push_strings(state: State, strings: &[&[u8]]) {
    // SAFETY: see the module.
    unsafe {
        ffi::lua_createtable(state, strings.len() as c_int, 0);
        for (at, string) in (1..).zip(strings) {
            push(state, string);
            ffi::lua_rawseti_(state, -2, at);
        }
    }
}

/// Copies the list of functions on top of the stack. Lua holds a text once, however often it is named; here each takes `room`.
unsafe fn read_functions(state: State, functions: &mut Vec<Function>, room: &mut usize) {
    // SAFETY: see the module. The sandbox has made the list, and each copy is put away before Lua is called again.
    unsafe {
        let mut take_text = || {
            let text = text_at(state, -1);
            let Some(left) = room.checked_sub(text.map_or(0, <[u8]>::len)) else {
                fail(state, b"ERR not enough memory");
            };
            *room = left;
            ffi::lua_pop(state, 1);
            text.map(|text| String::from_utf8_lossy(text).into_owned())
        };
        let list = ffi::lua_gettop(state);
        while ffi::lua_rawgeti(state, list, functions.len() as ffi::lua_Integer + 1) == ffi::LUA_TTABLE {
            let at = functions.len();
            field(state, list + 1, "function_name");
            functions.push(Function {
                name: take_text().unwrap_or_default(),
                flags: Vec::new(),
                description: None,
            });
            field(state, list + 1, "description");
            functions[at].description = take_text();
            field(state, list + 1, "flags");
            while ffi::lua_rawgeti(state, list + 2, functions[at].flags.len() as ffi::lua_Integer + 1)
                != ffi::LUA_TNIL
            {
                functions[at].flags.extend(take_text());
            }
            ffi::lua_settop(state, list);
        }
    }
}

/// Runs the work that `protect` was given.
unsafe extern "C-unwind" fn enter(state: State) -> c_int {
    // SAFETY: only `protect` can call this, with the address of its reference.
    unsafe {
        let work = ffi::lua_touserdata(state, 1).cast::<&mut dyn FnMut(State)>();
        ffi::lua_settop(state, 0);
        (*work)(state);
    }
    0
}

unsafe extern "C-unwind" fn look(state: State, _: *mut ffi::lua_Debug) {
    // SAFETY: see the module.
    unsafe { spend(state, STEP) }
}

unsafe extern "C-unwind" fn is_loading(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { ffi::lua_pushboolean(state, running().is_loading.get().into()) };
    1
}

/// The handler of errors that a script doesn't catch: notes what the client is told, while the script's line is still known.
unsafe extern "C-unwind" fn explain(state: State) -> c_int {
    // SAFETY: see the module. The texts are copied after the last call that can raise an error.
    unsafe {
        let (code, text): (_, &[u8]) = match ffi::lua_type(state, 1) {
            ffi::LUA_TTABLE => {
                field(state, 1, "err");
                ("", text_at(state, -1).unwrap_or(b"ERR unknown error"))
            }
            ffi::LUA_TBOOLEAN => ("ERR ", if ffi::lua_toboolean(state, 1) != 0 { b"true" } else { b"false" }),
            _ => {
                ("ERR ", text_at(state, 1).unwrap_or(CStr::from_ptr(ffi::luaL_typename(state, 1)).to_bytes()))
            }
        };
        let mut frame: ffi::lua_Debug = mem::zeroed();
        let place = (1..=MAX_FRAMES).find_map(|level| {
            if ffi::lua_getstack(state, level, &mut frame) == 0
                || ffi::lua_getinfo(state, c"Sl".as_ptr(), &mut frame) == 0
            {
                return None;
            }
            let source = Some(CStr::from_ptr(frame.source)).filter(|source| *source != SANDBOX)?.to_bytes();
            let source = &source[..source.len().min(MAX_SOURCE)];
            (frame.currentline > 0).then(|| format!("{}:{}", one_line(source), frame.currentline))
        });
        running().failure.set(Some(Failure { text: format!("{code}{}", one_line(text)), place }));
    }
    1
}
