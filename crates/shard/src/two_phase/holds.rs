//! What a shard's log says of transactions across shards: its holds, and the records of the commits that it has decided.
//!
//! Both are the same on every replica at the same log index. Other threads than the one that applies ask whether a slot is held
//! *before* they read it. A hold that begins later is of a transaction that had not committed when the read began.
//!
//! A connection has one transaction at a time, which bounds the holds. A record lasts until its participants have finished.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_keyspace::locked::Needs;
use tokio::sync::Notify;

use crate::forwarding::fields::{put_list, read_flag, read_list};
use crate::two_phase::slot_bits::SlotBits;
use crate::two_phase::step::{Part, TransactionId, put_group, read_group};

/// A part that waits for its transaction's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The shard that knows the outcome.
    pub decider: GroupId,
    /// The log's time when it began. The part executes at that time, so that no key expires between its check and its execution.
    pub since: Millis,
    /// The last entry by which its coordinator has shown that it lives.
    pub extended: u64,
    /// Set if an entry was lost that may have been its end. It then keeps nobody from its slots: the requests behind
    /// that entry must count as they did.
    pub has_lapsed: bool,
    /// Ascending.
    pub slots: Vec<u16>,
    /// An encoded [`Part`].
    pub part: Bytes,
}

/// The replicated state.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The open holds.
    pub holds: BTreeMap<TransactionId, Hold>,
    /// The transactions that have committed here, each with the other shards that held it.
    pub records: BTreeMap<TransactionId, Vec<GroupId>>,
}

impl Ledger {
    /// Its bytes in a snapshot; none if it is empty.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.holds.is_empty() && self.records.is_empty() {
            return out;
        }
        put_list(&mut out, &Vec::from_iter(&self.holds), |out, (id, hold)| {
            TransactionId::put(out, id);
            put_group(out, &hold.decider);
            put_short(out, hold.since);
            put_short(out, hold.extended);
            out.push(hold.has_lapsed.into());
            put_short_bytes(out, &hold.part);
        });
        put_list(&mut out, &Vec::from_iter(&self.records), |out, (id, participants)| {
            TransactionId::put(out, id);
            put_list(out, participants, put_group);
        });
        out
    }

    /// The reverse.
    pub fn decode(mut bytes: &[u8]) -> Result<Ledger, Malformed> {
        if bytes.is_empty() {
            return Ok(Ledger::default());
        }
        let holds = read_list(&mut bytes, |from| Ok((TransactionId::read(from)?, read_hold(from)?)))?;
        let records =
            read_list(&mut bytes, |from| Ok((TransactionId::read(from)?, read_list(from, read_group)?)))?;
        let ledger = Ledger { holds: BTreeMap::from_iter(holds), records: BTreeMap::from_iter(records) };
        bytes.is_empty().then_some(ledger).ok_or(Malformed)
    }
}

fn read_hold(from: &mut &[u8]) -> Result<Hold, Malformed> {
    let decider = read_group(from)?;
    let since = read_short(from)?;
    let extended = read_short(from)?;
    let has_lapsed = read_flag(from)?;
    let part = read_short_bytes(from)?;
    let slots = Part::read(&mut &*part)?.slots;
    Ok(Hold { decider, since, extended, has_lapsed, slots, part: Bytes::copy_from_slice(part) })
}

/// See the module's documentation.
#[derive(Default)]
pub struct Holds {
    /// Whether there is a hold: asked by every request.
    is_any: AtomicBool,
    held: SlotBits,
    ledger: Mutex<Ledger>,
    /// Wakes those who wait for a hold or a record to go.
    shrunk: Notify,
}

