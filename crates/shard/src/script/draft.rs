//! What a script does to one shard, on an overlay: the replies it would get, and the unit of the log that will do the same.

use std::cell::OnceCell;
use std::sync::Arc;

use slotcast_base::codec::put_bytes;
use slotcast_command::argument::is_word;
use slotcast_command::execute::execute;
use slotcast_command::script::run::Caller;
use slotcast_command::spec::Find;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::overlay::{Fingerprint, Overlay};
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;

use crate::Shard;
use crate::asker::{Asker, Occasion};
use crate::log::proposal::{Effects, put_effects, put_unchanged};
use crate::log::proposer::Head;
use crate::script::job::Job;
use crate::unit::{Resolved, seed_of};

/// See the module's documentation.
pub struct Draft {
    /// Whose.
    pub shard: Arc<Shard>,
    /// Made when it is first needed: it takes a megabyte.
    pub overlay: OnceCell<Box<Overlay>>,
    /// Its time, and the seed of the writes since the last unit.
    pub head: Head,
    /// Those writes, and how many they are.
    requests: Vec<u8>,
    count: usize,
    /// Texts that the shard is to know, and how many of them are in units already.
    texts: Vec<(Sha, Arc<[u8]>)>,
    logged_texts: usize,
    /// Whether scripts and functions are changed too, and so are the overlay's.
    has_own_texts: bool,
}

impl Draft {
    pub fn new(shard: Arc<Shard>, head: Head) -> Self {
        let (overlay, requests, texts) = Default::default();
        Self { shard, overlay, head, requests, count: 0, texts, logged_texts: 0, has_own_texts: false }
    }

    pub fn overlay(&self) -> &Overlay {
        self.overlay.get_or_init(|| Box::new(Overlay::over(&self.shard.keyspace)))
    }

    /// Bytes that its next unit takes, about.
    pub fn bytes(&self) -> usize {
        self.requests.len()
            + self.texts[self.logged_texts..].iter().map(|(_, text)| text.len()).sum::<usize>()
    }

    /// Bytes by which the shard will grow.
    pub fn growth(&self) -> i64 {
        self.overlay.get().map_or(0, |overlay| overlay.growth())
    }

