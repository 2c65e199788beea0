//! Newest wins: a write carries the time at which the application made it, and a script refuses it if the key's last write
//! was made later. `docs/internals/near-cache.md` defines the record and the script, which the near cache for Node shares.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::{hash_tag, slot_of};

use crate::error::Error;
use crate::memory::content::Content;
use crate::net::cluster::Kind;
use crate::net::connection::Answer;
use crate::read::fetching::Fetching;
use crate::write::fence::FencedWrite;
use crate::write::recovery::Attempt;

const SCRIPT: &[u8] = include_bytes!("newest.lua");

/// The name of a key's record; none: no name that begins with the key is sure to be in its slot.
pub fn record_of(key: &[u8]) -> Option<Vec<u8>> {
    if hash_tag(key).len() < key.len() {
        return Some([key, b":newest"].concat());
    }
    let is_plain = !key.is_empty() && !key.iter().any(|byte| b"{}".contains(byte));
    is_plain.then(|| [key, b":newest{", key, b"}"].concat())
}

/// The cluster's clock, as an offset in µs from the cache's own.
#[derive(Debug, Default)]
struct Clock(Option<i64>);

impl Clock {
    /// The cluster said `ms` at some time between `sent` and `received`.
    fn hear(&mut self, ms: i64, sent: Duration, received: Duration) {
        // It has left out the fraction. Rounding up lets a write win over one that was acknowledged before it began.
        let said = ms.saturating_add(1).saturating_mul(1000);
        let (least, most) = (said.saturating_sub(micros(received)), said.saturating_sub(micros(sent)));
        self.0 = Some(self.0.unwrap_or(most).max(least).min(most));
    }

    /// The cluster's time in ms at this time of the cache's; none: it has never been heard.
    fn at(&self, time: Duration) -> Option<i64> {
        Some(self.0?.saturating_add(micros(time)).max(0) / 1000)
    }
}

fn micros(time: Duration) -> i64 {
    time.as_micros().try_into().unwrap_or(i64::MAX)
}

/// What a write may replace although it has no record.
#[derive(Clone, Copy, Debug)]
pub enum Over<'a> {
    /// Whatever is there: this is the first attempt.
    Anything,
    /// This version, which the invalidation log shows to be older than the write.
    Version(&'a [u8]),
    /// Nothing.
    Nothing,
}

/// One write.
#[derive(Clone, Copy, Debug)]
pub struct Timed<'a> {
    pub key: &'a Bytes,
    /// None: the key is to go.
    pub content: Option<&'a Content>,
    pub lifetime: Duration,
    /// From [`Newest::tick`].
    pub made: Duration,
    pub over: Over<'a>,
}

/// One cache as a writer.
#[derive(Debug)]
pub struct Newest {
    writer: String,
    clock: Mutex<Clock>,
    /// The last tick, in µs.
    last: AtomicU64,
}

impl Newest {
    pub fn new(writer: String) -> Self {
        Self { writer, clock: Mutex::default(), last: AtomicU64::new(0) }
    }

    /// The time of a write that is made `now`. No two have the same, so it is the write's number too.
    pub fn tick(&self, now: Duration) -> Duration {
        let next = |last: u64| (last + 1).max(micros(now) as u64);
        let last = self.last.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
        Duration::from_micros(next(last.unwrap_or_else(|last| last)))
    }

    /// Reads the clock of a key's shard.
    pub async fn listen(&self, fetching: &Fetching, key: &Bytes) -> Result<(), Error> {
        self.run(fetching, key, &[]).await.map(drop)
    }

    /// Sends a write, and makes the cache read its outcome from now on.
    pub async fn write(&self, fetching: &Fetching, write: Timed<'_>) -> Result<Attempt, Error> {
        let time = || self.clock.lock().at(write.made);
        if time().is_none() {
            self.listen(fetching, write.key).await?;
        }
        let claimed = time();
        let attempt = self.attempt(fetching, write, claimed.unwrap_or(0)).await?;
        // It may have lost only because this cache's idea of the clock was behind.
        match attempt == Attempt::Overtaken && time() > claimed {
            true => self.attempt(fetching, write, time().unwrap_or(0)).await,
            false => Ok(attempt),
        }
    }

