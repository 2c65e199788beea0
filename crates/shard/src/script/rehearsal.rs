//! Making an entry of pieces that have scripts.
//!
//! Nothing is under way, so the shard is as the entry will find it. The pieces are gone through in order: scripts run on one overlay,
//! and the other writes to their slots are executed there too. The entry begins with the condition that those slots are unchanged,
//! which fails only if the leader has changed meanwhile.
//!
//! A script keeps to its slot here, and to a few milliseconds. One that does not ends the rehearsal, and runs
//! [aside](crate::script::aside).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use foldhash::HashSet;
use slotcast_base::time::Millis;
use slotcast_command::needs::needs;
use slotcast_command::script::run::{Caller, Halt, Progress, Setting, Stage, perform};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::locked::{Execution, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::overlay::Spare;
use slotcast_keyspace::reclaim::eviction::Cause;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::script::Patience;
use slotcast_lua::sources::Sha;
use slotcast_raft::workers::Workers;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::Shard;
use crate::asker::{Asker, PieceReply};
use crate::log::mailbox::{ReturnAddress, send_all};
use crate::log::piece::{Piece, PieceStep, Waiting};
use crate::log::proposal::{self, Unit, Units};
use crate::log::proposer::{ENTRY_BYTES, Head, Proposer, Rehearse};
use crate::script::draft::Draft;
use crate::script::job::{Answer, Job, Performed};
use crate::script::{ALLOWANCE, patience};
use crate::unit::{Resolved, parse_logged, seed_of};

/// An overlay that has not been used for so long is freed, with the large values that it keeps.
const SPARE_FOR: Millis = 1_000;

impl Shard {
    /// Attaches the way through the log. `workers` run the scripts that have had to wait for an entry.
    pub fn attach(self: &Arc<Self>, proposer: Arc<Proposer>, workers: Workers) {
        let shard = Arc::downgrade(self);
        proposer.rehearser.get_or_init(|| (shard, workers));
        self.proposer.store(Some(proposer));
    }

    /// Frees what scripts have not needed lately.
    pub fn forget_overlay(&self) {
        let now = self.stamp.now();
        let spare = self.spare.lock().take_if(|spare| spare.time.millis().abs_diff(now) > SPARE_FOR);
        drop(spare);
    }

    /// Of a piece whose scripts have only read, under the lease.
    fn answer_read(&self, piece: Piece) -> (ReturnAddress, PieceReply) {
        let (mut bytes, mut transaction, index) = (Vec::new(), None, self.history.applied());
        for step in piece.steps {
            if let PieceStep::Rehearsed(performed) = step {
                self.put_stamp(&performed.job, (piece.asker, index), &mut bytes);
                transaction = performed.job.answer(performed.answer, &mut bytes);
            }
        }
        (piece.reply, PieceReply::Applied { bytes, transaction, index, refused: Vec::new() })
    }
}

impl Rehearse for Shard {
    fn rehearse(self: Arc<Self>, waiting: &mut Waiting, head: Head) -> Option<(Vec<Piece>, Vec<u8>)> {
        let mut rehearsal = Rehearsal::begin(&self, waiting, head);
        // The first is that of the condition.
        let mut pieces = vec![Piece::unasked()];
        while rehearsal.is_open
            && let Some((piece, units)) = waiting.pop_front()
        {
            pieces.extend(rehearsal.piece(piece, &units));
            rehearsal.is_open &= !rehearsal.is_spent();
        }
        let only_reads = |piece: &Piece| {
            piece
                .steps
                .iter()
                .all(|step| matches!(step, PieceStep::Rehearsed(performed) if !performed.has_unit))
        };
        if pieces.len() == 1 || pieces[1..].iter().all(only_reads) && self.is_leased(Instant::now()) {
            rehearsal.end(false);
            send_all(pieces.into_iter().skip(1).map(|piece| self.answer_read(piece)));
            return None;
        }
        let mut entry = Vec::with_capacity(rehearsal.units.len() + 64);
        proposal::begin(head.rules, head.time, head.seed, &mut entry);
        rehearsal.draft.put_condition(&mut entry);
        entry.extend_from_slice(&rehearsal.units);
        proposal::mark(&mut entry, &rehearsal.units[rehearsal.last_piece..]);
        rehearsal.end(true);
        Some((pieces, entry))
    }
}

/// One entry in the making.
struct Rehearsal {
    draft: Draft,
    head: Head,
    /// Those of the scripts.
    slots: HashSet<u16>,
    /// The entry's, behind the condition; where those of the last piece begin; how many there are with the condition.
    units: Vec<u8>,
    last_piece: usize,
    count: u64,
    /// When it has taken long enough.
    patience: Patience,
    /// Whether further scripts can run.
    is_open: bool,
    /// Whether the overlay has only writes that are in the entry, and all of them.
    is_true: bool,
    /// The entry that the overlay was last used for.
    last_entry: Option<u64>,
}

impl Rehearsal {
    fn begin(shard: &Arc<Shard>, waiting: &Waiting, head: Head) -> Self {
        let draft = Draft::new(shard.clone(), Head { seed: shard.stamp.seed(), ..head });
        let last_entry = shard.last_fulfilled.load(Ordering::Acquire);
        let spare = shard.spare.lock().take();
        if let Some(Spare { mut overlay, entry, time }) = spare {
            overlay.begin_again(entry == Some(last_entry) && time.shifts() == head.time.shifts());
            draft.overlay.get_or_init(|| overlay);
        }
        let slots =
            waiting.iter().flat_map(|(piece, _)| piece.scripts()).filter_map(|job| job.slot).collect();
        let patience = patience(shard.stamp.clock.clock(), ALLOWANCE / 2);
        let (units, last_entry) = (Vec::new(), Some(last_entry));
        Self {
            draft,
            head,
            slots,
            units,
            last_piece: 0,
            count: 1,
            patience,
            is_open: true,
            is_true: true,
            last_entry,
        }
    }

    /// Leaves the overlay for the next one.
    fn end(mut self, is_proposed: bool) {
        let entry = if is_proposed { Some(self.head.seed) } else { self.last_entry }.filter(|_| self.is_true);
        let spare = self.draft.overlay.take().map(|overlay| Spare { overlay, entry, time: self.head.time });
        *self.draft.shard.spare.lock() = spare;
    }

    fn is_spent(&self) -> bool {
        self.units.len() >= ENTRY_BYTES
            || self.patience.until.is_some_and(|until| std::time::Instant::now() > until)
    }

    /// Takes a piece into the entry, as far as its scripts can run; `None`: it is answered.
    fn piece(&mut self, mut piece: Piece, units: &[u8]) -> Option<Piece> {
        self.last_piece = self.units.len();
        let mut logged = Units::of(units);
        let steps = std::mem::take(&mut piece.steps);
        piece.steps.reserve(steps.len());
        for step in steps {
            let is_first = piece.steps.is_empty();
            let step = match step {
                PieceStep::Script(_) if !self.is_open || !is_first && self.is_spent() => PieceStep::Cut,
                PieceStep::Script(job) => self.script(*job, (piece.asker, piece.proto)),
                PieceStep::Logged | PieceStep::Awaited(_) => {
                    self.unit(&mut logged);
                    step
                }
                step => step,
            };
            let is_cut = matches!(step, PieceStep::Cut);
            if is_cut && is_first {
                piece.reply.send(PieceReply::Aside);
                return None;
            }
            piece.steps.push(step);
            if is_cut {
                break;
            }
        }
        Some(piece)
    }

    /// Takes a piece's next unit.
    fn unit(&mut self, logged: &mut Units<'_>) {
        let before = logged.rest();
        let mut unit = logged.next();
        let has_permit = matches!(unit, Some(Ok(Unit::Permit(_))));
        if has_permit {
            unit = logged.next();
        }
        self.units.extend_from_slice(&before[..before.len() - logged.rest().len()]);
        self.count += 1;
        let seed = self.head.seed.wrapping_add(self.count);
        if self.is_open && !unit.is_some_and(|unit| unit.is_ok_and(|unit| self.follow(&unit, seed).is_some()))
        {
            (self.is_open, self.is_true) = (false, false);
        }
    }

    /// Does on the overlay what a unit will do to the scripts' slots; `None`: that cannot be foreseen.
    fn follow(&self, unit: &Unit<'_>, seed: u64) -> Option<()> {
        match unit {
            Unit::Request(request) => self.follow_writes(&[], &[request], |_| seed),
            Unit::Transaction { watched, requests } => {
                self.follow_writes(watched, requests, |nth| seed_of(seed, nth))
            }
            Unit::Expire(keys) => self.follow_removals(keys.iter().map(|key| (*key, Cause::Expiry))),
            Unit::EvictUnchanged(keys) => self
                .follow_removals(keys.iter().map(|(key, version)| (*key, Cause::Eviction(Some(*version))))),
            _ => None,
        }
    }

    fn follow_writes(
        &self,
        watched: &[(&[u8], KeyVersion)],
        requests: &[&[u8]],
        seed: impl Fn(usize) -> u64,
    ) -> Option<()> {
        let (mut parsed, mut nowhere, mut is_unchanged) = (Request::default(), Vec::new(), None);
        for (nth, encoded) in requests.iter().enumerate() {
            let command = parse_logged(encoded, &mut parsed).filter(|command| !command.runs_scripts())?;
            let args = parsed.args(encoded);
            let slot = match needs(command, args) {
                Ok(Needs::Slot(slot)) => slot,
                _ if command.is_write() => return None,
                _ => continue,
            };
            if command.is_write()
                && self.concerns(slot)
                && *is_unchanged.get_or_insert_with(|| self.draft.is_unchanged(slot, watched.iter().copied()))
            {
                self.draft.repeat(
                    (command, args),
                    slot,
                    seed(nth),
                    &mut Reply::new(&mut nowhere, Proto::Resp2),
                );
            }
        }
        Some(())
    }

    fn follow_removals<'k>(&self, keys: impl Iterator<Item = (&'k [u8], Cause)>) -> Option<()> {
        for (slot, key, cause) in
            keys.map(|(key, cause)| (slot_of(key), key, cause)).filter(|(slot, ..)| self.concerns(*slot))
        {
            let overlay = self.draft.overlay();
            overlay.take(&self.draft.shard.keyspace, slot, key);
            let mut locked = self.draft.lock(overlay.keyspace(), &Needs::Slot(slot), 0);
            locked.execution = Execution::Replicated;
            match cause {
                Cause::Expiry => _ = locked.expire(key),
                Cause::Eviction(version) => _ = locked.evict(key, version),
            }
        }
        Some(())
    }

    fn concerns(&self, slot: u16) -> bool {
        self.slots.contains(&slot) && self.draft.shard.ownership.serves(slot)
    }

    /// Runs a script; what it is in its piece then.
    fn script(&mut self, job: Job, (asker, proto): (Asker, Proto)) -> PieceStep {
        let Some(slot) = job.slot else { return PieceStep::Cut };
        if !self.draft.shard.ownership.serves(slot) {
            return PieceStep::Refused(slot);
        }
        let mut answer = Answer::default();
        if self
            .draft
            .is_unchanged(slot, job.watched.iter().flatten().map(|(key, version)| (&**key, *version)))
        {
            let (stamp, caller) = (&self.draft.shard.stamp, &*job.caller);
            let (patience, seed) = (&patience(stamp.clock.clock(), ALLOWANCE), stamp.seed());
            let setting = Setting {
                caller,
                patience,
                now: self.head.time.millis(),
                seed,
                memory: job.memory,
                database: None,
            };
            let (mut stage, mut progress) = (
                InSlot { draft: &mut self.draft, slot, asker, caller },
                Progress::new(false, asker.tracking),
            );
            let reply = &mut Reply::new(&mut answer.bytes, proto);
            if perform(&job.resolved(), &mut stage, (setting, &mut progress), reply).is_err()
                || self.draft.bytes() > ENTRY_BYTES
            {
                (self.is_open, self.is_true) = (false, false);
                return PieceStep::Cut;
            }
            answer = Answer::of(progress, answer.bytes);
        }
        let has_unit = self.draft.put_unit(&mut self.units);
        self.count += u64::from(has_unit);
        PieceStep::Rehearsed(Box::new(Performed { job, answer, has_unit }))
    }
}

/// The stage of a script in a rehearsal.
struct InSlot<'a> {
    draft: &'a mut Draft,
    slot: u16,
    asker: Asker,
    caller: &'a dyn Caller,
}

impl Texts for InSlot<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.draft.overlay();
        self.draft.remember(text)
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        self.draft.recall(sha, self.caller)
    }

    fn libraries(&self) -> Option<&Libraries> {
        Some(self.draft.libraries())
    }
}

impl Stage for InSlot<'_> {
    fn execute(&mut self, request: Resolved<'_>, needs: &Needs, reply: &mut Reply<'_>) -> Result<(), Halt> {
        if !matches!(needs, Needs::Slot(slot) if *slot == self.slot) || self.draft.bytes() > ENTRY_BYTES {
            return Err(Halt::Elsewhere);
        }
        self.draft.execute(request, self.slot, self.asker, reply);
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.draft.growth()
    }
}
