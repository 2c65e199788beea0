//! What the machine does when its log says that slots come or go.

use slotcast_base::codec::Malformed;
use slotcast_base::id::TransferId;
use slotcast_base::version;
use slotcast_command::keys::databases::Side;
use slotcast_command::needs::needs as needs_of;
use slotcast_keyspace::locked::Needs;
use slotcast_lua::sources::Origin;
use slotcast_raft::machine::TooNew;
use slotcast_wire::reply::{Proto, Reply};

use crate::Shard;
use crate::apply::entry::Entry;
use crate::apply::lookahead::Lookahead;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion};
use crate::log::proposal;
use crate::migration::departure::sweeps;
use crate::migration::transfer::{Piece, TransferStep, read_step};
use crate::unit::Resolved;

impl Shard {
    /// Whether the log's next unit is refused, and for which slot: one that it needs has gone, is not here yet, or is held. What
    /// removes all keys waits until it is known whose frozen slots are, and has those not come that are on their way here:
    /// it was said to their giver too, or will be. Each request comes with its database, of `count`; numbered ones never move.
    pub(crate) fn refused<'r>(
        &self,
        requests: impl IntoIterator<Item = (u32, Resolved<'r>), IntoIter: Clone>,
        count: u32,
        occasion: Occasion,
    ) -> Option<u16> {
        if occasion.repeated.is_some() || !self.ownership.is_partial() && !self.holds.is_any() {
            return None;
        }
        let requests = requests.into_iter().filter_map(|(database, (command, args))| {
            let stays = Side::of(database, command, args, count).is_numbered()
                && occasion.rules >= version::WHOLE_DATABASES;
            (!stays).then_some((command, args))
        });
        if requests.clone().any(|request| sweeps(&[request])) {
            if self.ownership.giving().is_some() || self.holds.is_any() {
                return Some(0);
            }
            if let Some(id) = self.ownership.taking() {
                self.refuse_transfer(id);
            }
        }
        let each = requests.filter_map(|(command, args)| needs_of(command, args).ok());
        each.map(Needs::closed).find_map(|needs| self.unavailable(&needs))
    }

    /// Drops what a transfer has brought so far.
    pub(crate) fn refuse_transfer(&self, id: TransferId) {
        self.keyspace.vacate(self.ownership.refuse(id).iter());
        let mut arrived = self.arrived.lock();
        if arrived.0 == id {
            arrived.1 = 0;
        }
    }
}

impl ShardMachine {
    /// Does what the log says of a transfer.
    pub(crate) fn transfer(&self, entry: &mut Entry<'_>, step: &[u8]) {
        let Shard { ownership, keyspace, observer, stamp, .. } = &*self.shard;
        let Ok((id, step)) = read_step(step) else {
            return entry.stop_at("an unknown step of a transfer of slots".into());
        };
        match step {
            // These were proposed before the import began. Its positions hold only for the slots that the shard had then.
            TransferStep::Freeze(_) if keyspace.import.is_active() => {}
            TransferStep::Take { .. } | TransferStep::Adopt { .. } if keyspace.import.is_active() => {
                self.shard.refuse_transfer(id);
            }
            // A held part has to execute here.
            TransferStep::Freeze(slots) if slots.iter().any(|slot| self.shard.holds.has(slot)) => {}
            TransferStep::Freeze(slots) => {
                let (is_frozen, staged) = ownership.freeze(id, &slots);
                keyspace.vacate(staged.iter());
                if is_frozen {
                    observer.moved(entry.index, &slots);
                }
            }
            TransferStep::Thaw => ownership.thaw(id),
            TransferStep::Release => {
                // In this order: once the transfer is over, the task that evicts counts the keys in both shards.
                keyspace.vacate(ownership.frozen_by(id).iter());
                ownership.release(id);
            }
            TransferStep::Take { number, pieces } => drop(self.take(entry, (id, number), pieces)),
            TransferStep::Adopt { number, clock, pieces } => {
                if self.take(entry, (id, number), pieces) {
                    stamp.advance(stamp.applied().at(clock));
                    observer.moved(entry.index, &ownership.adopt(id));
                }
            }
            TransferStep::Refuse => self.shard.refuse_transfer(id),
            TransferStep::Reconcile(slots) => {
                self.shard.reconcile(entry.index, id, &slots);
                entry.departure.iter_mut().for_each(|departure| departure.lose("its slots were reconciled"));
            }
        }
    }

