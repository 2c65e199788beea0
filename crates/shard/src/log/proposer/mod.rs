//! Gathers the writes of all connections into few log entries.
//!
//! When the next one leaves is [`crate::log::pace`]'s decision. One task [forms them](propose_when_due), when the event
//! loop has served all clients that are ready.
//!
//! What is too long for an entry goes in parts ([`crate::log::parts`]) with others' entries between them, so that nobody
//! waits for all of it.
//!
//! Scripts run when their entry is formed, on the state that it will find. So no entry may be under way then: while scripts wait,
//! entries go one at a time. The same holds when the [`Condition`] of a script that has run aside is checked.
//!
//! Every connection has at most one piece under way, so what waits here is bounded by the connections' query
//! buffers.

mod fills;
mod holds;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::codec::put_bytes;
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Alarm;
use slotcast_base::version;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_event_loop::stage::Stage;
use slotcast_keyspace::Keyspace;
use slotcast_raft::group::Group;
use slotcast_raft::machine::Local;
use slotcast_raft::proposal::{Outcome, Proposal};
use slotcast_raft::reads::lease::Lease;
use slotcast_topology::view::View;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::asker::PieceReply;
use crate::fills::backlog::{Backlog, Batch};
use crate::fills::fence::Fence;
use crate::fills::pending_writes::PendingWrites;
use crate::history::History;
use crate::log::compared::ComparedKeys;
use crate::log::condition::{Condition, VOID};
use crate::log::mailbox::{ReturnAddress, send_all};
use crate::log::pace::Pace;
use crate::log::parts::{self, PART_BYTES};
use crate::log::piece::{Piece, PieceStep, Pieces, Waiting};
use crate::log::proposal;
use crate::log::selection::Selection;
use crate::log::vacancies::{Candidate, UnderWay, WriteSet, may_confirm};
use crate::migration::ownership::Progress;
use crate::stamp::Stamper;
use crate::two_phase::holds::Holds;
use crate::two_phase::turnstile::Turnstile;

/// Parts of a long piece on their way at once.
const PARTS_IN_FLIGHT: usize = 3;
/// Times that the sockets are polled for further writes before an entry leaves, at most.
const POLLS: usize = 4;
/// Entries that repeat the ownership after it has changed. Damage to a disk may take several neighbours.
const RESTATEMENTS: u8 = 8;
/// Bytes of an entry, unless a single piece is larger.
pub const ENTRY_BYTES: usize = 256 << 10;
/// Units of an entry, unless a single piece has more.
pub const ENTRY_UNITS: usize = 4096;

/// What an entry begins with.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    /// The [version] that all nodes know.
    pub rules: u16,
    /// The log's time.
    pub time: LogTime,
    /// Of its random choices.
    pub seed: u64,
}

/// Who makes an entry of pieces that have scripts.
pub trait Rehearse: Send + Sync {
    /// Takes the first of them, at least one. The entry and its pieces; `None`: they needed none, and are answered.
    fn rehearse(self: Arc<Self>, pieces: &mut Waiting, head: Head) -> Option<(Vec<Piece>, Vec<u8>)>;

    /// The index behind the last entry applied if a condition holds, or else [`VOID`].
    fn check(&self, condition: &Condition) -> u64;

    /// How far its transfers have come.
    /// With it comes the revision of its import.
    fn progress(&self) -> (Progress, u64);

    /// The preamble of an entry with this time.
    fn preamble(&self, has_ownership: bool, keys: &ComparedKeys, time: LogTime) -> Vec<u8>;

    /// Confirms the versions of absent keys that are untouched, in an entry's bytes. Whether there were any.
    fn confirm(&self, candidates: &[Candidate], entry: &mut [u8]) -> bool;

    /// The databases that have been used.
    fn selections(self: Arc<Self>) -> Vec<Selection>;
}

/// See the module's documentation.
pub struct Proposer {
    group: Group,
    lease: Lease,
    stamp: Arc<Stamper>,
    history: Arc<History>,
    fills: Arc<Backlog>,
    pending_writes: Arc<PendingWrites>,
    /// Says which version all nodes know.
    view: Arc<ArcSwap<View>>,
    queue: Mutex<Queue>,
    under_way: Mutex<UnderWay>,
    turnstile: Turnstile,
    /// Its shard's holds, and the keyspace in which scripts reserve slots.
    pub(crate) contended: OnceLock<(Arc<Holds>, Arc<Keyspace>)>,
    /// Wakes its task.
    news: Arc<Notify>,
    /// Its shard.
    pub(crate) rehearser: OnceLock<Weak<dyn Rehearse>>,
}

