//! Making an entry of pieces that have scripts.
//!
//! Nothing is under way, so the shard is as the entry will find it. The pieces are gone through in order: scripts run on one overlay,
//! and the other writes to their slots are executed there too. The entry begins with the condition that no other comes before it,
//! which fails only if the leader has changed meanwhile.
//!
//! A script keeps to its slot here (where one shard has all of its database, to commands with keys in one database at a time), and to a few milliseconds. One that does not ends the rehearsal, and runs
//! [aside](crate::script::aside).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use foldhash::HashSet;
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_command::needs::needs;
use slotcast_command::script::caller::Caller;
use slotcast_command::script::run::{Among, Halt, Look, Progress, Setting, Stage};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::locked::{Execution, Lookups, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::reclaim::eviction::Cause;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::script::Patience;
use slotcast_lua::sources::Sha;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::Shard;
use crate::asker::{Asker, PieceReply};
use crate::forwarding::tag::Tag;
use crate::log::compared::ComparedKeys;
use crate::log::condition::{Condition, VOID};
use crate::log::mailbox::{ReturnAddress, send_all};
use crate::log::piece::{Piece, PieceStep, Waiting};
use crate::log::proposal::{self, UNIT_HEAD, Unit, Units};
use crate::log::proposer::{ENTRY_BYTES, Head, Proposer, Rehearse};
use crate::log::request::parse_logged;
use crate::log::selection::{Selection, Sorted};
use crate::log::vacancies::{Candidate, WriteSet, confirm_untouched};
use crate::migration::ownership;
use crate::script::draft::{Draft, put_told, slots_of};
use crate::script::job::{Answer, Job, Performed};
use crate::script::{ALLOWANCE, patience};
use crate::stopwatch::Times;
use crate::two_phase::step::TwoPhaseStep;
use crate::unit::{Resolved, seed_of};

/// An overlay that has not been used for so long is freed, with the large values that it keeps.
const SPARE_FOR: Millis = 1_000;
/// Bytes that most scripts take in an entry, and for their replies. Buffers that begin so large need not grow step by step.
const USUAL_UNITS: usize = 2048;
const USUAL_REPLY: usize = 128;

impl Shard {
    /// Attaches the way through the log.
    pub fn attach(self: &Arc<Self>, proposer: Arc<Proposer>) {
        let shard = Arc::downgrade(self);
        proposer.rehearser.get_or_init(|| shard);
        proposer.contended.get_or_init(|| (self.holds.clone(), self.keyspace.clone()));
        self.proposer.store(Some(proposer));
    }

    /// Frees what scripts have not needed lately.
    pub fn forget_overlay(&self) {
        let now = self.stamp.now();
        let spare = self.spare.lock().take_if(|spare| spare.time.millis().abs_diff(now) > SPARE_FOR);
        drop(spare);
    }

    /// The first entry that is not applied as a whole. To be asked before keys are read: another leader's entry may be under way.
    fn unseen(&self) -> u64 {
        self.history.applied() + 1
    }

    /// Of a piece whose scripts have only read, under the lease.
    fn answer_read(&self, mut piece: Piece) -> (ReturnAddress, PieceReply) {
        let (mut bytes, mut transaction, index) = (Vec::new(), None, self.history.applied());
        let mut times = Times::default();
        let count = piece.steps.len();
        let mut reached = 0;
        for step in piece.steps {
            let PieceStep::Rehearsed(performed) = step else { break };
            times.total += performed.answer.took;
            times
                .each
                .extend((count > 1 || performed.job.watched.is_none()).then_some(performed.answer.took));
            self.put_stamp(&performed.job, (piece.asker, index), &mut bytes);
            transaction = performed.job.answer(performed.answer, &mut bytes).or(transaction);
            piece.reply.note_step(reached, matches!(transaction, Some(Some(_))));
            reached += 1;
        }
        let applied =
            PieceReply::Applied { bytes, transaction, index, refused: Vec::new(), times: Some(times) };
        (piece.reply, applied.up_to(reached, count))
    }
}

impl Rehearse for Shard {
    fn progress(&self) -> (ownership::Progress, u64) {
        (self.ownership.progress(), self.keyspace.import.revision())
    }

    fn preamble(&self, has_ownership: bool, keys: &ComparedKeys, time: LogTime) -> Vec<u8> {
        self.write_preamble(has_ownership, keys, time)
    }

    fn confirm(&self, candidates: &[Candidate], entry: &mut [u8]) -> bool {
        confirm_untouched((&self.keyspace, &self.holds), candidates, entry)
    }

    fn selections(self: Arc<Self>) -> Vec<Selection> {
        self.databases().map(|database| database.selection()).collect()
    }

    fn rehearse(self: Arc<Self>, waiting: &mut Waiting, head: Head) -> Option<(Vec<Piece>, Vec<u8>)> {
        if let Some(condition) = waiting.front()?.0.condition() {
            let unseen = self.check(condition);
            let rules = condition.rules;
            let (piece, mut units) = waiting.pop_front()?;
            let mut entry = Vec::with_capacity(proposal::header_len() + units.len());
            proposal::begin(rules, head.time, head.seed, &mut entry);
            proposal::set_unseen(&mut units, unseen);
            entry.extend_from_slice(&units);
            return Some((vec![piece], entry));
        }
        let unseen = self.unseen();
        let mut rehearsal = Rehearsal::begin(&self, waiting, head);
        // The first is that of the condition.
        let mut pieces = vec![Piece::unasked()];
        while rehearsal.is_open
            && waiting
                .front()
                .is_some_and(|(piece, _)| piece.condition().is_none() && rehearsal.foresees(piece))
            && let Some((piece, units)) = waiting.pop_front()
        {
            pieces.extend(rehearsal.piece(piece, &units));
            rehearsal.is_open &= !rehearsal.is_spent();
        }
        let only_reads = |piece: &Piece| {
            piece.steps.iter().all(|step| match step {
                PieceStep::Rehearsed(performed) => !performed.has_unit,
                step => matches!(step, PieceStep::Cut),
            })
        };
        if pieces.len() == 1 || pieces[1..].iter().all(only_reads) && self.is_leased(Instant::now()) {
            rehearsal.end(false);
            send_all(pieces.into_iter().skip(1).map(|piece| self.answer_read(piece)));
            return None;
        }
        let mut entry = Vec::with_capacity(rehearsal.units.len() + 64);
        proposal::begin(head.rules, head.time, head.seed, &mut entry);
        let condition = rehearsal.draft.condition();
        // A watched key's slot may have gone.
        condition.put(if self.admits_all(&condition) { unseen } else { VOID }, &mut entry);
        entry.extend_from_slice(&rehearsal.units);
        proposal::mark(&mut entry, &rehearsal.units[rehearsal.last_piece..]);
        rehearsal.end(true);
        Some((pieces, entry))
    }

    fn check(&self, condition: &Condition) -> u64 {
        let unseen = self.unseen();
        if self.fulfills(condition) { unseen } else { VOID }
    }
}

/// One entry in the making.
struct Rehearsal {
    draft: Draft,
    head: Head,
    /// Those of the scripts, which are all in database 0; `None`: they may come to any.
    slots: Option<HashSet<u16>>,
    /// The tags in the entry.
    tags: HashSet<(u64, u64)>,
    /// The entry's, behind the condition; where those of the last piece begin; how many there are with the condition.
    units: Vec<u8>,
    last_piece: usize,
    count: u64,
    writes: WriteSet,
    /// When it has taken long enough.
    patience: Patience,
    /// Whether further scripts can run.
    is_open: bool,
    /// Whether the overlay has only writes that are in the entry, and all of them.
    is_true: bool,
}

impl Rehearsal {
    fn begin(shard: &Arc<Shard>, waiting: &Waiting, head: Head) -> Self {
        let mut draft = Draft::new(shard.clone(), Head { seed: shard.stamp.seed(), ..head });
        draft.follows = Some(shard.last_fulfilled.load(Ordering::Acquire));
        let scripts = || waiting.iter().flat_map(|(piece, _)| piece.scripts());
        let slots = scripts()
            .all(|job| job.databases.is_none())
            .then(|| scripts().filter_map(|job| job.slot).collect());
        draft.prefetch(scripts().filter_map(Job::likely_key));
        Self {
            draft,
            head,
            slots,
            tags: HashSet::default(),
            units: Vec::with_capacity((scripts().count() * USUAL_UNITS).min(ENTRY_BYTES)),
            last_piece: 0,
            count: 1,
            writes: WriteSet::default(),
            patience: patience(shard.stamp.clock.clock(), ALLOWANCE / 2),
            is_open: true,
            is_true: true,
        }
    }

    /// Leaves the overlay for the next one.
    fn end(self, is_proposed: bool) {
        let entry =
            if is_proposed { Some(self.head.seed) } else { self.draft.follows }.filter(|_| self.is_true);
        self.draft.leave(entry);
    }

    /// False if a script of the piece needs a slot that a transaction across shards has in this entry. It then opens the next one.
    fn foresees(&self, piece: &Piece) -> bool {
        let unforeseen = &self.draft.unforeseen;
        unforeseen.is_empty()
            || !piece.scripts().filter_map(|job| job.slot).any(|slot| unforeseen.contains(&slot))
    }

    fn is_spent(&self) -> bool {
        self.units.len() >= ENTRY_BYTES
            || self.patience.until.is_some_and(|until| std::time::Instant::now() > until)
    }

    /// Takes a piece into the entry, as far as its scripts can run; `None`: it is answered.
    fn piece(&mut self, mut piece: Piece, units: &[u8]) -> Option<Piece> {
        let before = (self.last_piece, self.count);
        self.last_piece = self.units.len();
        let (mut logged, mut tag) = (Units::of(units), None);
        let steps = std::mem::take(&mut piece.steps);
        piece.steps.reserve(steps.len());
        let count = steps.len();
        for step in steps {
            let is_first = piece.steps.len() == usize::from(tag.is_some());
            let is_alone = is_first && piece.steps.len() + 1 == count;
            let may_be_query = tag.is_some() && !is_alone && self.head.rules >= version::MIXED_BATCHES;
            // Its connection sends such a job again by itself: to wait for its element, or as a query, whose reply no log takes.
            let goes_back = |job: &Job| job.awaited().is_some() || may_be_query && job.only_reads();
            let may_run_aside = is_first && !matches!(&step, PieceStep::Script(job) if goes_back(job));
            let (asker, _) = piece.setting_of(piece.steps.len());
            let step = match step {
                PieceStep::Script(_) if !self.is_open || !is_first && self.is_spent() => PieceStep::Cut,
                // It most likely comes to keys, and by itself it has no round to share.
                PieceStep::Script(job) if is_alone && job.slot.is_none() && job.databases.is_none() => {
                    PieceStep::Cut
                }
                PieceStep::Script(job) if self.has_to_wait(&job) => PieceStep::Cut,
                PieceStep::Script(job) => self.script(*job, (asker, piece.proto), tag.is_some()),
                PieceStep::Tagged(next) if !self.admits(&next) => {
                    return self.leave_out(piece, before, PieceReply::Nothing);
                }
                PieceStep::Logged | PieceStep::Awaited(_) | PieceStep::Tagged(_) => {
                    if let PieceStep::Tagged(next) = step {
                        tag = Some((next, self.units.len() + UNIT_HEAD, self.count + 1));
                    }
                    self.unit(&mut logged);
                    step
                }
                step => step,
            };
            let is_cut = matches!(step, PieceStep::Cut);
            if is_cut && may_run_aside {
                return self.leave_out(piece, before, PieceReply::Aside);
            }
            piece.steps.push(step);
            if is_cut {
                break;
            }
        }
        if let Some((tag, at, counted)) = tag {
            let tag = Tag { units: (self.count - counted) as u32, ..tag };
            self.units[at..at + Tag::LENGTH].copy_from_slice(&tag.bytes());
        }
        Some(piece)
    }

    /// Whether a job is a blocking request that finds nothing, or would take what others have waited for.
    fn has_to_wait(&mut self, job: &Job) -> bool {
        let Some(awaited) = job.awaited() else { return false };
        let database = job.own_databases().last().unwrap_or(0);
        self.draft.select(Selection { database, count: job.caller.databases() });
        let shard = self.draft.shard.database(database);
        let mut finds = false;
        for key in &awaited.keys {
            let slot = slot_of(key);
            let is_free = self.draft.admits(slot) && !shard.keyspace.reserved.has(slot);
            if !is_free || !job.only_reads() && shard.waiters.has_competitor(key, &awaited) {
                return true;
            }
            self.draft.inspect(key, &mut |locked| finds |= awaited.finds(locked, key));
        }
        !finds
    }

    /// Takes back what the entry has of a piece, and answers that.
    fn leave_out(&mut self, piece: Piece, before: (usize, u64), answer: PieceReply) -> Option<Piece> {
        self.units.truncate(self.last_piece);
        self.writes = WriteSet::default();
        (self.last_piece, self.count) = before;
        piece.reply.send(answer);
        None
    }

    /// Whether a forwarded piece will count. A repeat must not be seen by the scripts behind it.
    fn admits(&mut self, tag: &Tag) -> bool {
        self.draft.shard.marks.lock().would_admit(tag) && self.tags.insert(tag.id())
    }

    /// Takes a piece's next unit.
    fn unit(&mut self, logged: &mut Units<'_>) {
        let Some((bytes, (_, selection), unit)) = logged.next_whole() else { return };
        let start = self.units.len();
        self.units.extend_from_slice(bytes);
        // Before the overlay follows it, so that scripts see what apply will do.
        let has_confirmed = self.head.rules >= version::CONFIRMED_VACANCIES
            && self.writes.confirm_last(
                (&self.draft.shard.keyspace, &self.draft.shard.holds),
                &mut self.units,
                start,
            );
        let confirmed = if has_confirmed { self.units[start..].to_vec() } else { Vec::new() };
        let unit = Units::of(&confirmed).next_whole().map_or(unit, |(.., confirmed)| confirmed);
        self.count += 1;
        let seed = self.head.seed.wrapping_add(self.count);
        if self.is_open && !unit.is_ok_and(|unit| self.follow(&unit, selection, seed).is_some()) {
            (self.is_open, self.is_true) = (false, false);
        }
    }

    /// Does on the overlay what a unit will do to the scripts' slots; `None`: that cannot be foreseen.
    fn follow(&mut self, unit: &Unit<'_>, selection: Selection, seed: u64) -> Option<()> {
        self.draft.select(selection);
        match unit {
            Unit::Request(request) => self.follow_writes(selection, (&[], &[request]), |_| seed),
            Unit::Transaction { watched, requests } if !Sorted::is_needed(requests) => {
                self.follow_writes(selection, (watched, requests), |nth| seed_of(seed, nth))
            }
            Unit::Expire(keys) => self.follow_removals(keys.iter().map(|key| (*key, Cause::Expiry))),
            Unit::EvictUnchanged(keys) => self
                .follow_removals(keys.iter().map(|(key, version)| (*key, Cause::Eviction(Some(*version))))),
            Unit::EvictUpTo(keys) => {
                self.follow_removals(keys.iter().map(|(key, version)| (*key, Cause::EvictionUpTo(*version))))
            }
            Unit::TwoPhase(body) => self.pass_step(TwoPhaseStep::read(body).ok()?),
            // An answer among the units that were sent stands for a step that is not executed.
            Unit::Tag(..) | Unit::Answer([0, ..]) => Some(()),
            _ => None,
        }
    }

    #[allow(clippy::type_complexity)]
    fn follow_writes(
        &mut self,
        selection: Selection,
        (watched, requests): (&[(&[u8], KeyVersion)], &[&[u8]]),
        seed: impl Fn(usize) -> u64,
    ) -> Option<()> {
        let (mut parsed, mut nowhere, mut is_unchanged) = (Request::default(), Vec::new(), None);
        for (nth, encoded) in requests.iter().enumerate() {
            let command = parse_logged(encoded, &mut parsed).filter(|command| !command.runs_scripts())?;
            let args = parsed.args(encoded);
            if !command.is_write() {
                continue;
            }
            let needs = needs(command, args)
                .ok()
                .filter(|needs| matches!(needs, Needs::Slot(_) | Needs::Slots(_)))?;
            let shard = &self.draft.shard;
            // What has come for several slots is refused whole if one has gone, and was not routed by them.
            let is_foreseen = match self.slots {
                None => {
                    !shard.ownership.is_partial() && !shard.holds.is_any() && self.draft.unforeseen.is_empty()
                        || self.draft.is_pinned()
                        || slots_of(&needs).all(|slot| self.draft.admits(slot)) && requests.len() == 1
                }
                Some(_) => matches!(needs, Needs::Slot(_)) || selection.database > 0,
            };
            if !is_foreseen || shard.reaches_others(command, selection.count) {
                return None;
            }
            // Other writes to such a key have not been followed.
            if slots_of(&needs).any(|slot| self.concerns(slot))
                && watched.iter().any(|(key, _)| !self.concerns(slot_of(key)))
            {
                return None;
            }
            let watched = watched.iter().map(|(key, version)| (selection.database, *key, *version));
            if slots_of(&needs).all(|slot| self.concerns(slot))
                && *is_unchanged.get_or_insert_with(|| self.draft.is_unchanged(watched))
            {
                self.draft.repeat(
                    (command, args),
                    &needs,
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
            overlay.take(self.draft.beneath(), slot, key);
            let mut locked = self.draft.lock(overlay.keyspace(), &Needs::Slot(slot), 0);
            locked.execution = Execution::Replicated;
            match cause {
                Cause::Expiry => _ = locked.expire(key),
                Cause::Eviction(version) => _ = locked.evict(key, version),
                Cause::EvictionUpTo(version) => _ = locked.evict_up_to(key, version),
            }
        }
        Some(())
    }

    /// Keeps the scripts behind a step of a transaction across shards from its slots, so that it need not end the entry.
    fn pass_step(&mut self, step: TwoPhaseStep<'_>) -> Option<()> {
        match step {
            TwoPhaseStep::Hold { part, .. } => self.draft.unforeseen.extend(part.slots),
            TwoPhaseStep::Commit { part, .. } => {
                self.is_true = false;
                self.draft.unforeseen.extend(part.slots);
            }
            // Its slots are held, unless its hold has lapsed.
            TwoPhaseStep::Finish { id, .. } | TwoPhaseStep::Recover(id) => {
                return self.draft.shard.holds.is_holder(id).then_some(());
            }
            _ => {}
        }
        Some(())
    }

    fn concerns(&self, slot: u16) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(&slot) && !self.draft.is_pinned())
            && self.draft.admits(slot)
    }

    /// Runs a script; what it is in its piece then. The replies of a forwarded one go into the entry.
    fn script(&mut self, job: Job, (asker, proto): (Asker, Proto), is_forwarded: bool) -> PieceStep {
        match job.slot.filter(|slot| !self.draft.shard.admits(*slot)) {
            Some(slot) if !is_forwarded => return PieceStep::Refused(slot),
            None => {}
            Some(_) => return PieceStep::Cut,
        }
        if is_forwarded && job.may_lack_texts(&self.draft.shard.keyspace.scripts) {
            return PieceStep::Cut;
        }
        let mut answer = Answer::default();
        if self.draft.is_unchanged(job.watches()) {
            self.draft.select(Selection::default());
            answer.bytes.reserve(USUAL_REPLY);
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
            let mut stage = InSlot {
                draft: &mut self.draft,
                slot: job.slot,
                is_whole: job.databases.is_some(),
                asker,
                caller,
            };
            let (mut progress, begun) = (Progress::new(false, asker.tracking), Instant::now());
            let ended =
                job.perform(&mut stage, (setting, &mut progress), &mut Reply::new(&mut answer.bytes, proto));
            answer = Answer::of(progress, answer.bytes, begun.elapsed());
            if ended.is_err()
                || self.draft.bytes() > ENTRY_BYTES
                || is_forwarded && answer.memory() > ENTRY_BYTES
            {
                (self.is_open, self.is_true) = (false, false);
                return PieceStep::Cut;
            }
        }
        if is_forwarded {
            put_told((&job, &answer), self.draft.bytes() > 0, self.head.rules, &mut self.units);
        }
        let has_unit = self.draft.put_unit(&mut self.units);
        self.count += u64::from(is_forwarded) + u64::from(has_unit);
        if is_forwarded {
            PieceStep::Logged
        } else {
            PieceStep::Rehearsed(Box::new(Performed { job, answer, has_unit }))
        }
    }
}

/// The stage of a script in a rehearsal.
struct InSlot<'a> {
    draft: &'a mut Draft,
    /// `None`: any where the shard has all of its database, and otherwise none.
    slot: Option<u16>,
    is_whole: bool,
    asker: Asker,
    caller: &'a dyn Caller,
}

