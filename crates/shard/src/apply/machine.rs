//! The shard's replicated state machine: takes committed entries into the keyspace.
//!
//! The same entries make the same keyspace on every copy; the piece that comes beside an entry on the node that
//! proposed it only decides who is answered. That is `answering`'s job, and snapshots are [`snapshot`]'s.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::codec::Malformed;
use slotcast_base::log_clock::{LogClock, Shift};
use slotcast_base::time::Millis;
use slotcast_base::version::FIRST;
use slotcast_command::spec::Run;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::reclaim::eviction::Cause;
use slotcast_raft::machine::{Cut, Gauge, Local, Machine, Sizer, Stager, TooNew, apply_each};
use slotcast_raft::recovery::continuity::Continuity;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{self, Limits, Request, RequestParser};

use crate::Shard;
use crate::apply::lookahead::{Lookahead, Parsed};
use crate::apply::snapshot;
use crate::asker::{Asker, Occasion, PieceReply};
use crate::log::mailbox::{ReturnAddress, send_all};
use crate::log::parts::Unfinished;
use crate::log::piece::Pieces;
use crate::log::proposal::{self, Unit};
use crate::log::proposer::refuse;
use crate::log::request::parse_logged;
use crate::log::selection::{Selection, Sorted};
use crate::migration::departure::{Departure, SPANNED};
use crate::migration::spanning::note_by_slot;
use crate::stopwatch::Stopwatch;
use crate::unit::Resolved;

/// Of the buffer for replies that nobody reads so much is kept.
const KEEP_BYTES: usize = 1 << 20;

/// See the module's documentation.
pub struct ShardMachine {
    pub(crate) shard: Arc<Shard>,
    scratch: Vec<u8>,
    requests: Vec<Request>,
    /// The long entry whose parts are coming in. Snapshots that are installed replace it.
    unfinished: Arc<Mutex<Unfinished>>,
    /// Whether a salvage has missed entries.
    has_gap: bool,
}

/// What one entry executes with.
pub(crate) struct Entry<'a> {
    pub index: u64,
    pub rules: u16,
    pub units: Lookahead<'a>,
    pub now: Millis,
    pub seed: u64,
    /// This node has proposed it.
    pub here: bool,
    /// See [`Occasion::repeated`].
    pub repeated: Option<u64>,
    /// Notes what happens to slots that are about to leave.
    pub departure: Option<&'a mut Departure>,
    /// The slot for which the last unit was refused.
    pub refused: Option<u16>,
    /// Its condition has failed: nothing behind that is executed.
    pub is_void: bool,
    /// It has a condition.
    pub is_conditional: bool,
    /// Behind a tag: how many of its units are still to come.
    pub left: Option<u32>,
    /// Behind a tag: a reply was not made, since it would have been a long spare one.
    pub lacks_replies: bool,
    /// What the forwarded script that was answered last publishes.
    pub messages: Vec<&'a [u8]>,
    /// Whom to answer when all of it is applied, and what.
    pub answers: Vec<(ReturnAddress, PieceReply)>,
    /// What in it this version does not understand; nothing behind that is executed.
    pub unknown: Option<TooNew>,
    /// Runs while a piece of this node's connections executes.
    pub stopwatch: Stopwatch,
}

impl<'a> Entry<'a> {
    /// One that another node has proposed; its index, rules, time and seed are still to be set.
    pub fn new(units: Lookahead<'a>) -> Self {
        let (repeated, departure, refused, unknown) = (None, None, None, None);
        Entry {
            index: 0,
            rules: FIRST,
            units,
            now: 0,
            seed: 0,
            here: false,
            repeated,
            departure,
            refused,
            is_void: false,
            is_conditional: false,
            left: None,
            lacks_replies: false,
            messages: Vec::new(),
            answers: Vec::new(),
            unknown,
            stopwatch: Stopwatch::default(),
        }
    }

    #[cold]
    pub fn stop_at(&mut self, what: String) {
        self.unknown = Some(TooNew(what));
        self.units.stop();
    }

    /// Passes on where the replies of a transaction with so many requests end.
    fn note_ends(
        &mut self,
        ends: Option<Vec<usize>>,
        requests: usize,
        occasion: Occasion,
    ) -> Option<Vec<usize>> {
        self.lacks_replies |= occasion.is_spare() && ends.as_ref().is_some_and(|ends| ends.len() < requests);
        ends
    }

    /// Of its next unit.
    pub fn occasion(&mut self, asker: Asker) -> Occasion<'static> {
        self.seed = self.seed.wrapping_add(1);
        self.left = self.left.map(|left| left.saturating_sub(1));
        let Entry { now, seed, rules, here, repeated, .. } = *self;
        Occasion { now, seed, asker, permit: &[], index: Some(self.index), rules, here, repeated }
    }
}

