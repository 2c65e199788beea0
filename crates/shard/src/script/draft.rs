//! What a script does to one shard, on an overlay: the replies it would get, and the unit of the log that will do the same.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::codec::put_bytes;
use slotcast_base::version;
use slotcast_command::argument::is_word;
use slotcast_command::execute::{execute, execute_across};
use slotcast_command::keys::sort::{read_for_by, read_for_get};
use slotcast_command::script::run::Look;
use slotcast_command::spec::{Find, Run};
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::overlay::{Fingerprint, Overlay, Spare};
use slotcast_keyspace::territory::Cover;
use slotcast_keyspace::{FETCHED_AT_ONCE, Keyspace, prefetch_keys};
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::{Origin, Sha, sha_of};
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::{SLOTS, slot_of};
use smallvec::SmallVec;

use crate::Shard;
use crate::asker::{Asker, Occasion};
use crate::log::condition::Condition;
use crate::log::proposal::{DATABASE_BIT, Effects, put_answer, put_effects};
use crate::log::proposer::Head;
use crate::log::selection::Selection;
use crate::script::job::{Answer, Job};
use crate::unit::{Resolved, seed_of};

/// See the module's documentation.
pub struct Draft {
    /// Whose.
    pub shard: Arc<Shard>,
    /// One for each database that was selected, made when it is first needed: it takes a megabyte.
    overlays: BTreeMap<u32, OnceCell<Box<Overlay>>>,
    /// Where requests are executed, and where the writes since the last unit have come to.
    selection: Selection,
    logged: Selection,
    /// The last entry whose condition was fulfilled, if overlays are taken from earlier drafts.
    pub follows: Option<u64>,
    /// Its time, and the seed of the writes since the last unit.
    pub head: Head,
    /// Those writes, and how many they are.
    requests: Vec<u8>,
    count: usize,
    /// Texts that the shard is to know, and how many of them are in units already.
    texts: Vec<(Sha, Arc<[u8]>)>,
    logged_texts: usize,
    /// The position of each of those texts, and the bytes of the ones that are in no unit yet.
    text_positions: BTreeMap<Sha, usize>,
    unlogged_text_bytes: usize,
    /// Whether scripts and functions are changed too, and so are the overlay's.
    has_own_texts: bool,
    /// See [`Condition::import_switches`].
    import_switches: u64,
    /// Slots of database 0 that a step of a transaction across shards holds or changes earlier in the same entry.
    pub unforeseen: BTreeSet<u16>,
}

impl Draft {
    pub fn new(shard: Arc<Shard>, head: Head) -> Self {
        let (selection, logged, follows, requests, texts) = Default::default();
        let overlays = BTreeMap::from([(0, OnceCell::new())]);
        Self {
            import_switches: shard.keyspace.import.switches(),
            shard,
            overlays,
            selection,
            logged,
            follows,
            head,
            requests,
            count: 0,
            texts,
            logged_texts: 0,
            text_positions: BTreeMap::new(),
            unlogged_text_bytes: 0,
            has_own_texts: false,
            unforeseen: BTreeSet::new(),
        }
    }

    /// Where the next requests are executed.
    pub fn select(&mut self, selection: Selection) {
        self.selection = selection;
        self.overlays.entry(selection.database).or_default();
    }

    /// The selected database as it is.
    pub fn beneath(&self) -> &Arc<Keyspace> {
        self.shard.keyspace.database(self.selection.database)
    }

    /// Whether the shard serves a slot of the selected database.
    #[inline]
    pub fn serves(&self, slot: u16) -> bool {
        self.shard.serves(self.selection.database, slot, self.head.rules)
    }

    /// Whether it does, and no transaction holds the slot.
    #[inline]
    pub fn admits(&self, slot: u16) -> bool {
        self.serves(slot)
            && (self.selection.database > 0
                || !self.shard.holds.has(slot) && !self.unforeseen.contains(&slot))
    }

