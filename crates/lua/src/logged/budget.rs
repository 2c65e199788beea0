//! How much a script may do, counted in instructions of the interpreter.
//!
//! Instructions are the same on every copy, seconds are not. But some take long by themselves (comparing two huge strings),
//! so the bytes that a script goes through are counted as well, where they can be seen.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{HookTriggers, Lua, VmState};

use crate::meter::{MAX_TEXT, Meter, NO_MEMORY};

/// Instructions a script may take; more ends it, whatever it catches. That is about a quarter of a second, for which other
/// requests for the same slots wait.
pub const INSTRUCTIONS: u64 = if cfg!(test) { 2_000_000 } else { 100_000_000 };
/// Bytes a script may go through, in replies, texts and garbage; more ends it. That takes some seconds.
const BYTES: u64 = if cfg!(test) { 2 << 30 } else { 16 << 30 };
/// A byte that is looked at by itself counts as so many that are copied.
pub const SCANNED: usize = 8;
/// What a call of the host counts as, so that a script of calls ends as soon as any.
pub const CALL: u64 = 100;
/// Instructions between two looks. A coroutine begins to count anew, so it costs as many.
const STEP: u32 = 1000;
/// What a script is told that has used it up.
pub const SPENT: &str = "Script has run too long, and was ended";

/// What is left of a script's budget. A cheap handle.
#[derive(Clone, Default)]
pub struct Budget(Rc<Left>);

#[derive(Default)]
struct Left {
    instructions: Cell<u64>,
    bytes: Cell<u64>,
    lacks_memory: Cell<bool>,
    has_overflowed: Cell<bool>,
}

impl Budget {
    /// Begins anew.
    pub fn begin(&self) {
        self.0.instructions.set(INSTRUCTIONS);
        self.0.bytes.set(BYTES);
        self.0.lacks_memory.set(false);
    }

    /// Counts from now on what an interpreter does.
    pub fn watch(&self, lua: &Lua) -> mlua::Result<()> {
        let budget = self.clone();
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEP), move |_, _| {
            budget.spend(STEP.into()).map(|()| VmState::Continue).map_err(mlua::Error::runtime)
        })
    }

    /// Counts work of the host; an error if nothing is left.
    pub fn spend(&self, instructions: u64) -> Result<(), &'static str> {
        let left = self.0.instructions.get().saturating_sub(instructions);
        self.0.instructions.set(left);
        if left == 0 { Err(self.why()) } else { Ok(()) }
    }

    /// Counts bytes. If none are left, the script ends when instructions are counted next.
    pub fn spend_bytes(&self, bytes: usize) {
        self.0.bytes.set(self.0.bytes.get().saturating_sub(bytes as u64));
        if self.0.bytes.get() == 0 {
            self.0.instructions.set(0);
        }
    }

    /// Looks whether an error says that something had no room: how much there is depends on the scripts before.
    pub fn note_error(&self, text: &str) {
        // The second is mlua's place for what it lends.
        if text.ends_with(NO_MEMORY) || text.contains("out of Lua stack") {
            self.lack_memory();
        }
        if text.ends_with("stack overflow") || text.ends_with("error in error handling") {
            self.0.has_overflowed.set(true);
        }
    }

    /// Whether the interpreter's stack has ever overflowed. Lua allows deeper calls after that.
    pub fn has_overflowed(&self) -> bool {
        self.0.has_overflowed.get()
    }

    /// Counts the beginning of a coroutine.
    pub fn spend_coroutine(&self) -> Result<(), &'static str> {
        self.spend(STEP.into())
    }

    /// Whether the host may hold so many bytes for the script.
    pub fn hold(&self, bytes: usize) -> Result<(), &'static str> {
        if bytes > MAX_TEXT {
            self.lack_memory();
        }
        if self.is_spent() { Err(self.why()) } else { Ok(()) }
    }

    /// What is left.
    pub fn left(&self) -> u64 {
        self.0.instructions.get()
    }

    /// Ends the script: it has got no memory, and would try again for ever.
    pub fn lack_memory(&self) {
        self.0.lacks_memory.set(true);
        self.0.instructions.set(0);
    }

    /// Whether it has ended for that.
    pub fn lacks_memory(&self) -> bool {
        self.0.lacks_memory.get()
    }

    /// Whether nothing is left.
    pub fn is_spent(&self) -> bool {
        self.left() == 0
    }

    /// Why nothing is left.
    pub fn why(&self) -> &'static str {
        if self.0.lacks_memory.get() { NO_MEMORY } else { SPENT }
    }
}

impl Meter for Budget {
    fn spend(&self, steps: u64) -> Result<(), &'static str> {
        Budget::spend(self, steps)
    }

    fn spend_bytes(&self, bytes: usize) {
        Budget::spend_bytes(self, bytes);
    }

    fn hold(&self, bytes: usize) -> Result<(), &'static str> {
        Budget::hold(self, bytes)
    }

    fn lack_memory(&self) {
        Budget::lack_memory(self);
    }
}