impl ShardMachine {
    /// The machine of a shard's copy.
    pub fn new(shard: Arc<Shard>) -> Self {
        Self { shard, scratch: Vec::new(), requests: Vec::new(), unfinished: Arc::default(), has_gap: false }
    }

    /// Executes the entry's next unit; what a transaction says of its replies.
    pub(crate) fn unit(
        &self,
        entry: &mut Entry<'_>,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        let occasion = entry.occasion(asker);
        let (Parsed { unit, permit, selection, resolved, .. }, request) =
            entry.units.next(&self.shard.keyspace)?;
        let occasion = Occasion { permit, ..occasion };
        match &unit {
            Ok(_) if entry.is_void => None,
            Ok(Unit::Request(encoded)) => {
                let Some((command, needs)) = resolved else {
                    entry.stop_at(named(encoded));
                    return None;
                };
                let needs = needs?;
                let request = (command, request.args(encoded));
                if let Run::Import = command.run {
                    _ = self.shard.import(request, selection.count, occasion, reply);
                    if self.shard.keyspace.import.is_active() {
                        entry
                            .departure
                            .iter_mut()
                            .for_each(|departure| departure.lose("an import has begun"));
                    }
                    return None;
                }
                entry.refused = self.shard.refused(&[request], occasion);
                if entry.refused.is_some() {
                    return None;
                }
                if entry.left.is_some()
                    && !command.may_change(request.1)
                    && self.skips_read(request, (selection.database, &needs), occasion)
                {
                    entry.lacks_replies = true;
                    return None;
                }
                if self.shard.reaches_others(command, selection.count) {
                    let placed = self.shard.place([(selection.database, request)], selection.count, true);
                    entry.departure.iter_mut().for_each(|departure| departure.lose(SPANNED));
                    _ = self.shard.across(&[], &placed, (None, occasion, &mut Stopwatch::default()), reply);
                    return None;
                }
                self.shard.database(selection.database).write(request, &needs, occasion, reply);
                if let (Some(departure), Ok(unit), 0) = (&mut entry.departure, &unit, selection.database) {
                    departure.note(&self.shard.keyspace, unit, &[request], occasion);
                }
                None
            }
            Ok(Unit::Transaction { watched, requests }) => {
                self.transaction(entry, (watched, requests), (selection, occasion), reply)
            }
            Ok(Unit::Answer(body)) => self.answer(entry, body, asker, reply),
            Ok(unit) => {
                self.unanswered(entry, unit, (selection, occasion));
                None
            }
            Err(Malformed) => {
                entry.stop_at("an unknown kind of entry".into());
                None
            }
        }
    }

    /// Executes a unit that has no reply.
    fn unanswered(
        &self,
        entry: &mut Entry<'_>,
        unit: &Unit<'_>,
        (selection, occasion): (Selection, Occasion),
    ) {
        let at = (selection.database, occasion);
        match unit {
            Unit::Expire(keys) => {
                self.remove(&mut entry.departure, keys.iter().map(|key| (*key, Cause::Expiry)), at);
            }
            Unit::Evict(keys) => {
                self.remove(&mut entry.departure, keys.iter().map(|key| (*key, Cause::Eviction(None))), at);
            }
            Unit::EvictUnchanged(keys) => {
                let keys = keys.iter().map(|(key, version)| (*key, Cause::Eviction(Some(*version))));
                self.remove(&mut entry.departure, keys, at);
            }
            Unit::EvictUpTo(keys) => {
                let keys = keys.iter().map(|(key, version)| (*key, Cause::EvictionUpTo(*version)));
                self.remove(&mut entry.departure, keys, at);
            }
            Unit::BeginHistory { after, lineage } => {
                if self.shard.history.lineage() == *after {
                    self.shard.history.begin(*lineage);
                    self.shard.observer.replaced(*lineage, entry.index);
                    self.shard.history.note_begun();
                }
            }
            Unit::Transfer(step) => self.transfer(entry, step),
            Unit::Fence => {
                self.shard.database(selection.database).fence();
                entry.departure.iter_mut().for_each(|departure| departure.lose("fills may have been lost"));
            }
            Unit::Shift(shift) => self.shift(entry, *shift),
            Unit::Unchanged { shifts, slots } => {
                let holds = if self.has_gap { Shard::may_be_unchanged } else { Shard::is_unchanged };
                self.note_condition(entry, holds(&self.shard, *shifts, slots))
            }
            Unit::Follows { unseen, shifts } => {
                // The last entry that its leader had applied may be missing here, skipped or lost.
                let follows = self.shard.history.applied() < *unseen;
                self.note_condition(entry, follows && *shifts == self.shard.stamp.applied().shifts());
            }
            Unit::Effects(effects) => {
                let Ok(requests) = effects.requests() else {
                    return entry.stop_at("an unknown form of a script's writes".into());
                };
                effects.texts.iter().for_each(|text| _ = self.shard.keyspace.scripts.add(text));
                let occasion = Occasion { now: effects.now, seed: effects.seed, ..occasion };
                // They are one request to their client, and get one lap.
                let stopwatch = std::mem::take(&mut entry.stopwatch);
                self.transaction(
                    entry,
                    (&[], &requests),
                    (selection, occasion),
                    &mut Reply::new(&mut Vec::new(), Proto::Resp2),
                );
                entry.stopwatch = stopwatch;
            }
            Unit::Tag(tag) if entry.left.is_none() => self.tagged(entry, *tag),
            Unit::Request(_)
            | Unit::Transaction { .. }
            | Unit::Permit(_)
            | Unit::Selection(_)
            | Unit::Tag(_)
            | Unit::Answer(_) => entry.stop_at("an unknown kind of entry".into()),
        }
    }