    /// Locks a part of the overlay or of the shard, at its time.
    pub fn lock<'k>(&self, keyspace: &'k Keyspace, needs: &Needs, seed: u64) -> Locked<'k> {
        let mut locked = Locked::new(keyspace, needs, self.head.time.millis(), seed, &Nobody);
        locked.rules = self.head.rules;
        locked
    }

    /// Where a key of a slot is as the script would see it.
    fn keyspace_of(&self, slot: u16, key: &[u8]) -> &Keyspace {
        self.overlay().look(&self.shard.keyspace, slot);
        if self.overlay().covers(slot, key) { self.overlay().keyspace() } else { &self.shard.keyspace }
    }

    /// The same for all its keys.
    pub fn keyspace_of_all(&self, slot: u16) -> &Keyspace {
        let (overlay, beneath) = (self.overlay(), &*self.shard.keyspace);
        overlay.look(beneath, slot);
        if !overlay.is_written(slot) {
            return beneath;
        }
        overlay.take_all(beneath, slot);
        overlay.keyspace()
    }

    /// Whether keys of a slot are as WATCH has seen them.
    pub fn is_unchanged<'a>(
        &self,
        slot: u16,
        mut watched: impl Iterator<Item = (&'a [u8], KeyVersion)>,
    ) -> bool {
        watched.all(|(key, version)| {
            // The version of an absent key is its slot's.
            if self.overlay().is_written(slot) {
                self.overlay().take(&self.shard.keyspace, slot, key);
            }
            self.lock(self.keyspace_of(slot, key), &Needs::Slot(slot), 0).stamp(key) == version
        })
    }

    /// Executes a request of the script on keys of one slot.
    pub fn execute(&mut self, (command, args): Resolved<'_>, slot: u16, asker: Asker, reply: &mut Reply<'_>) {
        if command.may_change(args) {
            self.repeat((command, args), slot, seed_of(self.head.seed, self.count), reply);
            return self.log((command, args));
        }
        let occasion = Occasion::local(self.head.time.millis(), self.shard.stamp.seed(), asker);
        self.shard.remember((command, args), occasion);
        let (overlay, beneath) = (self.overlay(), &*self.shard.keyspace);
        overlay.look(beneath, slot);
        let covers = |at: &u32| overlay.covers(slot, args.at(*at as usize));
        let is_different = || {
            // An absent key has its slot's version.
            command.name == "version"
                || names_others((command, args))
                || command.key_positions(args).unwrap_or_default().iter().any(covers)
        };
        let keyspace = if overlay.is_written(slot) && is_different() {
            self.take((command, args), slot)
        } else {
            beneath
        };
        let mut locked = self.lock(keyspace, &Needs::Slot(slot), occasion.seed);
        locked.counts_uses = !asker.no_touch;
        execute(command, &mut locked, args, reply);
    }

    /// Executes a write as the log will.
    pub fn repeat(&self, (command, args): Resolved<'_>, slot: u16, seed: u64, reply: &mut Reply<'_>) {
        let mut locked = self.lock(self.take((command, args), slot), &Needs::Slot(slot), seed);
        locked.execution = Execution::Replicated;
        execute(command, &mut locked, args, reply);
    }

    /// Brings the keys of a request to the overlay.
    fn take(&self, (command, args): Resolved<'_>, slot: u16) -> &Keyspace {
        let (overlay, beneath) = (self.overlay(), &*self.shard.keyspace);
        if names_others((command, args)) {
            overlay.take_all(beneath, slot);
        }
        for at in command.key_positions(args).unwrap_or_default() {
            overlay.take(beneath, slot, args.at(at as usize));
        }
        overlay.keyspace()
    }

    /// Executes a write without keys: it removes them all, or is about scripts.
    pub fn execute_everywhere(&mut self, (command, args): Resolved<'_>, reply: &mut Reply<'_>) {
        let (overlay, beneath) = (self.overlay(), &*self.shard.keyspace);
        let is_about_texts = command.group == "scripting";
        let mut trial = Vec::new();
        if is_about_texts && !self.has_own_texts {
            beneath.scripts.all().iter().for_each(|text| _ = overlay.keyspace().scripts.add(text));
            // They were accepted together before.
            beneath
                .libraries
                .all()
                .iter()
                .for_each(|library| _ = overlay.keyspace().libraries.load(&library.text, true));
        } else if !is_about_texts {
            // One that is refused for its arguments hides nothing.
            let nothing = &mut self.lock(overlay.keyspace(), &Needs::Nothing, 0);
            execute(command, nothing, args, &mut Reply::new(&mut trial, reply.proto()));
            if trial.starts_with(b"-") {
                return reply.raw(&trial);
            }
            (0..SLOTS as u16)
                .filter(|slot| self.shard.ownership.serves(*slot))
                .for_each(|slot| overlay.hide_all(beneath, slot));
        }
        execute(command, &mut self.lock(overlay.keyspace(), &Needs::Everything, 0), args, reply);
        self.has_own_texts |= is_about_texts;
        self.log((command, args));
    }

    fn log(&mut self, (_, args): Resolved<'_>) {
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
        if self.has_own_texts { self.overlay().keyspace() } else { &self.shard.keyspace }
    }

    /// What FCALL knows.
    pub fn libraries(&self) -> &Libraries {
        &self.texts().libraries
    }

    /// See [`Texts::remember`](slotcast_command::script::source::Texts::remember).
    pub fn remember(&mut self, text: &[u8]) -> Sha {
        // Looking a text up costs less than its SHA1.
        let sha = self
            .overlay
            .get()
            .map_or_else(|| sha_of(text).into(), |overlay| overlay.keyspace().scripts.add(text));
        let scripts = &self.shard.keyspace.scripts;
        if scripts.find(sha.as_bytes(), false).is_none() || scripts.is_aging(&sha) {
            self.lend(&sha, || text.into());
        }
        sha
    }

    /// See [`Texts::recall`](slotcast_command::script::source::Texts::recall). SCRIPT LOAD reaches the shards that a node leads just
    /// then, and leaderships move: so another shard's text will do.
    pub fn recall(&mut self, sha: &[u8], caller: &dyn Caller) -> Option<(Sha, Arc<[u8]>)> {
        let known = self.texts().scripts.find(sha, false);
        // Uses are not in the log, so one that is in use is brought again before it would go as the oldest.
        if self.has_own_texts || known.as_ref().is_some_and(|(sha, _)| !self.texts().scripts.is_aging(sha)) {
            return known;
        }
        let lent = || self.texts.iter().find(|(lent, _)| lent.as_bytes().eq_ignore_ascii_case(sha)).cloned();
        let (sha, text) = known.or_else(lent).or_else(|| caller.recall(sha))?;
        self.lend(&sha, || text.clone());
        Some((sha, text))
    }

    fn lend(&mut self, sha: &Sha, text: impl FnOnce() -> Arc<[u8]>) {
        if self.texts.iter().all(|(lent, _)| lent != sha) {
            self.texts.push((sha.clone(), text()));
        }
    }

    /// Whether it has looked at any key.
    pub fn has_looked(&self) -> bool {
        self.overlay.get().is_some_and(|overlay| overlay.has_looked())
    }

    /// Appends the condition under which its units are right.
    pub fn put_condition(&self, out: &mut Vec<u8>) {
        let slots = self.overlay.get().map(|overlay| overlay.fingerprints()).unwrap_or_default();
        put_unchanged(self.head.time.shifts(), &slots, out);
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
        (self.count, self.logged_texts, self.head.seed) = (0, self.texts.len(), self.shard.stamp.seed());
        true
    }
}

impl Shard {
    /// Whether a draft's condition holds: these slots are served here, and are as it has seen them.
    pub(crate) fn is_unchanged(&self, shifts: u64, slots: &[(u16, Fingerprint)]) -> bool {
        let is_same = |(slot, seen): &(u16, _)| {
            self.ownership.serves(*slot) && Fingerprint::of(&self.keyspace.lock(*slot)) == *seen
        };
        shifts == self.stamp.applied().shifts() && slots.iter().all(is_same)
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
