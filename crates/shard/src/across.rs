//! Executing requests on several databases of a single node as one: MOVE, SWAPDB, FLUSHALL, and transactions that select
//! another database on their way.
//!
//! Each database is a shard of its own beside the first: the same time, history and observer, other keys, other waiters.
//! Their slots are locked in the order of the databases, so requests cannot deadlock here either.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_command::execute::{execute_across, note_misses};
use slotcast_command::needs::{needs, union_of};
use slotcast_command::script::run::Setting;
use slotcast_keyspace::databases::Databases;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::asker::{Held, Occasion};
use crate::blocking::waiters::Waiters;
use crate::migration::ownership::Ownership;
use crate::unit::Resolved;

/// A request and the databases that it is about, the selected one first.
pub struct Placed<'a> {
    /// The request.
    pub request: Resolved<'a>,
    /// Their numbers, each once.
    pub databases: Vec<u32>,
}

impl Shard {
    /// A database of a single node, of which this is the first.
    #[inline]
    pub fn database(self: &Arc<Self>, number: u32) -> &Arc<Self> {
        if number == 0 { self } else { self.databases.open(number, || self.beside(number)) }
    }

    /// This one, the first, and all others that were used.
    pub fn databases(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> {
        self.keyspace.databases().map(|keyspace| self.database(keyspace.number))
    }

    #[cold]
    fn beside(&self, number: u32) -> Self {
        Self {
            id: self.id,
            keyspace: self.keyspace.database(number).clone(),
            observer: self.observer.clone(),
            history: self.history.clone(),
            ownership: Ownership::default(),
            departure: Default::default(),
            stamp: self.stamp.clone(),
            proposer: Default::default(),
            arrived: Default::default(),
            waiters: Waiters::default(),
            spare: Default::default(),
            last_fulfilled: Default::default(),
            samples: Default::default(),
            databases: Databases::default(),
        }
    }

    /// Executes requests on this, the first database, and others as one, unless a watched key has changed. Answers as
    /// [`Shard::transaction`] does.
    pub fn across(
        self: &Arc<Self>,
        watched: &[(u32, &[u8], KeyVersion)],
        requests: &[Placed<'_>],
        (setting, occasion): (Setting<'_>, Occasion),
        reply: &mut Reply<'_>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let needed = needed(watched, requests);
        let held = self.lock_each(&needed, occasion);
        if held.values().any(|locked| locked.keyspace().reserved.is_any()) {
            return Err(Held);
        }
        let is_same = |(number, key, stamp): &(u32, &[u8], KeyVersion)| {
            held.get(number).is_some_and(|locked| locked.stamp(key) == *stamp)
        };
        if !watched.iter().all(is_same) {
            return Ok(None);
        }
        let ends = self.execute_held(held, requests, (setting, occasion), reply);
        needed.keys().for_each(|number| self.database(*number).attend());
        Ok(Some(ends))
    }

    /// Executes a call of the script that has reserved these databases. Their waiters are served when it has ended.
    pub(crate) fn across_reserved(
        self: &Arc<Self>,
        call: Placed<'_>,
        (setting, occasion): (Setting<'_>, Occasion),
        reply: &mut Reply<'_>,
    ) {
        let calls = &[call];
        self.execute_held(self.lock_each(&needed(&[], calls), occasion), calls, (setting, occasion), reply);
    }

    fn lock_each<'k>(
        self: &'k Arc<Self>,
        needed: &BTreeMap<u32, Needs>,
        occasion: Occasion<'k>,
    ) -> BTreeMap<u32, Locked<'k>> {
        let lock = |(number, needs): (&u32, &Needs)| {
            let mut locked = self.database(*number).lock_for(needs, occasion);
            locked.execution = Execution::Alone;
            (*number, locked)
        };
        needed.iter().map(lock).collect()
    }

    /// Where each reply ends.
    fn execute_held(
        self: &Arc<Self>,
        mut held: BTreeMap<u32, Locked<'_>>,
        requests: &[Placed<'_>],
        (setting, occasion): (Setting<'_>, Occasion),
        reply: &mut Reply<'_>,
    ) -> Vec<usize> {
        let start = reply.mark();
        let mut ends = Vec::with_capacity(requests.len());
        for Placed { request: (command, args), databases } in requests {
            if !command.is_write() {
                self.remember((command, *args), occasion);
            }
            let mut about: Vec<Locked<'_>> =
                databases.iter().filter_map(|number| held.remove(number)).collect();
            match about.first_mut().filter(|_| command.runs_scripts()) {
                Some(selected) => self.run_across(((command, *args), selected), (setting, occasion), reply),
                None => execute_across(command, &mut about, *args, reply),
            }
            about.first_mut().into_iter().for_each(|selected| note_misses(command, selected, *args));
            held.extend(databases.iter().copied().zip(about));
            ends.push(reply.mark() - start);
        }
        held.iter_mut().for_each(|(number, locked)| _ = self.database(*number).conclude(locked, occasion));
        ends
    }
}

/// The slots that are needed of each database.
fn needed(watched: &[(u32, &[u8], KeyVersion)], requests: &[Placed<'_>]) -> BTreeMap<u32, Needs> {
    let watched = watched.iter().map(|(number, key, _)| (*number, Needs::Slot(slot_of(key))));
    let requests = requests.iter().flat_map(|Placed { request: (command, args), databases }| {
        let needs = match needs(command, *args) {
            // With slots of several databases held, a script must not lock further ones as it goes.
            Ok(Needs::AtLeast(_)) => Needs::Everything,
            needs => needs.unwrap_or(Needs::Nothing),
        };
        databases.iter().map(move |number| (*number, needs.clone()))
    });
    let mut needed = BTreeMap::<u32, Vec<Needs>>::new();
    watched.chain(requests).for_each(|(number, needs)| needed.entry(number).or_default().push(needs));
    needed.into_iter().map(|(number, all)| (number, union_of(all))).collect()
}
