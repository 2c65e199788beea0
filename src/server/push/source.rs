//! Where the standalone port's tracking clients hear of one shard's changes: from this node's replica, or from the shard's
//! [mirror](slotcast_tracking::mirror) while there is one.
//!
//! **Relayed answers.** A replica orders a read and a change by the slot's lock. A relayed reply and the mirror's change travel apart,
//! so they are ordered here, by position. An answer is held until the clients were told of all changes that it includes. Then its keys
//! are remembered, but for those that the mirror has seen change since: these are invalidated behind the reply.
//!
//! **Handovers.** A mirror goes on from the replica's position, and the replica from the mirror's. Clients drop everything only if
//! the log does not reach back that far. While both run, a change may be told twice.
//!
//! Its lock is taken before those of the tracking table, and never under a slot's.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_shard::forwarding::answered::Answered;
use slotcast_shard::forwarding::tracked::Reads;
use slotcast_tracking::mirror::Mirror;
use slotcast_tracking::origin::Cause;
use slotcast_tracking::ring::{Cursor, Ring};
use slotcast_tracking::segment::Touched;
use slotcast_tracking::slots::Slots;
use tokio::sync::Notify;
use tokio::time::Instant;

/// An answer waits for the mirror for so long. Then it leaves, and its keys are invalidated behind it.
const PATIENCE: Duration = Duration::from_millis(500);
/// `CLIENT TRACKING … BCAST` waits for a mirror only within this time of its start, so a shard that is down delays few clients.
const START: Duration = Duration::from_secs(1);
/// Former cursors that are kept. A search from any other position begins at the start of its segment.
const RECENT_CURSORS: usize = 16;

/// Which tracking clients are meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// Those of any port.
    All,
    /// Those of the standalone port.
    Standalone,
    /// Those of the cluster's own ports, which hear only of this node's replicas.
    Cluster,
}

/// A node's tracking clients.
pub trait Trackers {
    /// Whether any is at the standalone port.
    fn has_standalone(&self) -> bool;
    /// A mirror reports that a key has changed. `author`: the connection of this node that has changed it.
    fn note_mirrored(&self, key: &[u8], author: Option<u64>);
    /// The keys of these slots may have changed, or are another shard's now.
    fn note_moved(&self, slots: &Slots);
    /// A connection wants to hear of a key's next change.
    fn remember(&self, shard: GroupId, reader: u64, key: &[u8]);
    /// Tells a connection to drop a key that it has just read; without a key, everything.
    fn revoke(&self, reader: u64, key: Option<&[u8]>);
    /// Tells those who may hold keys of a shard to drop everything.
    fn forget_shard(&self, shard: GroupId, ports: Ports);
}

/// One shard's source of changes.
pub struct Source {
    shard: GroupId,
    /// Whether [`State::following`] is set, for those who hold a slot's lock.
    is_mirrored: AtomicBool,
    /// A key was remembered at the replica while it was. The mirror may have been past that key's next change already.
    relies_on_replica: AtomicBool,
    state: Mutex<State>,
    /// Tells the mirror's task that an answer waits for it.
    pub hurry: Notify,
}

#[derive(Default)]
struct State {
    /// When the mirror's task began, while it runs.
    started: Option<Instant>,
    following: Option<Following>,
    /// With the times of their arrival. A connection has one errand open in a shard, so it has one here at most.
    held: Vec<(Instant, Answered)>,
}

struct Following {
    mirror: Arc<Mirror>,
    /// The clients were told of everything up to here.
    cursor: Cursor,
    recent: VecDeque<Cursor>,
    /// When the leader last answered.
    advanced: Instant,
}

impl Source {
    /// It begins with the replica, if there is one.
    pub fn new(shard: GroupId) -> Self {
        Self {
            shard,
            is_mirrored: AtomicBool::new(false),
            relies_on_replica: AtomicBool::new(false),
            state: Mutex::default(),
            hurry: Notify::new(),
        }
    }

    /// Whether the clients hear from a mirror.
    pub fn is_mirrored(&self) -> bool {
        self.is_mirrored.load(SeqCst)
    }

    /// When that mirror was last known to be complete.
    pub fn as_of(&self, now: Instant) -> Option<Instant> {
        self.state.lock().following.as_ref()?.mirror.as_of(now)
    }

    /// Whether a mirror that is wanted is worth waiting for.
    pub fn is_starting(&self, now: Instant) -> bool {
        !self.is_mirrored() && self.state.lock().started.is_none_or(|started| now < started + START)
    }

    /// The replica has just remembered a key.
    #[inline]
    pub fn note_replica_read(&self) {
        if self.is_mirrored() {
            self.relies_on_replica.store(true, SeqCst);
        }
    }

