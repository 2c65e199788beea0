//! What is still to be brought over of slots that are about to leave a shard: kept by its leader alone.
//!
//! A slot is copied as it is between two entries of the log; what is executed there from then on is noted behind it, to be
//! repeated by the taker with the same time and seed. So the copies and the entries are one sequence, in which nothing is
//! missing. It is pulled in pieces. Should it grow too long since nobody pulls, it is lost, and another can begin.
//!
//! A large slot is not copied at once: a [`LargeCopy`] writes it as it was, while the entries behind it wait here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use slotcast_base::id::TransferId;
use slotcast_base::log_clock::LogTime;
use slotcast_base::version;
use slotcast_command::needs::needs;
use slotcast_command::spec::Command;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::rdb::payload::dump_libraries;
use slotcast_keyspace::reclaim::eviction::Cause;
use slotcast_keyspace::snapshot::ahead::Lost;
use slotcast_keyspace::snapshot::cut::{Cut, cut_slot};
use slotcast_lua::sources::Origin;
use slotcast_tracking::slots::Slots;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::slot::slot_of;

use crate::asker::{Asker, Occasion};
use crate::log::proposal::{self, Unit};
use crate::migration::transfer::Piece;

/// Bytes of entries that wait to be pulled; beyond it the transfer begins anew. Behind a large slot, a quarter of the shard if that
/// is more.
const MAX_WAITING: usize = 64 << 20;

/// Bytes that are pulled at once, about. What gathers behind a large slot must not become one entry of the taker's log.
const STEP_BYTES: usize = 512 << 10;

/// A request of a unit.
type Request<'a> = (&'static Command, Args<'a>);

/// See the module's documentation.
pub struct Departure {
    puller: Weak<()>,
    /// The transfer.
    pub id: TransferId,
    /// The slots that are copied.
    slots: Slots,
    /// Pieces that wait, in steps that are full.
    steps: VecDeque<Vec<u8>>,
    /// Those behind them.
    pieces: Vec<u8>,
    /// Bytes in `steps`.
    backlog: usize,
    /// See [`MAX_WAITING`].
    max_backlog: usize,
    /// Scripts that the taker has been given.
    lent: BTreeSet<Box<[u8]>>,
    lost: Option<&'static str>,
    /// Whether the taker is still to get the functions and the loaded scripts: it is new.
    pub lends_functions: bool,
    /// See [`Departure::may_empty_the_shard`]: the shard's slots that are not copied yet, and the cluster's version.
    slots_left: Option<(usize, u16)>,
}

impl Departure {
    /// Nothing is copied yet. Who pulls holds the second; when it is dropped the departure is over.
    pub fn new(id: TransferId) -> (Self, Arc<()>) {
        let puller = Arc::new(());
        let departure = Self {
            puller: Arc::downgrade(&puller),
            id,
            slots: Slots::default(),
            steps: VecDeque::new(),
            pieces: Vec::new(),
            backlog: 0,
            max_backlog: MAX_WAITING,
            lent: BTreeSet::new(),
            lost: None,
            lends_functions: false,
            slots_left: None,
        };
        (departure, puller)
    }

    /// All that the new group of an abandoned shard begins with: its `slots` without keys and at this `version`, and the functions and
    /// loaded scripts of `donor`.
    pub fn of_empty_slots(id: TransferId, slots: &[u16], version: u32, donor: &Keyspace) -> Self {
        let (mut departure, _) = Self::new(id);
        departure.lends_functions = true;
        departure.may_empty_the_shard(usize::MAX, version::SCRIPT_ORIGINS);
        for slot in slots {
            let mut items = Vec::new();
            Keyspace::write_empty_slot(*slot, version, &mut items);
            departure.begin_slot(donor, *slot, &items);
        }
        departure
    }

    /// The shard has so many `slots`. If all of them are copied it may end, so its scripts and functions go with the last one.
    pub fn may_empty_the_shard(&mut self, slots: usize, version: u16) {
        self.slots_left = Some((slots, version));
    }

    /// Whether anybody still pulls.
    pub fn is_wanted(&self) -> bool {
        self.puller.strong_count() > 0
    }

    /// Copies a slot as it is now; how many bytes that is.
    pub fn copy(&mut self, keyspace: &Keyspace, slot: u16) -> usize {
        let mut items = Vec::new();
        keyspace.write_slot(slot, &mut items);
        self.begin_slot(keyspace, slot, &items);
        items.len()
    }

    /// Begins to copy a slot as it is now. What waits here at this moment goes first, then all of the copy, and only then what is
    /// noted meanwhile.
    pub fn copy_large(&mut self, keyspace: &Arc<Keyspace>, slot: u16) -> LargeCopy {
        let (cut, mut versions) = (cut_slot(keyspace, slot), Vec::new());
        keyspace.write_versions(slot, &mut versions);
        self.max_backlog = MAX_WAITING.max(keyspace.usage().bytes.max(0) as usize / 4);
        self.begin_slot(keyspace, slot, &versions);
        LargeCopy { slot, cut }
    }

