//! A group's copies apply the same entry at the same index, hold the same keys after it, and never go back to an earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::snapshot::digest;

use crate::node::NODES;
use crate::trace::Trace;
use crate::world::World;

/// The keys are compared after each entry whose index is a multiple of this.
const EVERY: u64 = 4;
/// Bits of a term below its era.
const ERA: u32 = 32;

/// What the copies have applied. A cheap handle.
#[derive(Clone)]
pub struct Replicas {
    trace: Trace,
    slots: Arc<Vec<u16>>,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    /// By group, history and index.
    entries: BTreeMap<(GroupId, u64, u64), (usize, u64)>,
    digests: BTreeMap<(GroupId, u64, u64), (usize, u64)>,
    /// Whether there may be more than one history.
    lost: bool,
    last: BTreeMap<(usize, GroupId), u64>,
    installed: usize,
    compared: usize,
}

impl Replicas {
    /// Nothing yet; `slots`: all that ever hold keys.
    pub fn new(trace: Trace, slots: Vec<u16>) -> Replicas {
        Replicas { trace, slots: Arc::new(slots), seen: Arc::default() }
    }

    /// A copy begins, empty.
    pub fn began(&self, node: usize, group: GroupId) {
        self.trace.note(format!("node {node} begins a copy of {group}"));
        self.seen.lock().last.remove(&(node, group));
    }

    /// A copy has applied an entry.
    pub fn applied(
        &self,
        node: usize,
        group: GroupId,
        (term, index): (u64, u64),
        entry: u64,
        keyspace: &Arc<Keyspace>,
    ) {
        // Not the entry: keys that expire together stand in it in the order of a randomly seeded hash table.
        self.trace.note(format!("node {node} applies {group} {index}"));
        let mut seen = self.seen.lock();
        if let Some(before) = seen.last.insert((node, group), index).filter(|before| *before >= index) {
            self.trace.violation(format!("node {node} applies {group} {index} after {before}"));
        }
        let history = if seen.lost { term >> ERA } else { 0 };
        let (other, first) = *seen.entries.entry((group, history, index)).or_insert((node, entry));
        if first != entry {
            self.trace
                .violation(format!("{group} {index}: nodes {other} and {node} apply different entries"));
        }
        if index.is_multiple_of(EVERY) {
            let held = self.digest(keyspace);
            let (other, first) = *seen.digests.entry((group, history, index)).or_insert((node, held));
            seen.compared += usize::from(other != node);
            if first != held {
                self.trace
                    .violation(format!("{group} {index}: nodes {other} and {node} hold different keys"));
            }
        }
    }

    /// Acknowledged entries are lost: others may come to stand in their place, in another era. A copy that still has them
    /// applies them once more when it comes back, until it hears of that.
    pub fn lost(&self) {
        let seen = &mut *self.seen.lock();
        (seen.entries, seen.digests) = Default::default();
        seen.lost = true;
    }

    /// A copy has installed a snapshot.
    pub fn installed(&self, node: usize, group: GroupId) {
        self.trace.note(format!("node {node} installs a snapshot of {group}"));
        self.seen.lock().installed += 1;
    }

    /// The keys of a copy as one number.
    pub fn digest(&self, keyspace: &Arc<Keyspace>) -> u64 {
        // Copies differ in which empty databases they have.
        let databases = keyspace.databases().filter(|database| database.usage().keys > 0);
        let digests = databases.flat_map(|database| self.slots.iter().map(|slot| digest(database, *slot)));
        digests.fold(0, |sum, digest| sum.wrapping_mul(31).wrapping_add(digest))
    }

    /// Snapshots installed, and comparisons made.
    pub fn counts(&self) -> (usize, usize) {
        let seen = self.seen.lock();
        (seen.installed, seen.compared)
    }
}

/// At rest all copies hold the same.
pub fn check(world: &World) {
    let mut held = BTreeMap::<GroupId, Vec<u64>>::new();
    for node in world.nodes().iter().flatten() {
        for (group, keyspace) in &*node.server.context.keyspaces.load_full() {
            held.entry(*group).or_default().push(world.replicas.digest(keyspace));
        }
    }
    for (group, digests) in held {
        if digests != [digests[0]; NODES] {
            world.trace.violation(format!("the copies of {group} differ at rest"));
        }
    }
}