    /// Whether no move of a slot concerns the selected database.
    pub fn is_pinned(&self) -> bool {
        self.selection.database > 0 && self.head.rules >= version::WHOLE_DATABASES
    }

    /// What lies over it.
    pub fn overlay(&self) -> &Overlay {
        self.overlay_of(self.selection.database)
    }

    /// Of a database that has been selected.
    fn overlay_of(&self, database: u32) -> &Overlay {
        self.overlays[&database].get_or_init(|| {
            let shard = self.shard.database(database);
            let spare = self.follows.and_then(|_| shard.spare.lock().take());
            let Some(Spare { mut overlay, entry, time }) = spare else {
                return Box::new(Overlay::over(&shard.keyspace));
            };
            overlay.begin_again(entry == self.follows && time.shifts() == self.head.time.shifts());
            overlay
        })
    }

    fn made(&self) -> impl Iterator<Item = (u32, &Overlay)> {
        self.overlays.iter().filter_map(|(database, overlay)| Some((*database, &**overlay.get()?)))
    }

    /// Leaves its overlays for the next draft. `entry`: see [`Spare::entry`].
    pub fn leave(self, entry: Option<u64>) {
        for (database, overlay) in self
            .overlays
            .into_iter()
            .filter_map(|(database, overlay)| Some((database, overlay.into_inner()?)))
        {
            *self.shard.database(database).spare.lock() =
                Some(Spare { overlay, entry, time: self.head.time });
        }
    }

    /// Bytes that its next unit takes, about.
    pub fn bytes(&self) -> usize {
        self.requests.len() + self.unlogged_text_bytes
    }

    /// Bytes by which the shard will grow.
    pub fn growth(&self) -> i64 {
        self.made().map(|(_, overlay)| overlay.growth()).sum()
    }

