//! A sender's open errands for one shard: when each is sent, sent again, answered and given up.
//!
//! It is told the time and what comes back. A connection has one errand open for each shard at most, which bounds them.
//!
//! A write that must not be sent again is *withdrawn*: its tag is sent without its units. Whichever the log takes first counts. So
//! the sender still learns whether the write has applied, and a copy that arrives later has no effect.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_base::version;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::asker::{Asker, PieceReply};
use crate::forwarding::answered::{Answered, answered};
use crate::forwarding::errand::{Errand, Script, TAG, Write};
use crate::forwarding::fetching::Fetching;
use crate::forwarding::outcome::Outcome;
use crate::forwarding::tag::{Marks, QUESTIONS, Tag};
use crate::forwarding::tracked::{Signatures, Tracked};
use crate::log::mailbox::{ReturnAddress, send_all};
use crate::log::piece::{Piece, PieceStep, outcome_timeout};
use crate::two_phase::step::TransactionId;

/// After a refusal, or a call that has failed.
const PAUSE: Duration = Duration::from_millis(20);
/// A write that its leader has applied is sent again if it has not been applied here after so long: that history may be lost.
const ARRIVAL: Duration = Duration::from_secs(1);
/// A leader that has refused a read index is taken to have none for so long.
const INDEX_PAUSE: Duration = Duration::from_secs(2);
/// Bytes of a message, unless one errand is longer.
const MESSAGE_BYTES: usize = 256 << 10;
/// For so long a popped element is offered to its shard's leaders, since no client could repeat that write. Then it is lost.
pub const PUT_BACK_PATIENCE: Duration = Duration::from_secs(60);

/// A write that may publish stays open for so long after its client was told that nobody knows. Then its messages are lost.
pub const LATE_PATIENCE: Duration = Duration::from_secs(600);
/// Bytes of such writes. The messages of further ones are lost.
const MAX_LATE_BYTES: usize = 64 << 20;
/// What one of them takes beside its requests and messages.
const LATE_OVERHEAD: usize = 2 << 10;
/// Between two sendings of its tag, at most. A leader keeps a relayed write's outcome for longer.
const MAX_LATE_PAUSE: Duration = Duration::from_secs(10);

/// What a sender has to know of the connections whose requests it forwards.
pub trait Authors {
    /// No write of a client with this id or a lower one may be sent any more.
    fn last_fenced(&self) -> u64;
    /// A client's request has had no outcome in time, and no script is the reason.
    fn note_overdue(&self, author: u64);
    /// A client's request has met an obstacle. Returns whether the client has closed, and then ends its connection.
    fn drop_if_closed(&self, author: u64) -> bool;
}

/// See the module's documentation.
pub struct Outbound {
    shard: GroupId,
    life: u64,
    /// This node has no replica to take replies from: the leader's answers bring them.
    pub is_relayed: bool,
    /// Tells whoever sends that errands are due.
    pub news: Notify,
    /// The [version] that all nodes know, as whoever sends has last seen it.
    pub version: AtomicU16,
    transactions: AtomicU64,
    signatures: Signatures,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    writes: u64,
    questions: u64,
    open: BTreeMap<u64, Open>,
    /// The numbers that are to be sent now.
    due: Vec<u64>,
    /// The writes that are executed, and whose outcomes come in parts; when the last part of any came.
    fetching: Fetching,
    fetched: Option<Instant>,
    index_refused: Option<Instant>,
    is_closed: bool,
}

struct Open {
    piece: Piece,
    bytes: Bytes,
    /// When it is to be sent again; `None`: it is due, or on its way.
    again: Option<Instant>,
    /// When it was opened, or last said to be running.
    since: Instant,
    /// It may be answered late, and travels alone: a message is answered when all its errands are.
    is_slow: bool,
    was_sent: bool,
    /// Since it was last sent it has lacked a leader or room, or its sending has come to nothing.
    is_hindered: bool,
    /// The length of the write that `bytes` withdraws.
    withdrawn: Option<usize>,
    /// The memory that it holds, once it is open only for the sake of its messages.
    late_bytes: Option<usize>,
    /// Set if it is relayed for a tracking client.
    tracked: Option<Box<Tracked>>,
}