    /// Takes pieces, if they are the next of their transfer. What cannot be done as the giver did it ends the transfer.
    fn take(&self, entry: &mut Entry<'_>, (id, number): (TransferId, u32), mut pieces: &[u8]) -> bool {
        let Shard { ownership, keyspace, arrived, .. } = &*self.shard;
        let Some(staged) = ownership.join(id, number) else { return false };
        keyspace.vacate(staged.iter());
        let before = keyspace.usage().bytes - if number == 0 { 0 } else { arrived.lock().1 };
        while !pieces.is_empty() {
            match self.take_one(entry.index, &mut pieces) {
                Ok(Ok(())) => *arrived.lock() = (id, keyspace.usage().bytes - before),
                Ok(Err(Malformed)) if ownership.is_incomplete() => {}
                Ok(Err(Malformed)) => {
                    self.shard.refuse_transfer(id);
                    return false;
                }
                Err(TooNew(what)) => {
                    entry.stop_at(what);
                    return false;
                }
            }
        }
        true
    }

    fn take_one(&self, index: u64, pieces: &mut &[u8]) -> Result<Result<(), Malformed>, TooNew> {
        let Shard { ownership, keyspace, .. } = &*self.shard;
        match Piece::read(pieces) {
            Ok(Piece::Slot(slot, items)) if ownership.stage(slot) => Ok(keyspace.stage(slot, items)),
            Ok(Piece::More(slot, items)) if ownership.is_staged(slot) => Ok(keyspace.stage_more(slot, items)),
            Ok(Piece::Entry { slot, version, lineage, entry }) if ownership.is_staged(slot) => {
                self.repeat(index, lineage, entry)?;
                let is_same = version == 0 || keyspace.version(slot) == version;
                Ok(is_same.then_some(()).ok_or(Malformed))
            }
            Ok(Piece::Script { is_loaded, text, .. }) => {
                keyspace.scripts.add(text, if is_loaded { Origin::Load } else { Origin::Eval });
                Ok(Ok(()))
            }
            Ok(Piece::Function(_, name, sha)) => {
                let library = keyspace.libraries.find_logged(name);
                let is_same = library.as_ref().map_or("", |(library, _)| &library.sha).as_bytes() == sha;
                Ok(is_same.then_some(()).ok_or(Malformed))
            }
            _ => Ok(Err(Malformed)),
        }
    }