impl Texts for InSlot<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.draft.cache_texts();
        self.draft.remember(text)
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        self.draft.recall(sha, || self.caller.recall(sha))
    }

    fn libraries(&self) -> Option<&Libraries> {
        Some(self.draft.libraries())
    }
}

impl InSlot<'_> {
    fn check(&self, needs: &Needs) -> Result<(), Halt> {
        let shard = &self.draft.shard;
        let is_free = |slot| self.draft.admits(slot) && !shard.keyspace.reserved.has(slot);
        let may_run = match (needs, self.slot) {
            (Needs::Slot(slot), Some(own)) => *slot == own,
            (Needs::Slot(_) | Needs::Slots(_), None) => self.is_whole && slots_of(needs).all(is_free),
            _ => false,
        };
        if may_run && self.draft.bytes() <= ENTRY_BYTES { Ok(()) } else { Err(Halt::Elsewhere) }
    }

    fn select(&mut self, database: u32) {
        self.draft.select(Selection { database, count: self.caller.databases() });
    }
}

impl Stage for InSlot<'_> {
    fn execute(
        &mut self,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        self.check(needs)?;
        Ok(self.draft.execute(request, needs, self.asker, reply))
    }

    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt> {
        if let Some(database) = database {
            self.select(database);
        }
        self.check(&Needs::Slot(slot_of(key)))?;
        self.draft.inspect(key, look);
        Ok(())
    }

    fn execute_among(
        &mut self,
        among: Among,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        self.select(among.selected);
        match among.named.is_some_and(|named| named.is_empty()) {
            true => self.execute(request, needs, reply),
            false => Err(Halt::Elsewhere),
        }
    }

    fn is_draft(&self) -> bool {
        true
    }

    fn bytes(&self) -> i64 {
        self.draft.growth()
    }
}