impl Open {
    /// Whether its client has gone, so that its requests must not be sent.
    fn is_abandoned(&self, is_write: bool, authors: &impl Authors) -> bool {
        let Some(author) = self.piece.asker.author.filter(|_| self.withdrawn.is_none()) else { return false };
        is_write && (1..=authors.last_fenced()).contains(&author)
            || self.is_hindered && authors.drop_if_closed(author)
    }

    /// Bytes of its requests.
    fn length(&self) -> usize {
        self.withdrawn.unwrap_or(self.bytes.len())
    }

    /// Replaces a write's bytes with its bare tag.
    fn withdraw(&mut self, shard: GroupId) {
        let Ok(tag) = Tag::read(&mut &self.bytes[TAG]) else { return };
        let bare = Write {
            tag: Tag { units: 0, ..tag },
            proto: self.piece.proto,
            is_tracked: false,
            no_touch: false,
            may_fail: false,
            user: &[],
            units: &[],
            scripts: Vec::new(),
            messages: &[],
            reads: Vec::new(),
        };
        self.withdrawn = Some(self.length());
        self.bytes = Errand::Write(bare).bytes(shard).into();
        self.is_slow = false;
    }

    /// The memory that it would hold as a late write; `None`: it cannot publish.
    fn bytes_if_late(&self) -> Option<usize> {
        let held = &self.piece.reply.held;
        let may_publish = !held.is_empty() || self.piece.scripts().next().is_some();
        let messages = held.iter().map(|held| held.caller.postponed_bytes()).sum::<usize>();
        may_publish.then(|| self.length() + messages + LATE_OVERHEAD)
    }

    /// Has it sent again after a pause. That grows for a late write, whose leader may be queueing each copy for a disk.
    fn repeat_after(&mut self, pause: Duration, now: Instant) {
        let backoff = self.late_bytes.map(|_| (now - self.since).min(MAX_LATE_PAUSE));
        self.again = Some(now + pause.max(backoff.unwrap_or_default()));
    }
}

/// Errands that travel together.
pub struct Message {
    /// For [`Outbound::hear`].
    pub numbers: Vec<u64>,
    /// For the leader.
    pub bytes: Bytes,
}

impl Outbound {
    /// With nothing open. `life`: random.
    pub fn new(shard: GroupId, life: u64, is_relayed: bool) -> Self {
        Self {
            shard,
            life,
            is_relayed,
            news: Notify::new(),
            version: AtomicU16::default(),
            transactions: AtomicU64::default(),
            signatures: Signatures::default(),
            state: Mutex::default(),
        }
    }

    /// What tells this sender from all others.
    pub fn life(&self) -> u64 {
        self.life
    }

    /// A new id for a transaction that this sender's shard is to decide. Its life differs from that of any tag.
    pub fn next_transaction(&self) -> TransactionId {
        TransactionId { life: !self.life, number: self.transactions.fetch_add(1, Relaxed) }
    }

    /// The connection whose relayed write batch this is, if it does not want to hear of its own changes and has no answer yet.
    pub fn silent_author(&self, life: u64, number: u64) -> Option<u64> {
        self.signatures.author_of(number).filter(|_| life == self.life)
    }

    /// Whether a job that only reads is sent as a [query](Tag::is_query). Not for a client that tracks its keys or wants a stamp: its
    /// reply needs a place among this replica's entries.
    pub fn sends_queries(&self, asker: Asker) -> bool {
        let needs_place = !self.is_relayed && (asker.tracking || asker.stamped);
        asker.is_forwarded && !needs_place && self.version.load(Relaxed) >= version::FORWARDED_QUERIES
    }