    /// The replica will not report some changes. `skip` lets its log say so, which must not fall into a handover.
    pub fn forget_replica(&self, trackers: &impl Trackers, skip: impl FnOnce()) {
        let state = self.state.lock();
        skip();
        let is_covered = state.following.is_some() && !self.relies_on_replica.swap(false, SeqCst);
        trackers.forget_shard(self.shard, if is_covered { Ports::Cluster } else { Ports::All });
    }

    /// The mirror's task begins.
    pub fn start_mirror(&self, now: Instant) {
        self.state.lock().started = Some(now);
    }

    /// Tells the clients what is new in a mirror. `replica`: the log of this node's replica. `author_of` finds the connection of a
    /// [`Cause::Batch`].
    pub fn follow(
        &self,
        trackers: &impl Trackers,
        mirror: &Arc<Mirror>,
        replica: Option<&Ring>,
        author_of: impl Fn(u64, u64) -> Option<u64>,
        now: Instant,
    ) {
        let mut state = self.state.lock();
        let following = state.following.get_or_insert_with(|| {
            self.relies_on_replica.store(false, SeqCst);
            self.is_mirrored.store(true, SeqCst);
            let cursor = replica.map(Cursor::at_head).unwrap_or_default();
            Following { mirror: mirror.clone(), cursor, recent: VecDeque::new(), advanced: now }
        });
        following.mirror = mirror.clone();
        following.advanced = now;
        if !mirror.ring.is_all_seen(&following.cursor) {
            following.recent.truncate(RECENT_CURSORS - 1);
            following.recent.push_front(following.cursor.clone());
            self.tell(trackers, &mirror.ring, &mut following.cursor, author_of);
        }
        self.release(trackers, &mut state, |since| now >= since + PATIENCE);
    }

    /// The mirror ends, and the replica with this log takes over.
    pub fn end_mirror(&self, trackers: &impl Trackers, replica: Option<&Ring>) {
        let mut state = self.state.lock();
        state.started = None;
        if let Some(Following { mut cursor, .. }) = state.following.take() {
            // The replica may have reported these changes before the mirror's readers had their keys remembered.
            let is_continued = replica.is_some_and(|ring| {
                let noted = ring.last_noted();
                self.tell(trackers, ring, &mut cursor, |_, _| None);
                cursor.index >= noted
            });
            if !is_continued {
                trackers.forget_shard(self.shard, Ports::Standalone);
            }
        }
        self.is_mirrored.store(false, SeqCst);
        self.release(trackers, &mut state, |_| true);
    }

    /// Passes a leader's answers on to their connections, now or when the mirror has caught up. `is_wanted`: a mirror runs or is about to.
    pub fn deliver(&self, trackers: &impl Trackers, answers: Vec<Answered>, is_wanted: bool, now: Instant) {
        let mut state = self.state.lock();
        let is_moving = state.following.as_ref().map(|following| now < following.advanced + PATIENCE);
        for answer in answers {
            // Any client's write waits too: whoever learns of it expects this node's invalidations to be on their way.
            if is_moving.unwrap_or(is_wanted && answer.reads.is_some()) {
                state.held.push((now, answer));
            } else {
                self.send(trackers, answer, |_, _, _| true);
            }
        }
        self.release(trackers, &mut state, |since| now >= since + PATIENCE);
        if !state.held.is_empty() {
            self.hurry.notify_one();
        }
    }

    /// Lets go of the answers that have waited long enough. Returns whether none is left.
    pub fn release_overdue(&self, trackers: &impl Trackers, now: Instant) -> bool {
        let mut state = self.state.lock();
        self.release(trackers, &mut state, |since| now >= since + PATIENCE);
        state.held.is_empty()
    }

    /// Tells of a log's changes behind a cursor, and moves it to the log's end.
    fn tell(
        &self,
        trackers: &impl Trackers,
        ring: &Ring,
        cursor: &mut Cursor,
        author_of: impl Fn(u64, u64) -> Option<u64>,
    ) {
        if !trackers.has_standalone() {
            *cursor = Cursor::at_head(ring);
            return;
        }
        let mut moved = Slots::default();
        let mut is_all = false;
        let is_known = ring.walk_to_head(cursor, |_, touched, cause| match (touched, cause) {
            (Touched::Key(_, key), Some(Cause::Batch(life, number))) => {
                trackers.note_mirrored(key, author_of(life, number));
            }
            (Touched::Key(_, key), _) => trackers.note_mirrored(key, None),
            (Touched::Slot(slot), Some(Cause::Move)) => moved.insert(slot),
            // A slot may stand for a key that was too long for the log.
            (Touched::Slot(_) | Touched::All, _) => is_all = true,
        });
        if !is_known {
            *cursor = Cursor::at_head(ring);
        }
        if !moved.is_empty() {
            trackers.note_moved(&moved);
        }
        if is_all || !is_known {
            trackers.forget_shard(self.shard, Ports::Standalone);
        }
    }