struct Queue {
    waiting: Waiting,
    /// Whether any of them has a script.
    has_scripts: bool,
    /// The progress of transfers and the import at the last entry, and how many entries are still to repeat their state.
    restated: ((Progress, u64), u8),
    pace: Pace,
    fence: Fence,
    /// Pieces too long for an entry.
    long: VecDeque<Long>,
    /// Whether the last entry was a part of one.
    was_part: bool,
    /// Entries under way that left because of a long piece.
    for_parts: usize,
}

/// A piece that goes in parts, and those that are still to be proposed.
struct Long {
    piece: Piece,
    parts: VecDeque<Vec<u8>>,
    compared: ComparedKeys,
    writes: WriteSet,
}

/// An entry's pieces and bytes. A part brings what it writes, which its bytes do not tell.
type Formed = (Vec<Piece>, Vec<u8>, Option<WriteSet>);

impl Queue {
    /// When the next entry may leave; `None`: when one is back.
    fn due(&self, now: Instant) -> Option<Instant> {
        match self.waiting.len() {
            _ if self.needs_idle() && !self.pace.is_idle() => None,
            _ if self.may_send_part() => Some(now),
            0 => None,
            waiting => self.pace.due(waiting),
        }
    }

    /// Whether the next entry may depend on the keys, so that none may be under way.
    fn needs_idle(&self) -> bool {
        let is_to_be_checked = |long: &Long| long.parts.len() == 1 && long.piece.condition().is_some();
        self.has_scripts || self.long.front().is_some_and(is_to_be_checked)
    }

    fn may_send_part(&self) -> bool {
        !self.long.is_empty() && self.for_parts < PARTS_IN_FLIGHT
    }

    /// The next part of a long piece; the piece itself comes with the last one. `None`: there is none, or it is the turn of
    /// the others, who get every second entry.
    fn next_part(&mut self) -> Option<(Vec<u8>, Option<Long>)> {
        self.was_part = !self.long.is_empty() && (!self.was_part || self.waiting.is_empty());
        let long = self.long.front_mut().filter(|_| self.was_part)?;
        let part = long.parts.pop_front()?;
        let is_last = long.parts.is_empty();
        Some((part, if is_last { self.long.pop_front() } else { None }))
    }
}

impl Proposer {
    /// A proposer for the shard, through its group.
    pub fn new(
        group: Group,
        stamp: Arc<Stamper>,
        history: Arc<History>,
        fills: Arc<Backlog>,
        view: Arc<ArcSwap<View>>,
    ) -> Arc<Self> {
        let queue = Mutex::new(Queue {
            waiting: VecDeque::new(),
            has_scripts: false,
            restated: Default::default(),
            pace: Pace::new(Instant::now()),
            fence: Fence::default(),
            long: VecDeque::new(),
            was_part: false,
            for_parts: 0,
        });
        let news = Arc::new(Notify::new());
        let stage = Stage::named(format_args!("propose_{}", group.id().0));
        let this = Arc::new(Self {
            lease: group.lease(),
            group,
            stamp,
            history,
            fills,
            pending_writes: Arc::default(),
            view,
            queue,
            under_way: Mutex::default(),
            turnstile: Turnstile::default(),
            contended: OnceLock::new(),
            news: news.clone(),
            rehearser: OnceLock::new(),
        });
        spawn(Class::Batch, stage.measure_polls(propose_when_due(Arc::downgrade(&this), news)));
        this
    }

    /// Until when reads of this shard are current (see `raft::reads::lease`).
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// The [version] that all nodes know.
    pub fn version(&self) -> u16 {
        self.view.load().topology.version
    }

    /// Takes a piece and the bytes of its logged units (see `proposal`); in parts, if it is long.
    pub fn submit(self: &Arc<Self>, piece: Piece, units: Vec<u8>) {
        #[cfg(feature = "broken")]
        let piece = acknowledged_early(piece, &units);
        self.queue_up(piece, units);
        self.news.notify_one();
    }