    /// Whether these steps are one.
    fn is_query(&self, steps: &[PieceStep], asker: Asker) -> bool {
        steps.iter().all(|step| matches!(step, PieceStep::Script(job) if job.only_reads()))
            && self.sends_queries(asker)
    }

    /// Takes a piece and the bytes of its logged units. One that is relayed has no read before a write: no replica here could
    /// execute it.
    pub fn submit(&self, piece: Piece, units: Vec<u8>) {
        self.submit_with_messages(piece, units, &[]);
    }

    /// The same with the bytes of its [logged messages](crate::forwarding::messages), if it has any.
    pub fn submit_with_messages(&self, piece: Piece, units: Vec<u8>, messages: &[u8]) {
        self.submit_described(piece, &units, messages, &units);
    }

    /// The same where the units do not name what they read, and `described` do: a finish executes the part of its hold.
    pub fn submit_described(&self, piece: Piece, units: &[u8], messages: &[u8], described: &[u8]) {
        let reads = piece
            .steps
            .iter()
            .map_while(|step| if let PieceStep::Read(args) = step { Some(args.encoded()) } else { None });
        let is_stamped = self.is_relayed
            && piece.asker.stamped
            && self.version.load(Relaxed) >= version::RELAYED_POSITIONS;
        let tracks = self.is_relayed && (piece.asker.tracking || piece.asker.no_loop);
        let is_understood = self.version.load(Relaxed) >= version::RELAYED_TRACKING;
        let is_tracked = tracks && is_understood;
        let no_touch = piece.asker.no_touch && is_understood;
        let tracked = tracks.then(|| Box::new(Tracked::of(&piece, described, is_tracked)));
        if self.is_relayed && reads.clone().count() == piece.steps.len() {
            let (proto, database) = (piece.proto, piece.database);
            let bytes = Errand::Read {
                proto,
                is_stamped,
                is_tracked,
                no_touch,
                database,
                slots: Vec::new(),
                requests: reads.collect(),
            }
            .bytes(self.shard);
            return self.open(piece, tracked, bytes, None, false);
        }
        let sent = piece.steps.iter().filter(|step| !matches!(step, PieceStep::Read(_)));
        debug_assert!(!self.is_relayed || sent.clone().count() == piece.last_reads());
        let kept = self.is_relayed.then_some(piece.proto);
        let number = if self.is_query(&piece.steps, piece.asker) { QUESTIONS } else { 0 };
        let tag = Tag {
            life: self.life,
            number,
            floor: 0,
            units: sent.clone().count() as u32,
            kept,
            is_stamped,
            is_tracked,
        };
        let write = Write {
            tag,
            proto: piece.proto,
            is_tracked: piece.asker.tracking,
            no_touch,
            may_fail: piece.asker.author.is_some() && !matches!(piece.steps[..], [PieceStep::Awaited(_)]),
            user: piece.scripts().next().map_or(&[], |job| job.caller.user()),
            units,
            messages,
            reads: if self.is_relayed { piece.trailing_reads() } else { Vec::new() },
            scripts: (0..)
                .zip(sent)
                .filter_map(|(place, step)| {
                    if let PieceStep::Script(job) = step { Some((place, Script::of(job))) } else { None }
                })
                .collect(),
        };
        let bytes = Errand::Write(write).bytes(self.shard);
        self.open(piece, tracked, bytes, Some(tag), tag.is_query());
    }

    /// Takes a question. It is answered as if applied, or else with [`PieceReply::NotLeader`].
    pub fn ask(&self, question: &Errand<'_>) -> oneshot::Receiver<PieceReply> {
        let (reply, answer) = ReturnAddress::here();
        let is_slow = matches!(question, Errand::Queue(_) | Errand::Copies { .. } | Errand::Read { .. });
        self.open(Piece::of(reply, Vec::new()), None, question.bytes(self.shard), None, is_slow);
        answer
    }

