//! The steps on one replica, and on another that a snapshot has brought them to.

use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_raft::machine::Machine;
use slotcast_wire::args::OwnedArgs;

use super::*;
use crate::Shard;
use crate::apply::machine::tests::{apply, machine, text};
use crate::asker::{Asker, PieceReply};
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep, Pieces};
use crate::log::proposal::{self, two_phase_unit};
use crate::migration::transfer::TransferStep;

const ID: TransactionId = TransactionId { life: 9, number: 1 };
const OTHER: TransactionId = TransactionId { life: 9, number: 2 };

/// Applies one unit; its replies, or what became of it instead.
fn unit(machine: &mut ShardMachine, time: Millis, unit: &[u8]) -> String {
    let entry = entry_of(time, unit);
    let (reply, mut answer) = ReturnAddress::here();
    let asker = Asker { author: Some(1), ..Asker::default() };
    let pieces: Pieces = Mutex::new(vec![Piece { asker, ..Piece::of(reply, vec![PieceStep::Logged]) }]);
    machine.apply(1, 1, &entry.into(), Some(Arc::new(pieces))).unwrap();
    match answer.try_recv().unwrap() {
        PieceReply::Applied { transaction: Some(None), .. } => "changed".into(),
        PieceReply::Applied { bytes, .. } => bytes.escape_ascii().to_string(),
        _ => "refused".into(),
    }
}

fn step(machine: &mut ShardMachine, time: Millis, step: TwoPhaseStep<'_>) -> String {
    unit(machine, time, &two_phase_unit(&step))
}

fn request(line: &str) -> OwnedArgs {
    line.split(' ').collect()
}

fn part(request: &OwnedArgs) -> Part<'_> {
    Part {
        slots: vec![slot_of(request.as_args().at(1))],
        requests: vec![request.encoded()],
        ..Part::default()
    }
}