    /// Locks a part of the overlay or of the shard, at its time.
    pub fn lock<'k>(&self, keyspace: &'k Keyspace, needs: &Needs, seed: u64) -> Locked<'k> {
        keyspace.give_way(needs);
        let mut locked = Locked::new(keyspace, needs, self.head.time.millis(), seed, &Nobody);
        locked.rules = self.head.rules;
        locked
    }

    /// Starts fetching what the first few dozen of these keys will touch, here and beneath.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let beneath = &**self.beneath();
        let mut places = SmallVec::<_, FETCHED_AT_ONCE>::new();
        for key in keys.take(FETCHED_AT_ONCE) {
            let slot = slot_of(key);
            beneath.prefetch_slot(slot);
            self.overlay().keyspace().prefetch_slot(slot);
            places.push((beneath, slot, beneath.hash(key)));
        }
        prefetch_keys(&places);
    }

    /// Where a key of a slot is as the script would see it.
    fn keyspace_of(&self, slot: u16, key: &[u8]) -> &Keyspace {
        self.overlay().look(self.beneath(), slot);
        if self.overlay().covers(slot, key) { self.overlay().keyspace() } else { self.beneath() }
    }

    /// Where a walk finds a slot's keys, but for those that [`Draft::cover_of`] has.
    pub fn keyspace_of_all(&self, slot: u16) -> &Keyspace {
        let (overlay, beneath) = (self.overlay(), &**self.beneath());
        overlay.look(beneath, slot);
        if overlay.is_whole(slot) { overlay.keyspace() } else { beneath }
    }

    /// What it has written to a slot of which other keys still count as they are.
    pub fn cover_of(&self, slot: u16) -> Option<&dyn Cover> {
        let overlay = self.overlay();
        (overlay.is_written(slot) && !overlay.is_whole(slot)).then_some(overlay)
    }

    /// Shows a key as the script has left it.
    pub fn inspect(&self, key: &[u8], look: Look<'_>) {
        let slot = slot_of(key);
        look(&self.lock(self.keyspace_of(slot, key), &Needs::Slot(slot), 0));
    }

    /// Whether keys of databases are as WATCH has seen them. Another one may be selected afterwards.
    pub fn is_unchanged<'a>(
        &mut self,
        mut watched: impl Iterator<Item = (u32, &'a [u8], KeyVersion)>,
    ) -> bool {
        watched.all(|(database, key, version)| {
            self.select(Selection { database, ..self.selection });
            let slot = slot_of(key);
            // The version of an absent key is its slot's.
            if self.overlay().is_written(slot) {
                self.overlay().take(self.beneath(), slot, key);
            }
            self.lock(self.keyspace_of(slot, key), &Needs::Slot(slot), 0).stamp(key) == version
        })
    }

    /// Executes a request of the script that has keys; what it has looked up, if it is a read.
    pub fn execute(
        &mut self,
        (command, args): Resolved<'_>,
        needs: &Needs,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> Lookups {
        if command.may_change(args) {
            self.repeat((command, args), needs, seed_of(self.head.seed, self.count), reply);
            self.log((command, args));
            return Lookups::default();
        }
        let occasion = Occasion::local(self.head.time.millis(), self.shard.stamp.seed(), asker);
        self.shard.remember((command, args), occasion);
        let (overlay, beneath) = (self.overlay(), &**self.beneath());
        slots_of(needs).for_each(|slot| overlay.look(beneath, slot));
        let covers = |key: &[u8]| overlay.covers(slot_among(needs, key), key);
        let is_different = || {
            // An absent key has its slot's version.
            command.name == "version"
                || names_others((command, args))
                || command
                    .key_positions(args)
                    .unwrap_or_default()
                    .iter()
                    .any(|at| covers(args.at(*at as usize)))
        };
        let keyspace = match slots_of(needs).any(|slot| overlay.is_written(slot)) && is_different() {
            true => self.take((command, args), needs),
            false => beneath,
        };
        let mut locked = self.lock(keyspace, needs, occasion.seed);
        locked.counts_uses = !asker.no_touch;
        execute(command, &mut locked, args, reply);
        locked.lookups()
    }

    /// Executes a write as the log will.
    pub fn repeat(&self, (command, args): Resolved<'_>, needs: &Needs, seed: u64, reply: &mut Reply<'_>) {
        let mut locked = self.lock(self.take((command, args), needs), needs, seed);
        locked.execution = Execution::Replicated;
        execute(command, &mut locked, args, reply);
    }

    /// Brings the keys of a request to the overlay.
    fn take(&self, (command, args): Resolved<'_>, needs: &Needs) -> &Keyspace {
        let (overlay, beneath) = (self.overlay(), &**self.beneath());
        let names_others = names_others((command, args));
        if matches!(needs, Needs::Everything) && !names_others {
            slots_of(needs).for_each(|slot| overlay.take_all(beneath, slot));
        }
        for key in command.key_positions(args).unwrap_or_default().iter().map(|at| args.at(*at as usize)) {
            overlay.take(beneath, slot_among(needs, key), key);
        }
        if names_others {
            let take = |key: Vec<u8>| overlay.take_if_present(beneath, slot_among(needs, &key), &key);
            let lock = || {
                let mut locked = self.lock(overlay.keyspace(), needs, 0);
                locked.counts_uses = false;
                locked
            };
            // Each lock is given back before keys are taken.
            let weights = read_for_by(&lock(), args);
            weights.into_iter().flatten().for_each(take);
            let values = read_for_get(&lock(), args);
            values.into_iter().flatten().for_each(take);
        }
        overlay.keyspace()
    }

    /// The databases that a request is about, the selected one first. `named`: the others; `None`: all.
    pub fn among(&self, named: Option<Vec<u32>>) -> Vec<u32> {
        let mut others =
            named.unwrap_or_else(|| self.shard.filled().chain(self.overlays.keys().copied()).collect());
        others.sort_unstable();
        others.dedup();
        let selected = self.selection.database;
        [selected].into_iter().chain(others.into_iter().filter(|other| *other != selected)).collect()
    }

    /// Executes a write that is about several databases.
    pub fn execute_among(
        &mut self,
        (command, args): Resolved<'_>,
        needs: &Needs,
        databases: &[u32],
        reply: &mut Reply<'_>,
    ) {
        let (selection, flushes) = (self.selection, command.name == "flushall");
        if flushes && self.is_refused((command, args), reply) {
            return;
        }
        for database in databases {
            self.select(Selection { database: *database, ..selection });
            match flushes {
                true => slots_of(needs).for_each(|slot| self.overlay().hide_all(self.beneath(), slot)),
                false => _ = self.take((command, args), needs),
            }
        }
        self.select(selection);
        let mut held = Vec::from_iter(
            databases.iter().map(|database| self.lock(self.overlay_of(*database).keyspace(), needs, 0)),
        );
        held.iter_mut().for_each(|locked| locked.execution = Execution::Replicated);
        execute_across(command, &mut held, args, reply);
        drop(held);
        self.log((command, args));
    }

    /// Whether a flush is refused for its arguments, and so hides nothing.
    fn is_refused(&self, (command, args): Resolved<'_>, reply: &mut Reply<'_>) -> bool {
        let (mut trial, nothing) =
            (Vec::new(), &mut self.lock(self.overlay().keyspace(), &Needs::Nothing, 0));
        execute(command, nothing, args, &mut Reply::new(&mut trial, reply.proto()));
        trial.starts_with(b"-").then(|| reply.raw(&trial)).is_some()
    }

    /// Executes a write without keys: it removes them all, or is about scripts.
    pub fn execute_everywhere(&mut self, (command, args): Resolved<'_>, reply: &mut Reply<'_>) {
        let is_about_texts = command.group == "scripting";
        if is_about_texts {
            self.select(Selection { database: 0, ..self.selection });
        }
        let (overlay, beneath) = (self.overlay(), &**self.beneath());
        if is_about_texts && !self.has_own_texts {
            overlay.keyspace().scripts.copy_from(&beneath.scripts);
            for (_, text) in &self.texts {
                overlay.keyspace().scripts.add(text, Origin::Eval.under(self.head.rules));
            }
            // They were accepted together before.
            beneath
                .libraries
                .all()
                .iter()
                .for_each(|library| _ = overlay.keyspace().libraries.load(&library.text, true));
        } else if !is_about_texts {
            if self.is_refused((command, args), reply) {
                return;
            }
            (0..SLOTS as u16)
                .filter(|slot| self.serves(*slot))
                .for_each(|slot| overlay.hide_all(beneath, slot));
        }
        execute(command, &mut self.lock(overlay.keyspace(), &Needs::Everything, 0), args, reply);
        self.has_own_texts |= is_about_texts;
        self.log((command, args));
    }

    fn log(&mut self, (command, args): Resolved<'_>) {
        let names_databases = matches!(command.run, Run::Across(..));
        if self.selection.database != self.logged.database || names_databases && self.selection != self.logged
        {
            self.logged = self.selection;
            put_bytes(&mut self.requests, &self.selection.marker());
        }
        let at = self.requests.len();
        put_bytes(&mut self.requests, &[]);
        let start = self.requests.len();
        args.encode(&mut self.requests);
        let length = (self.requests.len() - start) as u32;
        self.requests[at..start].copy_from_slice(&length.to_le_bytes());
        self.count += 1;
    }

    /// Where its scripts and functions are.
    pub fn texts(&self) -> &Keyspace {
        if self.has_own_texts { self.overlay_of(0).keyspace() } else { &self.shard.keyspace }
    }

    /// What FCALL knows.
    pub fn libraries(&self) -> &Libraries {
        &self.texts().libraries
    }

    /// Has [`Draft::remember`] look texts up, which pays where the overlay is used again.
    pub fn cache_texts(&self) {
        self.overlay_of(0);
    }

    /// See [`Texts::remember`](slotcast_command::script::source::Texts::remember).
    pub fn remember(&mut self, text: &[u8]) -> Sha {
        let origin = Origin::Eval.under(self.head.rules);
        // Looking a text up costs less than its SHA1.
        let sha = self.overlays[&0]
            .get()
            .map_or_else(|| sha_of(text).into(), |overlay| overlay.keyspace().scripts.add(text, origin));
        let scripts = &self.shard.keyspace.scripts;
        if scripts.find(sha.as_bytes(), false).is_none() || scripts.is_aging(&sha) {
            self.lend(&sha, || text.into());
        }
        sha
    }

    /// See [`Texts::recall`](slotcast_command::script::source::Texts::recall). SCRIPT LOAD reaches the shards that a node leads just
    /// then, and leaderships move: so a text from `elsewhere` will do.
    pub fn recall(
        &mut self,
        sha: &[u8],
        elsewhere: impl FnOnce() -> Option<(Sha, Arc<[u8]>)>,
    ) -> Option<(Sha, Arc<[u8]>)> {
        let known = self.texts().scripts.find(sha, false);
        // Uses are not in the log, so one that is in use is brought again before it would go as the oldest.
        if self.has_own_texts || known.as_ref().is_some_and(|(sha, _)| !self.texts().scripts.is_aging(sha)) {
            return known;
        }
        let lent = || {
            let digits = str::from_utf8(sha).ok()?.to_ascii_lowercase();
            self.texts.get(*self.text_positions.get(digits.as_str())?).cloned()
        };
        let (sha, text) = known.or_else(lent).or_else(elsewhere)?;
        self.lend(&sha, || text.clone());
        Some((sha, text))
    }

    fn lend(&mut self, sha: &Sha, text: impl FnOnce() -> Arc<[u8]>) {
        if !self.text_positions.contains_key(sha) {
            let text = text();
            self.unlogged_text_bytes += text.len();
            self.text_positions.insert(sha.clone(), self.texts.len());
            self.texts.push((sha.clone(), text));
        }
    }

    /// Whether it has looked at any key.
    pub fn has_looked(&self) -> bool {
        self.made().any(|(_, overlay)| overlay.has_looked())
    }

    /// The condition under which its units are right.
    pub fn condition(&self) -> Condition {
        let mut slots = Vec::new();
        for (database, overlay) in self.made() {
            slots.extend(
                (database > 0)
                    .then_some((DATABASE_BIT | database as u16, Fingerprint { versions: (0, 0), keys: 0 })),
            );
            slots.extend(overlay.fingerprints());
        }
        Condition {
            rules: self.head.rules,
            shifts: self.head.time.shifts(),
            slots,
            import_switches: self.import_switches,
        }
    }

    /// Appends what was done since the last time; false: nothing was.
    pub fn put_unit(&mut self, out: &mut Vec<u8>) -> bool {
        if self.bytes() == 0 {
            return false;
        }
        let texts = self.texts[self.logged_texts..].iter().map(|(_, text)| &**text).collect();
        let Head { time, seed, .. } = self.head;
        put_effects(&Effects { now: time.millis(), seed, texts, requests: &self.requests }, out);
        self.requests.clear();
        self.unlogged_text_bytes = 0;
        self.logged = Selection::default();
        (self.count, self.logged_texts, self.head.seed) = (0, self.texts.len(), self.shard.stamp.seed());
        true
    }
}

