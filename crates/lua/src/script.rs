//! Running a script once, for as long as its caller lets it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::interpreter::{self, Program};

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
    /// By its [`Patience`], or by an answer.
    Stopped,
}

/// Runs a program on this thread's interpreter and writes its result.
pub fn run(
    program: Program<'_>,
    &Call { keys, arguments, seed, now, limit, .. }: &Call<'_>,
    answer: &mut Answer<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), Ended> {
    let call = interpreter::Call { keys, arguments, seed, now, limit, has_copies: false };
    let mut is_stopped = false;
    let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
        is_stopped = answer(request, proto, out).is_err();
        Ok(if is_stopped { u64::MAX } else { 0 })
    };
    let ended = interpreter::run(program, &call, answer, reply);
    ended.map_err(|error| if is_stopped { Ended::Stopped } else { Ended::Error(error) })
}