fn hold(id: TransactionId, part: Part<'_>) -> TwoPhaseStep<'_> {
    TwoPhaseStep::Hold { id, decider: GroupId(2), waits: true, wanted: Vec::new(), part }
}

fn commit(id: TransactionId, part: Part<'_>) -> TwoPhaseStep<'_> {
    TwoPhaseStep::Commit { id, participants: vec![GroupId(2)], part }
}

fn finish(id: TransactionId, may_be_late: bool) -> TwoPhaseStep<'static> {
    TwoPhaseStep::Finish { id, may_be_late }
}

fn entry_of(time: Millis, unit: &[u8]) -> Vec<u8> {
    let mut entry = Vec::new();
    proposal::begin(NEWEST, LogTime(time), 1, &mut entry);
    entry.extend_from_slice(unit);
    entry
}

fn copy_of(machine: &mut ShardMachine) -> (ShardMachine, Arc<Shard>) {
    let (copy, shard, _) = self::machine();
    let mut staged = copy.stager()();
    for chunk in machine.snapshot().unwrap() {
        staged.take(&chunk.unwrap()).unwrap();
    }
    staged.install().unwrap();
    (copy, shard)
}

#[test]
fn a_hold_keeps_everything_from_its_slot_and_its_part_executes_once_at_its_time() {
    let (mut machine, shard, _) = machine();
    let increment = request("incr a");
    apply(&mut machine, 1, &["set", "a", "1", "px", "100"]);
    assert_eq!(step(&mut machine, 2, hold(ID, part(&increment))), "");

    for line in ["set {a}other 1", "flushall"] {
        assert_eq!(unit(&mut machine, 3, &shard.unit_of(request(line).encoded())), "refused", "{line}");
    }
    assert_eq!(step(&mut machine, 3, hold(OTHER, part(&increment))), "refused");
    assert_eq!(step(&mut machine, 3, commit(OTHER, part(&increment))), "refused");
    assert_eq!(unit(&mut machine, 3, &shard.unit_of(request("incr b").encoded())), ":1\\r\\n");
    let mut units = [Vec::new(), Vec::new(), Vec::new()];
    proposal::put_expire(&["a"], &mut units[0]);
    proposal::put_evict(&["a"], &mut units[1]);
    let freeze = TransferStep::Freeze([slot_of(b"a")].into_iter().collect());
    proposal::put_transfer(TransferId { migration: 1, term: 1, turn: 1 }, &freeze, &mut units[2]);
    for upkeep in units {
        unit(&mut machine, 500, &upkeep);
    }
    assert_eq!(step(&mut machine, 500, TwoPhaseStep::Release(OTHER)), "");

    for (mut machine, shard) in [copy_of(&mut machine), (machine, shard)] {
        assert!(!shard.admits(slot_of(b"a")));
        assert_eq!(step(&mut machine, 500, finish(ID, false)), ":2\\r\\n");
        assert_eq!(step(&mut machine, 500, finish(ID, false)), "");
        assert_eq!((text(&shard, "a").as_deref(), shard.admits(slot_of(b"a"))), (Some("2"), true));
    }
}

#[test]
fn a_slow_coordinator_gets_the_replies_of_the_hold_that_its_leader_has_finished() {
    let (mut machine, shard, _) = machine();
    let increment = request("incr a");
    step(&mut machine, 1, hold(ID, part(&increment)));
    step(&mut machine, 2, TwoPhaseStep::Recover(ID));
    apply(&mut machine, 3, &["incr", "a"]);
    assert_eq!(step(&mut machine, 4, finish(ID, false)), "");
    assert_eq!(step(&mut machine, 4, finish(ID, true)), ":1\\r\\n");
    assert_eq!(text(&shard, "a").as_deref(), Some("2"));
}

#[test]
fn of_a_commit_and_an_abort_the_first_counts_also_behind_a_snapshot() {
    let (mut machine, ..) = machine();
    let increment = request("incr a");
    assert_eq!(step(&mut machine, 1, TwoPhaseStep::Abort(OTHER)), "\\x00");
    assert_eq!(step(&mut machine, 1, commit(ID, part(&increment))), ":1\\r\\n");
    let (mut copy, shard) = copy_of(&mut machine);
    assert_eq!(step(&mut copy, 1, commit(OTHER, part(&increment))), "refused");
    assert_eq!(step(&mut copy, 1, TwoPhaseStep::Abort(ID)), "\\x01");
    step(&mut copy, 1, TwoPhaseStep::Forget(vec![ID]));
    assert!(shard.holds.inspect(|ledger| ledger.records.is_empty()));
}

#[test]
fn a_changed_watch_or_a_release_leaves_nothing() {
    let (mut machine, shard, _) = machine();
    let increment = request("incr a");
    let watching = || Part { watched: vec![(&b"a"[..], KeyVersion::Present(7))], ..part(&increment) };
    assert_eq!(step(&mut machine, 1, hold(ID, watching())), "changed");
    assert_eq!(step(&mut machine, 1, commit(ID, watching())), "changed");
    step(&mut machine, 1, hold(OTHER, part(&increment)));
    step(&mut machine, 1, TwoPhaseStep::Release(OTHER));
    step(&mut machine, 1, finish(OTHER, true));
    assert_eq!(text(&shard, "a"), None);
    assert!(shard.holds.inspect(|ledger| ledger.encode().is_empty()) && !shard.holds.is_any());
}

#[test]
fn behind_a_lost_entry_a_hold_voids_no_write_and_can_still_be_finished() {
    let (mut machine, ..) = machine();
    let increment = request("incr a");
    step(&mut machine, 1, hold(ID, part(&increment)));
    machine.note_skip(&entry_of(1, &two_phase_unit(&finish(OTHER, true))));
    assert!(machine.shard.holds.has(slot_of(b"a")), "that entry would not have ended it");
    machine.note_skip(&entry_of(1, &two_phase_unit(&finish(ID, true))));
    let (mut copy, shard) = copy_of(&mut machine);
    apply(&mut copy, 2, &["incr", "a"]);
    assert_eq!(step(&mut copy, 3, hold(OTHER, part(&increment))), "");
    assert_eq!(step(&mut copy, 4, finish(ID, false)), ":2\\r\\n");
    assert!(shard.holds.has(slot_of(b"a")), "the later hold stays");
}
