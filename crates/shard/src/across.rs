//! Executing requests on several databases as one: MOVE, SWAPDB, FLUSHALL, and transactions that select
//! another database on their way.
//!
//! Each database is a shard of its own beside the first: the same time, log, history and observer, other keys, other waiters.
//! Their slots are locked in the order of the databases, so requests cannot deadlock here either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::version;
use slotcast_command::execute::{execute_across, note_misses};
use slotcast_command::keys::databases::named;
use slotcast_command::needs::{needs, union_of};
use slotcast_command::reply_limit::share_limit;
use slotcast_command::script::run::Setting;
use slotcast_command::spec::{Beside, Command, Run};
use slotcast_keyspace::databases::Databases;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::asker::{Held, Occasion};
use crate::blocking::waiters::Waiters;
use crate::migration::ownership::Ownership;
use crate::stopwatch::Stopwatch;
use crate::unit::{Resolved, begin_lookups, is_affordable, seed_of, walks};

/// A request and the databases that it is about, the selected one first.
pub struct Placed<'a> {
    /// The request.
    pub request: Resolved<'a>,
    /// Their numbers, each once.
    pub databases: Vec<u32>,
}

impl Placed<'_> {
    /// Whether it may use keys of database 0. Scripts and functions belong to no database.
    pub(crate) fn uses_database_zero(&self) -> bool {
        let (command, _) = self.request;
        self.databases.contains(&0) && (command.group != "scripting" || command.runs_scripts())
    }
}

