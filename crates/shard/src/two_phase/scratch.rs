//! Commands over several slots: their coordinator fetches the values, executes the commands on a keyspace of its own, and has the
//! changed keys stored.
//!
//! ```text
//! fetched = time | is too large u8 | (0 | 1 | deadline | payload)*      for each wanted key; a deadline of 0 is none
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};
use slotcast_base::time::Millis;
use slotcast_command::execute::execute;
use slotcast_command::reply_limit::share_limit;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::{Change, Effect, Everybody};
use slotcast_keyspace::event::Occurrence;
use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::rdb::payload;
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_keyspace::shift::{shift_record, shift_time, shift_value};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;

use crate::forwarding::fields::{read_flag, read_list};
use crate::unit::{Resolved, seed_of};

/// Bytes of memory that the fetched values take at most, and of the requests that store the results.
pub const MAX_BYTES: usize = 32 << 20;
/// Shards whose clocks may differ by no more milliseconds have one clock, and a key keeps its deadline between them. Otherwise it keeps its time to live.
const SAME_CLOCK: i64 = 100;
/// Scratch keyspaces that a node keeps. Each takes a megabyte, and longer to make than a transaction takes.
const KEPT: usize = 2;
/// One is dropped after so many keys, because its slots' tables do not shrink.
const KEYS_PER_KEYSPACE: usize = 1 << 14;

/// Why nothing was computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// See [`MAX_BYTES`].
    TooLarge,
    /// A shard's reply, or a value in it, cannot be read.
    Unreadable,
}

impl From<Malformed> for Failure {
    fn from(_: Malformed) -> Self {
        Failure::Unreadable
    }
}

/// Writes the reply to a hold: the values of locked keys.
pub(crate) fn put_values(locked: &Locked<'_>, wanted: &[&[u8]], out: &mut Vec<u8>) {
    let records = Vec::from_iter(wanted.iter().map(|key| locked.find(key)));
    let is_too_large = records.iter().flatten().map(|record| record.memory()).sum::<usize>() > MAX_BYTES;
    put_short(out, locked.now());
    out.push(is_too_large.into());
    if is_too_large {
        return;
    }
    put_short(out, records.len() as u64);
    for record in records {
        out.push(record.is_some().into());
        if let Some(record) = record {
            put_short(out, record.expires_at().unwrap_or(0));
            put_short_bytes(out, &payload::dump(record.value()));
        }
    }
}

/// What one shard has answered to its hold.
pub struct Fetched<'a> {
    /// The keys that were wanted.
    pub keys: &'a [Box<[u8]>],
    /// The reply.
    pub values: &'a [u8],
    /// When it was asked and when it answered, by the coordinator's clock.
    pub between: Range<Millis>,
}

/// What is left to do in one shard.
#[derive(Debug, Default)]
pub struct Results {
    /// As [`Part::results`](crate::two_phase::step::Part::results).
    pub requests: Vec<OwnedArgs>,
    /// What has happened to its keys, each with the number of the request that has caused it.
    pub events: Vec<(usize, Occurrence)>,
}

/// What the requests have come to.
#[derive(Debug, Default)]
pub struct Computed {
    /// Their replies.
    pub bytes: Vec<u8>,
    /// Where each ends.
    pub ends: Vec<usize>,
    /// In the order of the shards that were fetched from.
    pub results: Vec<Results>,
    /// Of the requests that only read.
    pub lookups: Lookups,
}

/// A node's scratch keyspaces, each with the number of keys that it has had.
#[derive(Default)]
pub struct Scratch(Mutex<Vec<(Keyspace, usize)>>);