    /// The same for several.
    pub fn submit_all(self: &Arc<Self>, pieces: Vec<(Piece, Vec<u8>)>) {
        pieces.into_iter().for_each(|(piece, units)| self.queue_up(piece, units));
        self.news.notify_one();
    }

    fn queue_up(&self, mut piece: Piece, units: Vec<u8>) {
        self.guard(&mut piece, &units);
        match self.holds_before(&units) {
            Some(holds) => self.enter_turnstile(holds, piece, units),
            None => self.enqueue(piece, units),
        }
    }

    fn enqueue(&self, piece: Piece, units: Vec<u8>) {
        let has_scripts = piece.scripts().next().is_some();
        match self.is_long(&units) && !has_scripts {
            true => self.queue_long(piece, units),
            false => {
                let mut queue = self.queue.lock();
                queue.has_scripts |= has_scripts || piece.condition().is_some();
                queue.waiting.push_back((piece, units));
            }
        }
    }

    /// Whether all that was submitted has been applied or refused.
    pub fn is_idle(&self) -> bool {
        let queue = self.queue.lock();
        queue.pace.is_idle()
            && queue.waiting.is_empty()
            && queue.long.is_empty()
            && self.fills.unsettled().is_none()
    }

    /// Takes a unit that nobody waits for, as [`Proposer::submit_first`] does.
    pub fn submit_upkeep(self: &Arc<Self>, unit: Vec<u8>) {
        self.submit_first(vec![(Piece::unasked(), unit)]);
    }

    /// The same for so many units; the answer says when they are applied, or will not be.
    pub fn submit_awaited(self: &Arc<Self>, count: usize, units: Vec<u8>) -> oneshot::Receiver<PieceReply> {
        let (reply, answer) = ReturnAddress::here();
        let steps = (0..count).map(|_| PieceStep::Logged).collect();
        self.submit_first(vec![(Piece { steps, reply, ..Piece::unasked() }, units)]);
        answer
    }

    /// Takes pieces with a unit each, in front of the writes that wait. Long ones go in parts, behind other long ones.
    pub fn submit_first(self: &Arc<Self>, mut pieces: Vec<(Piece, Vec<u8>)>) {
        pieces.iter_mut().for_each(|(piece, units)| self.guard(piece, units));
        if let Some(holds) = self.holds_before(&[]) {
            for (piece, units) in
                pieces.extract_if(.., |(piece, units)| self.turnstile.would_wait(holds, piece, units))
            {
                self.enter_turnstile(holds, piece, units);
            }
        }
        let long = pieces.extract_if(.., |(_, units)| self.is_long(units));
        long.for_each(|(piece, units)| self.queue_long(piece, units));
        let mut queue = self.queue.lock();
        pieces.into_iter().rev().for_each(|piece| queue.waiting.push_front(piece));
        drop(queue);
        self.news.notify_one();
    }

    /// Whether units go in parts. While some nodes know none they go whole, however long they are.
    fn is_long(&self, units: &[u8]) -> bool {
        units.len() > PART_BYTES && self.version() >= version::ENTRY_PARTS
    }

    fn queue_long(&self, piece: Piece, units: Vec<u8>) {
        if units.len() > parts::MAX_BYTES {
            return refuse([piece]);
        }
        let rules = piece.condition().map_or(self.version(), |condition| condition.rules);
        let parts = parts::cut(rules, &units);
        let compared = ComparedKeys::of(&units);
        let writes = WriteSet::of_parts(&units, parts.back().map_or(0, Vec::len));
        drop(units);
        self.queue.lock().long.push_back(Long { piece, parts, compared, writes });
    }

    /// Has a history begin, if the present one is outdated and still there when it comes to it.
    pub fn begin_history(self: &Arc<Self>) {
        if let Some(beginning) = self.beginning() {
            self.submit_upkeep(beginning);
        }
    }

    fn beginning(&self) -> Option<Vec<u8>> {
        let mut units = Vec::new();
        proposal::put_begin_history(self.history.outdated()?, self.history.drawn(), &mut units);
        Some(units)
    }

