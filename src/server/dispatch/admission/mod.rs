//! Admission: whether a routed request may execute now.
//!
//! The checks are, in order: scripts' reservations, [locks], the [journal], the limits of lengths, [memory](room) and [disk] space.
//! Every request passes here: one by itself, one behind others in a write batch, a transaction, and one that another node forwards.

mod allocations;
pub mod disk;
pub mod intake;
pub mod journal;
pub mod locks;
mod room;

use slotcast_command::script::run::Memory;
use slotcast_command::script::source::Script;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_config::setting::Live;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::is_contended;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;

use crate::server::Server;
use crate::server::dispatch::admission::allocations::Allocations;
use crate::server::dispatch::admission::disk::admit_to_disk;
use crate::server::dispatch::admission::intake::{Intake, amplifies};
use crate::server::dispatch::admission::journal::admit_to_journal;
use crate::server::dispatch::admission::locks::LockProbe;
use crate::server::dispatch::admission::room::{MemoryLimit, Shortage};
use crate::server::dispatch::import::import_needs_room;
use crate::server::dispatch::scripts::busy::wait_for_reservations;
use crate::server::dispatch::step::{Obstacle, Position, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::memory::budget::Charge;
use crate::server::script::caller::used_bytes;

/// Bytes by which a script may exceed `maxmemory`: like any write, it is let in while there is room, and not cut off for a little.
pub const LEEWAY: u64 = 16 << 20;

/// Admits the requests of one turn, and keeps account of the memory that the current write batch will take.
pub struct Admission {
    limit: MemoryLimit,
    intake: Intake,
    allocations: Allocations,
    locks: LockProbe,
}

impl Admission {
    #[inline]
    pub fn new(server: &Server, live: &Live) -> Self {
        Self {
            limit: MemoryLimit::new(server, live),
            intake: Intake::default(),
            allocations: Allocations::default(),
            locks: LockProbe::default(),
        }
    }

    /// Takes over the settings that CONFIG SET may have changed.
    pub fn follow(&mut self, server: &Server, live: &Live) {
        self.limit = MemoryLimit::new(server, live);
    }

    #[inline]
    pub fn locks(&self) -> &LockProbe {
        &self.locks
    }

    #[inline]
    pub fn locks_mut(&mut self) -> &mut LockProbe {
        &mut self.locks
    }

    /// Admits requests that execute as one. `databases` has the database of each, unless all are in that of `shard`.
    #[inline(always)] // saves every read a call
    pub fn admit(
        &mut self,
        turn: &Turn<'_>,
        session: &mut Session,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
        at: Position,
    ) -> Result<(), Refusal> {
        if shard.keyspace.reserved.is_any() {
            wait_for_reservations(turn, shard, requests)?;
        }
        if is_contended() {
            self.locks.probe_requests(turn, session, &self.limit, shard, requests, databases)?;
        }
        if self.limit.is_on() && at == Position::First {
            self.begin_batch();
        }
        if !requests.iter().any(|(command, _)| command.is_write()) {
            return Ok(());
        }
        self.admit_writes(turn, session, shard, requests, databases)
    }

    #[inline]
    fn begin_batch(&mut self) {
        self.intake = Intake::default();
        self.allocations = Allocations::default();
    }

    fn admit_writes(
        &mut self,
        turn: &Turn<'_>,
        session: &mut Session,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
    ) -> Result<(), Refusal> {
        let mut growth = None;
        for &(command, args) in requests.iter().filter(|(command, _)| command.is_write()) {
            admit_to_journal(turn, session, command)?;
            self.limit.keeps_queues_short(shard, command, args)?;
            if self.may_grow(turn, session, shard, command, args) && command.may_change(args) {
                let own = self.intake.growth(turn, &self.limit, shard, command, args)?;
                growth = Some(own.saturating_add(growth.unwrap_or(0)));
            }
        }
        if let Some(growth) = growth {
            if self.limit.is_on() {
                self.intake.take_room(turn, &self.limit, shard, requests, growth)?;
            }
            admit_to_disk(turn, session, &self.intake, shard, requests)?;
        }
        if !self.limit.is_on() {
            return Ok(());
        }
        // Only the leader knows what a forwarded write will find, and only EXEC what a queued one will.
        if requests.iter().any(|(command, _)| command.may_allocate())
            && !turn.is_standalone()
            && !session.transaction.is_open()
        {
            return self.allocations.admit(turn, shard, requests, databases);
        }
        if turn.view.is_some() && !turn.is_standalone() {
            for &(command, args) in requests.iter().filter(|(command, _)| command.is_write()) {
                self.allocations.note_other_write(&shard.keyspace, command, args);
            }
        }
        Ok(())
    }

    /// Admits forwarded requests whose sender has admitted them against its own replica. Only scripts' reservations, the disk and
    /// allocations are left to check, and the disk only for requests that `may_fail`.
    pub fn admit_forwarded(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: &[u32],
        may_fail: bool,
    ) -> Result<(), Refusal> {
        wait_for_reservations(turn, shard, requests)?;
        if is_contended() && requests.iter().any(|(command, _)| command.may_allocate() || amplifies(command))
        {
            self.locks.probe_requests(turn, session, &self.limit, shard, requests, Some(databases))?;
        }
        let grows = |&(command, args): &Resolved<'_>| {
            self.may_grow(turn, session, shard, command, args) && command.may_change(args)
        };
        if may_fail && requests.iter().any(grows) {
            admit_to_disk(turn, session, &self.intake, shard, requests)?;
        }
        if !self.limit.is_on() {
            return Ok(());
        }
        self.allocations.admit(turn, shard, requests, Some(databases))
    }

    /// Admits the requests that store what commands over several slots have computed. They need memory only if those commands
    /// `may_grow`: a RENAME or a pop works in a full Redis too.
    pub fn admit_results(
        &mut self,
        turn: &Turn<'_>,
        session: &mut Session,
        shard: &Shard,
        results: &[Resolved<'_>],
        may_grow: bool,
    ) -> Result<(), Refusal> {
        if !results.iter().any(|(command, _)| command.flags.has(Flags::DENYOOM)) {
            return Ok(());
        }
        if may_grow && self.limit.is_on() {
            self.intake.take_room(turn, &self.limit, shard, results, 0)?;
        }
        admit_to_disk(turn, session, &self.intake, shard, results)
    }

    /// Whether a request may take memory that isn't there.
    #[inline]
    fn may_grow(
        &self,
        turn: &Turn<'_>,
        session: &Session,
        shard: &Shard,
        command: &Command,
        args: Args<'_>,
    ) -> bool {
        let is_short = || {
            self.limit.room(turn, shard).is_err()
                || admit_to_disk(turn, session, &self.intake, shard, &[]).is_err()
        };
        if matches!(command.run, Run::Import) && is_short() {
            return import_needs_room(turn, command, args);
        }
        // A script that runs once is checked at each call instead.
        let is_logged = command.runs_scripts() && command.is_write() && !turn.runs_scripts_once();
        let allows_oom = || {
            Script::of(command, args, &mut shard.lock(&Needs::Nothing, 0))
                .is_ok_and(|script| script.allows_oom())
        };
        command.flags.has(Flags::DENYOOM) || is_logged && !(is_short() && allows_oom())
    }

    /// How much memory the scripts among `requests` may take. While keys are being evicted, those that may write wait like any write.
    pub fn script_memory(
        &self,
        turn: &Turn<'_>,
        session: &Session,
        shard: &Shard,
        requests: &[Resolved<'_>],
    ) -> Result<Memory, Obstacle> {
        let is_limited = self.limit.is_on() || turn.server.limited_disk().is_some();
        if !is_limited || !requests.iter().any(|(command, _)| command.is_write()) {
            return Ok(Memory::default());
        }
        let room = match self.limit.room(turn, shard) {
            Err(Shortage::Passing) => return Err(Obstacle::Room),
            room => room.ok(),
        };
        let room = match admit_to_disk(turn, session, &self.intake, shard, requests) {
            Ok(()) if !self.limit.is_on() => return Ok(Memory::default()),
            Ok(()) => room,
            Err(Refusal::Passing(obstacle)) => return Err(obstacle),
            Err(Refusal::Lasting(_)) => None,
        };
        let evictable = self.limit.evictable();
        Ok(Memory {
            is_full: room.is_none(),
            most: Some(room.unwrap_or(0).max(evictable).saturating_add(LEEWAY)),
            up_to: room
                .filter(|_| turn.view.is_some())
                .map(|room| used_bytes(turn.server).saturating_add_unsigned(room)),
        })
    }

    /// Starts evictions if a node that holds the shard is over its limit.
    pub fn wake_eviction(&self, turn: &Turn<'_>, shard: &Shard) {
        let _ = self.limit.room(turn, shard);
    }

    /// The memory that the admitted batch may take beyond its own bytes. The caller holds it until the batch is applied.
    pub fn take_charge(&mut self, turn: &Turn<'_>) -> Option<Charge> {
        let mut charge = self.allocations.take_charge();
        turn.server.budget.add_to(&mut charge, self.intake.take_growth(), &[]);
        charge
    }
}