    #[allow(clippy::type_complexity)]
    fn transaction(
        &self,
        entry: &mut Entry<'_>,
        (watched, requests): (&[(&[u8], KeyVersion)], &[&[u8]]),
        (selection, occasion): (Selection, Occasion),
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        let Ok(sorted) = Sorted::of(selection, watched, requests) else {
            entry.stop_at("an unknown form of a transaction".into());
            return None;
        };
        let mut parsed = Vec::with_capacity(requests.len());
        for (_, encoded) in &sorted.requests {
            let mut request = Request::default();
            let Some(command) = parse_logged(encoded, &mut request) else {
                entry.stop_at(named(encoded));
                return None;
            };
            parsed.push((command, request, *encoded));
        }
        let resolved: Vec<Resolved<'_>> =
            parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))).collect();
        entry.refused = self.shard.refused(&resolved, occasion);
        if entry.refused.is_some() {
            return None;
        }
        // Only what is outside of the log is ever held.
        if Sorted::is_needed(requests)
            || resolved.iter().any(|(command, _)| self.shard.reaches_others(command, sorted.count))
        {
            let placed = self.shard.place(
                sorted.requests.iter().map(|(database, _)| *database).zip(resolved),
                sorted.count,
                true,
            );
            entry.departure.iter_mut().for_each(|departure| departure.lose(SPANNED));
            let ends =
                self.shard.across(&sorted.watched, &placed, (None, occasion, &mut entry.stopwatch), reply);
            return Some(entry.note_ends(ends.unwrap_or_default(), placed.len(), occasion));
        }
        let ends = self
            .shard
            .database(selection.database)
            .transaction(watched, &resolved, (occasion, &mut entry.stopwatch), reply)
            .unwrap_or_default();
        if let (Some(departure), 0) = (&mut entry.departure, selection.database) {
            note_by_slot(departure, &self.shard.keyspace, (watched, requests, &resolved), occasion);
        }
        Some(entry.note_ends(ends, resolved.len(), occasion))
    }

    fn note_condition(&self, entry: &mut Entry<'_>, holds: bool) {
        (entry.is_conditional, entry.is_void) = (true, !holds);
        if holds {
            // The entry's own, which its first unit has counted up.
            self.shard.last_fulfilled.store(entry.seed.wrapping_sub(1), Ordering::Release);
        }
    }

    fn shift(&self, entry: &mut Entry<'_>, shift: Shift) {
        if self.shard.shift(self.shard.stamp.applied(), shift) {
            entry.now = self.shard.stamp.applied().millis();
            entry.departure.iter_mut().for_each(|departure| departure.lose("the log's time was shifted"));
        }
    }

    fn remove<'k>(
        &self,
        departure: &mut Option<&mut Departure>,
        keys: impl Iterator<Item = (&'k [u8], Cause)>,
        (database, occasion): (u32, Occasion),
    ) {
        self.shard.database(database).remove(keys, occasion, |key, cause| {
            if let (Some(departure), 0) = (&mut *departure, database) {
                departure.note_removed(&self.shard.keyspace, key, cause, occasion);
            }
        });
    }
}