impl Holds {
    /// Whether any slot may be held.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.is_any.load(SeqCst)
    }

    /// Whether this one is.
    #[inline]
    pub fn has(&self, slot: u16) -> bool {
        self.is_any() && self.is_held(slot)
    }

    /// Of the slots that a request names, one that is held.
    #[inline]
    pub fn first_of(&self, needs: &Needs) -> Option<u16> {
        match needs {
            _ if !self.is_any() => None,
            Needs::Slot(slot) => Some(*slot).filter(|slot| self.is_held(*slot)),
            Needs::Slots(slots) | Needs::AtLeast(slots) => {
                slots.iter().copied().find(|slot| self.is_held(*slot))
            }
            Needs::Nothing | Needs::Everything => None,
        }
    }

    fn is_held(&self, slot: u16) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::HoldsIgnored) {
            return false;
        }
        self.held.has(slot)
    }

    /// Whether a transaction has its slots here.
    pub fn is_holder(&self, id: TransactionId) -> bool {
        self.ledger.lock().holds.get(&id).is_some_and(|hold| !hold.has_lapsed)
    }

    /// Looks at the holds and the records. Apply waits meanwhile.
    pub fn inspect<R>(&self, look: impl FnOnce(&Ledger) -> R) -> R {
        look(&self.ledger.lock())
    }

    /// Waits until a condition is met that the end of a hold or of a record can bring about.
    pub async fn until(&self, is_met: impl Fn(&Holds) -> bool) {
        loop {
            let mut shrunk = pin!(self.shrunk.notified());
            shrunk.as_mut().enable();
            if is_met(self) {
                return;
            }
            shrunk.await;
        }
    }

    /// Begins a hold whose slots are free, or gives one that is there another part.
    pub(crate) fn begin(&self, id: TransactionId, hold: Hold) {
        let mut ledger = self.ledger.lock();
        if let Some(begun) = ledger.holds.get_mut(&id).filter(|begun| !begun.has_lapsed) {
            begun.part = hold.part;
            begun.extended = hold.extended;
            return;
        }
        self.held.insert(&hold.slots);
        self.is_any.store(true, SeqCst);
        ledger.holds.insert(id, hold);
    }

    /// The entry at `index` shows that the coordinator of a hold lives.
    pub(crate) fn extend(&self, id: TransactionId, index: u64) {
        if let Some(hold) = self.ledger.lock().holds.get_mut(&id) {
            hold.extended = index;
        }
    }

    /// Ends a hold, if it is there. Its part must have executed by now, or never will.
    pub(crate) fn end(&self, id: TransactionId) {
        let mut ledger = self.ledger.lock();
        let Some(hold) = ledger.holds.remove(&id) else { return };
        if !hold.has_lapsed {
            self.held.remove(&hold.slots);
        }
        self.is_any.store(!ledger.holds.is_empty(), SeqCst);
        drop(ledger);
        self.shrunk.notify_waiters();
    }

    /// A transaction has committed, which these other shards hold.
    pub(crate) fn record(&self, id: TransactionId, participants: Vec<GroupId>) {
        if !participants.is_empty() {
            self.ledger.lock().records.insert(id, participants);
        }
    }

    pub(crate) fn forget(&self, ids: &[TransactionId]) {
        let mut ledger = self.ledger.lock();
        for id in ids {
            ledger.records.remove(id);
        }
        drop(ledger);
        self.shrunk.notify_waiters();
    }

    /// An entry is lost that may have ended the holds for which this is true: see [`Hold::has_lapsed`].
    pub(crate) fn lapse(&self, may_have_ended: impl Fn(TransactionId, &Hold) -> bool) {
        for (id, hold) in &mut self.ledger.lock().holds {
            if !hold.has_lapsed && may_have_ended(*id, hold) {
                hold.has_lapsed = true;
                self.held.remove(&hold.slots);
            }
        }
        self.shrunk.notify_waiters();
    }

    /// Takes a snapshot's state.
    pub(crate) fn restore(&self, ledger: Ledger) {
        let held = SlotBits::default();
        for hold in ledger.holds.values().filter(|hold| !hold.has_lapsed) {
            held.insert(&hold.slots);
        }
        self.held.replace(&held);
        self.is_any.store(!ledger.holds.is_empty(), SeqCst);
        *self.ledger.lock() = ledger;
        self.shrunk.notify_waiters();
    }
}
