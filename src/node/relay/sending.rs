//! The messages for one other node: numbered batches, each kept until that node has delivered it.
//!
//! After a failed call all that is unconfirmed is sent again, so a short cut loses nothing. What cannot be kept any longer gives way
//! to a notice, which is kept until it arrives. Publishers wait for a node only while it can be expected to answer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesOrdered, StreamExt};
use slotcast_base::codec::read_short;
use slotcast_base::id::NodeId;
use slotcast_base::metrics::Metrics;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Answered, Lane, Peer, PendingAnswer};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::node::relay::header::{DELIVERED, Header, STREAM_SERVICE};
use crate::server::push::backlog::{MAX_BYTES, MAX_WAITING};
use crate::server::push::publisher::Lagging;
use crate::server::push::receipt::Receipt;

/// Batches that the stream's task has yet to look at; whoever has more waits for it.
const HANDOVER: usize = 64;
/// Calls under way; further batches wait. Less than the bus takes on one lane.
const WINDOW: usize = 2048;
/// Between two attempts after a failure, and two looks whether the node is still worth waiting for.
const PACE: Duration = Duration::from_millis(100);
/// Publishers stop waiting for a node that has been unreachable, or has refused batches, for so long.
const SILENCE: Duration = Duration::from_secs(1);
/// No publisher waits longer, and no message is kept longer for a node that takes none.
const KEEP: Duration = Duration::from_secs(5);

/// Messages that travel in one call.
pub struct Batch {
    /// Whom they are for.
    pub peer: Peer,
    /// None: it is a notice, or only brings receipts that wait for the batches before it.
    pub messages: Bytes,
    /// When the newest was published.
    pub published: Instant,
    /// Of those whose publishers wait, each with the message's place in the batch, ascending.
    pub receipts: Vec<(usize, Receipt)>,
}

impl Batch {
    /// Says that messages were dropped, the newest of which was `published` then.
    pub fn notice(peer: Peer, published: Instant) -> Batch {
        Batch { peer, messages: Bytes::new(), published, receipts: Vec::new() }
    }

    fn is_notice(&self) -> bool {
        self.messages.is_empty()
    }

    fn release_publishers(&mut self) {
        self.receipts.drain(..).for_each(|(_, receipt)| receipt.give_up());
    }
}

/// The sending end of the messages for one node.
pub struct Stream {
    bus: Bus,
    metrics: Arc<Metrics>,
    id: u64,
    /// Unconfirmed batches: at most [`MAX_WAITING`] of [`MAX_BYTES`] together, and the notices between them.
    waiting: VecDeque<Batch>,
    bytes: usize,
    /// The number of the first.
    floor: u64,
    /// The answers to the first so many.
    calls: FuturesOrdered<PendingAnswer>,
    /// Batches below this number may have arrived, and must not be changed.
    sent: u64,
    /// Since when no call has succeeded, if one has failed.
    failing: Option<Instant>,
    node: NodeId,
    /// The node is among the lagging ones until it has the batches below this number.
    lags_until: Option<u64>,
    lagging: Arc<Lagging>,
}

impl Stream {
    /// Starts a stream. It ends when what this returns is dropped.
    pub fn open(bus: Bus, metrics: Arc<Metrics>, node: NodeId, lagging: Arc<Lagging>) -> mpsc::Sender<Batch> {
        let (sender, batches) = mpsc::channel(HANDOVER);
        let (waiting, bytes, floor, calls, sent, failing) = Default::default();
        let stream = Stream {
            bus,
            metrics,
            id: rand::random(),
            waiting,
            bytes,
            floor,
            calls,
            sent,
            failing,
            node,
            lags_until: None,
            lagging,
        };
        spawn(Class::Apply, stream.run(batches));
        sender
    }

