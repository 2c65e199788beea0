//! Whether a request would block its thread at a lock. It then [parks](slotcast_keyspace::parking), and is dispatched again.

use slotcast_command::spec::{Command, Flags, Run};
use slotcast_keyspace::lock_queue::Lock;
use slotcast_keyspace::locked::{Execution, Needs};
use slotcast_keyspace::parking::{Priority, TakenLock, is_contended};
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::SLOTS;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::scripts::Scripted;

impl Dispatch<'_> {
    pub(super) fn priority(&self) -> Priority<'_> {
        if self.is_remote { Priority::AheadOfQueues } else { Priority::of(self.queue_head.as_deref()) }
    }

    /// Probes what this thread will lock to admit and execute requests. `databases`: that of each, unless all are about the shard's.
    #[cold]
    pub(crate) fn probe_requests(
        &self,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
    ) -> Result<(), TakenLock> {
        let Some(first) = self.shards.get(&shard.id).filter(|_| !shard.outbound.is_relayed) else {
            return Ok(());
        };
        let is_only_admitted = self.is_remote || self.session.transaction.is_open();
        for (nth, &request) in requests.iter().enumerate() {
            let executes = !is_only_admitted && self.locks_to_execute(request);
            if executes || self.locks_to_admit(request) {
                let number = databases.and_then(|all| all.get(nth).copied()).unwrap_or(shard.keyspace.number);
                first.database(number).probe(request, self.priority())?;
            }
            if executes && self.single.is_some() {
                for database in first.databases() {
                    self.probe_beyond_keys(database, request)?;
                }
            }
        }
        Ok(())
    }

    /// A cluster's other writes take their locks at apply.
    fn locks_to_execute(&self, (command, args): Resolved<'_>) -> bool {
        self.single.is_some()
            || !command.may_change(args)
            || command.flags.has(Flags::BLOCKING)
            || self.fills_early && may_fill(command)
    }

    /// What a single node's request may wait for in any database.
    fn probe_beyond_keys(&self, database: &Shard, (command, args): Resolved<'_>) -> Result<(), TakenLock> {
        let keyspace = &database.keyspace;
        if keyspace.number == 0 && command.may_change(args) {
            keyspace.probe([Lock::SnapshotBuffer], self.priority())?;
        }
        match command.run {
            Run::Across(..) => database.probe((command, args), self.priority()),
            Run::Import => keyspace.probe(Needs::Everything.locks(), self.priority()),
            // One script runs in place at a time, and it holds the gate of its database.
            _ if command.runs_scripts()
                && (keyspace.number == self.session.database || self.server.scripts.in_place.is_locked()) =>
            {
                keyspace.probe([Lock::ExclusiveGate], self.priority())
            }
            _ => Ok(()),
        }
    }

    /// Probes the locks of a transaction that executes on this thread.
    pub(super) fn probe_transaction(
        &self,
        shard: &Shard,
        queued: &Queued,
        scripted: Scripted<'_>,
        selections: Option<&[u32]>,
    ) -> Result<(), TakenLock> {
        if !is_contended() {
            return Ok(());
        }
        let execution = if self.single.is_some() { Execution::Alone } else { Execution::Read };
        let watched = scripted.watched.unwrap_or_default();
        for database in self.shards.get(&shard.id).into_iter().flat_map(|first| first.databases()) {
            let number = database.keyspace.number;
            if selections.map_or(number == shard.keyspace.number, |selected| selected.contains(&number))
                || queued.watched.iter().any(|watched| watched.database == number)
            {
                database.probe_transaction(watched, scripted.requests, execution, self.priority())?;
            }
        }
        Ok(())
    }

    /// Probes one slot.
    pub(crate) fn probe_slot(&self, shard: &Shard, slot: u16) -> Result<(), TakenLock> {
        if is_contended() { shard.keyspace.probe([Lock::Slot(slot)], self.priority()) } else { Ok(()) }
    }

    /// Probes the slot that CLUSTER GETKEYSINSLOT lists.
    pub(super) fn probe_listed_slot(&self, entry: &Entry, args: Args<'_>) -> Result<(), TakenLock> {
        if entry.name == "cluster|getkeysinslot"
            && let Some(slot) = str::from_utf8(args.at(2)).ok().and_then(|slot| slot.parse().ok())
        {
            for shard in
                self.shards.values().filter(|shard| usize::from(slot) < SLOTS && shard.ownership.serves(slot))
            {
                self.probe_slot(shard, slot)?;
            }
        }
        Ok(())
    }
}

fn may_fill(command: &Command) -> bool {
    matches!(command.name, "set" | "setex" | "psetex")
}