    /// Executes what another shard has executed, as that did.
    fn repeat(&self, index: u64, lineage: u64, entry: &[u8]) -> Result<(), TooNew> {
        let Ok((rules, time, seed, units)) = proposal::decode(entry) else {
            return Err(TooNew("an unknown form of entries".into()));
        };
        let (now, units) = (time.millis(), Lookahead::new(units, Vec::new()));
        let mut entry = Entry { index, rules, now, seed, repeated: Some(lineage), ..Entry::new(units) };
        let mut nowhere = Vec::new();
        while !entry.units.is_done() {
            self.unit(&mut entry, Asker::default(), &mut Reply::new(&mut nowhere, Proto::Resp2));
        }
        entry.unknown.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::{Clock, Millis};
    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::import::{ImportState, ImportStatus};
    use slotcast_keyspace::snapshot::digest;
    use slotcast_raft::machine::Machine;
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::log::selection::Selection;
    use crate::migration::departure::Departure;
    use crate::migration::ownership::TransferState;

    const ID: TransferId = TransferId { migration: 1, term: 1, turn: 1 };

    /// A copy of a shard.
    struct Copy {
        machine: ShardMachine,
        shard: Arc<Shard>,
        index: u64,
    }

    impl Copy {
        fn new(group: u32) -> Copy {
            let shard = Arc::new(Shard::new(GroupId(group), Arc::new(Nobody), Clock::System, 1));
            Copy { machine: ShardMachine::new(shard.clone()), shard, index: 0 }
        }

        fn apply(&mut self, time: Millis, put: impl FnOnce(&mut Vec<u8>)) {
            let mut entry = Vec::new();
            self.index += 1;
            proposal::begin(NEWEST, LogTime(time), time * 31, &mut entry);
            put(&mut entry);
            self.machine.apply(self.index, 1, &entry.into(), None).unwrap();
        }

        fn execute(&mut self, time: Millis, request: &str) {
            let request: OwnedArgs = request.split(' ').collect();
            self.apply(time, |entry| proposal::put_request(request.encoded(), entry));
        }

        /// The same in a database of sixteen, by some version's rules.
        fn execute_in(&mut self, rules: u16, database: u32, request: &str) {
            let request: OwnedArgs = request.split(' ').collect();
            let mut entry = Vec::new();
            self.index += 1;
            proposal::begin(rules, LogTime(1), 1, &mut entry);
            proposal::put_selection(Selection { database, count: 16 }, &mut entry);
            proposal::put_request(request.encoded(), &mut entry);
            self.machine.apply(self.index, 1, &entry.into(), None).unwrap();
        }

        fn keys_in(&self, database: u32) -> i64 {
            self.shard.database(database).keyspace.usage().keys
        }

        /// What EXEC executes.
        fn transaction(&mut self, time: Millis, requests: &[&str]) {
            let requests: Vec<OwnedArgs> =
                requests.iter().map(|request| request.split(' ').collect()).collect();
            let requests = requests.iter().map(|request| request.encoded());
            self.apply(time, |entry| proposal::put_transaction(std::iter::empty(), requests, entry));
        }

        fn step(&mut self, step: &TransferStep<'_>) -> TransferState {
            self.apply(1, |entry| proposal::put_transfer(ID, step, entry));
            self.shard.ownership.standing(ID)
        }

        /// What its slot `a` holds, versions included.
        fn held(&self) -> (u64, u32) {
            let slot = slot_of(b"a");
            (digest(&self.shard.keyspace, slot), self.shard.keyspace.version(slot))
        }

        /// A copy that begins with a snapshot of this one.
        fn restored(&mut self) -> Copy {
            let copy = Copy::new(self.shard.id.0);
            let mut staged = copy.machine.stager()();
            let chunks: Vec<Bytes> = self.machine.snapshot().unwrap().map(Result::unwrap).collect();
            chunks.iter().for_each(|chunk| staged.take(chunk).unwrap());
            staged.install().unwrap();
            Copy { index: self.index, ..copy }
        }

        /// Copies slot `a`, and notes what happens there from now on.
        fn depart(&self, lends_functions: bool) -> Arc<()> {
            let (mut departure, puller) = Departure::new(ID);
            departure.lends_functions = lends_functions;
            departure.copy(&self.shard.keyspace, slot_of(b"a"));
            *self.shard.departure.lock() = Some(departure);
            puller
        }

        fn pull(&self) -> Result<Vec<u8>, &'static str> {
            self.shard.departure.lock().as_mut().unwrap().pull()
        }
    }

    #[test]
    fn numbered_databases_and_a_transfer_leave_each_other_alone() {
        let (mut source, mut target) = (Copy::new(1), Copy::new(2));
        source.execute(1, "set a zero");
        let _puller = source.depart(false);
        for request in ["mset a 1 b 2", "move b 2", "swapdb 2 3", "flushdb", "set a 1"] {
            source.execute_in(NEWEST, 1, request);
        }
        source.execute(1, "copy a {a}copy");
        let pieces = source.pull().unwrap();
        target.step(&TransferStep::Take { number: 0, pieces: &pieces });
        source.step(&TransferStep::Freeze([slot_of(b"a")].into_iter().collect()));
        for request in ["flushdb", "mset a 1 {a}2 2", "move a 0", "flushall"] {
            source.execute_in(NEWEST, 1, request);
        }
        assert_eq!([0, 1, 3].map(|database| source.keys_in(database)), [2, 2, 1]);
        target.execute_in(NEWEST, 1, "flushdb");
        assert_eq!(
            target.step(&TransferStep::Adopt { number: 1, clock: 0, pieces: &[] }),
            TransferState::Ended(true)
        );
        source.step(&TransferStep::Release);
        assert_eq!(
            [source.keys_in(0), source.keys_in(1), target.keys_in(0), target.keys_in(1)],
            [0, 2, 2, 0]
        );
        source.execute_in(7, 1, "del a");
        assert_eq!(source.keys_in(1), 2, "nodes of version 7 have refused it");
    }

