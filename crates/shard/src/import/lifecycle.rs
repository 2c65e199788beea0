//! What each subcommand of IMPORT does to a shard.
//!
//! The status changes while the slots that change with it are locked, and reaches a single node's journal in one unit with their
//! writes. So no reader, snapshot or crash sees a position without its writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_command::import::{Action, Advance, MAX_POSITION, MAX_SOURCE_NAME};
use slotcast_keyspace::import::{ImportState, ImportStatus, SourceProgress};
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::unit::{commit, note, note_functions};
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::refusals;
use slotcast_keyspace::snapshot::cut::MAX_CHUNK;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;

use crate::Shard;
use crate::asker::{Held, Occasion};
use crate::import::batch::{Batch, flush_slots};
use crate::unit::Resolved;

/// Sources of one import; a batch of a further one is refused.
const MAX_SOURCES: usize = 256;
/// Bytes of the names of the function libraries that a shard may have when an import begins.
const MAX_LIBRARY_NAMES: usize = 8 << 10;

// A snapshot has one chunk for the status. The margins are for numbers, lengths, the id and the error.
const _: () = assert!(
    MAX_SOURCES * (MAX_SOURCE_NAME + MAX_POSITION + 48)
        + 2 * MAX_LIBRARY_NAMES
        + refusals::MAX_ENCODED
        + 2048
        <= MAX_CHUNK
);

/// Why a request has no regular reply.
enum Stop {
    Held,
    Error(String),
}

