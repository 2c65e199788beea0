//! Whether a request would block its thread at a lock. It then [parks](slotcast_keyspace::parking), and is dispatched again.

use slotcast_command::spec::{Command, Flags, Run};
use slotcast_keyspace::lock_queue::Lock;
use slotcast_keyspace::locked::{Execution, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::parking::{Priority, QueueHead, TakenLock, is_contended};
use slotcast_keyspace::reclaim::write_behind::queue_number;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::SLOTS;

use crate::server::dispatch::admission::intake::is_source;
use crate::server::dispatch::admission::room::MemoryLimit;
use crate::server::dispatch::turn::Turn;

/// Probes locks with the priority that the current request has in their queues.
#[derive(Default)]
pub struct LockProbe {
    /// The turn's first request has waited for a lock, and keeps the head of that queue while it executes.
    queue_head: Option<Box<QueueHead>>,
    /// The requests are another node's. This thread admits them, and executes none.
    is_remote: bool,
}

impl LockProbe {
    /// A probe for the requests that another node has forwarded.
    pub fn remote() -> Self {
        Self { queue_head: None, is_remote: true }
    }

    /// Gives the next request the head of the queue that it has waited in, if any.
    #[inline]
    pub fn resume(&mut self, queue_head: Option<Box<QueueHead>>) {
        self.queue_head = queue_head;
    }

    /// Lets the next waiter in that queue go on.
    #[inline]
    pub fn release_queue_head(&mut self) {
        if let Some(head) = self.queue_head.take() {
            drop(head);
        }
    }

    pub fn priority(&self) -> Priority<'_> {
        if self.is_remote { Priority::AheadOfQueues } else { Priority::of(self.queue_head.as_deref()) }
    }

    /// Probes what this thread will lock to admit and execute requests. `databases`: that of each, unless all are about the shard's.
    #[cold]
    pub fn probe_requests(
        &self,
        turn: &Turn<'_>,
        session: &Session,
        limit: &MemoryLimit,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
    ) -> Result<(), TakenLock> {
        let Some(first) = turn.shards.get(&shard.id).filter(|_| !shard.outbound.is_relayed) else {
            return Ok(());
        };
        let is_only_admitted = self.is_remote || session.transaction.is_open();
        for (nth, &request) in requests.iter().enumerate() {
            let executes = !is_only_admitted && locks_to_execute(turn, request);
            if executes || locks_to_admit(turn, limit, request) {
                let number = databases.and_then(|all| all.get(nth).copied()).unwrap_or(shard.keyspace.number);
                first.database(number).probe(request, self.priority())?;
            }
            if executes && turn.view.is_none() {
                for database in first.databases() {
                    self.probe_beyond_keys(turn, session, database, request)?;
                }
            }
        }
        Ok(())
    }

    /// What a single node's request may wait for in any database.
    fn probe_beyond_keys(
        &self,
        turn: &Turn<'_>,
        session: &Session,
        database: &Shard,
        request: Resolved<'_>,
    ) -> Result<(), TakenLock> {
        let (command, args) = request;
        let keyspace = &database.keyspace;
        if keyspace.number == 0 && command.may_change(args) {
            keyspace.probe([Lock::SnapshotBuffer], self.priority())?;
        }
        match command.run {
            Run::Across(..) => database.probe(request, self.priority()),
            Run::Import => keyspace.probe(Needs::Everything.locks(), self.priority()),
            // One script runs in place at a time, and it holds the gate of its database.
            _ if command.runs_scripts()
                && (keyspace.number == session.database || turn.server.scripts.in_place.is_locked()) =>
            {
                keyspace.probe([Lock::ExclusiveGate], self.priority())
            }
            _ => Ok(()),
        }
    }

    /// Probes the locks of a transaction that executes on this thread.
    pub fn probe_transaction(
        &self,
        turn: &Turn<'_>,
        shard: &Shard,
        queued: &Queued,
        requests: &[Resolved<'_>],
        watched: &[(&[u8], KeyVersion)],
        selections: Option<&[u32]>,
    ) -> Result<(), TakenLock> {
        if !is_contended() {
            return Ok(());
        }
        let execution = if turn.view.is_none() { Execution::Alone } else { Execution::Read };
        for database in turn.shards.get(&shard.id).into_iter().flat_map(|first| first.databases()) {
            let number = database.keyspace.number;
            if selections.map_or(number == shard.keyspace.number, |selected| selected.contains(&number))
                || queued.watched.iter().any(|watched| watched.database == number)
            {
                database.probe_transaction(watched, requests, execution, self.priority())?;
            }
        }
        Ok(())
    }

    /// Probes one slot.
    pub fn probe_slot(&self, shard: &Shard, slot: u16) -> Result<(), TakenLock> {
        if is_contended() { shard.keyspace.probe([Lock::Slot(slot)], self.priority()) } else { Ok(()) }
    }

    /// Probes the slot that CLUSTER GETKEYSINSLOT lists.
    pub fn probe_listed_slot(&self, turn: &Turn<'_>, entry: &Entry, args: Args<'_>) -> Result<(), TakenLock> {
        if entry.name == "cluster|getkeysinslot"
            && let Some(slot) = str::from_utf8(args.at(2)).ok().and_then(|slot| slot.parse().ok())
        {
            for shard in
                turn.shards.values().filter(|shard| usize::from(slot) < SLOTS && shard.ownership.serves(slot))
            {
                self.probe_slot(shard, slot)?;
            }
        }
        Ok(())
    }
}

/// Whether this thread locks a request's slots to execute it. A cluster's other writes take their locks at apply.
fn locks_to_execute(turn: &Turn<'_>, request: Resolved<'_>) -> bool {
    let (command, args) = request;
    turn.view.is_none()
        || !command.may_change(args)
        || command.flags.has(Flags::BLOCKING)
        || turn.fills_early && may_fill(command)
}

/// Whether admitting a request may lock its slots, to measure what its keys hold.
fn locks_to_admit(turn: &Turn<'_>, limit: &MemoryLimit, request: Resolved<'_>) -> bool {
    let (command, args) = request;
    let is_measured = || match command.runs_scripts() {
        true => args.iter().any(|word| queue_number(word).is_some()),
        false => command.may_allocate() || command.keys.iter().any(is_source),
    };
    let is_limited = limit.is_on() || turn.server.limited_disk().is_some();
    command.is_write() && (command.grows.is_some() || is_limited && is_measured())
}

fn may_fill(command: &Command) -> bool {
    matches!(command.name, "set" | "setex" | "psetex")
}