    fn begin_slot(&mut self, keyspace: &Keyspace, slot: u16, items: &[u8]) {
        Piece::Slot(slot, items).put(&mut self.pieces);
        self.slots.insert(slot);
        if std::mem::take(&mut self.lends_functions) {
            self.lend_functions(keyspace, slot, true);
            if self.slots_left.is_some_and(|(_, version)| version >= version::SCRIPT_ORIGINS) {
                for (text, origin) in keyspace.scripts.all() {
                    if origin != Origin::Eval {
                        self.lend_script(slot, &text, origin);
                    }
                }
            }
        }
        self.slots_left = self.slots_left.map(|(slots, version)| (slots.saturating_sub(1), version));
        if let Some((_, version)) = self.slots_left.take_if(|(slots, _)| *slots == 0) {
            self.lend_functions(keyspace, slot, false);
            for (text, origin) in keyspace.scripts.all() {
                if version >= version::SCRIPT_ORIGINS {
                    self.lend_script(slot, &text, origin);
                } else {
                    self.lend(keyspace, slot, version, &[b"SCRIPT", b"LOAD", &text]);
                }
            }
        }
    }

    /// Adds a text to the target shard's script cache. It does not count against the backlog's limit.
    fn lend_script(&mut self, slot: u16, text: &[u8], origin: Origin) {
        let before = self.waiting();
        if self.make_room() {
            Piece::Script { slot, is_loaded: origin != Origin::Eval, text }.put(&mut self.pieces);
            self.max_backlog += self.waiting() - before;
        }
    }

    /// Has the target shard execute a request that is about no key. It does not count against the backlog's limit.
    fn lend(&mut self, keyspace: &Keyspace, slot: u16, rules: u16, words: &[&[u8]]) {
        let (request, before) = (OwnedArgs::from_iter(words.iter().copied()), self.waiting());
        if self.make_room() {
            let executed = Occasion { rules, ..Occasion::local(0, 0, Asker::default()) };
            self.put(keyspace, (slot, 0), &Unit::Request(request.encoded()), executed);
            self.max_backlog += self.waiting() - before;
        }
    }

