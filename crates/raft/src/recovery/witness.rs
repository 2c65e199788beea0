//! A disk cannot vouch for itself: one that was put back from a copy looks whole. But other nodes have seen it later.
//!
//! Each node keeps a [`Mark`] beside its log, which moves on with each start and every few seconds of writing, and tells it to
//! the nodes that it shares groups with. They are its *witnesses*. Before a member that was restored from disk votes for one of
//! them, or asks for its vote, it asks what that one remembers. A mark that this disk does not know puts the member in doubt
//! (`raft/recovery/doubt`), as a power loss would.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{BusError, Lane, Peer};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::recovery::doubt::Doubt;
use crate::wal::disk::Disk;
use crate::wal::log::Wal;
use crate::wal::writer::UNFINISHED;

/// The bus's service. A call without a mark asks what is remembered of the caller; one with a mark has it remembered.
const WITNESS_SERVICE: u8 = 8;
/// The file, beside the log's segments.
const FILE: &str = "witness";
/// Starts of this node that it remembers. A witness that knows only an earlier one accuses nobody.
const MAX_RUNS: usize = 32;
/// Nodes that it is a witness of.
const MAX_SEEN: usize = 1024;
/// Between two steps of the mark while the log is written to.
const STEP: Duration = Duration::from_secs(5);
/// For an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How far a node's disk has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Counts the node's starts.
    run: u64,
    /// Drawn at that start: a disk that was put back comes to the same count again.
    draw: u64,
    /// Counts within the run.
    step: u64,
}

/// What the file holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Book {
    /// The last mark of each of this node's last runs.
    runs: Vec<Mark>,
    /// The last mark that each other node has told.
    seen: BTreeMap<NodeId, Mark>,
}

impl Book {
    fn begin_run(&mut self, draw: u64) {
        let run = self.runs.last().map_or(1, |last| last.run + 1);
        self.runs.drain(..self.runs.len().saturating_sub(MAX_RUNS - 1));
        self.runs.push(Mark { run, draw, step: 0 });
    }

    /// Whether this disk has been where a witness has seen it.
    fn has_passed(&self, mark: Mark) -> bool {
        let passed = |own: &Mark| (own.run, own.draw) == (mark.run, mark.draw) && own.step >= mark.step;
        self.runs.iter().any(passed) || self.runs.first().is_some_and(|first| mark.run < first.run)
    }
}

/// This node's witnesses, and this node as theirs.
pub struct Witnesses {
    bus: Bus,
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
    /// Whether one has remembered a mark that this disk does not know.
    is_accused: AtomicBool,
    /// The book on the disk. Held while it is written.
    written: tokio::sync::Mutex<Book>,
    /// Woken when there is something to write or to tell.
    pub news: Notify,
}

struct State {
    book: Book,
    /// Those that have said what they remember, and what they were told since.
    consulted: BTreeMap<NodeId, Option<Mark>>,
    /// When the mark moved last, and how much had been written to the log then.
    stepped: (Instant, u64),
}

impl Witnesses {
    /// Begins a run on the disk of a log, and answers other nodes. `draw`: random.
    pub fn begin(bus: &Bus, disk: Arc<dyn Disk>, draw: u64) -> Arc<Witnesses> {
        // Without it every witness accuses this node, which is safe.
        let bytes = disk.open(FILE).and_then(|file| file.read()).unwrap_or_default();
        let written: Book = serde_json::from_slice(&bytes).unwrap_or_default();
        let mut book = written.clone();
        book.begin_run(draw);
        let state = Mutex::new(State { book, consulted: BTreeMap::new(), stepped: (Instant::now(), 0) });
        let (is_accused, news) = Default::default();
        let this =
            Arc::new(Witnesses { bus: bus.clone(), disk, state, is_accused, written: written.into(), news });
        let asked = Arc::downgrade(&this);
        let answer = move |from, body: Bytes| {
            let seen = asked.upgrade().and_then(|this| this.answer(from, &body));
            Box::pin(std::future::ready(encode(&seen))) as _
        };
        bus.serve(WITNESS_SERVICE, Arc::new(answer));
        this
    }

    fn answer(&self, from: NodeId, body: &[u8]) -> Option<Mark> {
        let seen = &mut self.state.lock().book.seen;
        let Ok(Some(mark)) = serde_json::from_slice::<Option<Mark>>(body) else {
            return seen.get(&from).copied();
        };
        if seen.len() >= MAX_SEEN && !seen.contains_key(&from) {
            seen.pop_first();
        }
        if seen.insert(from, mark).is_none_or(|before| before.draw != mark.draw) {
            self.news.notify_one();
        }
        None
    }

    /// Whether one has remembered a mark that this disk does not know.
    pub fn is_accused(&self) -> bool {
        self.is_accused.load(Ordering::Acquire)
    }

    /// Asks a node what it remembers, unless it has said so; false: it does not answer.
    pub async fn consult(&self, peer: Peer) -> bool {
        let Some(node) = peer.node.filter(|node| !self.state.lock().consulted.contains_key(node)) else {
            return true;
        };
        let Some(remembered) = self.call(peer, None).await else { return false };
        let mut state = self.state.lock();
        if remembered.is_some_and(|mark| !state.book.has_passed(mark)) {
            self.is_accused.store(true, Ordering::Release);
        }
        state.consulted.entry(node).or_default();
        true
    }