impl Shard {
    /// Executes an IMPORT request on this, the first of `count` databases.
    pub fn import(
        self: &Arc<Self>,
        (command, args): Resolved<'_>,
        count: u32,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Result<(), Held> {
        let serial = self.keyspace.import.serialize();
        let status = self.keyspace.import.status();
        let outcome = match Action::parse(command, args) {
            Err(CommandError(text)) => Err(Stop::Error(text.into())),
            Ok(Action::Status) => {
                write_status(&status, occasion, reply);
                Ok(())
            }
            Ok(Action::Begin(id)) => self.begin_import(status, id, occasion).map(|()| reply.ok()),
            Ok(Action::Apply(id, advance)) => expect_open(&status, id)
                .and_then(|()| self.apply_batch(status, advance, count, occasion))
                .map(|position| reply.bulk(&position)),
            Ok(Action::End(id)) => self.end_import(status, id, occasion).map(|()| reply.ok()),
            Ok(Action::Abort(id)) => self.abort_import(status, id, occasion).map(|()| reply.ok()),
        };
        drop(serial);
        match outcome {
            Err(Stop::Held) => return Err(Held),
            Err(Stop::Error(text)) => reply.error(&text),
            Ok(()) => {}
        }
        self.databases().for_each(|database| database.attend_unless_logged(occasion));
        Ok(())
    }

    fn begin_import(
        self: &Arc<Self>,
        status: ImportStatus,
        id: &str,
        occasion: Occasion,
    ) -> Result<(), Stop> {
        if status.id == id {
            return Ok(());
        }
        if status.state.is_active() {
            return Err(Stop::Error(format!(
                "ERR The import {} is under way: resume or abort it",
                status.id
            )));
        }
        if !self.ownership.in_transit().is_empty() {
            return Err(Stop::Error("TRYAGAIN Slots of this shard are moving".into()));
        }
        if self.holds.is_any() {
            return Err(Stop::Error("TRYAGAIN A transaction holds slots of this shard".into()));
        }
        let held = self.hold_all(occasion)?;
        if let Some(number) = self.filled().next() {
            return Err(Stop::Error(format!("ERR The target is not empty: database {number} has keys")));
        }
        let libraries = self.keyspace.libraries.all();
        let own_libraries = Vec::from_iter(libraries.iter().map(|library| library.name.clone().into_bytes()));
        if own_libraries.iter().map(Vec::len).sum::<usize>() > MAX_LIBRARY_NAMES {
            return Err(Stop::Error(
                "ERR The target has too many function libraries: use FUNCTION FLUSH".into(),
            ));
        }
        let begun =
            ImportStatus { state: ImportState::Open, id: id.into(), own_libraries, ..status.cleared() };
        if occasion.index.is_none() {
            // A database that has come into use just now is not held, and may be taking a write.
            self.keyspace.import.set(begun.clone());
            if self.databases().count() > held.len() {
                self.keyspace.import.set(status);
                return Err(Stop::Held);
            }
        }
        self.commit_import(begun, held, occasion);
        Ok(())
    }

    /// Returns the source's position afterwards.
    fn apply_batch(
        self: &Arc<Self>,
        mut status: ImportStatus,
        advance: Advance<'_>,
        count: u32,
        occasion: Occasion,
    ) -> Result<Vec<u8>, Stop> {
        let known = status.sources.get(advance.source);
        let position = known.map_or(&[][..], |source| &source.position);
        if position != advance.expected {
            return Ok(position.into());
        }
        if known.is_none() && status.sources.len() >= MAX_SOURCES {
            return Err(Stop::Error(format!("ERR An import has at most {MAX_SOURCES} sources")));
        }
        let (requests, mut held) = (advance.requests(), Vec::new());
        let batch = Batch::parse_by(occasion.rules, &requests, count).and_then(|batch| {
            match self.ownership.is_partial() {
                true => batch.check_slots(|slot| self.ownership.serves(slot)).map(|()| batch),
                false => Ok(batch),
            }
        });
        if let Ok(batch) = &batch {
            held = self.hold(&batch.needs(self.filled()), occasion)?;
        }
        let outcome = match batch.and_then(|batch| batch.execute(&mut held, occasion, &mut status.refusals)) {
            Ok(()) => {
                let progress = SourceProgress { applied_at: occasion.now, ..advance.progress.clone() };
                status.sources.insert(advance.source.into(), progress);
                Ok(advance.progress.position)
            }
            Err(why) => {
                tracing::warn!("{}: the import {} is broken: {why}", self.id, status.id);
                (status.state, status.error) = (ImportState::Broken, why);
                Err(broken(&status))
            }
        };
        self.commit_import(status, held, occasion);
        outcome
    }

    fn end_import(self: &Arc<Self>, status: ImportStatus, id: &str, occasion: Occasion) -> Result<(), Stop> {
        if status.state == ImportState::Ended && status.id == id {
            return Ok(());
        }
        expect_open(&status, id)?;
        let held = self.hold_all(occasion)?;
        // The index was kept by the moments of the imported requests, and nothing was removed.
        held.iter().for_each(|locked| locked.keyspace().deadlines.outdate());
        let ended = ImportStatus { state: ImportState::Ended, error: String::new(), ..status };
        self.commit_import(ended, held, occasion);
        Ok(())
    }

    fn abort_import(
        self: &Arc<Self>,
        status: ImportStatus,
        id: &str,
        occasion: Occasion,
    ) -> Result<(), Stop> {
        match (status.state.is_active(), status.id == id) {
            (true, true) => {}
            (false, false) => return Ok(()),
            // The keys are another import's, or clients may have written since the end.
            _ => return expect_open(&status, id),
        }
        let mut held = self.hold_all(occasion)?;
        // Replicas differ in which empty databases they have, and a flush changes versions.
        for locked in held.iter_mut().filter(|locked| locked.keyspace().usage().keys > 0) {
            flush_slots(locked, &[(0, SLOTS as u16 - 1)]);
        }
        let libraries = &self.keyspace.libraries;
        for library in libraries.all().iter().filter(|library| !status.is_own_library(&library.name)) {
            libraries.delete(library.name.as_bytes());
        }
        if self.keyspace.journal.is_on() {
            note_functions(libraries);
        }
        self.commit_import(status.cleared(), held, occasion);
        Ok(())
    }

    fn hold_all<'k>(self: &'k Arc<Self>, occasion: Occasion<'k>) -> Result<Vec<Locked<'k>>, Stop> {
        self.hold(
            &self.keyspace.databases().map(|keyspace| (keyspace.number, Needs::Everything)).collect(),
            occasion,
        )
    }

    fn hold<'k>(
        self: &'k Arc<Self>,
        needed: &BTreeMap<u32, Needs>,
        occasion: Occasion<'k>,
    ) -> Result<Vec<Locked<'k>>, Stop> {
        let held = Vec::from_iter(self.lock_each(needed, occasion).into_values());
        let is_reserved =
            occasion.index.is_none() && held.iter().any(|locked| locked.keyspace().reserved.is_any());
        if is_reserved { Err(Stop::Held) } else { Ok(held) }
    }

    /// Publishes the new status and the effects, then unlocks.
    fn commit_import(
        self: &Arc<Self>,
        mut status: ImportStatus,
        mut held: Vec<Locked<'_>>,
        occasion: Occasion,
    ) {
        status.revision += 1;
        // Set first: an empty batch holds no slot, and a rewrite of the journal must find it in the status or in its new log.
        self.keyspace.import.set(status.clone());
        note(&Entry::Import(&status.encode().unwrap_or_default()));
        commit(&self.keyspace.journal);
        self.keyspace.count_together(held.iter_mut());
        for locked in &mut held {
            locked.set_now(occasion.now);
            self.database(locked.keyspace().number).conclude(locked, occasion);
        }
    }
}

fn expect_open(status: &ImportStatus, id: &str) -> Result<(), Stop> {
    let text = match (status.state, status.id == id) {
        (ImportState::Open, true) => return Ok(()),
        (ImportState::Broken, true) => return Err(broken(status)),
        (ImportState::Ended, true) => format!("NOIMPORT The import {id} has ended"),
        _ => format!("NOIMPORT No import {id} is open in this shard"),
    };
    Err(Stop::Error(text))
}