impl Shard {
    /// A database of the shard, of which this is the first.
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
            holds: Arc::default(),
            departure: Default::default(),
            stamp: self.stamp.clone(),
            proposer: self.proposer.clone(),
            fills: self.fills.clone(),
            outbound: self.outbound.clone(),
            marks: Default::default(),
            kept: Default::default(),
            arrived: Default::default(),
            evicted_bytes: Default::default(),
            waiters: Waiters::default(),
            stalled: self.stalled.clone(),
            remote_sessions: Default::default(),
            remote_readers: self.remote_readers.clone(),
            tickets: self.tickets.clone(),
            spare: Default::default(),
            last_fulfilled: Default::default(),
            samples: Default::default(),
            sizes: Default::default(),
            databases: Databases::default(),
        }
    }

    /// Whether this, the first database, lets an entry with these rules use a slot of `database`. Only database 0's slots move.
    #[inline]
    pub(crate) fn serves(&self, database: u32, slot: u16, rules: u16) -> bool {
        self.ownership.serves(slot) || database > 0 && rules >= version::WHOLE_DATABASES
    }

    /// Whether a request of the log comes to other databases than its own, where so many can be named.
    #[inline]
    pub(crate) fn reaches_others(self: &Arc<Self>, command: &Command, count: u32) -> bool {
        let Run::Across(beside, _) = command.run else { return false };
        count > 1 || matches!(beside, Beside::All) && self.filled().any(|number| number > 0)
    }

    /// The databases that hold keys. Unlike those that were used, they are the same on every replica.
    pub(crate) fn filled(&self) -> impl Iterator<Item = u32> {
        self.keyspace.databases().filter(|keyspace| keyspace.usage().keys > 0).map(|keyspace| keyspace.number)
    }

    /// Requests, each in its selected database, with all that each is about where so many can be named.
    pub fn place<'r>(
        self: &Arc<Self>,
        requests: impl IntoIterator<Item = (u32, Resolved<'r>)>,
        count: u32,
        is_logged: bool,
    ) -> Vec<Placed<'r>> {
        let others = |(command, args): Resolved<'_>| match command.run {
            Run::Across(about, _) => named(about, args, count),
            _ => Some(Vec::new()),
        };
        let requests = Vec::from_iter(
            requests.into_iter().map(|(selected, request)| (selected, request, others(request))),
        );
        let mut all = BTreeSet::new();
        if requests.iter().any(|(.., others)| others.is_none()) {
            match is_logged {
                true => all.extend(self.filled()),
                // Others may be writing to one that is empty now.
                false => all.extend(self.keyspace.databases().map(|keyspace| keyspace.number)),
            }
            all.extend(
                requests.iter().flat_map(|(selected, _, others)| others.iter().flatten().chain([selected])),
            );
        }
        let placed = |(selected, request, others): (u32, _, Option<Vec<u32>>)| {
            let others = others.map_or_else(|| all.clone(), BTreeSet::from_iter);
            Placed {
                request,
                databases: [selected]
                    .into_iter()
                    .chain(others.into_iter().filter(|other| *other != selected))
                    .collect(),
            }
        };
        requests.into_iter().map(placed).collect()
    }

    /// Executes requests on this, the first database, and others as one, unless a watched key has changed. Answers as
    /// [`Shard::transaction`] does. Those of the log have no scripts, and need no setting.
    pub fn across(
        self: &Arc<Self>,
        watched: &[(u32, &[u8], KeyVersion)],
        requests: &[Placed<'_>],
        (setting, occasion, stopwatch): (Option<Setting<'_>>, Occasion, &mut Stopwatch),
        reply: &mut Reply<'_>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let needed = needed(watched, requests);
        let held = self.lock_each(&needed, occasion);
        if occasion.index.is_none() && held.values().any(|locked| locked.keyspace().reserved.is_any()) {
            return Err(Held);
        }
        let is_same = |(number, key, stamp): &(u32, &[u8], KeyVersion)| {
            held.get(number).is_some_and(|locked| locked.stamp(key) == *stamp)
        };
        if !watched.iter().all(is_same) {
            return Ok(None);
        }
        let ends = self.execute_held(held, requests, (setting, occasion, stopwatch), reply);
        needed.keys().for_each(|number| self.database(*number).attend_unless_logged(occasion));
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
        self.execute_held(
            self.lock_each(&needed(&[], calls), occasion),
            calls,
            (Some(setting), occasion, &mut Stopwatch::default()),
            reply,
        );
    }

    pub(crate) fn lock_each<'k>(
        self: &'k Arc<Self>,
        needed: &BTreeMap<u32, Needs>,
        occasion: Occasion<'k>,
    ) -> BTreeMap<u32, Locked<'k>> {
        let lock = |(number, needs): (&u32, &Needs)| {
            let mut locked = self.database(*number).lock_for(needs, occasion);
            locked.execution =
                if occasion.index.is_some() { Execution::Replicated } else { Execution::Alone };
            (*number, locked)
        };
        needed.iter().map(lock).collect()
    }

    /// Where each reply ends.
    fn execute_held(
        self: &Arc<Self>,
        mut held: BTreeMap<u32, Locked<'_>>,
        requests: &[Placed<'_>],
        (setting, occasion, stopwatch): (Option<Setting<'_>>, Occasion, &mut Stopwatch),
        reply: &mut Reply<'_>,
    ) -> Vec<usize> {
        let start = reply.mark();
        let mut ends = Vec::with_capacity(requests.len());
        let mut is_answered = occasion.index.is_none() || occasion.asker.author.is_some();
        for (nth, Placed { request: (command, args), databases }) in requests.iter().enumerate() {
            if let Some(selected) = databases.first().and_then(|number| held.get(number)) {
                is_answered =
                    is_answered && is_affordable(selected, (command, *args), occasion, reply.mark() - start);
            }
            if !is_answered && !command.may_change(*args) {
                if let Some(selected) = databases.first().and_then(|number| held.get_mut(number)) {
                    note_misses(command, selected, *args);
                }
                continue;
            }
            if !command.is_write() {
                self.remember((command, *args), occasion);
            }
            let mut about: Vec<Locked<'_>> =
                databases.iter().filter_map(|number| held.remove(number)).collect();
            about.iter_mut().for_each(|locked| locked.reseed(seed_of(occasion.seed, nth)));
            let mark = reply.mark();
            let before = about.first_mut().and_then(|selected| begin_lookups(selected, command, occasion));
            match about.first_mut().zip(setting).filter(|_| command.runs_scripts()) {
                Some((selected, setting)) => {
                    self.run_across(nth, ((command, *args), selected), (setting, occasion), reply)
                }
                None => execute_across(command, &mut about, *args, reply),
            }
            about.first().into_iter().for_each(|selected| self.count_lookups(selected, before));
            stopwatch.lap();
            share_limit(reply, (start, mark), command.is_write());
            about.first_mut().into_iter().for_each(|selected| note_misses(command, selected, *args));
            held.extend(databases.iter().copied().zip(about));
            if is_answered { ends.push(reply.mark() - start) } else { reply.truncate(mark) }
        }
        self.keyspace.count_together(held.values_mut());
        held.iter_mut().for_each(|(number, locked)| _ = self.database(*number).conclude(locked, occasion));
        self.remember_again(requests.iter().map(|placed| placed.request), occasion);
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
            Ok(Needs::Nothing) if walks((command, *args)) => Needs::Everything,
            needs => needs.unwrap_or(Needs::Nothing),
        };
        databases.iter().map(move |number| (*number, needs.clone()))
    });
    let mut needed = BTreeMap::<u32, Vec<Needs>>::new();
    watched.chain(requests).for_each(|(number, needs)| needed.entry(number).or_default().push(needs));
    needed.into_iter().map(|(number, all)| (number, union_of(all))).collect()
}
