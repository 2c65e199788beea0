//! Fences a write that has left the process: it names the version that its key had during the call, so it cannot land over a
//! later write. A conflict is tried again only while the caller waits.
//!
//! `docs/internals/near-cache.md` has the rules. The near cache for Node shares them, and the script.

use std::time::Duration;

use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::Error;
use crate::net::cluster::{Kind, Outcome};
use crate::read::fetching::Fetching;

const FENCE: &[u8] = include_bytes!("fence.lua");
/// Runs the command in ARGV on the key.
const COMMAND: &[u8] = b"return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";
const ALLOW_OOM: &[u8] = b"#!lua flags=allow-oom\n";

/// After so many conflicts the key is contended, and a write also passes until a deadline: otherwise it might never win.
const MAX_CONFLICTS: u32 = 3;
/// The deadline is two round trips and this much after the last conflict.
const GRACE: Duration = Duration::from_millis(50);

/// The requests of one write.
#[derive(Clone, Copy, Debug)]
pub struct FencedWrite<'a> {
    pub fetching: &'a Fetching,
    pub key: &'a [u8],
    /// No request begins later.
    pub until: Instant,
}

impl<'a> FencedWrite<'a> {
    pub fn new(fetching: &'a Fetching, key: &'a [u8]) -> Self {
        Self { fetching, key, until: Instant::now() + fetching.timeout }
    }

    /// Answers like SET.
    pub async fn set(self, value: &[u8], ttl: Option<Duration>) -> Outcome {
        let ttl = ttl.map(|ttl| ttl.as_millis().max(1).to_string());
        match &ttl {
            Some(ttl) => self.replace(b"SET", &[value, b"PX", ttl.as_bytes()]).await,
            None => self.replace(b"SET", &[value]).await,
        }
    }

    /// Answers 1 if the key was there.
    pub async fn del(self) -> Outcome {
        self.replace(b"DEL", &[]).await
    }

    /// Runs a script that writes the key, and one more.
    pub async fn evaluate(self, script: &[u8], other_key: &[u8], arguments: &[&[u8]]) -> Outcome {
        let script = [FENCE, script].concat();
        let words = [&[b"EVAL", &script[..], b"2", self.key, other_key][..], arguments].concat();
        self.scripted(&words, self.version().await?, 0).await
    }

    /// Writes by a conditional command, a contended key by a script, and without a fence if the user may not run these.
    async fn replace(self, command: &[u8], arguments: &[&[u8]]) -> Outcome {
        let (plain, is_removal) = ([&[command, self.key][..], arguments].concat(), command == b"DEL");
        let (mut version, mut conflicts) = (self.version().await?, 0);
        while !version.is_empty() && conflicts < MAX_CONFLICTS - 1 {
            let words: &[&[u8]] = match is_removal {
                // For an absent key DELEX answers 0 whether or not it passes. This is a removal too, and tells.
                true if is_absent(&version) => &[b"SET", self.key, b"", b"PXAT", b"1"],
                true => &[b"DELEX", self.key],
                false => &plain,
            };
            match self.send(&[words, &[b"IFVERSION", &version[..]]].concat()).await {
                Ok((answer, _)) if matches!(answer.frame, Frame::Null | Frame::Integer(0)) => conflicts += 1,
                // DEL needs neither free memory nor the right to these commands.
                Err(Error::Refused(_)) if is_removal => break,
                outcome => return outcome,
            }
            version = self.version().await?;
        }
        if !version.is_empty() {
            let script = [if is_removal { ALLOW_OOM } else { b"" }, FENCE, COMMAND].concat();
            let words = [&[b"EVAL", &script[..], b"1", self.key, command][..], arguments].concat();
            match self.scripted(&words, version, conflicts).await {
                Err(Error::Refused(why)) if why.starts_with("NOPERM") => {}
                outcome => return outcome,
            }
        }
        self.send(&plain).await
    }

    async fn scripted(self, words: &[&[u8]], mut version: Vec<u8>, mut conflicts: u32) -> Outcome {
        let (mut deadline, mut over_at) = (0.to_string(), None);
        loop {
            let outcome = self.send(&[words, &[&version[..], deadline.as_bytes()]].concat()).await;
            // The caller is told of a failure only when the request can no longer pass.
            if let (Err(Error::Uncertain(_)), Some(over_at)) = (&outcome, over_at) {
                sleep_until(over_at).await;
            }
            let (answer, asked) = outcome?;
            let Some((present, now)) = conflict(&answer.frame) else { return Ok((answer, asked)) };
            version = present.to_vec();
            conflicts += 1;
            if conflicts >= MAX_CONFLICTS {
                let grace = 2 * asked.elapsed() + GRACE;
                deadline = now.saturating_add(grace.as_millis() as i64).to_string();
                over_at = Some(Instant::now() + grace);
            }
        }
    }

    /// Empty if the user may not ask.
    async fn version(self) -> Result<Vec<u8>, Error> {
        let Self { fetching, key, until } = self;
        let words = [b"VERSION", key];
        let outcome = timeout_at(until, fetching.cluster.request(slot_of(key), Kind::Read, &words)).await;
        match fetching.noted(fetching.shard_of(key), outcome.unwrap_or_else(|_| Err(too_late()))) {
            Ok((answer, _)) => Ok(answer.frame.as_bytes().unwrap_or_default().to_vec()),
            Err(Error::Refused(_)) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn send(self, words: &[&[u8]]) -> Outcome {
        let Self { fetching, key, until } = self;
        if Instant::now() >= until {
            return Err(too_late());
        }
        let outcome = fetching.cluster.request(slot_of(key), Kind::Write, words).await;
        fetching.noted(fetching.shard_of(key), outcome)
    }
}

/// Of a write that has not been sent within its time.
pub fn too_late() -> Error {
    Error::Unserved("no reply in time".into())
}

fn is_absent(version: &[u8]) -> bool {
    version.split(|byte| *byte == b'-').any(|part| part == b"absent")
}

/// The key's version and the cluster's time in ms, if the fence has stopped a script.
fn conflict(reply: &Frame) -> Option<(&[u8], i64)> {
    let Frame::Array(reply) = reply else { return None };
    let [word, version, Frame::Integer(now)] = reply.as_slice() else { return None };
    (word.as_bytes()? == b"fenced").then_some((version.as_bytes()?, *now))
}