fn broken(status: &ImportStatus) -> Stop {
    Stop::Error(format!("IMPORTBROKEN {}", status.error))
}

fn write_status(status: &ImportStatus, occasion: Occasion, reply: &mut Reply<'_>) {
    let has_refusals = status.refusals.iter().next().is_some();
    reply.map(4 + usize::from(has_refusals));
    for text in ["state", status.state.name(), "id", &status.id, "error", &status.error, "sources"] {
        reply.bulk(text.as_bytes());
    }
    reply.array(status.sources.len());
    for (name, source) in &status.sources {
        reply.array(7);
        reply.bulk(name);
        reply.bulk(&source.position);
        reply.bulk(source.phase().as_bytes());
        for number in [source.done, source.total, source.lag, occasion.now.saturating_sub(source.applied_at)]
        {
            reply.integer(number as i64);
        }
    }
    if has_refusals {
        reply.bulk(b"refusals");
        reply.array(status.refusals.iter().len());
        for (kind, refused) in status.refusals.iter() {
            reply.array(4);
            reply.bulk(kind);
            reply.integer(refused.count as i64);
            reply.integer(refused.need as i64);
            reply.bulk(&refused.example);
        }
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::{LogTime, Shift};
    use slotcast_base::time::Clock;
    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_raft::machine::Machine;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::apply::machine::ShardMachine;
    use crate::log::proposal::{begin, put_evict, put_expire, put_request, put_shift};
    use crate::log::proposer::Head;
    use crate::script::draft::Draft;

    const NOW: LogTime = LogTime(9_000_000);

    fn machine() -> ShardMachine {
        ShardMachine::new(Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1)))
    }

    fn apply(machine: &mut ShardMachine, units: impl FnOnce(&mut Vec<u8>)) {
        let mut entry = Vec::new();
        begin(NEWEST, NOW, 1, &mut entry);
        units(&mut entry);
        machine.apply(1, 1, &entry.into(), None).unwrap();
    }

    fn request(machine: &mut ShardMachine, line: &str) {
        apply(machine, |entry| put_request(OwnedArgs::from_iter(line.split(' ')).encoded(), entry));
    }

    #[test]
    fn no_removal_or_shift_changes_an_imported_key_also_behind_a_snapshot() {
        let (mut leader, mut follower) = (machine(), machine());
        let set = OwnedArgs::from_iter(["set", "k", "v", "pxat", "5000"]);
        request(&mut leader, "import begin 0 id");
        request(
            &mut leader,
            &format!("import apply 0 id s  1 following 1 2 3 {}", str::from_utf8(set.encoded()).unwrap()),
        );
        let mut staged = follower.stager()();
        leader.snapshot().unwrap().for_each(|chunk| staged.take(&chunk.unwrap()).unwrap());
        staged.install().unwrap();
        apply(&mut follower, |entry| {
            put_expire(&["k"], entry);
            put_evict(&["k"], entry);
            put_shift(Shift { after: 0, by: -2000 }, entry);
        });
        let Shard { keyspace, stamp, .. } = &*follower.shard;
        assert_eq!(
            (keyspace.import.status(), stamp.applied().shifts()),
            (leader.shard.keyspace.import.status(), 1)
        );
        assert_eq!(
            Locked::new(keyspace, &Needs::Everything, 0, 0, &Nobody).live(b"k").unwrap().expires_at(),
            Some(5000)
        );
    }

    #[test]
    fn a_batch_in_an_older_entry_knows_no_newer_request() {
        for newer in ["xcfgset s idmp-maxsize 5", "within 100"] {
            let requests = ["xadd s 1 a 1", newer]
                .map(|line| OwnedArgs::from_iter(line.split(' ')).encoded().to_vec())
                .concat();
            let words = "import apply 0 id s  1 following 1 2 3".split(' ').map(str::as_bytes);
            let import = OwnedArgs::from_iter(words.chain([&requests[..]]));
            for rules in [6, 7] {
                let mut replica = machine();
                request(&mut replica, "import begin 0 id");
                let mut entry = Vec::new();
                begin(rules, NOW, 1, &mut entry);
                put_request(import.encoded(), &mut entry);
                replica.apply(2, 1, &entry.into(), None).unwrap();
                let keys = Locked::new(&replica.shard.keyspace, &Needs::Everything, 0, 0, &Nobody);
                assert_eq!(keys.live(b"s").is_some(), rules == 7, "{newer}");
            }
        }
    }

    #[test]
    fn a_script_that_spans_the_beginning_or_the_end_does_not_count() {
        let mut leader = machine();
        for (line, counts) in
            [("import begin 0 id", false), ("import status 0", true), ("import end 0 id", false)]
        {
            let script = Draft::new(leader.shard.clone(), Head { rules: NEWEST, time: NOW, seed: 1 });
            request(&mut leader, line);
            assert_eq!(leader.shard.fulfills(&script.condition()), counts, "{line}");
        }
    }
}