/// Appends what the sender of a forwarded job is to answer and to count. `rules`: the version that all nodes know.
pub fn put_told((job, answer): (&Job, &Answer), has_effects: bool, rules: u16, out: &mut Vec<u8>) {
    let tally = if rules < version::SCRIPT_TALLIES {
        answer.tally.report(&*job.caller);
        Vec::new()
    } else {
        answer.sent_tally()
    };
    put_answer(has_effects, &answer.told(job.watched.is_some(), &tally), answer.took, out);
}

/// The slots that a request needs.
pub fn slots_of(needs: &Needs) -> impl Iterator<Item = u16> {
    let (named, all) = match needs {
        Needs::Nothing => (&[][..], 0),
        Needs::Slot(slot) => (std::slice::from_ref(slot), 0),
        Needs::Slots(slots) | Needs::AtLeast(slots) => (&slots[..], 0),
        Needs::Everything => (&[][..], SLOTS as u16),
    };
    named.iter().copied().chain(0..all)
}

fn slot_among(needs: &Needs, key: &[u8]) -> u16 {
    if let Needs::Slot(slot) = needs { *slot } else { slot_of(key) }
}

impl Shard {
    /// On a leader: whether a script would still see what it has seen.
    pub(crate) fn fulfills(&self, condition: &Condition) -> bool {
        condition.import_switches == self.keyspace.import.switches()
            && (!self.holds.is_any() || self.admits_all(condition))
            && self.is_unchanged(condition.shifts, &condition.slots, condition.rules)
    }