impl Scratch {
    /// Executes requests as one on fetched values, which include those of all their keys.
    pub fn compute(
        &self,
        fetched: &[Fetched<'_>],
        requests: &[Resolved<'_>],
        (proto, rules, seed): (Proto, u16, u64),
    ) -> Result<Computed, Failure> {
        let kept = self.0.lock().pop();
        let (keyspace, used) = kept.unwrap_or_default();
        let keys = || fetched.iter().flat_map(|shard| shard.keys);
        let slots = BTreeSet::from_iter(keys().map(|key| slot_of(key)));
        let mut locked =
            Locked::new(&keyspace, &Needs::Slots(slots.into_iter().collect()), 0, seed, &Everybody);
        locked.execution = Execution::Alone;
        locked.rules = rules;
        let computed = compute(&mut locked, fetched, requests, proto)?;
        for key in keys() {
            locked.remove(key);
        }
        drop(locked);
        let used = used + keys().count();
        let mut kept = self.0.lock();
        if kept.len() < KEPT && used < KEYS_PER_KEYSPACE {
            kept.push((keyspace, used));
        }
        Ok(computed)
    }
}

fn compute(
    locked: &mut Locked<'_>,
    fetched: &[Fetched<'_>],
    requests: &[Resolved<'_>],
    proto: Proto,
) -> Result<Computed, Failure> {
    let (now, leads) = clocks_of(fetched).ok_or(Failure::Unreadable)?;
    locked.set_now(now);
    let mut room = MAX_BYTES;
    for (shard, lead) in fetched.iter().zip(&leads).filter(|(shard, _)| !shard.keys.is_empty()) {
        load(locked, shard, -lead, &mut room)?;
    }

    let loaded = locked.effects().len();
    let seed = locked.seed();
    let mut computed = Computed::default();
    let mut reply = Reply::new(&mut computed.bytes, proto);
    let mut events = Vec::new();
    locked.events.note(true);
    for (nth, (command, args)) in requests.iter().enumerate() {
        locked.reseed(seed_of(seed, nth));
        let mark = reply.mark();
        let before = locked.lookups();
        execute(command, locked, *args, &mut reply);
        if !command.is_write() {
            computed.lookups.hits += locked.lookups().hits - before.hits;
            computed.lookups.misses += locked.lookups().misses - before.misses;
        }
        share_limit(&mut reply, (0, mark), command.is_write());
        computed.ends.push(reply.mark());
        events.extend(locked.events.take().into_iter().map(|occurrence| (nth, occurrence)));
    }

    let homes =
        fetched.iter().enumerate().flat_map(|(nth, shard)| shard.keys.iter().map(move |key| (&**key, nth)));
    let homes = BTreeMap::from_iter(homes);
    let home_of = |key: &[u8]| homes.get(key).copied().ok_or(Failure::Unreadable);
    computed.results.resize_with(fetched.len(), Results::default);
    for (nth, occurrence) in events {
        computed.results[home_of(&occurrence.key)?].events.push((nth, occurrence));
    }
    let changed = BTreeSet::from_iter(locked.effects()[loaded..].iter().filter_map(|effect| match effect {
        Effect::Key { key, .. } => Some(key.clone()),
        Effect::Flushed => None,
    }));
    let mut room = MAX_BYTES;
    for key in changed {
        let home = home_of(&key)?;
        let request = stored(&key, locked.take(&key, Change::Removed), leads[home]);
        room = room.checked_sub(request.encoded().len()).ok_or(Failure::TooLarge)?;
        computed.results[home].requests.push(request);
    }
    Ok(computed)
}

/// The time of the shard that has answered first, and by how much each shard's clock leads that one's. At a later time a watched key
/// could have expired since its check.
fn clocks_of(fetched: &[Fetched<'_>]) -> Option<(Millis, Vec<i64>)> {
    // A shard from which no key was wanted has answered nothing.
    let time_of = |shard: &Fetched<'_>| read_short(&mut &*shard.values).ok();
    let (now, first) = fetched
        .iter()
        .filter_map(|shard| Some((time_of(shard)?, shard)))
        .min_by_key(|(_, shard)| shard.between.end)?;
    let lead = |shard: &Fetched<'_>| {
        let Some(time) = time_of(shard) else { return 0 };
        // Each time was taken at some moment between the question and the answer.
        let lead_if = |own: Millis, firsts: Millis| {
            (time.wrapping_sub(own) as i64).wrapping_sub(now.wrapping_sub(firsts) as i64)
        };
        let least = lead_if(shard.between.end, first.between.start);
        let most = lead_if(shard.between.start, first.between.end);
        if least > SAME_CLOCK || most < -SAME_CLOCK {
            lead_if(shard.between.end, first.between.end)
        } else {
            0
        }
    };
    Some((now, fetched.iter().map(lead).collect()))
}

/// Puts one shard's values into the scratch keyspace, with their times moved `by` so many milliseconds.
fn load(locked: &mut Locked<'_>, shard: &Fetched<'_>, by: i64, room: &mut usize) -> Result<(), Failure> {
    let from = &mut &*shard.values;
    read_short(from)?;
    if read_flag(from)? {
        return Err(Failure::TooLarge);
    }
    let values = read_list(from, |from| match read_flag(from)? {
        true => Ok(Some((read_short(from)?, read_short_bytes(from)?))),
        false => Ok(None),
    })?;
    for (key, value) in shard.keys.iter().zip(values) {
        let Some((deadline, dumped)) = value else { continue };
        let mut value = payload::restore(dumped, locked.rules).map_err(|_| Failure::Unreadable)?;
        shift_value(&mut value, by);
        locked.restore(key, value, (deadline > 0).then(|| shift_time(deadline, by)), Past::default());
        *room = room.checked_sub(locked.live(key).map_or(0, Record::memory)).ok_or(Failure::TooLarge)?;
    }
    Ok(())
}

/// The request that gives a key this record in a shard whose clock leads by so many milliseconds.
fn stored(key: &[u8], record: Option<Record>, lead: i64) -> OwnedArgs {
    let Some(mut record) = record else { return OwnedArgs::from_iter([b"DEL", key]) };
    shift_record(&mut record, lead);
    let deadline = record.expires_at().unwrap_or(0).to_string();
    let dumped = payload::dump(record.value());
    OwnedArgs::from_iter([b"RESTORE", key, deadline.as_bytes(), &dumped, b"REPLACE", b"ABSTTL"])
}

#[cfg(test)]
mod tests {
    use slotcast_base::version::NEWEST;
    use slotcast_command::table::row_of;
    use slotcast_keyspace::effect::Nobody;

    use super::*;

    fn run(keyspace: &Keyspace, now: Millis, request: &OwnedArgs) -> String {
        let mut locked = Locked::new(keyspace, &Needs::Everything, now, 0, &Nobody);
        let mut bytes = Vec::new();
        let args = request.as_args();
        execute(row_of(args).unwrap(), &mut locked, args, &mut Reply::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    fn request(line: &str) -> OwnedArgs {
        line.split(' ').collect()
    }

    /// Renames a hash from a shard whose time is 1,000,000 to one that has `waited` and is at `now`; what it and its field have left there.
    fn lifetimes_after_rename(scratch: &Scratch, now: Millis, waited: Millis) -> [String; 2] {
        let shards = [(Keyspace::new(), 1_000_000, "a"), (Keyspace::new(), now, "b")];
        for line in ["hset a f v", "pexpire a 9000", "hpexpire a 5000 fields 1 f"] {
            run(&shards[0].0, shards[0].1, &request(line));
        }
        let answers = shards.each_ref().map(|(keyspace, now, key)| {
            let mut values = Vec::new();
            put_values(
                &Locked::new(keyspace, &Needs::Everything, *now, 0, &Nobody),
                &[key.as_bytes()],
                &mut values,
            );
            ([Box::from(key.as_bytes())], values)
        });
        let mut fetched = answers.each_ref().map(|(keys, values)| Fetched { keys, values, between: 7..7 });
        fetched[1].between.end += waited;
        let rename = request("rename a b");
        let requests = [(row_of(rename.as_args()).unwrap(), rename.as_args())];
        let computed = scratch.compute(&fetched, &requests, (Proto::Resp2, NEWEST, 1)).unwrap();
        for ((keyspace, now, _), results) in shards.iter().zip(&computed.results) {
            run(keyspace, *now, &results.requests[0]);
        }
        assert_eq!((&computed.bytes[..], shards[0].0.usage().keys), (&b"+OK\r\n"[..], 0));
        ["pttl b", "hpttl b fields 1 f"].map(|line| run(&shards[1].0, now, &request(line)))
    }

    #[test]
    fn a_key_keeps_its_deadline_where_clocks_agree_and_else_its_time_to_live() {
        let scratch = Scratch::default();
        assert_eq!(lifetimes_after_rename(&scratch, 1_000_003, 0), [":8997\r\n", "*1\r\n:4997\r\n"]);
        assert_eq!(lifetimes_after_rename(&scratch, 1_000_800, 900), [":8200\r\n", "*1\r\n:4200\r\n"]);
        for now in [5_000, 9_000_000] {
            assert_eq!(lifetimes_after_rename(&scratch, now, 0), [":9000\r\n", "*1\r\n:5000\r\n"]);
        }
    }
}