    async fn attempt(&self, fetching: &Fetching, write: Timed<'_>, time: i64) -> Result<Attempt, Error> {
        let Timed { key, content, lifetime, made, over } = write;
        let ttl = content.map_or(0, |_| i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX).max(1));
        let version = match over {
            Over::Anything => b"any",
            Over::Version(version) => version,
            Over::Nothing => b"none".as_slice(),
        };
        let [time, number, ttl_text] =
            [time, micros(made), ttl].map(|number| number.to_string().into_bytes());
        let value = content.map_or(&[][..], |content| content.bytes());
        let arguments = [&time, self.writer.as_bytes(), &number, version, &ttl_text, value];
        let asked = tokio::time::Instant::now();
        let (is_written, mut answer) = self.run(fetching, key, &arguments).await?;
        // Only a value is kept: a deferred removal may have taken the place, and the number, of a value that has arrived.
        let is_kept = is_written && content.is_some();
        // The stamp has the shorter life of key and record. With none left, it only keeps older replies out.
        answer.stamp = answer.stamp.map(|(position, _)| (position, if is_kept { ttl } else { 0 }));
        fetching.wrote(key, content.cloned(), (&answer, asked));
        Ok(if is_written { Attempt::Written } else { Attempt::Overtaken })
    }

    /// Runs the script and hears the clock. Whether it has written.
    async fn run(
        &self,
        fetching: &Fetching,
        key: &Bytes,
        arguments: &[&[u8]],
    ) -> Result<(bool, Answer), Error> {
        let record = record_of(key).ok_or_else(|| Error::Refused("the key can have no record".into()))?;
        let (answer, asked) = if arguments.is_empty() {
            let words: [&[u8]; 5] = [b"EVAL", SCRIPT, b"2", key, &record];
            let outcome = fetching.cluster.request(slot_of(key), Kind::Read, &words).await;
            fetching.noted(fetching.shard_of(key), outcome)?
        } else {
            FencedWrite::new(fetching, key).evaluate(SCRIPT, &record, arguments).await?
        };
        if let Frame::Array(reply) = &answer.frame
            && let [outcome, Frame::Integer(now)] = reply.as_slice()
        {
            self.clock.lock().hear(*now, asked.saturating_duration_since(fetching.origin), fetching.now());
            return Ok((outcome.as_bytes() == Some(b"written"), answer));
        }
        Err(Error::Refused(format!("the script was answered with {}", answer.frame)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_record_is_in_its_keys_slot_and_under_its_prefix() {
        for (key, name) in [("a:1", "a:1:newest{a:1}"), ("{a}:1", "{a}:1:newest"), ("x}{a}", "x}{a}:newest")]
        {
            assert_eq!(record_of(key.as_bytes()).as_deref(), Some(name.as_bytes()));
            assert_eq!(slot_of(key.as_bytes()), slot_of(name.as_bytes()));
        }
        for key in ["", "a{", "a}", "a{}b", "{}{a}"] {
            assert_eq!(record_of(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn the_clock_follows_quick_replies_and_jumps_but_no_slow_reply() {
        let mut clock = Clock::default();
        assert_eq!(clock.at(ms(0)), None);
        clock.hear(50_000, ms(100), ms(400));
        assert_eq!(clock.at(ms(1000)), Some(50_901), "the latest that it can be");
        clock.hear(50_700, ms(1000), ms(1001));
        assert_eq!(clock.at(ms(1000)), Some(50_701));
        clock.hear(55_000, ms(2000), ms(6000));
        assert_eq!(clock.at(ms(1000)), Some(50_701), "that reply fits");
        clock.hear(90_000, ms(7000), ms(7002));
        assert_eq!(clock.at(ms(7002)), Some(90_001), "the cluster's clock has jumped");
    }

    #[test]
    fn no_two_writes_have_the_same_time() {
        let newest = Newest::new("a".into());
        let ticks = [5, 5, 4, 9].map(|now| newest.tick(ms(now)).as_micros());
        assert_eq!(ticks, [5000, 5001, 5002, 9000]);
    }
}