    #[test]
    fn scripts_keep_their_origins_in_migrations_and_snapshots() {
        let source = Copy::new(1);
        source.shard.keyspace.scripts.add(b"return 1", Origin::Load);
        source.shard.keyspace.scripts.add(b"return 2", Origin::Eval);
        let all = source.shard.keyspace.scripts.all();
        // A merge, a split, a plain move, and a split before version 8.
        for (slots, is_new, version, arriving) in
            [(1, false, 8, 2), (2, true, 8, 1), (2, false, 8, 0), (2, true, 7, 0)]
        {
            let (mut departure, _puller) = Departure::new(ID);
            departure.lends_functions = is_new;
            departure.may_empty_the_shard(slots, version);
            departure.copy(&source.shard.keyspace, slot_of(b"a"));
            let mut target = Copy::new(2);
            let step = TransferStep::Take { number: 0, pieces: &departure.pull().unwrap() };
            assert_eq!(target.step(&step), TransferState::Open(1));
            assert_eq!(target.restored().shard.keyspace.scripts.all(), all[..arriving]);
        }
    }

    #[test]
    fn a_transfer_that_an_import_has_overtaken_moves_no_slot() {
        let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
        let _puller = giver.depart(false);
        let pieces = giver.pull().unwrap();
        for copy in [&giver, &taker] {
            copy.shard
                .keyspace
                .import
                .set(ImportStatus { state: ImportState::Open, ..ImportStatus::default() });
        }
        assert_eq!(
            taker.step(&TransferStep::Take { number: 0, pieces: &pieces }),
            TransferState::Ended(false)
        );
        giver.step(&TransferStep::Freeze([slot_of(b"a")].into_iter().collect()));
        assert!(giver.shard.ownership.serves(slot_of(b"a")));
    }

    #[test]
    fn what_has_gathered_for_long_goes_over_in_short_steps() {
        let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
        let _puller = giver.depart(false);
        (0..300).for_each(|n| giver.execute(1_000, &format!("set {{a}}{n} {}", "x".repeat(10_000))));
        let steps = std::iter::from_fn(|| Some(giver.pull().unwrap()).filter(|step| !step.is_empty()));
        let mut number = 0;
        for pieces in steps {
            assert!(pieces.len() < 600_000, "{} bytes", pieces.len());
            assert_eq!(
                taker.step(&TransferStep::Take { number, pieces: &pieces }),
                TransferState::Open(number + 1)
            );
            number += 1;
        }
        let adopt = TransferStep::Adopt { number, clock: 1_000, pieces: &[] };
        assert_eq!((taker.step(&adopt), taker.held()), (TransferState::Ended(true), giver.held()));
    }

    #[test]
    fn the_taker_has_what_the_giver_had_when_it_froze_the_slot() {
        let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
        giver.shard.history.begin(7);
        taker.shard.history.begin(8);
        giver.execute(1_000, "set {a}1 x px 50");
        taker.execute(1_000, "set {a}1 leftover");
        let _puller = giver.depart(false);
        let first = giver.pull().unwrap();
        giver.execute(1_010, "append {a}1 y");
        giver.execute(1_010, "sadd {a}set a b c d e f");
        giver.execute(1_010, "spop {a}set 2");
        giver.execute(1_010, "set elsewhere z");
        giver.transaction(1_010, &["set {a}2 x", "dbsize"]);
        let version = giver.shard.lock(&Needs::Everything, 1_010).version(b"{a}2");
        giver.execute(1_010, &format!("set {{a}}2 compared ifversion {version}"));
        let sha = giver.shard.keyspace.scripts.add(b"return(redis.call('incr',KEYS[1]))", Origin::Load);
        giver.execute(1_020, &format!("evalsha {sha} 1 {{a}}count"));
        giver.apply(1_060, |entry| proposal::put_expire(&["{a}1"], entry));
        assert_eq!(taker.step(&TransferStep::Take { number: 0, pieces: &first }), TransferState::Open(1));
        let frozen = TransferStep::Freeze([slot_of(b"a")].into_iter().collect());
        assert_eq!(giver.step(&frozen), TransferState::Open(0));
        let held = giver.held();
        giver.execute(1_070, "set {a}late x");
        giver.execute(1_070, "flushall");
        assert_eq!(giver.held(), held, "it is refused");
        let rest = giver.pull().unwrap();
        for mut taker in [taker.restored(), taker] {
            taker.execute(1_070, "set {a}early x");
            let adopt = TransferStep::Adopt { number: 1, clock: 5_000, pieces: &rest };
            assert_eq!(taker.step(&adopt), TransferState::Ended(true));
            assert_eq!((taker.held(), taker.shard.stamp.now() >= 5_000), (held, true));
            taker.execute(6_000, "set {a}1 x");
            assert_ne!(taker.held(), held);
        }
        assert_eq!(giver.step(&TransferStep::Release), TransferState::Ended(true));
        assert_eq!(giver.shard.keyspace.usage().keys, 1);
        giver.execute(6_000, "set {a}1 x");
        assert_eq!(giver.restored().shard.keyspace.usage().keys, 1);
    }