    /// Proposes the next entry if it is due; when to look again, unless there is news.
    fn propose_next(self: &Arc<Self>, now: Instant) -> Option<Instant> {
        let mut queue = self.behind_fences(self.queue.lock(), now)?;
        let due = queue.due(now)?.max(self.group().throttled_until().unwrap_or(now));
        if due > now {
            return Some(due);
        }
        let part_fits = queue.may_send_part();
        queue.for_parts += usize::from(part_fits);
        queue.pace.leaves(now);
        let beginning = self.beginning();
        let has_history = beginning.is_none();
        if let Some(beginning) = beginning {
            // No write is without a place in a history; the first such entry begins it, in the others it does nothing. Long
            // pieces wait for that.
            queue.waiting.push_front((Piece::unasked(), beginning));
        }
        let time = self.stamp.departs();
        if self.fills.open_term().is_some() {
            self.propose_fills(queue, time, part_fits);
            return self.queue.lock().due(now);
        }
        let part = if part_fits && has_history { queue.next_part() } else { None };
        // A beginning that went alone and was refused would be proposed again and again for the piece behind it.
        let least = if has_history { 1 } else { 2 };
        match part {
            Some((part, ended)) => {
                drop(queue);
                self.propose_part(part, ended, time);
            }
            None if queue.has_scripts => {
                let fitting = fitting(&queue.waiting, least);
                let pieces = queue.waiting.drain(..fitting).collect();
                drop(queue);
                self.rehearse(pieces, time, part_fits);
            }
            None => {
                let (pieces, bytes) = self.gather(&mut queue.waiting, least, time);
                drop(queue);
                self.propose((pieces, self.with_preamble(bytes, time), None), time, part_fits);
            }
        }
        self.queue.lock().due(now)
    }

    /// Has the sockets polled for as long as that brings writes which are expected. It never waits for one.
    async fn collect(&self) {
        let mut before = 0;
        for _ in 0..POLLS {
            {
                let queue = self.queue.lock();
                let waiting = queue.waiting.len();
                if std::mem::replace(&mut before, waiting) == waiting
                    || !queue.pace.expects_more_than(waiting)
                {
                    return;
                }
            }
            yield_now().await;
        }
    }

    fn shard(&self) -> Option<Arc<dyn Rehearse>> {
        self.rehearser.get()?.upgrade()
    }

    /// The last part, which has the piece, goes even if its condition has failed, so that the replicas free the other parts.
    fn propose_part(self: &Arc<Self>, mut part: Vec<u8>, ended: Option<Long>, time: LogTime) {
        parts::stamp(&mut part, time, self.stamp.seed());
        if let Some(Long { piece, compared, .. }) = &ended {
            let condition = piece.condition().filter(|condition| condition.is_positional());
            let preamble = self.preamble(compared, time);
            if condition.is_some() || preamble.is_some() {
                let unseen = self.shard().zip(condition).map(|(shard, condition)| shard.check(condition));
                parts::put_unseen(unseen.unwrap_or(VOID), &mut part);
            }
            if let Some(preamble) = preamble {
                part.reserve_exact(size_of::<u32>() + preamble.len());
                put_bytes(&mut part, &preamble);
            }
        }
        let (pieces, writes) = ended.map(|long| (vec![long.piece], long.writes)).unwrap_or_default();
        self.propose((pieces, part, Some(writes)), time, true);
    }

    /// The preamble of the next entry, if it needs one.
    fn preamble(&self, keys: &ComparedKeys, time: LogTime) -> Option<Vec<u8>> {
        let shard = self.shard().filter(|_| self.version() >= version::PREAMBLES)?;
        let (progress, mut queue) = (shard.progress(), self.queue.lock());
        let left = if queue.restated.0 == progress { queue.restated.1 } else { RESTATEMENTS };
        queue.restated = (progress, left.saturating_sub(1));
        drop(queue);
        (left > 0 || !keys.is_empty()).then(|| shard.preamble(left > 0, keys, time))
    }

    fn with_preamble(&self, entry: Vec<u8>, time: LogTime) -> Vec<u8> {
        match self.preamble(&ComparedKeys::of(&entry[proposal::header_len()..]), time) {
            Some(preamble) => proposal::with_preamble(&entry, &preamble),
            None => entry,
        }
    }