    /// Sends the held answers that the mirror has reached, and those that are overdue.
    fn release(&self, trackers: &impl Trackers, state: &mut State, is_overdue: impl Fn(Instant) -> bool) {
        let State { following, held, .. } = state;
        if let Some(following) = following.as_ref().filter(|_| !held.is_empty()) {
            let end = following.mirror.end();
            let reached = held.extract_if(.., |(_, answer)| following.has_reached(end, answer));
            let reached = Vec::from_iter(reached.map(|(_, answer)| answer));
            let changes = Changes::since(following, &reached);
            for answer in reached {
                self.send(trackers, answer, |key, index, own| changes.outdate(key, index, own));
            }
        }
        for (_, answer) in held.extract_if(.., |(since, _)| is_overdue(*since)) {
            self.send(trackers, answer, |_, _, _| true);
        }
    }

    /// Answers a connection, and remembers or invalidates each key that it has read. `is_outdated` is asked about a key, the index of
    /// the read, and the cause that the connection does not want to hear of.
    fn send(
        &self,
        trackers: &impl Trackers,
        mut answer: Answered,
        is_outdated: impl Fn(&[u8], u64, Option<Cause>) -> bool,
    ) {
        let own = answer.signature.take().map(|signature| Cause::Batch(signature.batch.0, signature.batch.1));
        let Some(Reads { reader, position, keys }) = answer.reads.take() else { return answer.send() };
        let Some(mut keys) = keys else {
            answer.send();
            return trackers.revoke(reader, None);
        };
        keys.sort_unstable();
        keys.dedup();
        // Before the reply: its connection may go on to change the key at the replica.
        keys.retain(|key| {
            let is_outdated = position.is_none_or(|(_, index)| is_outdated(key, index, own));
            if !is_outdated {
                trackers.remember(self.shard, reader, key);
            }
            is_outdated
        });
        answer.send();
        for key in keys {
            trackers.revoke(reader, Some(&key));
        }
    }
}

impl Following {
    /// Whether the clients were told of all that an answer includes. The mirror ends at this lineage and index.
    fn has_reached(&self, (lineage, head): (u64, u64), answer: &Answered) -> bool {
        let told = self.cursor.index;
        match answer.reads.as_ref().and_then(|reads| reads.position) {
            // A cursor that has come from the replica may be ahead, and the mirror cannot say yet what lies in between.
            Some(position) => {
                position.0 == lineage && (position.1.max(answer.written)..=head).contains(&told)
            }
            None => answer.written <= told,
        }
    }
}

/// The index and the cause of a key's change.
type Change = (u64, Option<Cause>);

/// What a mirror has seen happen to the keys of some answers since they were read.
#[derive(Default)]
struct Changes {
    keys: HashMap<Box<[u8]>, Vec<Change>>,
    /// The last index at which any key may have changed.
    all: u64,
}

impl Changes {
    fn since(following: &Following, answers: &[Answered]) -> Changes {
        let mut changes = Changes::default();
        let Cursor { lineage, index: told, .. } = following.cursor;
        let mut first = told;
        for reads in answers.iter().filter_map(|answer| answer.reads.as_ref()) {
            if let Some((_, index)) = reads.position.filter(|(_, index)| *index < told) {
                first = first.min(index);
                changes.keys.extend(reads.keys.iter().flatten().map(|key| (key.clone(), Vec::new())));
            }
        }
        if first == told {
            return changes;
        }
        let recent =
            following.recent.iter().find(|cursor| cursor.lineage == lineage && cursor.index <= first);
        let mut cursor = recent.cloned().unwrap_or_else(|| Cursor::at(lineage, first));
        let is_known =
            following.mirror.ring.walk_to_head(&mut cursor, |index, touched, cause| match touched {
                Touched::Key(_, key) => {
                    if let Some(of_key) = changes.keys.get_mut(key) {
                        of_key.push((index, cause));
                    }
                }
                Touched::Slot(_) | Touched::All => changes.all = index,
            });
        if !is_known {
            changes.all = told;
        }
        changes
    }

    /// Whether a key has changed after an index, by another cause than `own`.
    fn outdate(&self, key: &[u8], read: u64, own: Option<Cause>) -> bool {
        let mut of_key = self.keys.get(key).into_iter().flatten();
        self.all > read || of_key.any(|(index, cause)| *index > read && (own.is_none() || *cause != own))
    }
}

#[cfg(test)]
mod tests;