impl Machine for ShardMachine {
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, local: Option<Local>) -> Result<(), TooNew> {
        let pieces = local.as_ref().and_then(|local| local.downcast_ref::<Pieces>());
        let whole = self.unfinished.lock().take(term, bytes);
        let Some(whole) = whole else {
            // Whoever waits for the last part of an entry that was given up can ask again.
            refuse(pieces.map(|pieces| std::mem::take(&mut *pieces.lock())).unwrap_or_default());
            self.shard.history.advance(index);
            self.shard.observer.applied(index);
            return Ok(());
        };
        let Ok((rules, time, seed, mut units)) = proposal::decode(&whole) else {
            return Err(unknown_form(Malformed));
        };
        let (now, here) = (self.shard.stamp.advance(time), local.is_some());
        let of_parts = std::mem::take(&mut self.unfinished.lock().preamble);
        let preamble = units.take_preamble().unwrap_or(&of_parts);
        let units = Lookahead::new(units, std::mem::take(&mut self.requests));
        let shard = self.shard.clone();
        let mut departure = shard.departure.lock();
        departure.take_if(|departure| !departure.is_wanted());
        let _aliased = shard.apply_preamble(preamble, index, now).map_err(unknown_form)?;
        let mut entry =
            Entry { index, rules, now, seed, here, departure: departure.as_mut(), ..Entry::new(units) };
        let mut scratch = std::mem::take(&mut self.scratch);
        if let Some(pieces) = pieces {
            let pieces = std::mem::take(&mut *pieces.lock());
            entry.answers.reserve(pieces.len());
            for piece in pieces {
                let answer = self.piece(piece, &mut entry);
                entry.answers.push(answer);
            }
        }
        // What has no piece: on followers all of it.
        while !entry.units.is_done() {
            scratch.clear();
            self.unit(&mut entry, Asker::default(), &mut Reply::new(&mut scratch, Proto::Resp2));
        }
        scratch.clear();
        scratch.shrink_to(KEEP_BYTES);
        (self.scratch, self.requests) = (scratch, entry.units.into_requests());
        if let Some(unknown) = entry.unknown {
            return Err(unknown);
        }
        let answers = entry.answers;
        drop(departure);
        self.shard.history.advance(index);
        self.shard.observer.applied(index);
        // What is acknowledged here is in the invalidation log: whoever asks where it stands learns of it.
        send_all(answers);
        self.shard.databases().for_each(|database| database.attend());
        Ok(())
    }

    fn replay(&mut self, first: u64, term: u64, entries: &[&[u8]]) -> Result<(), TooNew> {
        let split = |entry| {
            proposal::decode(entry).map(|(rules, time, seed, mut units)| {
                ((rules, time, seed, units.take_preamble().unwrap_or_default()), units)
            })
        };
        let Ok((heads, units)) = entries.iter().copied().map(split).collect::<Result<(Vec<_>, Vec<_>), _>>()
        else {
            return apply_each(self, first, term, entries); // Parts of a long entry are among them.
        };
        self.unfinished.lock().enter(term);
        let units = Lookahead::of_several(units, std::mem::take(&mut self.requests));
        let (mut entry, mut replies) = (Entry::new(units), Vec::new());
        for (nth, (rules, time, seed, preamble)) in heads.into_iter().enumerate() {
            (entry.index, entry.rules, entry.seed, entry.is_void) = (first + nth as u64, rules, seed, false);
            (entry.now, entry.is_conditional) = (self.shard.stamp.advance(time), false);
            let _aliased =
                self.shard.apply_preamble(preamble, entry.index, entry.now).map_err(unknown_form)?;
            while entry.units.later_entries(&self.shard.keyspace) == Some(entries.len() - 1 - nth) {
                replies.clear();
                self.unit(&mut entry, Asker::default(), &mut Reply::new(&mut replies, Proto::Resp2));
            }
            if let Some(unknown) = entry.unknown {
                return Err(unknown);
            }
            self.shard.history.advance(entry.index);
        }
        self.shard.observer.applied(entry.index);
        self.requests = entry.units.into_requests();
        send_all(entry.answers);
        Ok(())
    }

    fn note_gap(&mut self, missing: u64) {
        self.has_gap = true;
        self.unfinished.lock().note_gap(missing);
    }

    fn clock(&self) -> Option<Arc<LogClock>> {
        Some(self.shard.stamp.clock.clone())
    }

    fn continuity(&self) -> Continuity {
        self.shard.history.continuity.clone()
    }

    fn begin_era(&mut self, index: u64) {
        if let Some(lineage) = self.shard.history.succeed() {
            self.shard.history.advance(index);
            self.shard.observer.replaced(lineage, index);
        }
    }

    fn snapshot(&mut self) -> Option<Cut> {
        snapshot::write(&self.shard, &self.unfinished.lock(), None)
    }

    fn snapshot_within(&mut self, patience: Duration) -> Option<Cut> {
        snapshot::write(&self.shard, &self.unfinished.lock(), Some(patience))
    }

    fn sizer(&self) -> Option<Sizer> {
        let keyspace = Arc::downgrade(&self.shard.keyspace);
        Some(Box::new(move || keyspace.upgrade().map_or(0, |keyspace| snapshot::estimate(&keyspace))))
    }

    fn gauge(&self) -> Option<Gauge> {
        let keyspace = Arc::downgrade(&self.shard.keyspace);
        Some(Box::new(move || keyspace.upgrade().map(|keyspace| keyspace.read_memory()).unwrap_or_default()))
    }

    fn stager(&self) -> Stager {
        snapshot::stager(self.shard.clone(), self.unfinished.clone())
    }
}

