//! WATCH: the versions that a transaction will demand of its keys.

use slotcast_command::error::CommandError;
use slotcast_keyspace::absence::Absence;
use slotcast_keyspace::locked::Needs;
use slotcast_session::state::transaction::{Queued, Watched};
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::step::{Obstacle, Step, Task};

impl Dispatch<'_> {
    /// Notes the versions of a WATCH request's keys.
    pub(super) fn watch(&mut self, args: Args<'_>) -> Step {
        for key in args.from(1).iter() {
            let slot = slot_of(key);
            if self.is_standalone() && self.is_relayed(slot) {
                return Step::Wait(Task::Afar(Afar::Watch));
            }
            let shard = match self.shard_of(slot, false) {
                Ok(shard) => shard,
                Err(step) => return step,
            };
            if let Err(taken) = self.probe_slot(shard, slot) {
                return taken.into();
            }
            let locked = shard.lock(&Needs::Slot(slot), self.time_of(shard));
            let (stamp, absence) = (locked.stamp(key), Absence::watch(&shard.keyspace, &locked, key));
            drop(locked);
            // Asked behind it, as for a read.
            if !shard.ownership.serves(slot) {
                return Step::PARK;
            }
            if self.is_revoked(shard) {
                return Step::Retry(Obstacle::Lease(shard.clone()));
            }
            let watched = Watched { database: self.session.database, key: key.into(), stamp };
            if self.session.transaction.watch_here(watched, absence).is_err() {
                return self.error(&CommandError::text("ERR Too many watched keys"));
            }
        }
        self.reply().ok();
        Step::Done
    }

    /// Before EXEC: gives the keys that have stayed [absent](slotcast_keyspace::absence) the versions that they have now. A follower
    /// first catches up, or it would miss a flush that was acknowledged already.
    pub(super) fn renew_absent(&mut self, Queued { watched, absences, .. }: &mut Queued) -> Result<(), Step> {
        for (place, absence) in absences {
            let Watched { database, key, stamp } = &mut watched[*place];
            let (slot, mark) = (slot_of(key), self.out.len());
            let first = match self.shard_of(slot, false) {
                Ok(shard) => self.shards.get(&shard.id),
                Err(step @ Step::Retry(_)) => return Err(step),
                // It cannot be read here any more. Routing the transaction finds out whether that is an error.
                Err(_) => None,
            };
            self.out.truncate(mark);
            if let Some(shard) = first.map(|first| first.database(*database)) {
                self.probe_slot(shard, slot)?;
                let locked = shard.lock(&Needs::Slot(slot), self.time_of(shard));
                *stamp = absence.version_now(&locked, key).unwrap_or(*stamp);
            }
        }
        Ok(())
    }
}
