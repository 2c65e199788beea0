//! The databases of a single node, or of an undivided cluster: which one a connection has selected, and requests that are about several.

use std::sync::Arc;

use slotcast_command::script::run::{Memory, Setting};
use slotcast_command::spec::{Command, Run};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::commands::connection::selected;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::across::Placed;
use slotcast_shard::asker::Held;
use slotcast_shard::script::patience;
use slotcast_shard::stopwatch::Stopwatch;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::server::SINGLE;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::scripts::AT_MOST;
use crate::server::dispatch::step::Step;
use crate::server::dispatch::transaction::entries;
use crate::server::script::caller::Client;

impl<'a> Dispatch<'a> {
    /// The first database.
    fn first(&self) -> Option<&'a Arc<Shard>> {
        self.shards.get(&SINGLE)
    }

    /// Goes on with the database that the session has selected, which may be another one now.
    #[inline]
    pub(crate) fn follow_selection(&mut self) {
        if self.single.is_some() {
            self.single = self.first().map(|first| first.database(self.session.database));
        }
    }

    /// Executes a request that may be about several databases.
    pub(crate) fn on_databases(&mut self, command: &'static Command, args: Args<'_>) -> Step {
        let Some(first) = self.first() else { return Step::Done };
        let requests = first.place(
            [(self.session.database, (command, args))],
            self.server.context.config.startup.databases,
            false,
        );
        let mark = self.out.len();
        let mut out = std::mem::take(self.out);
        if self.session.stamped {
            out.extend(first.stamp_of(first.history.applied(), -1));
        }
        let executed =
            self.across(first, (&[], &requests), (Memory::default(), &mut Stopwatch::default()), &mut out);
        *self.out = out;
        executed.map_or_else(
            |Held| {
                self.out.truncate(mark);
                self.refused(self.held(|_| true))
            },
            |_| Step::Done,
        )
    }

    /// Executes a transaction that is about several databases.
    pub(crate) fn transaction_across(
        &mut self,
        queued: &Queued,
        (databases, requests): (&[u32], &[Resolved<'_>]),
        means: (Memory, &mut Stopwatch),
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let Some(first) = self.first() else { return Ok(None) };
        let watched = queued.watched.iter().map(|watched| (watched.database, &*watched.key, watched.stamp));
        let selected = databases.iter().copied().zip(requests.iter().copied());
        let requests = first.place(selected, self.server.context.config.startup.databases, false);
        self.across(first, (&watched.collect::<Vec<_>>(), &requests), means, out)
    }

    #[allow(clippy::type_complexity)]
    fn across(
        &mut self,
        first: &Arc<Shard>,
        (watched, requests): (&[(u32, &[u8], KeyVersion)], &[Placed<'_>]),
        (memory, stopwatch): (Memory, &mut Stopwatch),
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let (occasion, patience) = (self.occasion(first), &patience(&self.server.context.clock, AT_MOST));
        let caller = &Client::borrowed(self.server, self.session);
        let setting =
            Setting { caller, patience, now: occasion.now, seed: occasion.seed, memory, database: None };
        first.across(
            watched,
            requests,
            (Some(setting), occasion, stopwatch),
            &mut Reply::new(out, self.session.proto),
        )
    }

    /// The database of each data request of a transaction, where that may be about other databases than the selected one: SELECT
    /// counts for those behind it.
    pub(crate) fn selections(&self, queued: &Queued) -> Option<Vec<u32>> {
        let elsewhere = |database: u32| database != self.session.database;
        let reaches = |entry: &Entry| entry.name == "select" || matches!(entry.command.run, Run::Across(..));
        let is_needed =
            queued.watched.iter().any(|watched| elsewhere(watched.database)) || entries(queued).any(reaches);
        if self.single.is_none() && self.undivided().is_none() || !is_needed {
            return None;
        }
        let mut database = self.session.database;
        let mut placed = Vec::new();
        let requests = entries(queued).zip(&queued.requests).enumerate();
        for (_, (entry, args)) in requests.filter(|(at, _)| !queued.denied.contains_key(at)) {
            let args = args.as_args();
            if entry.session.is_none() {
                placed.push(database);
            } else if entry.name == "select" {
                database = selected(self.session.port, &self.server.context, args).unwrap_or(database);
            }
        }
        Some(placed)
    }
}