    /// An error if something is missing.
    pub fn check(&self) -> Result<(), &'static str> {
        self.lost.map_or(Ok(()), Err)
    }

    /// `replaces`: the target shard is new, so a library of the same name is one that an earlier attempt has brought. Otherwise the
    /// target's own stays.
    fn lend_functions(&mut self, keyspace: &Keyspace, slot: u16, replaces: bool) {
        for library in keyspace.libraries.all() {
            // What the older rules refuse was accepted by newer ones, so all nodes know those.
            let dump = dump_libraries([&*library.text].into_iter());
            let (rules, words): (u16, &[&[u8]]) = match (library.logged(), replaces) {
                ([], true) => (library.restorable_since(), &[b"FUNCTION", b"RESTORE", &dump, b"REPLACE"]),
                ([], false) => (library.restorable_since(), &[b"FUNCTION", b"RESTORE", &dump]),
                (_, true) => (version::SLOT_MIGRATIONS, &[b"FUNCTION", b"LOAD", b"REPLACE", &library.text]),
                (_, false) => (version::SLOT_MIGRATIONS, &[b"FUNCTION", b"LOAD", &library.text]),
            };
            self.lend(keyspace, slot, rules, words);
        }
    }

    /// The slots that are copied.
    pub fn slots(&self) -> &Slots {
        &self.slots
    }

    /// Bytes that wait.
    pub fn waiting(&self) -> usize {
        self.backlog + self.pieces.len()
    }

    /// The next step of what waits. An error if something is missing.
    pub fn pull(&mut self) -> Result<Vec<u8>, &'static str> {
        self.check()?;
        let full = self.steps.pop_front().inspect(|step| self.backlog -= step.len());
        Ok(full.unwrap_or_else(|| std::mem::take(&mut self.pieces)))
    }

    /// The transfer has to begin anew.
    pub(crate) fn lose(&mut self, why: &'static str) {
        self.lost = self.lost.or(Some(why));
        (self.steps, self.pieces, self.backlog, self.slots) = Default::default();
    }

    /// Notes what has just been executed, if it concerns slots that are copied.
    pub fn note(
        &mut self,
        keyspace: &Keyspace,
        unit: &Unit<'_>,
        requests: &[Request<'_>],
        executed: Occasion,
    ) {
        if sweeps(requests) {
            return self.lose("all keys were removed meanwhile");
        }
        if spans(requests) {
            return self.lose(SPANNED);
        }
        // All keys of a unit lie in one slot; some of its requests may have none.
        let slot = |(command, args): &Request<'_>| match needs(command, *args).map(Needs::closed) {
            Ok(Needs::Slot(slot)) => Some(slot),
            _ => None,
        };
        let slot = requests.iter().find_map(slot).filter(|slot| self.slots.contains(*slot));
        if let Some(slot) = slot
            && self.make_room()
        {
            requests.iter().for_each(|request| self.explain(keyspace, slot, *request, executed));
            self.put(keyspace, (slot, keyspace.version(slot)), unit, executed);
        }
    }

    /// Notes requests of one slot each that have just been executed as one. `executed` tells how each of them was.
    pub fn note_each<'a>(
        &mut self,
        keyspace: &Keyspace,
        encoded: &[&[u8]],
        requests: &[Request<'_>],
        executed: impl Fn(usize) -> Occasion<'a>,
    ) {
        let leaving = |(nth, (command, args)): (usize, &Request<'_>)| match needs(command, *args) {
            Ok(Needs::Slot(slot)) if command.may_change(*args) && self.slots.contains(slot) => {
                Some((slot, nth))
            }
            _ => None,
        };
        let writes = Vec::from_iter(requests.iter().enumerate().filter_map(leaving));
        let last_of = BTreeMap::from_iter(writes.iter().copied());
        for (slot, nth) in writes {
            // Only the last write of a slot leaves the version that the slot has now.
            let version = if last_of[&slot] == nth { keyspace.version(slot) } else { 0 };
            if self.make_room() {
                self.put(keyspace, (slot, version), &Unit::Request(encoded[nth]), executed(nth));
            }
        }
    }

    /// Notes a key that has just been removed since its time had come, or memory was short.
    pub fn note_removed(&mut self, keyspace: &Keyspace, key: &[u8], cause: Cause, executed: Occasion) {
        let slot = slot_of(key);
        if self.slots.contains(slot) && self.make_room() {
            let unit = match cause {
                Cause::Expiry => Unit::Expire(vec![key]),
                Cause::Eviction(_) | Cause::EvictionUpTo(_) => Unit::Evict(vec![key]),
            };
            self.put(keyspace, (slot, 0), &unit, executed);
        }
    }

    /// The taker may not know the script that EVALSHA means, or another function by the name that FCALL says.
    fn explain(&mut self, keyspace: &Keyspace, slot: u16, (command, args): Request<'_>, executed: Occasion) {
        if command.name == "fcall" {
            let library = keyspace.libraries.find_logged(args.at(1));
            let sha = library.as_ref().map_or("", |(library, _)| &library.sha);
            return Piece::Function(slot, args.at(1), sha.as_bytes()).put(&mut self.pieces);
        }
        if command.name != "evalsha" || self.lent.contains(args.at(1)) {
            return;
        }
        if let Some((_, text)) = keyspace.scripts.find(args.at(1), false) {
            let request: OwnedArgs = [&b"SCRIPT"[..], b"LOAD", &text].into_iter().collect();
            self.put(keyspace, (slot, 0), &Unit::Request(request.encoded()), executed);
            self.lent.insert(args.at(1).into());
        }
    }

    fn put(&mut self, keyspace: &Keyspace, (slot, version): (u16, u32), unit: &Unit<'_>, executed: Occasion) {
        let (Occasion { rules, now, seed, permit, .. }, mut entry) = (executed, Vec::new());
        // Whoever executes it counts its seed up first.
        proposal::begin(rules, LogTime(now), seed.wrapping_sub(1), &mut entry);
        proposal::put_permit(permit, &mut entry);
        proposal::put(unit, &mut entry);
        let lineage = keyspace.lineage.load(Ordering::Acquire);
        Piece::Entry { slot, version, lineage, entry: &entry }.put(&mut self.pieces);
    }

    /// Begins another step if this one is full. False: too much waits, and the departure is lost.
    fn make_room(&mut self) -> bool {
        if self.pieces.len() >= STEP_BYTES {
            self.backlog += self.pieces.len();
            self.steps.push_back(std::mem::take(&mut self.pieces));
        }
        if self.backlog > self.max_backlog {
            self.lose("changes come faster than they can be brought over");
        }
        self.lost.is_none()
    }
}

/// The records that a large slot had when its copy began. They are pulled while entries are applied.
pub struct LargeCopy {
    slot: u16,
    cut: Cut,
}

impl LargeCopy {
    /// The next pieces, of about so many bytes; none: that was all.
    pub fn pull(&mut self, bytes: usize) -> Result<Vec<u8>, &'static str> {
        let mut pieces = Vec::new();
        while pieces.len() < bytes {
            let items = self.cut.slice().map_err(|Lost(why)| why)?;
            if items.is_empty() {
                break;
            }
            Piece::More(self.slot, &items).put(&mut pieces);
        }
        Ok(pieces)
    }
}

/// Whether requests without keys remove all keys (FLUSHALL); others of that kind are about scripts.
pub fn sweeps(requests: &[Request<'_>]) -> bool {
    let sweeps =
        |command: &Command| command.is_write() && command.keys.is_empty() && command.group != "scripting";
    requests.iter().any(|(command, _)| sweeps(command))
}

/// Why a transfer begins anew after a request that was routed while one shard had all keys.
pub(crate) const SPANNED: &str = "keys of several slots or databases were written at once";

/// Whether one of the requests has keys of several slots.
pub(crate) fn spans(requests: &[Request<'_>]) -> bool {
    requests.iter().any(|(command, args)| match needs(command, *args).map(Needs::closed) {
        Ok(Needs::Slots(_)) => true,
        Ok(Needs::Everything) => !command.keys.is_empty(),
        _ => false,
    })
}
