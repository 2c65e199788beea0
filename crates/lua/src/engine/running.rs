//! The state of the script that runs on this thread, and when it has to end.

use std::cell::{Cell, RefCell, UnsafeCell};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use slotcast_wire::args::Args;
use slotcast_wire::reply::Proto;

use crate::engine::json::settings::Settings;
use crate::meter::{MAX_TEXT, Meter, NO_MEMORY};

/// Instructions between two looks at the clock. A script that takes fewer never reads it.
pub const STEP: u64 = 1000;
/// Bytes that are copied or scanned in the time of an instruction.
const BYTES_A_STEP: usize = 8;

/// Answers `redis.call`; false: the script is to stop.
pub type Answer<'a> = dyn FnMut(Args<'_>, Proto, &mut Vec<u8>) -> bool + 'a;

/// Why a script ends, whatever it catches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its time or its steps are over, it was killed, or an answer said so.
    Stopped,
    /// Lua 5.1 doesn't collect garbage when an allocation fails, so a script that tried again could do so for ever.
    NoMemory,
}

/// An error that a script didn't catch.
#[derive(Default)]
pub struct Failure {
    /// With its code: `ERR …`.
    pub text: String,
    /// `@user_script:1`.
    pub place: Option<String>,
}

/// All that belongs to one run of a script; so nothing of it reaches the next.
pub struct Running<'a> {
    /// Steps until the next look; none once the script has ended.
    steps: Cell<u64>,
    /// Looks that it may still take.
    looks: Cell<u64>,
    until: Option<Instant>,
    is_killed: Option<&'a AtomicBool>,
    end: Cell<Option<End>>,
    answer: RefCell<&'a mut Answer<'a>>,
    buffer: UnsafeCell<Vec<u8>>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    /// What `os.clock` says, in microseconds.
    pub clock: &'a dyn Fn() -> u64,
    /// What `redis.setresp` has chosen.
    pub proto: Cell<Proto>,
    /// What `cjson` was told.
    pub json: Cell<Settings>,
    /// A library's text runs, not one of its functions.
    pub is_loading: Cell<bool>,
    /// What the error handler has found.
    pub failure: Cell<Option<Failure>>,
}

thread_local! {
    static RUNNING: Cell<*const Running<'static>> = const { Cell::new(ptr::null()) };
}

/// The script that runs.
///
/// # Safety
/// Only within [`Running::lend`], which the reference must not outlive.
pub unsafe fn running<'a>() -> &'a Running<'a> {
    // SAFETY: `lend` has set it from a reference.
    unsafe { &*RUNNING.get().cast() }
}

impl<'a> Running<'a> {
    /// A script that nothing stops but an answer.
    pub fn new(answer: &'a mut Answer<'a>, seed: u64, clock: &'a dyn Fn() -> u64) -> Running<'a> {
        Running {
            steps: Cell::new(STEP),
            looks: Cell::new(u64::MAX),
            until: None,
            is_killed: None,
            end: Cell::new(None),
            answer: RefCell::new(answer),
            buffer: UnsafeCell::default(),
            random: Cell::new(seed),
            clock,
            proto: Cell::new(Proto::Resp2),
            json: Cell::default(),
            is_loading: Cell::new(false),
            failure: Cell::new(None),
        }
    }

    /// Stops it at a moment, or once a flag is set.
    pub fn until(self, until: Option<Instant>, is_killed: Option<&'a AtomicBool>) -> Running<'a> {
        Running { until, is_killed, ..self }
    }

    /// Stops it after about so many steps, which is the same point on every machine.
    pub fn within(self, steps: u64) -> Running<'a> {
        Running { looks: Cell::new(steps / STEP), ..self }
    }

    /// Makes this the script that runs, while `run` does.
    pub fn lend<R>(&self, run: impl FnOnce() -> R) -> R {
        let before = RUNNING.replace(ptr::from_ref(self).cast());
        let done = run();
        RUNNING.set(before);
        done
    }

    /// Why the script has to end, if it has to.
    pub fn end(&self) -> Option<End> {
        self.end.get()
    }

    /// Ends the script. The first reason stays.
    pub fn end_for(&self, end: End) {
        self.end.set(self.end.get().or(Some(end)));
        self.steps.set(0);
    }

    /// Counts work; whether the script may go on.
    #[inline]
    pub fn spend(&self, steps: u64) -> bool {
        let left = self.steps.get();
        if steps >= left {
            return self.look(steps);
        }
        self.steps.set(left - steps);
        true
    }

    #[cold]
    fn look(&self, steps: u64) -> bool {
        self.steps.set(STEP);
        self.looks.set(self.looks.get().saturating_sub((steps / STEP).max(1)));
        let is_over = self.end().is_some()
            || self.looks.get() == 0
            || self.is_killed.is_some_and(|is_killed| is_killed.load(Ordering::Relaxed))
            || self.until.is_some_and(|until| Instant::now() >= until);
        if is_over {
            self.end_for(End::Stopped);
        }
        !is_over
    }

    /// Has a request answered; the script may have to end afterwards.
    pub fn ask(&self, request: Args<'_>, out: &mut Vec<u8>) {
        out.clear();
        if !(self.answer.borrow_mut())(request, self.proto.get(), out) {
            self.end_for(End::Stopped);
        }
    }

    /// An empty buffer that a Lua error doesn't leak.
    ///
    /// # Safety
    /// No Lua code runs while it is in use, and it is not asked for again.
    #[expect(clippy::mut_from_ref, reason = "a guard would not be dropped by a Lua error")]
    pub unsafe fn buffer(&self) -> &mut Vec<u8> {
        // SAFETY: the caller is the only one to use it.
        let buffer = unsafe { &mut *self.buffer.get() };
        buffer.clear();
        buffer
    }
}

/// The steps that so many bytes count as.
pub fn steps_of(bytes: usize) -> u64 {
    (bytes / BYTES_A_STEP) as u64
}

/// The meter of whichever script runs. Only functions that Lua calls have one.
#[derive(Clone)]
pub(super) struct Current;

impl Meter for Current {
    #[inline]
    fn spend(&self, steps: u64) -> Result<(), &'static str> {
        // SAFETY: see the module.
        if unsafe { running() }.spend(steps) { Ok(()) } else { Err("the script has ended") }
    }

    fn spend_bytes(&self, bytes: usize) {
        // The caller's next look finds that the script has ended.
        let _ = self.spend(steps_of(bytes));
    }

    fn hold(&self, bytes: usize) -> Result<(), &'static str> {
        if bytes <= MAX_TEXT {
            return Ok(());
        }
        self.lack_memory();
        Err(NO_MEMORY)
    }

    fn lack_memory(&self) {
        // SAFETY: see the module.
        unsafe { running() }.end_for(End::NoMemory);
    }
}
