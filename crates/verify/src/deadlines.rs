//! Keys with a time to live: there until their deadline, and gone soon after it, whatever happens to the nodes.
//!
//! The deadline is counted from a moment between the request and the reply, so a read is judged only if it lies on one
//! side of it for certain.

use std::time::{Duration, SystemTime};

use rand::RngExt;
use slotcast_wire::frame::Frame;

use crate::client::{Called, Client, Outcome};
use crate::clock;
use crate::connection::request;
use crate::records::Records;
use crate::workload::Stop;

/// How long keys live, in milliseconds.
const LIVES: std::ops::Range<u64> = 300..4_000;
/// Between two reads of a key, at most.
const PACE: Duration = Duration::from_millis(120);
/// A node's clock has milliseconds, and may be so much beside the campaign's.
const EARLY: Duration = Duration::from_millis(20);
/// Reads happen no later than the oldest entry under way was stamped, and under two faults at once it may be under way
/// until its write is given up as uncertain.
const LATE: Duration = Duration::from_millis(5_000);
/// So often a deadline is given as a time of day, which shows a shard whose time is wrong though it runs at the right pace.
const ABSOLUTE: f64 = 0.3;
/// Keys that live long, so that each shard has some whenever a clock jumps,
const LASTING_KEYS: usize = 32;
/// and how long: less than any jump.
const LASTING: Duration = Duration::from_secs(600);

/// How far from its deadline a key may expire.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    early: Duration,
    late: Duration,
}

impl Tolerance {
    /// Under any fault, a wrong clock too.
    pub const USUAL: Tolerance = Tolerance { early: EARLY, late: LATE };

    /// Where keys with a deadline may be evicted, at any time before it.
    pub fn with_eviction(self) -> Tolerance {
        Tolerance { early: Duration::MAX, ..self }
    }
}

/// A key that was written: between which moments (nanoseconds), and for how long.
struct Written {
    invoked: u64,
    returned: u64,
    lives: Duration,
}

/// Writes one key after the other and reads it until it must be gone.
pub async fn watch(mut client: Client, tolerance: Tolerance, records: Records, stop: Stop) {
    client.refresh().await;
    while !stop.get() {
        let lives = Duration::from_millis(client.rng.random_range(LIVES));
        let Some((key, written)) = write(&mut client, lives, &records).await else { continue };
        let over = written.returned + (lives + tolerance.late + PACE).as_nanos() as u64;
        while clock::now() < over && !stop.get() {
            if !is_timely(&mut client, &key, &written, tolerance, &records).await {
                break;
            }
        }
    }
}

/// Keeps some keys that live long, and reads them in turn.
pub async fn watch_lasting(mut client: Client, tolerance: Tolerance, records: Records, stop: Stop) {
    client.refresh().await;
    let mut keys = std::collections::VecDeque::new();
    while !stop.get() {
        if keys.len() < LASTING_KEYS {
            keys.extend(write(&mut client, LASTING, &records).await);
        }
        let Some((key, written)) = keys.pop_front() else { continue };
        let over = written.returned + (LASTING + tolerance.late).as_nanos() as u64;
        let is_last_read = clock::now() > over;
        if is_timely(&mut client, &key, &written, tolerance, &records).await && !is_last_read {
            keys.push_back((key, written));
        }
    }
}

/// A new key, if its write was acknowledged.
async fn write(client: &mut Client, lives: Duration, records: &Records) -> Option<(String, Written)> {
    let (value, begun) = (records.value(), clock::now());
    let key = format!("timed:{value}");
    let is_absolute = client.rng.random_bool(ABSOLUTE);
    let (option, time) = match is_absolute {
        true => ("PXAT", SystemTime::UNIX_EPOCH.elapsed().ok()? + lives),
        false => ("PX", lives),
    };
    let set = request(&["SET", &key, &value.to_string(), option, &time.as_millis().to_string()]);
    let called = client.call(&key, &[set]).await;
    records.count(&called.outcome);
    let invoked = if is_absolute { begun } else { called.invoked };
    let written = Written { invoked, returned: called.returned, lives };
    matches!(called.outcome, Outcome::Answer(_)).then_some((key, written))
}

/// Reads a key after a pause, and notes what is wrong.
async fn is_timely(
    client: &mut Client,
    key: &str,
    written: &Written,
    tolerance: Tolerance,
    records: &Records,
) -> bool {
    client.think(PACE).await;
    let called = client.call(key, &[request(&["GET", key])]).await;
    records.count(&called.outcome);
    let Some(why) = untimely(written, &called, tolerance) else { return true };
    let at = written.invoked as f64 / 1e9;
    records.blame(format!("{key}, written at {at:.1} s to live {:?}, {why}", written.lives));
    false
}

/// What is wrong with a read of a key that nobody else writes.
fn untimely(written: &Written, read: &Called, tolerance: Tolerance) -> Option<String> {
    let Outcome::Answer(replies) = &read.outcome else { return None };
    let gone = matches!(replies.last()?, Frame::Null);
    let (earliest, latest) = (written.lives.saturating_sub(tolerance.early), written.lives + tolerance.late);
    let at_most = Duration::from_nanos(read.returned.saturating_sub(written.invoked));
    let at_least = Duration::from_nanos(read.invoked.saturating_sub(written.returned));
    if gone && at_most < earliest {
        return Some(format!("was gone after {at_most:?}"));
    }
    (!gone && at_least > latest).then(|| format!("was still there after {at_least:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_untimely_only_for_certain() {
        let ms = |ms: u64| ms * 1_000_000;
        let written = Written { invoked: ms(100), returned: ms(200), lives: Duration::from_millis(1_000) };
        let wrong = |there: bool, invoked: u64, returned: u64| {
            let reply = if there { Frame::Integer(1) } else { Frame::Null };
            let read = Called {
                invoked: ms(invoked),
                returned: ms(returned),
                outcome: Outcome::Answer(vec![reply]),
            };
            untimely(&written, &read, Tolerance::USUAL).is_some()
        };
        assert!(wrong(false, 300, 1_000));
        assert!(!wrong(false, 300, 1_100));
        assert!(!wrong(true, 300, 1_000));
        assert!(!wrong(true, 6_200, 6_300));
        assert!(wrong(true, 6_201, 6_300));
    }
}