    #[test]
    fn a_large_slot_comes_in_short_steps_and_then_what_has_happened_to_it() {
        let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
        let value = "x".repeat(10_000);
        for n in 0..100 {
            giver.execute(1, &format!("set {{a}}{n} {value}"));
            giver.execute(1, &format!("rpush {{a}}list {n}{value}"));
        }
        let (mut departure, _puller) = Departure::new(ID);
        let _beside_a_snapshot = giver.machine.snapshot();
        let mut large = departure.copy_large(&giver.shard.keyspace, slot_of(b"a"));
        *giver.shard.departure.lock() = Some(departure);
        let (mut number, mut pieces) = (0, giver.pull().unwrap());
        while !pieces.is_empty() {
            assert!(pieces.len() < 300_000, "{} bytes in a step", pieces.len());
            assert_eq!(
                taker.step(&TransferStep::Take { number, pieces: &pieces }),
                TransferState::Open(number + 1)
            );
            giver.execute(2, &format!("append {{a}}{} y", number * 7));
            giver.execute(2, "lpop {a}list");
            (number, pieces, taker) = (number + 1, large.pull(100_000).unwrap(), taker.restored());
        }
        let adopt = TransferStep::Adopt { number, clock: 2, pieces: &giver.pull().unwrap() };
        assert_eq!(taker.step(&adopt), TransferState::Ended(true));
        assert_eq!(taker.held(), giver.held());
    }

    #[test]
    fn a_taker_that_would_not_do_the_same_refuses() {
        let load = |copy: &Copy, call: &str| {
            let function = format!("function(keys) return redis.call('{call}', keys[1]) end");
            let library = format!("#!lua name=l\nredis.register_function('f', {function})");
            copy.shard.keyspace.libraries.load(library.as_bytes(), true).unwrap();
        };
        for (known, lends_functions, standing) in [
            (None, false, TransferState::Ended(false)),
            (Some("decr"), false, TransferState::Ended(false)),
            (Some("incr"), false, TransferState::Open(1)),
            (None, true, TransferState::Open(1)),
            (Some("decr"), true, TransferState::Open(1)),
        ] {
            let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
            load(&giver, "incr");
            known.iter().for_each(|call| load(&taker, call));
            let _puller = giver.depart(lends_functions);
            giver.execute(2, "fcall f 1 {a}count");
            assert_ne!(giver.held().1, 0);
            let pieces = giver.pull().unwrap();
            assert_eq!(taker.step(&TransferStep::Take { number: 0, pieces: &pieces }), standing);
            assert_eq!(taker.shard.keyspace.usage().keys > 0, standing == TransferState::Open(1));
        }
    }

    #[test]
    fn a_new_shard_gets_the_libraries_of_every_version() {
        let (giver, mut taker) = (Copy::new(1), Copy::new(2));
        for (name, before, function) in [
            ("old", "local floor = math.floor", "f"),
            ("'new'", "", "g"),
            ("valkey", "local api = server", "h"),
        ] {
            let library =
                format!("#!lua name={name}\n{before} redis.register_function('{function}', redis.log)");
            giver.shard.keyspace.libraries.load(library.as_bytes(), true).unwrap();
        }
        let _puller = giver.depart(true);
        taker.step(&TransferStep::Take { number: 0, pieces: &giver.pull().unwrap() });
        assert!([b"f", b"g", b"h"].iter().all(|name| taker.shard.keyspace.libraries.find(*name).is_some()));
    }

    #[test]
    fn what_removes_all_keys_is_not_passed_by_slots_on_their_way() {
        let (mut giver, mut taker) = (Copy::new(1), Copy::new(2));
        giver.execute(1, "set {a}1 x");
        let _puller = giver.depart(false);
        let pieces = giver.pull().unwrap();
        taker.step(&TransferStep::Take { number: 0, pieces: &pieces });
        taker.execute(1, "flushall");
        assert_eq!(taker.shard.ownership.standing(ID), TransferState::Ended(false));
        giver.execute(1, "flushall");
        assert!(giver.pull().is_err());
    }
}
