//! Keys whose deadlines pass while a script has their slots.
//!
//! Time stands still for a script, so it may renew such a key, and a read that had found the key expired would see it come back.
//! So that read waits for the script. A follower does not know its leader's scripts: it is told with the read index.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::fields::{put_list, read_list};
use slotcast_shard::script::renewal::lapses_between;
use slotcast_shard::unit::Resolved;

use crate::server::Server;

/// The scripts that run on a shard's leader, as far as reads have to know them.
pub struct Spared {
    /// When the oldest began, by the shard's clock. What had expired by then is gone for all of them.
    since: Millis,
    /// Their slots, as in [`Reserved::words`](slotcast_keyspace::reserved::Reserved::words).
    words: Vec<(u8, u64)>,
    /// What a read is told instead of waiting, once the oldest has run for `busy-reply-threshold`.
    pub busy: Option<CommandError>,
}

impl Spared {
    /// Of a shard that this node leads; `None`: no script has any of its slots.
    pub fn of(server: &Server, shard: &Shard) -> Option<Spared> {
        let keyspace = Some(&*shard.keyspace).filter(|keyspace| keyspace.reserved.is_any())?;
        let oldest = server.scripts.find(|running| running.has_any(keyspace))?;
        let threshold = server.context.config.live().busy_reply_threshold.as_millis() as u64;
        let overdue_since = server.context.clock.now().saturating_sub(threshold);
        Some(Spared {
            since: shard.stamp.clock.at(oldest.since).millis(),
            words: keyspace.reserved.words().collect(),
            busy: server.scripts.busy(overdue_since, |running| running.has_any(keyspace)),
        })
    }

    /// Whether a read at `now` would find a key or a hash field expired that a script may still renew.
    pub fn concerns(&self, shard: &Shard, request: Resolved<'_>, now: Millis) -> bool {
        let has = |slot: u16| {
            self.words.iter().any(|(at, word)| u16::from(*at) == slot / 64 && word >> (slot % 64) & 1 == 1)
        };
        lapses_between(shard, request, (self.since, now), has)
    }

    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_short(out, self.since);
        put_list(out, &self.words, |out, (at, word)| out.extend([*at].into_iter().chain(word.to_le_bytes())));
        put_list(out, self.busy.as_slice(), |out, busy| put_short_bytes(out, busy.0.as_bytes()));
    }

    /// Takes one.
    pub fn read(from: &mut &[u8]) -> Result<Spared, Malformed> {
        let error = |from: &mut &[u8]| {
            Ok(CommandError(String::from_utf8_lossy(read_short_bytes(from)?).into_owned().into()))
        };
        Ok(Spared {
            since: read_short(from)?,
            words: read_list(from, |from| {
                Ok((u8::from_le_bytes(take(from)?), u64::from_le_bytes(take(from)?)))
            })?,
            busy: read_list(from, error)?.pop(),
        })
    }
}
