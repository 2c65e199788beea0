//! Execution on the connection's own thread: all reads, and a single node's writes. A cluster's writes execute when their log entry
//! is applied.

pub mod blocking;
pub mod expiry;
pub mod walk;
pub mod watch;

use std::sync::Arc;
use std::time::Duration;

use slotcast_command::script::run::{Memory, Setting};
use slotcast_command::spec::Run;
use slotcast_keyspace::locked::{Lookups, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::across::Placed;
use slotcast_shard::asker::{Held, Occasion};
use slotcast_shard::script::patience;
use slotcast_shard::stopwatch::Stopwatch;
use slotcast_shard::unit::Resolved;
use slotcast_wire::reply::Reply;

use crate::server::dispatch::execution::expiry::is_overdue;
use crate::server::dispatch::import::importable_databases;
use crate::server::dispatch::queued::Routed;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::leases::Leases;
use crate::server::dispatch::scripts::busy::held_by_script;
use crate::server::dispatch::step::{Obstacle, Refusal, Step};
use crate::server::dispatch::turn::{Shards, Turn};
use crate::server::script::caller::{Client, Postponed};
use crate::server::{SINGLE, asker};

/// A script that has no other thread to go to is ended after so long.
pub const AT_MOST: Duration = Duration::from_secs(5);

/// Executes admitted requests, and gives each its time and its seed for random choices.
pub struct Executor {
    /// The seed of the last request.
    seed: u64,
}

/// Requests that execute as one, over several databases of a single node.
struct Across<'r> {
    watched: &'r [(u32, &'r [u8], KeyVersion)],
    requests: &'r [Placed<'r>],
    memory: Memory,
    messages: Option<&'r Postponed>,
}

impl Executor {
    #[inline]
    pub fn new(shards: &Shards) -> Self {
        Self { seed: shards.values().next().map_or(0, |shard| shard.stamp.seed()) }
    }

    /// When and for whom the next request executes.
    #[inline]
    pub fn occasion(&mut self, turn: &Turn<'_>, session: &Session, shard: &Shard) -> Occasion<'static> {
        self.seed = self.seed.wrapping_add(1);
        Occasion::local(turn.time_of(shard), self.seed, asker(session))
    }

    /// Executes a read and writes its reply. The reply is taken back if the read turns out not to have been current.
    #[inline]
    pub fn read(
        &mut self,
        turn: &Turn<'_>,
        client: &mut Requester<'_>,
        leases: &Leases,
        shard: &Arc<Shard>,
        request: Resolved<'_>,
        needs: &Needs,
    ) -> Result<Lookups, Obstacle> {
        let occasion = self.occasion(turn, client.session, shard);
        let mark = client.out.len();
        let moment = shard.keyspace.reserved.moment();
        if turn.view.is_some() && is_overdue(shard, request, occasion.now, turn.now) {
            return Err(Obstacle::Rejection);
        }
        Obstacle::hold_of(shard, needs)?;
        let reply = &mut client.reply();
        let lookups = shard.read(request, needs, occasion, reply);
        // Checked after the read: a slot that is still here was here during the read.
        if shard.ownership.missing(needs).is_some() {
            client.out.truncate(mark);
            return Err(Obstacle::Leader);
        }
        // A single node's script may have let go of the lock half done.
        if turn.view.is_none() && shard.keyspace.reserved.has_been_since(moment) {
            client.out.truncate(mark);
            return Err(Obstacle::Script);
        }
        if leases.is_revoked(turn, shard) {
            client.out.truncate(mark);
            return Err(Obstacle::Lease(shard.clone()));
        }
        Ok(lookups)
    }

    /// Executes a single node's write and writes its reply.
    #[inline]
    pub fn write(
        &mut self,
        turn: &Turn<'_>,
        client: &mut Requester<'_>,
        shard: &Arc<Shard>,
        request: Resolved<'_>,
        needs: &Needs,
    ) -> Step {
        if let Run::Across(..) = request.0.run {
            return self.write_across(turn, client, request);
        }
        let occasion = self.occasion(turn, client.session, shard);
        let written = shard.write_unless_held(request, needs, occasion, &mut client.reply());
        written.map_or(Step::Retry(Obstacle::Script), |()| Step::Done)
    }

    /// Executes a write that may be about several databases, such as MOVE.
    #[inline(never)]
    fn write_across(&mut self, turn: &Turn<'_>, client: &mut Requester<'_>, request: Resolved<'_>) -> Step {
        let Some(first) = turn.shards.get(&SINGLE) else { return Step::Done };
        let count = turn.server.context.config.startup.databases;
        let requests = first.place([(client.session.database, request)], count, false);
        let mark = client.out.len();
        if client.session.stamped {
            client.out.extend(first.stamp_of(first.history.applied(), -1));
        }
        let work = Across { watched: &[], requests: &requests, memory: Memory::default(), messages: None };
        match self.across(turn, client.session, first, work, &mut Stopwatch::default(), client.out) {
            Ok(_) => Step::Done,
            Err(Held) => {
                client.out.truncate(mark);
                client.refuse(held_by_script(turn, |_| true))
            }
        }
    }

    /// Executes a single node's transaction that is about several databases. Returns where each reply ends in `out`, or `None` if
    /// a watched key has changed.
    pub fn transaction_across(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        transaction: &Routed<'_>,
        memory: Memory,
        stopwatch: &mut Stopwatch,
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let Some(first) = turn.shards.get(&SINGLE) else { return Ok(None) };
        let databases = transaction.selections.as_deref().unwrap_or_default();
        let selected = databases.iter().copied().zip(transaction.scripted.requests.iter().copied());
        let requests = first.place(selected, turn.server.context.config.startup.databases, false);
        let watched = transaction.queued.watched.iter();
        let watched = Vec::from_iter(watched.map(|watched| (watched.database, &*watched.key, watched.stamp)));
        let work = Across { watched: &watched, requests: &requests, memory, messages: transaction.messages };
        self.across(turn, session, first, work, stopwatch, out)
    }

    fn across(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        first: &Arc<Shard>,
        work: Across<'_>,
        stopwatch: &mut Stopwatch,
        out: &mut Vec<u8>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let Across { watched, requests, memory, messages } = work;
        let occasion = self.occasion(turn, session, first);
        let patience = &patience(&turn.server.context.clock, AT_MOST);
        let direct = Client::borrowed(turn.server, session);
        let caller = messages.map_or(&direct as _, Postponed::as_caller);
        let setting =
            Setting { caller, patience, now: occasion.now, seed: occasion.seed, memory, database: None };
        first.across(
            watched,
            requests,
            (Some(setting), occasion, stopwatch),
            &mut Reply::new(out, session.proto),
        )
    }

    /// Executes a single node's IMPORT.
    pub fn import(
        &mut self,
        turn: &Turn<'_>,
        client: &mut Requester<'_>,
        request: Resolved<'_>,
    ) -> Result<(), Refusal> {
        let first = turn.shards.get(&SINGLE).ok_or(Refusal::PARK)?;
        let count = importable_databases(turn);
        let occasion = self.occasion(turn, client.session, first);
        first
            .import(request, count, occasion, &mut client.reply())
            .map_err(|Held| held_by_script(turn, |_| true))
    }
}