    fn open(
        &self,
        piece: Piece,
        mut tracked: Option<Box<Tracked>>,
        mut bytes: Vec<u8>,
        tag: Option<Tag>,
        is_slow: bool,
    ) {
        let since = Instant::now();
        let mut state = self.state.lock();
        if state.is_closed {
            return piece.reply.send(PieceReply::NotLeader);
        }
        let is_write = tag.is_some_and(|tag| !tag.is_query());
        let counter = if is_write { &mut state.writes } else { &mut state.questions };
        let number = std::mem::replace(counter, *counter + 1) | if is_write { 0 } else { QUESTIONS };
        if let Some(tag) = tag {
            let floor = state.open.keys().next().map_or(number, |first| number.min(*first));
            bytes[TAG].copy_from_slice(&Tag { number, floor, ..tag }.bytes());
        }
        if let Some(tracked) = tracked.as_mut().filter(|_| is_write && piece.asker.no_loop) {
            tracked.signature =
                piece.asker.author.map(|author| self.signatures.sign((self.life, number), author));
        }
        state.open.insert(
            number,
            Open {
                piece,
                bytes: bytes.into(),
                again: None,
                since,
                is_slow,
                was_sent: false,
                is_hindered: false,
                withdrawn: None,
                late_bytes: None,
                tracked,
            },
        );
        state.due.push(number);
        if state.due.len() == 1 {
            drop(state);
            self.news.notify_one();
        }
    }

    /// The leader has refused a read index.
    pub fn note_index_refused(&self, now: Instant) {
        self.state.lock().index_refused = Some(now);
    }

    /// Whether asking for a read index is likely to be in vain.
    pub fn lacks_index(&self, now: Instant) -> bool {
        self.state.lock().index_refused.is_some_and(|refused| now < refused + INDEX_PAUSE)
    }

    /// Whether anything is open.
    pub fn is_busy(&self) -> bool {
        !self.state.lock().open.is_empty()
    }

    /// What is due, to be sent now. Questions do not travel with writes, whose answers wait for the log.
    pub fn messages(&self, authors: &impl Authors) -> Vec<Message> {
        let State { open, due, fetching, .. } = &mut *self.state.lock();
        let (mut messages, mut gathered) = (Vec::new(), <[(Vec<u64>, Vec<u8>); 2]>::default());
        let message = |(numbers, bytes): (Vec<u64>, Vec<u8>)| Message { numbers, bytes: bytes.into() };
        for number in due.drain(..) {
            let Some(errand) = open.get_mut(&number) else { continue };
            if !self.stays_open(number, errand, authors) {
                fetching.remove(number);
                send_all(open.remove(&number).map(|errand| (errand.piece.reply, PieceReply::NotLeader)));
                continue;
            }
            errand.is_hindered = false;
            errand.was_sent = true;
            if fetching.length(number).is_some() {
                fetching.ask_again(number);
                continue;
            }
            if errand.is_slow || errand.bytes.len() > MESSAGE_BYTES {
                messages.push(Message { numbers: vec![number], bytes: errand.bytes.clone() });
                continue;
            }
            let alike = &mut gathered[usize::from(number >= QUESTIONS)];
            alike.0.push(number);
            alike.1.extend_from_slice(&errand.bytes);
            if alike.1.len() >= MESSAGE_BYTES {
                messages.push(message(std::mem::take(alike)));
            }
        }
        messages.extend(gathered.into_iter().filter(|(numbers, _)| !numbers.is_empty()).map(message));
        while let Some((number, offset)) = fetching.next_due() {
            messages
                .push(message((vec![number], Errand::Fetch((self.life, number), offset).bytes(self.shard))));
        }
        messages
    }

    /// Withdraws the write of a client that has gone. False: the errand is of such a client, and no log can have it.
    fn stays_open(&self, number: u64, errand: &mut Open, authors: &impl Authors) -> bool {
        if !errand.is_abandoned(number < QUESTIONS, authors) {
            return true;
        }
        let may_count = number < QUESTIONS && errand.was_sent;
        if may_count {
            errand.withdraw(self.shard);
        }
        may_count
    }