fn unknown_form(_: Malformed) -> TooNew {
    TooNew("an unknown form of entries".into())
}

/// A request of the log that this version does not know.
fn named(encoded: &[u8]) -> String {
    let mut request = Request::default();
    match RequestParser::default().parse(encoded, &Limits::TRUSTED, &mut request) {
        Ok(request::Parsed::Request(_)) => {
            format!("the command {}", String::from_utf8_lossy(request.args(encoded).name()).to_uppercase())
        }
        _ => "an unknown form of requests".into(),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::Clock;
    use slotcast_base::version::NEWEST;
    use slotcast_command::reply_limit::MAX_REPLY;
    use slotcast_keyspace::effect::{Audience, Change, Effect};
    use slotcast_keyspace::locked::{Lookups, Needs};
    use slotcast_keyspace::snapshot::digest;
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::slot::SLOTS;

    use super::*;
    use crate::forwarding::tag::Tag;
    use crate::log::parts::{PART_BYTES, cut as cut_units, put_unseen, stamp};
    use crate::log::piece::{Piece, PieceStep};
    use crate::observer::Observer;

    /// Notes what it is told.
    #[derive(Default)]
    struct Told(parking_lot::Mutex<Vec<(u64, u64)>>);

    impl Audience for Told {
        fn cares_for(&self, _key: &[u8]) -> bool {
            false
        }
    }

    impl Observer for Told {
        fn observe(&self, _index: u64, _author: Option<u64>, _effects: &[Effect]) {}

        fn applied(&self, _index: u64) {}

        fn replaced(&self, lineage: u64, index: u64) {
            self.0.lock().push((lineage, index));
        }

        fn removed(&self, _change: Change) {}

        fn remember(&self, _reader: u64, _key: &[u8]) {}

        fn looked_up(&self, _lookups: Lookups) {}
    }

    fn machine() -> (ShardMachine, Arc<Shard>, Arc<Told>) {
        let told = Arc::<Told>::default();
        let shard = Arc::new(Shard::new(GroupId(1), told.clone(), Clock::System, 1));
        (ShardMachine::new(shard.clone()), shard, told)
    }

    fn apply(machine: &mut ShardMachine, time: Millis, words: &[&str]) {
        apply_by(NEWEST, machine, time, words);
    }

    fn apply_by(rules: u16, machine: &mut ShardMachine, time: Millis, words: &[&str]) {
        let mut bytes = Vec::new();
        proposal::begin(rules, LogTime(time), 1, &mut bytes);
        let request: OwnedArgs = words.iter().map(|word| word.to_string()).collect();
        proposal::put_request(request.encoded(), &mut bytes);
        machine.apply(1, 1, &bytes.into(), None).unwrap();
    }

    /// A time of the log that no clock has.
    const FAR: Millis = 1 << 46;

    fn text(shard: &Shard, key: &str) -> Option<String> {
        let locked = shard.lock(&Needs::Everything, 0);
        let found = locked.string(key.as_bytes()).ok()??;
        Some(String::from_utf8_lossy(found).into_owned())
    }

    #[test]
    fn a_snapshot_brings_keys_and_clock_as_they_were_at_the_cut() {
        let ((mut from, ..), (mut to, copy, told)) = (machine(), machine());
        apply(&mut from, FAR, &["set", "a", "first"]);
        let mut begin = Vec::new();
        proposal::begin(NEWEST, LogTime(1), 1, &mut begin);
        proposal::put_begin_history(0, 77, &mut begin);
        from.apply(5, 1, &begin.into(), None).unwrap();
        let cut = from.snapshot().unwrap();
        assert!(from.snapshot().is_some(), "another one does not disturb it");
        apply(&mut from, FAR + 1, &["set", "a", "second"]);
        apply(&mut from, FAR + 1, &["set", "b", "later"]);
        apply(&mut to, 1, &["set", "gone", "x"]);
        let mut staged = to.stager()();
        cut.for_each(|chunk| staged.take(&chunk.unwrap()).unwrap());
        assert_eq!(text(&copy, "gone").as_deref(), Some("x"), "nothing changes before it is installed");
        staged.install().unwrap();
        assert_eq!(text(&copy, "a").as_deref(), Some("first"));
        assert_eq!((text(&copy, "b"), text(&copy, "gone")), (None, None));
        assert_eq!(copy.stamp.applied().0, FAR, "the log's clock");
        assert_eq!(*told.0.lock(), [(77, 5)], "caches forget the replaced state");
        assert_eq!((copy.history.lineage(), copy.history.applied()), (77, 5));
        assert!(from.snapshot().is_some());
    }

    #[test]
    fn entries_that_are_replayed_together_make_the_same_state_as_one_by_one() {
        let entry = |index: u64| {
            let mut bytes = Vec::new();
            proposal::begin(NEWEST, LogTime(index * 10), index, &mut bytes);
            // None, some, and more than are parsed ahead.
            for n in 0..[0, 1, 1, 3, 70][index as usize % 5] {
                let lines = [
                    format!("sadd s {index}-{n} {n}"),
                    "spop s".into(),
                    format!("set k{n} {index} px 25 nx"),
                ];
                let request: OwnedArgs = lines[(index + n) as usize % 3].split(' ').collect();
                proposal::put_request(request.encoded(), &mut bytes);
            }
            bytes
        };
        let mut entries: Vec<Vec<u8>> = (1..200).map(entry).collect();
        let long: OwnedArgs = ["set", "long", &"x".repeat(PART_BYTES)].into_iter().collect();
        let mut units = Vec::new();
        proposal::put_request(long.encoded(), &mut units);
        entries.splice(100..100, cut_units(NEWEST, &units));
        let entries: Vec<&[u8]> = entries.iter().map(Vec::as_slice).collect();
        let state = |shard: &Shard| {
            let slots = (0..SLOTS as u16).map(|slot| digest(&shard.keyspace, slot));
            (slots.fold(0, u64::wrapping_add), shard.history.applied())
        };
        let (mut single, expected, _) = machine();
        apply_each(&mut single, 1, 1, &entries).unwrap();
        for together in [1, 7, 90] {
            let (mut replaying, shard, _) = machine();
            for (first, entries) in (1..).step_by(together).zip(entries.chunks(together)) {
                replaying.replay(first, 1, entries).unwrap();
            }
            assert_eq!(state(&shard), state(&expected), "{together} at a time");
        }
        let mut unknown = entry(200);
        proposal::put_request(["nosuchcommand"].into_iter().collect::<OwnedArgs>().encoded(), &mut unknown);
        assert!(single.replay(202, 1, &[&unknown, &entry(204)]).is_err());
        assert_eq!(expected.history.applied(), 201, "nothing behind it is applied");
    }

    #[test]
    fn a_long_entry_is_executed_with_its_last_part_also_behind_a_snapshot() {
        let ((mut from, origin, _), (mut to, copy, _)) = (machine(), machine());
        let value = "x".repeat(2 * PART_BYTES);
        let request: OwnedArgs = ["set", "long", &value].iter().map(|word| word.to_string()).collect();
        let mut units = Vec::new();
        proposal::put_request(request.encoded(), &mut units);
        let mut parts = cut_units(NEWEST, &units);
        parts.iter_mut().for_each(|part| stamp(part, LogTime(5), 1));
        let last: Bytes = parts.pop_back().unwrap().into();
        (1..).zip(parts).for_each(|(index, part)| from.apply(index, 1, &part.into(), None).unwrap());
        assert_eq!(text(&origin, "long"), None);
        let mut staged = to.stager()();
        from.snapshot().unwrap().for_each(|chunk| staged.take(&chunk.unwrap()).unwrap());
        staged.install().unwrap();
        for (machine, shard) in [(&mut from, &origin), (&mut to, &copy)] {
            machine.apply(9, 1, &last, None).unwrap();
            assert!(text(shard, "long") == Some(value.clone()));
        }
    }

    #[test]
    fn a_scripts_entry_counts_unless_one_that_its_leader_has_not_seen_precedes_it() {
        // Index 2 is missing, as after a skip.
        for (unseen, shifts, counts) in
            [(2, 0, true), (3, 0, true), (1, 0, false), (0, 0, false), (2, 1, false)]
        {
            for is_part in [false, true] {
                let ((mut machine, shard, _), mut units, mut entry) = (machine(), Vec::new(), Vec::new());
                apply(&mut machine, 1, &["set", "a", "1"]);
                proposal::put_follows(0, shifts, &mut units);
                proposal::put_request(OwnedArgs::from_iter(["del", "a"]).encoded(), &mut units);
                if is_part {
                    entry = cut_units(NEWEST, &units).pop_back().unwrap();
                    put_unseen(unseen, &mut entry);
                } else {
                    proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
                    proposal::set_unseen(&mut units, unseen);
                    entry.extend(units);
                }
                machine.replay(3, 1, &[&entry]).unwrap();
                assert_eq!(text(&shard, "a").is_none(), counts, "{unseen} {shifts} {is_part}");
            }
        }
    }

    #[test]
    fn reads_that_version_5_has_logged_are_replayed_without_their_replies() {
        let request = |words: &[&str], entry: &mut Vec<u8>| {
            proposal::put_request(OwnedArgs::from_iter(words).encoded(), entry)
        };
        let (many, one) = (vec![vec!["get", "page"]; 100], vec![[&["mget"][..], &["page"; 100]].concat()]);
        for (reads, is_kept) in [(&many[..3], true), (&many[..], false), (&one[..], false)] {
            let ((mut machine, shard, _), mut entry) = (machine(), Vec::new());
            let tag = Tag {
                life: 1,
                number: 0,
                floor: 0,
                units: reads.len() as u32 + 2,
                kept: Some(Proto::Resp2),
                is_stamped: false,
            };
            proposal::begin(5, LogTime(1), 1, &mut entry);
            proposal::put_tag(&tag, &mut entry);
            request(&["setrange", "page", "1000000", "x"], &mut entry);
            reads.iter().for_each(|read| request(read, &mut entry));
            request(&["incr", "n"], &mut entry);
            machine.replay(1, 1, &[&entry]).unwrap();
            assert_eq!(
                (text(&shard, "n").as_deref(), shard.kept.lock().find(tag.id()).is_some()),
                (Some("1"), is_kept)
            );
        }
    }

    #[tokio::test]
    async fn the_replies_to_a_piece_have_a_limit_together() {
        let (mut machine, ..) = machine();
        let (value, mut entry) = ("x".repeat(MAX_REPLY / 8), Vec::new());
        proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
        let set: OwnedArgs = ["set", "long", &value].into_iter().collect();
        proposal::put_request(set.encoded(), &mut entry);
        let get: OwnedArgs = ["get", "long"].into_iter().collect();
        for write in [&["incr", "n"][..], &["getdel", "long"]] {
            let write: OwnedArgs = write.iter().collect();
            proposal::put_request(write.encoded(), &mut entry);
        }
        let reads = (0..100).map(|_| PieceStep::Read(get.clone()));
        let steps =
            std::iter::once(PieceStep::Logged).chain(reads).chain([PieceStep::Logged, PieceStep::Logged]);
        let (reply, answer) = ReturnAddress::here();
        let piece = Piece::of(reply, steps.collect());
        let pieces: Pieces = Mutex::new(vec![piece]);
        machine.apply(1, 1, &entry.into(), Some(Arc::new(pieces))).unwrap();
        let Ok(PieceReply::Applied { bytes, .. }) = answer.await else { panic!("an answer") };
        let errors = bytes.windows(6).filter(|window| window == b"\r\n-ERR").count();
        assert!(bytes.len() < MAX_REPLY + 10_000 && errors == 93, "{} bytes, {errors} errors", bytes.len());
        let last = String::from_utf8_lossy(&bytes[bytes.len() - 200..]).into_owned();
        assert!(
            last.contains("\r\n:1\r\n-UNCERTAIN The write was done"),
            "writes say that they were done: {last}"
        );
    }

    #[test]
    fn removals_count_as_the_entry_says_so_that_old_nodes_agree() {
        for (rules, changes) in [(1, [false, false, true]), (2, [true, true, false])] {
            let (mut machine, shard, _) = machine();
            let version = |time| shard.lock(&Needs::Everything, time).version(b"k");
            let mut changes_by = |words: &[&str], time| {
                let before = version(time);
                apply_by(rules, &mut machine, time, words);
                before != version(time)
            };
            let missing = [changes_by(&["del", "k"], 1), changes_by(&["flushall"], 1)];
            changes_by(&["set", "k", "v", "px", "5"], 1);
            let mut bytes = Vec::new();
            proposal::begin(rules, LogTime(9), 1, &mut bytes);
            proposal::put_expire(&[Box::from(*b"k")], &mut bytes);
            let before = version(9);
            machine.apply(1, 1, &bytes.into(), None).unwrap();
            assert_eq!([missing[0], missing[1], before != version(9)], changes, "version {rules}");
        }
    }

    #[test]
    fn a_confirmed_version_holds_in_no_entry_that_old_nodes_apply() {
        for (rules, expected) in [(2, None), (5, None), (6, Some("v"))] {
            let (mut machine, shard, _) = machine();
            apply_by(rules, &mut machine, 1, &["set", "k", "v", "ifversion", "0-vacant-0"]);
            assert_eq!(text(&shard, "k").as_deref(), expected, "version {rules}");
        }
    }

    #[test]
    fn an_eviction_spares_a_key_that_was_written_since_it_was_chosen() {
        let (mut machine, shard, _) = machine();
        let chosen = [&b"cold"[..], b"rewritten"].map(|key| {
            apply(&mut machine, 1, &["set", &String::from_utf8_lossy(key), "old"]);
            (key, shard.lock(&Needs::Everything, 1).live(key).unwrap().version())
        });
        apply(&mut machine, 2, &["set", "rewritten", "new"]);
        let mut entry = Vec::new();
        proposal::begin(NEWEST, LogTime(3), 1, &mut entry);
        proposal::put_evict_unchanged(chosen.into_iter(), &mut entry);
        machine.apply(2, 1, &entry.into(), None).unwrap();
        assert_eq!((text(&shard, "cold"), text(&shard, "rewritten").as_deref()), (None, Some("new")));
    }

    #[test]
    fn nothing_is_left_out_of_what_a_newer_version_wrote() {
        let (mut machine, shard, _) = machine();
        let mut entry = Vec::new();
        proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
        for words in [["set", "a", "1"], ["zet", "a", "2"], ["set", "a", "3"]] {
            let request: OwnedArgs = words.iter().map(|word| word.to_string()).collect();
            proposal::put_request(request.encoded(), &mut entry);
        }
        let why = machine.apply(1, 1, &entry.clone().into(), None).unwrap_err();
        assert_eq!(why, TooNew("the command ZET".into()));
        assert_eq!(text(&shard, "a").as_deref(), Some("1"));
        entry[0] = 99;
        assert!(machine.apply(2, 1, &entry.into(), None).is_err(), "another form of entries");
        let mut entry = Vec::new();
        proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
        entry.extend_from_slice(&[99, 0, 0, 0, 0]);
        assert!(machine.apply(3, 1, &entry.into(), None).is_err(), "another kind of units");
    }

    /// What a script sees of its interpreter differs with what ran there before; what it does must not.
    #[test]
    fn a_script_does_the_same_on_every_copy() {
        let scripts = [
            "local t = {} for i = 1, 99 do t[tostring({})] = math.random() end
             for k, v in pairs(t) do redis.call('rpush', KEYS[1], k .. v) end",
            "local s = string.rep('x', 1e6) local t = {}
             while true do t[#t + 1] = s .. #t redis.call('incr', KEYS[1]) end",
            "while true do redis.call('incr', KEYS[1]) end",
            "local s = string.rep('x', 1e6) local t = {}
             while true do pcall(function() while true do t[#t + 1] = s .. #t redis.call('incr', KEYS[1]) end end) end",
        ];
        let copy = |before: &[&str]| {
            let (mut machine, shard, _) = machine();
            for (n, script) in before.iter().chain(&scripts).enumerate() {
                apply(&mut machine, 5, &["eval", script, "1", &format!("key{}", n - before.len().min(n))]);
            }
            // Its scripts are in its snapshots.
            let mut staged = machine.stager()();
            machine.snapshot().unwrap().for_each(|chunk| staged.take(&chunk.unwrap()).unwrap());
            staged.install().unwrap();
            assert_eq!(shard.keyspace.scripts.all().len(), scripts.len() + before.len());
            let counts = (0..scripts.len()).map(|n| text(&shard, &format!("key{n}"))).collect::<Vec<_>>();
            let slots = 0..slotcast_wire::slot::SLOTS as u16;
            (counts, slots.map(|slot| digest(&shard.keyspace, slot)).fold(0, u64::wrapping_add))
        };
        let noise = "local t = {} for i = 1, 3e4 do t[i] = 'noise' .. i end redis.call('ttl', KEYS[1])";
        let used = std::thread::scope(|scope| scope.spawn(|| copy(&[noise])).join().unwrap());
        let fresh = std::thread::scope(|scope| scope.spawn(|| copy(&[])).join().unwrap());
        assert_eq!(used, fresh);
        assert!(used.0[1].as_ref().unwrap().parse::<u32>().unwrap() > 100, "{used:?}");
    }

    #[test]
    fn what_is_no_whole_snapshot_is_not_installed() {
        let (mut from, ..) = machine();
        apply(&mut from, 1, &["set", "a", "first"]);
        let chunks: Vec<Bytes> = from.snapshot().unwrap().map(Result::unwrap).collect();
        let (to, copy, _) = machine();
        let staged = |chunks: &[Bytes]| {
            let mut staged = to.stager()();
            chunks.iter().try_for_each(|chunk| staged.take(chunk)).and_then(|()| staged.install())
        };
        assert!(staged(&[]).is_err());
        assert!(staged(&chunks[1..]).is_err(), "no clock, no format");
        let shortened = chunks[1].slice(..chunks[1].len() - 1);
        assert!(staged(&[chunks[0].clone(), shortened]).is_err());
        assert_eq!(copy.keyspace.usage().keys, 0);
        staged(&chunks).unwrap();
        assert_eq!(text(&copy, "a").as_deref(), Some("first"));
    }
}
