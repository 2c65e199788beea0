//! The shard's replicated state machine: takes committed entries into the keyspace.
//!
//! The same entries make the same keyspace on every copy; the piece that comes beside an entry on the node that
//! proposed it only decides who is answered. That is `answering`'s job. This file decodes entries and keeps their order;
//! `units` executes what is in them, and [`snapshot`] writes and installs snapshots.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::codec::Malformed;
use slotcast_base::log_clock::LogClock;
use slotcast_raft::machine::{Cut, Gauge, Local, Machine, Sizer, Stager, TooNew, apply_each};
use slotcast_raft::recovery::continuity::Continuity;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::Request;

use crate::Shard;
use crate::apply::entry::Entry;
use crate::apply::lookahead::Lookahead;
use crate::apply::snapshot;
use crate::asker::Asker;
use crate::log::mailbox::send_all;
use crate::log::parts::Unfinished;
use crate::log::piece::Pieces;
use crate::log::proposal;
use crate::log::proposer::refuse;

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
    pub(super) has_gap: bool,
}

impl ShardMachine {
    /// The machine of a shard's copy.
    pub fn new(shard: Arc<Shard>) -> Self {
        Self { shard, scratch: Vec::new(), requests: Vec::new(), unfinished: Arc::default(), has_gap: false }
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
        self.shard.holds.lapse(|_, _| true);
    }

    fn note_skip(&mut self, entry: &[u8]) {
        self.skip_steps(entry);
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

#[cfg(test)]
pub(super) mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::{Clock, Millis};
    use slotcast_base::version::NEWEST;
    use slotcast_command::reply_limit::MAX_REPLY;
    use slotcast_keyspace::effect::{Audience, Change, Effect};
    use slotcast_keyspace::locked::{Lookups, Needs};
    use slotcast_keyspace::snapshot::digest;
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::slot::SLOTS;

    use super::*;
    use crate::asker::PieceReply;
    use crate::forwarding::messages::MessageId;
    use crate::log::mailbox::ReturnAddress;
    use crate::log::parts::{PART_BYTES, cut as cut_units, stamp};
    use crate::log::piece::{Piece, PieceStep};
    use crate::observer::Observer;

    /// Notes what it is told.
    #[derive(Default)]
    pub struct Told(parking_lot::Mutex<Vec<(u64, u64)>>, pub parking_lot::Mutex<Vec<MessageId>>);

    impl Audience for Told {
        fn cares_for(&self, _key: &[u8]) -> bool {
            false
        }
    }

    impl Observer for Told {
        fn observe(&self, _index: u64, _database: u32, _author: Option<u64>, _effects: &[Effect]) {}

        fn applied(&self, _index: u64) {}

        fn replaced(&self, lineage: u64, index: u64) {
            self.0.lock().push((lineage, index));
        }

        fn deliver(&self, _here: bool, id: MessageId, _request: &[u8], _lagging: &[&[u8]]) {
            self.1.lock().push(id);
        }

        fn removed(&self, _change: Change) {}

        fn remember(&self, _reader: u64, _key: &[u8]) {}

        fn looked_up(&self, _lookups: Lookups) {}
    }

    pub fn machine() -> (ShardMachine, Arc<Shard>, Arc<Told>) {
        let told = Arc::<Told>::default();
        let shard = Arc::new(Shard::new(GroupId(1), told.clone(), Clock::System, 1));
        (ShardMachine::new(shard.clone()), shard, told)
    }

    pub fn apply(machine: &mut ShardMachine, time: Millis, words: &[&str]) {
        apply_by(NEWEST, machine, time, words);
    }

    pub fn apply_by(rules: u16, machine: &mut ShardMachine, time: Millis, words: &[&str]) {
        let mut bytes = Vec::new();
        proposal::begin(rules, LogTime(time), 1, &mut bytes);
        let request: OwnedArgs = words.iter().map(|word| word.to_string()).collect();
        proposal::put_request(request.encoded(), &mut bytes);
        machine.apply(1, 1, &bytes.into(), None).unwrap();
    }

    /// A time of the log that no clock has.
    const FAR: Millis = 1 << 46;

    pub fn text(shard: &Shard, key: &str) -> Option<String> {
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
        let errors = str::from_utf8(&bytes).unwrap().matches("\r\n-ERR").count();
        assert!(bytes.len() < MAX_REPLY + 10_000 && errors == 93, "{} bytes, {errors} errors", bytes.len());
        let last = String::from_utf8_lossy(&bytes[bytes.len() - 200..]).into_owned();
        assert!(
            last.contains("\r\n:1\r\n-UNCERTAIN The write was done"),
            "writes say that they were done: {last}"
        );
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