    /// Makes a message due again that has met no obstacle.
    pub fn take_back(&self, numbers: &[u64]) {
        self.state.lock().due.extend(numbers);
    }

    /// Whether the answer to a message may complete an outcome of more than so many bytes.
    pub fn fetches_more_than(&self, numbers: &[u64], bytes: usize) -> bool {
        matches!(numbers, [alone] if self.state.lock().fetching.length(*alone) > Some(bytes))
    }

    /// Another node leads or none, and no answer of the last one will be heard: all is due.
    pub fn begin_again(&self) {
        let State { open, due, fetching, .. } = &mut *self.state.lock();
        *fetching = Fetching::default();
        for errand in open.values_mut() {
            errand.again = None;
            errand.is_hindered = true;
        }
        *due = open.keys().copied().collect();
    }

    /// Makes due what has paused, and gives up what has taken too long, and at least `patience`. A write that may have counted gets no
    /// answer at all.
    pub fn look(&self, now: Instant, patience: Duration, authors: &impl Authors) {
        let State { open, due, fetching, fetched, .. } = &mut *self.state.lock();
        let mut over = Vec::new();
        let mut late_room =
            MAX_LATE_BYTES - open.values().filter_map(|errand| errand.late_bytes).sum::<usize>();
        for (number, errand) in open.iter_mut() {
            // An outcome may wait behind others for as long as parts come.
            let since = fetching.length(*number).and(*fetched).unwrap_or(errand.since);
            let is_put_back = *number < QUESTIONS && errand.piece.asker.author.is_none();
            let patience = match errand.late_bytes {
                Some(_) => LATE_PATIENCE,
                None if is_put_back => PUT_BACK_PATIENCE,
                None => patience,
            };
            if !self.stays_open(*number, errand, authors)
                || *number >= QUESTIONS && errand.piece.reply.is_closed()
            {
                over.push(*number);
            } else if now < since + outcome_timeout(errand.length()).max(patience) {
                if errand.again.take_if(|again| *again <= now).is_some() {
                    due.push(*number);
                    if let Some(author) = errand.piece.asker.author {
                        authors.note_overdue(author);
                    }
                }
            } else if *number < QUESTIONS
                && errand.was_sent
                && errand.late_bytes.is_none()
                && let Some(bytes) = errand.bytes_if_late().filter(|bytes| *bytes <= late_room)
            {
                late_room -= bytes;
                errand.late_bytes = Some(bytes);
                errand.since = now;
                errand.tracked = None;
                errand.withdraw(self.shard);
                errand.piece.reply.give_up();
            } else {
                over.push(*number);
            }
        }
        over.iter().for_each(|number| drop(fetching.remove(*number)));
        let over = over.into_iter().filter_map(|number| open.remove_entry(&number));
        let certain = over.filter(|(number, errand)| *number >= QUESTIONS || !errand.was_sent);
        send_all(certain.map(|(_, errand)| (errand.piece.reply, PieceReply::NotLeader)));
        due.retain(|number| open.contains_key(number));
    }