    /// Whether it serves all slots of a condition, and no transaction holds any.
    pub(crate) fn admits_all(&self, condition: &Condition) -> bool {
        let mut database = 0;
        condition.slots.iter().all(|(slot, _)| {
            if slot & DATABASE_BIT != 0 {
                database = u32::from(slot & !DATABASE_BIT);
                return true;
            }
            self.serves(database, *slot, condition.rules) && (database > 0 || !self.holds.has(*slot))
        })
    }

    /// Whether a draft's condition holds: these slots are served here, and are as it has seen them.
    pub(crate) fn is_unchanged(&self, shifts: u64, slots: &[(u16, Fingerprint)], rules: u16) -> bool {
        let mut keyspace = &self.keyspace;
        let is_same = |(slot, seen): &(u16, _)| {
            if slot & DATABASE_BIT != 0 {
                keyspace = self.keyspace.database((slot & !DATABASE_BIT).into());
                return true;
            }
            self.serves(keyspace.number, *slot, rules) && Fingerprint::of(&keyspace.lock(*slot)) == *seen
        };
        shifts == self.stamp.applied().shifts() && slots.iter().all(is_same)
    }

    /// The same in a salvage that has missed entries, where slots lag behind what the draft has seen. Only a slot that is ahead shows
    /// that another write came in between. The others take the draft's counters, so that the next comparison is exact.
    pub(crate) fn may_be_unchanged(&self, shifts: u64, slots: &[(u16, Fingerprint)]) -> bool {
        let (mut keyspace, mut holds) = (&self.keyspace, shifts == self.stamp.applied().shifts());
        for (slot, seen) in slots {
            if slot & DATABASE_BIT != 0 {
                keyspace = self.keyspace.database((slot & !DATABASE_BIT).into());
            } else if self.ownership.serves(*slot) && keyspace.version(*slot) <= seen.versions.0 {
                keyspace.lock(*slot).set_versions(seen.versions);
            } else {
                holds = false;
            }
        }
        holds
    }

    /// Appends as of when a script's reply is true, if its client wants to know. EXEC says that itself.
    pub fn put_stamp(&self, job: &Job, (asker, index): (Asker, u64), out: &mut Vec<u8>) {
        if let (true, None, Some((command, args))) = (asker.stamped, &job.watched, job.requests.first()) {
            out.extend(self.stamp_for((command, args.as_args()), index));
        }
    }
}

/// Whether a request comes to keys of its slot that it does not name: SORT with BY or GET.
fn names_others((command, args): Resolved<'_>) -> bool {
    command.keys.iter().any(|spec| matches!(spec.find, Find::ByContent))
        && args.from(2).iter().any(|word| is_word(word, "by") || is_word(word, "get"))
}
