//! Which locks a request will take, so that it can [park](slotcast_keyspace::parking) while one of them is taken.

use slotcast_base::version::understood;
use slotcast_command::keys::scan::{Walked, scan_page, walked};
use slotcast_command::needs::needs;
use slotcast_keyspace::lock_queue::Lock;
use slotcast_keyspace::locked::{Execution, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::parking::{Priority, TakenLock};

use crate::Shard;
use crate::unit::{Resolved, needs_of_all};

impl Shard {
    /// Probes the slots that a request names or walks in this database.
    pub fn probe(&self, (command, args): Resolved<'_>, priority: Priority<'_>) -> Result<(), TakenLock> {
        match needs(command, args).map(Needs::closed) {
            Ok(Needs::Nothing) => self.probe_walk((command, args), priority),
            Ok(needs) => self.keyspace.probe(needs.locks(), priority),
            Err(_) => Ok(()),
        }
    }

    /// Probes what a transaction locks in this database, which can be more than its requests lock one by one.
    pub fn probe_transaction(
        &self,
        watched: &[(&[u8], KeyVersion)],
        requests: &[Resolved<'_>],
        execution: Execution,
        priority: Priority<'_>,
    ) -> Result<(), TakenLock> {
        self.keyspace.probe(needs_of_all(watched, requests, execution).locks(), priority)
    }

    fn probe_walk(&self, (command, args): Resolved<'_>, priority: Priority<'_>) -> Result<(), TakenLock> {
        let keyspace = &self.keyspace;
        let (cursor, count) = match (walked(command, args, understood()), command.name) {
            (None, _) | (_, "dbsize") => return Ok(()),
            (Some(Walked::Slot(slot)), _) => return keyspace.probe([Lock::Slot(slot)], priority),
            (_, "scan") => scan_page(args, understood()).unwrap_or_default(),
            _ => (0, usize::MAX),
        };
        let gate = (command.name == "keys").then_some(Lock::ExclusiveGate);
        keyspace
            .probe(gate.into_iter().chain(keyspace.slots_of_page(cursor, count).map(Lock::Slot)), priority)
    }
}