    /// Takes the answer to a message; none, if the call has failed. Returns what is to be passed on to connections.
    pub fn hear(&self, numbers: &[u64], mut answer: &[u8], now: Instant) -> Vec<Answered> {
        let (mut state, mut over, mut whole) = (self.state.lock(), Vec::new(), Vec::new());
        for number in numbers {
            let outcome = Outcome::read(&mut answer).unwrap_or(Outcome::Again);
            #[cfg(feature = "broken")]
            let outcome = if *number < QUESTIONS { believed(outcome) } else { outcome };
            let Some(errand) = state.open.get_mut(number) else { continue };
            errand.is_hindered |= matches!(outcome, Outcome::Again | Outcome::NoRoom);
            match outcome {
                Outcome::Again | Outcome::Queued => errand.repeat_after(PAUSE, now),
                Outcome::Logged => errand.repeat_after(ARRIVAL, now),
                Outcome::Running | Outcome::NoRoom => {
                    (errand.is_slow, errand.since) = (true, now);
                    state.due.push(*number);
                }
                // A query whose kept outcome has gone is executed again.
                Outcome::Lost if *number >= QUESTIONS && errand.piece.scripts().next().is_some() => {
                    errand.again = Some(now + PAUSE);
                    state.fetching.remove(*number);
                }
                Outcome::Part { length, offset, bytes } => {
                    state.fetched = Some(now);
                    if let Some(outcome) = state.fetching.add(*number, (length, offset), bytes) {
                        whole.extend(state.open.remove(number).map(|errand| (errand, outcome)));
                    }
                    self.news.notify_one();
                }
                outcome => {
                    state.fetching.remove(*number);
                    over.extend(state.open.remove(number).map(|errand| (errand, outcome)));
                }
            }
        }
        drop(state);
        let whole = whole.into_iter().filter_map(|(errand, bytes)| {
            answered(errand.piece, errand.tracked, Outcome::read(&mut &bytes[..]).ok()?)
        });
        let over =
            over.into_iter().filter_map(|(errand, outcome)| answered(errand.piece, errand.tracked, outcome));
        whole.chain(over).collect()
    }

    /// The replica has come to a tag: its piece, if it is one of this sender that is still waited for.
    pub(crate) fn take(&self, tag: &Tag) -> Option<Piece> {
        (tag.life == self.life)
            .then(|| self.state.lock().open.remove(&tag.number))?
            .map(|errand| errand.piece)
    }

    /// A snapshot has replaced the replica's state. What it has executed of this sender's has left no replies.
    pub(crate) fn forget(&self, marks: &Marks) {
        let mut state = self.state.lock();
        let executed = Vec::from_iter(
            state
                .open
                .range(..QUESTIONS)
                .map(|(number, _)| *number)
                .filter(|number| marks.has((self.life, *number))),
        );
        for _errand in executed.into_iter().filter_map(|number| state.open.remove(&number)) {
            #[cfg(feature = "broken")]
            if slotcast_base::broken::breaks(slotcast_base::broken::Rule::SnapshotRepeated) {
                _errand.piece.reply.send(PieceReply::NotLeader);
            }
        }
    }

    /// Nothing will be sent or applied any more.
    pub fn close(&self) {
        let State { open, is_closed, .. } = &mut *self.state.lock();
        *is_closed = true;
        let certain = std::mem::take(open)
            .into_iter()
            .filter(|(number, errand)| *number >= QUESTIONS || !errand.was_sent);
        send_all(certain.map(|(_, errand)| (errand.piece.reply, PieceReply::NotLeader)));
    }
}