    async fn run(mut self, mut batches: mpsc::Receiver<Batch>) {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(answer) = self.calls.next() => self.note(answer),
                _ = pace.tick(), if !self.waiting.is_empty() => self.look(),
                batch = batches.recv() => match batch {
                    Some(batch) => self.add(batch),
                    None => break,
                },
            }
            if self.failing.is_none() {
                self.send(WINDOW);
            }
        }
        self.waiting.iter_mut().for_each(Batch::release_publishers);
        self.lagging.lock().remove(&self.node);
    }

    fn add(&mut self, mut batch: Batch) {
        if batch.messages.is_empty() && !batch.receipts.is_empty() {
            if let Some(last) = self.waiting.iter_mut().rfind(|last| !last.is_notice()) {
                last.receipts.extend(batch.receipts.into_iter().map(|(_, receipt)| (usize::MAX, receipt)));
            }
            return self.release_if_hopeless();
        }
        let fits = self.bytes == 0
            || self.bytes + batch.messages.len() <= MAX_BYTES && self.waiting.len() < MAX_WAITING;
        if !fits || !self.is_worth_waiting(batch.peer) {
            self.note_lag();
            batch.release_publishers();
        }
        if !fits && !batch.is_notice() {
            self.metrics.messages_dropped.add(1);
            batch.messages = Bytes::new();
        }
        let last_is_unsent = self.floor + self.waiting.len() as u64 > self.sent;
        if last_is_unsent && batch.is_notice() && self.waiting.back().is_some_and(Batch::is_notice) {
            self.waiting.pop_back();
        }
        self.bytes += batch.messages.len();
        self.waiting.push_back(batch);
    }

    /// Has so many calls under way, if there are as many batches.
    fn send(&mut self, window: usize) {
        while self.calls.len() < window
            && let Some(batch) = self.waiting.get(self.calls.len())
        {
            let (number, age) = (self.floor + self.calls.len() as u64, batch.published.elapsed());
            let mut body = Vec::new();
            Header { stream: self.id, number, floor: self.floor, age: age.as_millis() as u64 }.put(&mut body);
            body.extend_from_slice(&batch.messages);
            self.calls.push_back(self.bus.submit(batch.peer, Lane::Messages, STREAM_SERVICE, body.into()));
            self.sent = self.sent.max(number + 1);
        }
    }

    /// Takes the answer to the first batch.
    fn note(&mut self, answer: Answered) {
        let Some([DELIVERED, counts @ ..]) = answer.as_deref().ok() else {
            self.calls = FuturesOrdered::new();
            self.failing.get_or_insert_with(Instant::now);
            return self.release_if_hopeless();
        };
        let Some(batch) = self.waiting.pop_front() else { return };
        (self.floor, self.bytes, self.failing) = (self.floor + 1, self.bytes - batch.messages.len(), None);
        if self.lags_until.take_if(|until| *until <= self.floor || self.waiting.is_empty()).is_some() {
            self.lagging.lock().remove(&self.node);
        }
        let mut rest = counts;
        let mut counts = std::iter::from_fn(|| read_short(&mut rest).ok()).enumerate();
        for (place, receipt) in batch.receipts {
            receipt.confirm(counts.find(|(at, _)| *at == place).map_or(0, |(_, count)| count));
        }
    }

    /// Gives up what has waited too long, and tries again after a failure.
    fn look(&mut self) {
        self.release_if_hopeless();
        let Some(last) = self.waiting.back().filter(|_| self.failing.is_some()) else { return };
        let (peer, published) = (last.peer, last.published);
        if self.is_overdue() {
            self.metrics
                .messages_dropped
                .add(self.waiting.iter().filter(|one| !one.is_notice()).count() as u64);
            (self.floor, self.bytes) = (self.floor + self.waiting.len() as u64, 0);
            (self.waiting, self.calls) = ([Batch::notice(peer, published)].into(), FuturesOrdered::new());
        }
        if peer.node.is_some_and(|node| self.bus.is_reachable(node)) {
            self.send(1);
        }
    }

    fn release_if_hopeless(&mut self) {
        if self.waiting.back().is_some_and(|last| !self.is_worth_waiting(last.peer)) {
            self.note_lag();
            self.waiting.iter_mut().for_each(Batch::release_publishers);
        }
    }

    /// To be called before publishers are released: the log must not bring the node their next messages ahead of those that wait.
    fn note_lag(&mut self) {
        self.lags_until = Some(self.floor + self.waiting.len() as u64 + 1);
        self.lagging.lock().insert(self.node);
    }

    fn is_overdue(&self) -> bool {
        let oldest = self.waiting.iter().find(|batch| !batch.is_notice());
        oldest.is_some_and(|batch| batch.published.elapsed() >= KEEP)
    }

    /// A node that was killed is given up at once, one that is only silent after a while: its machine may be busy.
    fn is_worth_waiting(&self, peer: Peer) -> bool {
        let may_answer = match (peer.node.and_then(|node| self.bus.find(node).err()), self.failing) {
            (Some(_), Some(_)) => false,
            (Some(unreachable), None) => unreachable < SILENCE,
            (None, failing) => failing.is_none_or(|since| since.elapsed() < SILENCE),
        };
        may_answer && !self.is_overdue()
    }
}