    /// What the node answers. One of an earlier version, or without a disk, remembers nothing.
    async fn call(&self, peer: Peer, mark: Option<Mark>) -> Option<Option<Mark>> {
        match self.bus.call(peer, Lane::Control, WITNESS_SERVICE, encode(&mark), ANSWER_TIMEOUT).await {
            Ok(answer) => serde_json::from_slice(&answer).ok(),
            Err(BusError::NotServed) => Some(None),
            Err(_) => None,
        }
    }

    /// Moves the mark on if the log has, and writes the book; then consults these nodes, and tells them the mark if it `may`.
    pub async fn keep_up(&self, wal: &Wal, nodes: BTreeSet<NodeId>, may: bool) {
        {
            let (State { book, stepped, .. }, written) = (&mut *self.state.lock(), wal.written());
            if stepped.0.elapsed() >= STEP && stepped.1 != written {
                *stepped = (Instant::now(), written);
                book.runs.last_mut().into_iter().for_each(|mark| mark.step += 1);
            }
        }
        let mark = match wal.may_have_lost_writes() {
            // No disk knows this one, whatever the failed one still has at the next start.
            true => self.state.lock().book.runs.last().map(|mark| Mark { step: u64::MAX, ..*mark }),
            false => self.write().await.filter(|_| may),
        };
        let answering = nodes.into_iter().filter_map(|node| Some((node, self.bus.find(node).ok()?)));
        let tell = async |(node, addr)| {
            let peer = Peer { node: Some(node), addr };
            let is_news = || mark.is_some() && self.state.lock().consulted.get(&node) != Some(&mark);
            let was_accused = self.is_accused();
            let may_tell = self.consult(peer).await && self.is_accused() == was_accused;
            if may_tell && is_news() && self.call(peer, mark).await.is_some() {
                self.state.lock().consulted.insert(node, mark);
            }
        };
        futures::future::join_all(answering.map(tell)).await;
    }

    /// Brings the book to the disk, if it has changed; this run's mark, if that is there.
    pub async fn write(&self) -> Option<Mark> {
        let mut written = self.written.lock().await;
        let book = self.state.lock().book.clone();
        if *written != book {
            let (disk, bytes) = (self.disk.clone(), encode(&book));
            let replaced = match disk.blocks() {
                true => spawn_blocking(move || replace(&*disk, &bytes))
                    .await
                    .unwrap_or_else(|error| Err(error.into())),
                false => replace(&*disk, &bytes),
            };
            // The log tells of a disk that is full or has failed.
            replaced.ok()?;
            *written = book;
        }
        written.runs.last().copied()
    }
}

fn replace(disk: &dyn Disk, bytes: &[u8]) -> io::Result<()> {
    let unfinished = format!("{FILE}{UNFINISHED}");
    let file = disk.create(&unfinished)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&unfinished, FILE)
}

fn encode(value: &impl Serialize) -> Bytes {
    // Numbers and ids always have a JSON form.
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// Whether one member may take part in elections.
#[derive(Default)]
pub struct Eligibility {
    /// Whether its log may lack its end.
    pub doubt: Mutex<Option<Doubt>>,
    /// Whom it has to consult: nobody if it is new, or has heeded an accusation.
    witnesses: Mutex<Option<Arc<Witnesses>>>,
    /// The last term whose leader it follows without having been able to consult it.
    pub unconsulted: AtomicU64,
}

impl Eligibility {
    /// The member was restored from disk.
    pub fn restored(&self, witnesses: Arc<Witnesses>) {
        *self.witnesses.lock() = Some(witnesses);
    }

    /// See [`Witnesses::consult`].
    pub async fn consult(&self, peer: Peer) -> bool {
        let witnesses = self.witnesses.lock().clone();
        match witnesses {
            Some(witnesses) => witnesses.consult(peer).await,
            None => true,
        }
    }

    /// Whether there is neither doubt nor an accusation that it has yet to heed.
    pub fn is_clear(&self) -> bool {
        self.doubt.lock().is_none() && self.witnesses.lock().as_ref().is_none_or(|all| !all.is_accused())
    }

    /// Whether it may ask this node for a vote.
    pub async fn may_stand_before(&self, peer: Peer) -> bool {
        self.consult(peer).await && self.is_clear()
    }

    /// True once, when it has to begin to doubt its log.
    pub fn take_accusation(&self) -> bool {
        self.witnesses.lock().take_if(|witnesses| witnesses.is_accused()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_disk_knows_neither_later_runs_nor_later_steps() {
        let mut book = Book::default();
        book.begin_run(11);
        let (mut copy, first) = (book.clone(), book.runs[0]);
        book.runs[0].step += 1;
        book.begin_run(22);
        copy.begin_run(33);
        assert!(book.runs.iter().chain([&first]).all(|mark| book.has_passed(*mark)));
        assert!(copy.has_passed(first));
        assert!(!copy.has_passed(book.runs[0]) && !copy.has_passed(book.runs[1]));
    }

    #[test]
    fn a_witness_that_was_away_for_many_runs_accuses_nobody() {
        let mut book = Book::default();
        book.begin_run(7);
        let first = book.runs[0];
        (0..100).for_each(|draw| book.begin_run(draw));
        assert_eq!(book.runs.len(), MAX_RUNS);
        assert!(book.has_passed(first));
    }
}