#[cfg(feature = "broken")]
fn believed(outcome: Outcome<'_>) -> Outcome<'_> {
    let believes = slotcast_base::broken::breaks(slotcast_base::broken::Rule::RefusalBelieved);
    if believes && outcome == Outcome::Again { Outcome::Gone } else { outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Everybody {
        has_closed: bool,
    }

    const PRESENT: Everybody = Everybody { has_closed: false };
    const CLOSED: Everybody = Everybody { has_closed: true };

    impl Authors for Everybody {
        fn last_fenced(&self) -> u64 {
            0
        }

        fn note_overdue(&self, _: u64) {}

        fn drop_if_closed(&self, _: u64) -> bool {
            self.has_closed
        }
    }

    fn write(outbound: &Outbound) -> oneshot::Receiver<PieceReply> {
        let (reply, answer) = ReturnAddress::here();
        let mut piece = Piece::of(reply, vec![PieceStep::Logged]);
        piece.asker.author = Some(1);
        outbound.submit(piece, b"units".to_vec());
        answer
    }

    /// Number and floor of each write that is due.
    fn sent(outbound: &Outbound) -> Vec<(u64, u64)> {
        let of = |errand: Errand<'_>| {
            if let Errand::Write(Write { tag, .. }) = errand { Some((tag.number, tag.floor)) } else { None }
        };
        let each = |message: Message| {
            Vec::from_iter(Errand::all_of(&message.bytes).unwrap().1.into_iter().filter_map(of))
        };
        outbound.messages(&PRESENT).into_iter().flat_map(each).collect()
    }

    #[test]
    fn a_write_keeps_its_number_until_the_log_has_it_and_no_refusal_answers_it() {
        let (outbound, now) = (Outbound::new(GroupId(1), 7, false), Instant::now());
        let (mut first, mut second) = (write(&outbound), write(&outbound));
        assert_eq!(sent(&outbound), [(0, 0), (1, 0)]);
        outbound.hear(&[0, 1], &[Outcome::Again.bytes(), Outcome::Logged.bytes()].concat(), now);
        outbound.look(now + PAUSE, Duration::ZERO, &PRESENT);
        assert_eq!(sent(&outbound), [(0, 0)]);
        outbound.begin_again();
        assert_eq!(sent(&outbound), [(0, 0), (1, 0)]);
        let tag = |life, number| Tag {
            life,
            number,
            floor: 0,
            units: 1,
            kept: None,
            is_stamped: false,
            is_tracked: false,
        };
        assert!(outbound.take(&tag(8, 0)).is_none(), "another process's");
        assert_eq!(first.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert!(outbound.take(&tag(7, 0)).is_some());
        let mut third = write(&outbound);
        assert_eq!(sent(&outbound), [(2, 1)]);
        let mut marks = Marks::default();
        marks.admit(&tag(7, 1), 1);
        outbound.forget(&marks);
        assert_eq!(second.try_recv(), Err(oneshot::error::TryRecvError::Closed), "a snapshot has brought it");
        assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }

    #[test]
    fn a_closed_clients_write_is_withdrawn_only_at_an_obstacle() {
        let units = |outbound: &Outbound| {
            let messages = outbound.messages(&CLOSED);
            match Errand::all_of(&messages.first()?.bytes).unwrap().1.pop() {
                Some(Errand::Write(write)) => Some(write.tag.units),
                _ => panic!("no write"),
            }
        };
        for (outcome, expected) in
            [(Outcome::Running, 1), (Outcome::Queued, 1), (Outcome::NoRoom, 0), (Outcome::Again, 0)]
        {
            let outbound = Outbound::new(GroupId(1), 7, false);
            let mut answer = write(&outbound);
            assert_eq!(units(&outbound), Some(1));
            outbound.take_back(&[0]);
            assert_eq!(units(&outbound), Some(1));
            let now = Instant::now();
            outbound.hear(&[0], &outcome.bytes(), now);
            outbound.look(now + PAUSE, Duration::ZERO, &CLOSED);
            assert_eq!(units(&outbound), Some(expected), "{outcome:?}");
            assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty), "only the log answers");
        }
        let outbound = Outbound::new(GroupId(1), 7, false);
        let mut unsent = write(&outbound);
        outbound.begin_again();
        assert_eq!(units(&outbound), None);
        assert_eq!(unsent.try_recv(), Ok(PieceReply::NotLeader));
    }

    #[test]
    fn only_what_was_never_sent_is_given_up_for_certain_and_a_script_may_take_its_time() {
        let (outbound, limit) = (Outbound::new(GroupId(1), 7, false), outcome_timeout(0));
        let (mut lost, mut running) = (write(&outbound), write(&outbound));
        assert_eq!(sent(&outbound).len(), 2);
        let (mut unsent, now) = (write(&outbound), Instant::now());
        outbound.hear(&[1], &Outcome::Running.bytes(), now + limit / 2);
        outbound.look(now + limit, Duration::ZERO, &PRESENT);
        assert_eq!(lost.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(unsent.try_recv(), Ok(PieceReply::NotLeader));
        assert_eq!(
            (running.try_recv(), sent(&outbound)),
            (Err(oneshot::error::TryRecvError::Empty), vec![(1, 0)])
        );
    }
}
