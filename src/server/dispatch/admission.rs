//! Whether a data request may execute now: scripts' reservations, locks, the journal's disk, the limits of lengths, memory and disk space.
//! Every way in asks here: a request by itself, one behind others in a write batch, a transaction, and what another node forwards.

use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_keyspace::parking::is_contended;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::step::{Obstacle, Position, Refusal, Step};
use crate::server::memory::budget::{Charge, Intake};
use crate::server::memory::room::Shortage;

/// What a write takes besides the bytes of its words, about.
const A_WRITE: usize = 64;

impl Dispatch<'_> {
    /// Admits requests that execute as one.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        shard: &Shard,
        requests: &[Resolved<'_>],
        at: Position,
    ) -> Result<(), Refusal> {
        self.admit_among(shard, requests, None, at)
    }

    /// The same with the database of each, unless all are about the shard's.
    #[inline]
    pub(crate) fn admit_among(
        &mut self,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
        at: Position,
    ) -> Result<(), Refusal> {
        if shard.keyspace.reserved.is_any() {
            self.wait_for_reservations(shard, requests)?;
        }
        if is_contended() {
            self.probe_requests(shard, requests, databases)?;
        }
        if self.limits_memory && at == Position::First {
            self.intake = Intake::default();
        }
        let mut growth = None;
        for &(command, args) in requests.iter().filter(|(command, _)| command.is_write()) {
            self.admit_to_journal(command)?;
            self.keeps_queues_short(shard, command, args)?;
            if self.may_grow(shard, command, args) && command.may_change(args) {
                growth = Some(self.growth(shard, (command, args))?.saturating_add(growth.unwrap_or(0)));
            }
        }
        if let Some(growth) = growth {
            if self.limits_memory {
                self.take_room(shard, requests, growth)?;
            }
            self.admit_to_disk(shard, requests)?;
        }
        if !self.limits_memory {
            return Ok(());
        }
        // Only the leader knows what a forwarded write will find, and only EXEC what a queued one will.
        if requests.iter().any(|(command, _)| command.may_allocate())
            && !self.is_standalone()
            && !self.session.transaction.is_open()
        {
            return self.admit_allocations(shard, requests, databases);
        }
        if self.view.is_some() && !self.is_standalone() {
            let writes = requests.iter().filter(|(command, _)| command.is_write());
            writes.for_each(|write| self.note_other_write(&shard.keyspace, *write));
        }
        Ok(())
    }

    /// Whether a script that runs for long has their keys.
    #[cold]
    pub(crate) fn wait_for_reservations(
        &self,
        shard: &Shard,
        requests: &[Resolved<'_>],
    ) -> Result<(), Refusal> {
        let mut all = requests.iter().filter_map(|(command, args)| needs(command, *args).ok());
        all.try_for_each(|needs| self.wait_for_script(shard, &needs.closed()))
    }

    /// As in Redis, a write is let in while there is any room, and may pass the limit. But in a cluster those before it have not
    /// executed yet, so what they will take counts as taken.
    fn take_room(&mut self, shard: &Shard, requests: &[Resolved<'_>], growth: u64) -> Result<(), Refusal> {
        let room = match self.intake.rooms.iter().find(|(id, _)| *id == shard.id) {
            Some((_, room)) => *room,
            None => {
                let room = self.present_room(shard).map_err(Refusal::Passing)?;
                let room = room.ok_or(Refusal::Lasting(CommandError::OUT_OF_MEMORY))?;
                if self.view.is_none() {
                    return Ok(());
                }
                self.intake.rooms.push((shard.id, room));
                room
            }
        };
        // Ordinary writes do not wait for others' charges, which a shard without a quorum holds for seconds.
        let others = if growth > 0 { self.server.budget.charged() } else { 0 };
        let intake = &mut self.intake;
        if intake.bytes.saturating_add(intake.growth).saturating_add(others) > room {
            return Err(Refusal::Passing(Obstacle::Room));
        }
        let words = requests.iter().flat_map(|(_, args)| args.iter());
        intake.bytes += (words.map(<[u8]>::len).sum::<usize>() + A_WRITE * requests.len()) as u64;
        intake.growth = intake.growth.saturating_add(growth);
        Ok(())
    }

    /// The [room](Dispatch::room) for a write; `None`: it is refused.
    #[inline]
    pub(super) fn present_room(&self, shard: &Shard) -> Result<Option<u64>, Obstacle> {
        match self.room(shard) {
            Ok(room) => Ok(Some(room)),
            Err(Shortage::Passing) => Err(Obstacle::Room),
            Err(Shortage::Lasting) => self.confirm_shortage(shard),
        }
    }

    /// A follower's replica may still hold keys that the leader has deleted, so it refuses a write only once it is up to date.
    #[cold]
    fn confirm_shortage(&self, shard: &Shard) -> Result<Option<u64>, Obstacle> {
        let follows = self.is_standalone() && self.view.as_ref().is_some_and(|view| !view.serves(shard.id));
        match self.shards.get(&shard.id).filter(|_| follows) {
            // The leader admits a relayed write itself.
            Some(_) if shard.outbound.is_relayed => Ok(Some(u64::MAX)),
            Some(replica) if !self.confirmed.has(shard.id) => Err(Obstacle::Lease(replica.clone())),
            _ => Ok(None),
        }
    }

    /// What the admitted batch may take beyond its own bytes. To be held until it is applied.
    pub(crate) fn charge(&mut self) -> Option<Charge> {
        self.server.budget.add_to(&mut self.intake.charge, std::mem::take(&mut self.intake.growth), &[]);
        self.intake.charge.take()
    }

    /// What becomes of a request that is not admitted.
    pub(crate) fn refused(&mut self, refusal: Refusal) -> Step {
        match refusal {
            Refusal::Passing(obstacle) => Step::Retry(obstacle),
            Refusal::Lasting(error) => self.error(&error),
        }
    }
}
