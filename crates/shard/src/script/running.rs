//! A script on a thread of its own, as others see it: since when it runs, which slots it has, and whether it can be killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_command::spec::Command;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::reservation::Reservation;
use slotcast_lua::script::Patience;
use slotcast_wire::args::OwnedArgs;

/// See the module's documentation.
pub struct Running {
    /// When it began, by the process's time.
    pub since: Millis,
    /// When it last ceased to wait for other scripts: that time does not count as its own.
    pub resumed: AtomicU64,
    /// What has asked for it.
    pub request: (&'static Command, OwnedArgs),
    is_killed: Arc<AtomicBool>,
    /// Its writes cannot be taken back any more.
    is_unkillable: Mutex<bool>,
    /// It has run, and waits for its entries.
    is_in_the_log: AtomicBool,
    /// One for each keyspace.
    reservations: Mutex<Vec<Reservation>>,
}

impl Running {
    /// One that has no slots yet.
    pub fn new(since: Millis, request: (&'static Command, OwnedArgs)) -> Self {
        let (is_killed, is_unkillable, is_in_the_log, reservations) = Default::default();
        Self { since, resumed: since.into(), request, is_killed, is_unkillable, is_in_the_log, reservations }
    }

    /// That lasts until it is killed.
    pub fn patience(&self) -> Patience {
        Patience { until: None, is_killed: Some(self.is_killed.clone()) }
    }

    /// Ends it soon; false: it cannot be.
    pub fn kill(&self) -> bool {
        let is_unkillable = self.is_unkillable.lock();
        self.is_killed.fetch_or(!*is_unkillable, Ordering::AcqRel);
        !*is_unkillable
    }

    /// Whether it is to end.
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Its writes are about to count (or, with false, have turned out not to); false: it has been killed before.
    pub fn commits(&self, does: bool) -> bool {
        let mut is_unkillable = self.is_unkillable.lock();
        *is_unkillable = does && !self.is_killed();
        !self.is_killed()
    }

    /// The same for a leader's script, whose writes go into the log when it has run.
    pub fn proposes(&self, does: bool) -> bool {
        self.is_in_the_log.store(does, Ordering::Release);
        self.commits(does)
    }

    /// Whether only its entries are waited for. Its client may have the reply by now, and must not be told BUSY for its own script.
    pub fn is_in_the_log(&self) -> bool {
        self.is_in_the_log.load(Ordering::Acquire)
    }

    /// Does something with its reservation in a keyspace.
    pub fn reserving<R>(&self, keyspace: &Arc<Keyspace>, f: impl FnOnce(&mut Reservation) -> R) -> R {
        let mut reservations = self.reservations.lock();
        let at = reservations.iter().position(|own| own.is_in(keyspace)).unwrap_or(reservations.len());
        if at == reservations.len() {
            reservations.push(Reservation::new(keyspace.clone()));
        }
        f(&mut reservations[at])
    }

    /// Takes over slots that were reserved for it.
    pub fn keep(&self, reservation: Reservation) {
        self.reservations.lock().push(reservation);
    }

    /// Whether it has this slot.
    pub fn has(&self, keyspace: &Keyspace, slot: u16) -> bool {
        self.reservations.lock().iter().any(|own| own.is_in(keyspace) && own.has(slot))
    }

    /// Whether it has any in this keyspace.
    pub fn has_any(&self, keyspace: &Keyspace) -> bool {
        self.reservations.lock().iter().any(|own| own.is_in(keyspace) && own.has_any())
    }

    /// Gives all its slots back.
    pub fn release(&self) {
        self.reservations.lock().clear();
    }
}