    /// Takes the pieces that fit into an entry, and `least` of them in any case.
    fn gather(&self, waiting: &mut Waiting, least: usize, time: LogTime) -> (Vec<Piece>, Vec<u8>) {
        let fitting = fitting(waiting, least);
        // Of exactly the size it needs: what is left over would be kept, and cleared by the kernel, for each entry.
        let len = waiting.iter().take(fitting).map(|(_, units)| units.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(proposal::header_len() + len);
        proposal::begin(self.version(), time, self.stamp.seed(), &mut bytes);
        (append(waiting, fitting, &mut bytes).collect(), bytes)
    }

    /// Runs the scripts of pieces and proposes their entry. Those that it does not come to wait again.
    fn rehearse(self: &Arc<Self>, mut pieces: Waiting, time: LogTime, for_part: bool) {
        let (head, count) = (Head { rules: self.version(), time, seed: self.stamp.seed() }, pieces.len());
        let entry = match self.shard() {
            Some(shard) => shard.rehearse(&mut pieces, head),
            None => {
                refuse(pieces.drain(..).map(|(piece, _)| piece));
                None
            }
        };
        let taken = count - pieces.len();
        let mut queue = self.queue.lock();
        pieces.into_iter().rev().for_each(|piece| queue.waiting.push_front(piece));
        queue.has_scripts = queue.waiting.iter().any(|(piece, _)| piece.is_scripted());
        drop(queue);
        match entry {
            Some((pieces, bytes)) => {
                self.propose((pieces, self.with_preamble(bytes, time), None), time, for_part)
            }
            None => self.note_return(time, taken, for_part),
        }
    }

    /// An entry of this time, with so many pieces, is no longer under way.
    fn note_return(&self, time: LogTime, pieces: usize, for_part: bool) {
        self.stamp.arrived(time);
        let mut queue = self.queue.lock();
        let waiting = queue.waiting.len();
        queue.for_parts -= usize::from(for_part);
        queue.pace.returns(pieces, waiting, Instant::now());
    }

    /// Confirms the [vacancies](crate::log::vacancies) of an entry that may be bound to a term. If it had any: the term in which they hold.
    fn confirm_vacancies(&self, entry: &mut [u8], writes: &mut WriteSet, bound: Option<u64>) -> Option<u64> {
        let (term, is_ready) = self.group.led_term().filter(|_| may_confirm(entry))?;
        if !is_ready || bound.is_some_and(|bound| bound != term) {
            return None;
        }
        let candidates = self.under_way.lock().unopposed(writes);
        self.shard()?.confirm(&candidates, entry).then_some(term)
    }

    fn propose(self: &Arc<Self>, formed: Formed, time: LogTime, for_part: bool) {
        let term = self.queue.lock().fence.term().filter(|_| self.has_fences());
        self.propose_with((None, term), formed, time, for_part);
    }

    fn propose_with(
        self: &Arc<Self>,
        (fills, term): (Option<Batch>, Option<u64>),
        (pieces, mut bytes, writes): Formed,
        time: LogTime,
        for_part: bool,
    ) {
        let (batch, pledge) = fills.map(|batch| (batch.id, batch.pledge)).unzip();
        let mut writes = writes.or_else(|| WriteSet::if_comparing(&bytes));
        let bound = pledge.as_ref().map(|pledge| pledge.term()).or(term);
        let confirmed_in =
            writes.as_mut().and_then(|writes| self.confirm_vacancies(&mut bytes, writes, bound));
        let bytes = Bytes::from(bytes);
        let number = self.under_way.lock().add(bytes.clone(), writes);
        let more_follows = pieces.is_empty() || self.history.outdated().is_some();
        // A batch of fills and the condition of scripts are pieces too, but the next entry would wait for their writers in vain.
        let writers = pieces.iter().filter(|piece| !piece.reply.is_closed()).count();
        let pieces: Arc<Pieces> = Arc::new(Mutex::new(pieces));
        let local: Local = pieces.clone();
        let this = self.clone();
        let done = move |outcome| {
            this.under_way.lock().remove(number);
            if let Some(batch) = batch {
                this.fills
                    .settle(batch, if let Outcome::Applied { index } = outcome { Some(index) } else { None });
            }
            match outcome {
                Outcome::NotLeader { .. } => {
                    refuse(std::mem::take(&mut *pieces.lock()));
                    this.refuse_long();
                    this.refuse_without_history();
                }
                // With a part missing, or the history, nothing of a long piece is ever executed.
                Outcome::Unknown if more_follows => this.refuse_long(),
                // Applied: the machine has replied. Unknown: it still may; if the log drops the entry the reply's
                // sender is dropped with it, and the connection learns that nobody knows.
                Outcome::Applied { .. } | Outcome::Unknown => {}
            }
            this.note_return(time, writers, for_part);
            this.news.notify_one();
        };
        let proposal = Proposal { bytes, local: Some(local) };
        match (pledge, confirmed_in) {
            (Some(pledge), _) => self.group.propose_pledged(pledge, proposal, Box::new(done)),
            (None, Some(term)) => self.group.propose_at_once(term, proposal, Box::new(done)),
            (None, None) => self.group.propose_in(term, proposal, Box::new(done)),
        }
    }

    /// Scripts wait for the entry that begins a history. That would be proposed for them again and again.
    fn refuse_without_history(&self) {
        let mut queue = self.queue.lock();
        if self.history.outdated().is_some() && std::mem::take(&mut queue.has_scripts) {
            let waiting = std::mem::take(&mut queue.waiting);
            drop(queue);
            refuse(waiting.into_iter().map(|(piece, _)| piece));
        }
    }

    /// Nothing was done for the long pieces whose last part was not proposed: what is in the log of them is given up.
    fn refuse_long(&self) {
        let long = std::mem::take(&mut self.queue.lock().long);
        refuse(long.into_iter().map(|long| long.piece));
    }
}

/// Moves the units of the first `count` pieces into an entry.
fn append(waiting: &mut Waiting, count: usize, entry: &mut Vec<u8>) -> impl Iterator<Item = Piece> {
    waiting.drain(..count).map(|(piece, units)| {
        entry.extend_from_slice(&units);
        proposal::mark(entry, &units);
        piece
    })
}

/// How many pieces fit into an entry; `least` in any case.
fn fitting(waiting: &Waiting, least: usize) -> usize {
    let (mut units, mut len) = (0, proposal::header_len());
    let fitting = waiting.iter().take_while(|(piece, more)| {
        units += piece.steps.len();
        len += more.len();
        len <= ENTRY_BYTES && units <= ENTRY_UNITS
    });
    fitting.count().max(least).min(waiting.len())
}

/// The proposer's task. Nobody else forms entries, so parts keep their order.
async fn propose_when_due(proposer: Weak<Proposer>, news: Arc<Notify>) {
    let mut alarm = Alarm::default();
    while let Some(proposer) = proposer.upgrade() {
        proposer.collect().await;
        let now = Instant::now();
        if let Some((batch, _)) = proposer.fills.due().filter(|(_, due)| *due <= now) {
            proposer.hurry_fills(batch);
        }
        let next_look = proposer.advance_turnstile(now);
        let due = [proposer.propose_next(now), proposer.fills.due().map(|(_, due)| due), next_look];
        let due = due.into_iter().flatten().min();
        drop(proposer);
        match due {
            Some(due) if due <= now => yield_now().await,
            Some(due) => drop(alarm.before(due, news.notified()).await),
            None => news.notified().await,
        }
    }
}

impl Drop for Proposer {
    fn drop(&mut self) {
        self.fills.abandon();
        self.news.notify_one();
    }
}

/// Tells connections that nothing was done for them here.
pub fn refuse(pieces: impl IntoIterator<Item = Piece>) {
    send_all(pieces.into_iter().map(|piece| (piece.reply, PieceReply::NotLeader)));
}

/// Breaks the rule that a write is acknowledged when a quorum has it: a lone SET is answered at once.
#[cfg(feature = "broken")]
fn acknowledged_early(piece: Piece, units: &[u8]) -> Piece {
    let is_set = units.windows(7).any(|bytes| bytes == b"\r\nSET\r\n");
    if !is_set
        || piece.steps.len() > 1
        || !slotcast_base::broken::breaks(slotcast_base::broken::Rule::AcknowledgedEarly)
    {
        return piece;
    }
    let early = PieceReply::Applied {
        bytes: b"+OK\r\n".to_vec(),
        transaction: None,
        index: 0,
        refused: Vec::new(),
        times: None,
    };
    piece.reply.send(early);
    Piece { reply: ReturnAddress::here().0, ..piece }
}
