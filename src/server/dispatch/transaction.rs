//! A transaction's way through the phases: each request when it is queued, and all of them together at EXEC.
//!
//! The data requests are executed as one; the session's own commands among them (PING, CLIENT, …) touch no keys and
//! run right after, and all replies are put together in the order of the requests.

use std::time::{Duration, Instant};

use slotcast_command::error::CommandError;
use slotcast_command::execute::answer_nowhere;
use slotcast_command::needs::needs;
use slotcast_command::script::run::Memory;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::commands::connection::selected;
use slotcast_session::entry::Entry;
use slotcast_session::sampling::pace;
use slotcast_session::state::tracking::Scope;
use slotcast_session::state::transaction::Queued;
use slotcast_session::verdict::Verdict;
use slotcast_shard::asker::Held;
use slotcast_shard::script::job::Databases;
use slotcast_shard::stopwatch::{Stopwatch, Times};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;

use crate::server::asker;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::admission::journal::note_dependency;
use crate::server::dispatch::execution::expiry::is_overdue;
use crate::server::dispatch::execution::watch::renew_absent;
use crate::server::dispatch::logs::{pin_behind, pin_log, reads_logs, reads_only_versions};
use crate::server::dispatch::other_nodes::involve_others;
use crate::server::dispatch::piece::with_first_request;
use crate::server::dispatch::queued::{
    Routed, entries, has_doubtful_flush, on_keys, opts_in, queued_messages, selected_databases, walks_beyond,
};
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::redirects::route_channels;
use crate::server::dispatch::routing::stale_maps::FLUSH_AFTER_HANDOVER;
use crate::server::dispatch::routing::stale_maps::is_too_early_for;
use crate::server::dispatch::run::Block;
use crate::server::dispatch::scripts::busy::{held_by_script, wait_for_renewal, wait_for_script};
use crate::server::dispatch::scripts::in_place::{InPlace, Unfinished};
use crate::server::dispatch::scripts::{Scripted, holding};
use crate::server::dispatch::spanning::{plan_spanning, spanned_slot, spans_slots, wait_for_holds};
use crate::server::dispatch::step::{Obstacle, Plan, Planned, Position, Refusal, Step, Task};
use crate::server::dispatch::subscribing::{Listening, answer_message, publish};
use crate::server::dispatch::turn::Turn;
use crate::server::recorder::{Ended, Sharers};
use crate::server::script::caller::{Client, Postponed};

/// A transaction's replies are written at once.
const WAITS: CommandError =
    CommandError::text("ERR In a cluster this command has to wait, and cannot be part of a transaction");

impl Dispatch<'_> {
    /// Queues a request between MULTI and EXEC, after the checks that can be made now.
    pub(super) fn queue(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        let Self { turn, client, router, admission, .. } = self;
        let command = entry.command;
        if command.flags.has(Flags::NO_MULTI) {
            return client.reject(args, &CommandError::text("ERR Command not allowed inside a transaction"));
        }
        let database = client.session.transaction.selected.unwrap_or(client.session.database);
        let routed = route_channels(turn, client.session, command, args).and_then(|()| match entry.session {
            Some(_) => Ok(None),
            None => match spanned_slot(turn, client.session, database, command, args) {
                Some(slot) => router.shard_for_write(turn, client.session, 0, slot).map(Some),
                None => Ok(router.target_in(turn, client.session, database, (command, args), None)?.0),
            },
        });
        let admitted = match routed {
            Ok(Some(shard)) => {
                admission.admit(turn, client.session, shard, &[(command, args)], None, Position::First)
            }
            Ok(None) => Ok(()),
            Err(Refusal::Passing(obstacle)) => return Step::Retry(obstacle),
            Err(Refusal::Lasting(error)) => return client.reject(args, &error),
        };
        match admitted {
            Err(Refusal::Lasting(error)) => return client.reject(args, &error),
            Err(Refusal::Passing(obstacle @ (Obstacle::Lock(_) | Obstacle::Lease(_)))) => {
                return Step::Retry(obstacle);
            }
            // EXEC waits for any other obstacle.
            _ => {}
        }
        let limit = turn.server.context.config.live().client_query_buffer_limit;
        match client.session.transaction.queue(args, limit) {
            Ok(()) => client.reply().simple("QUEUED"),
            Err(error) => return client.error(&error),
        }
        if entry.name == "select"
            && let Ok(database) = selected(client.session.port, &turn.server.context, args)
        {
            client.session.transaction.selected = Some(database);
        }
        Step::Done
    }

    /// EXEC. If it meets an obstacle, the session gets its transaction back, and it is dispatched again like any request.
    pub fn transaction(&mut self, mut queued: Queued) -> Step {
        let session = &mut *self.client.session;
        let renewed =
            renew_absent(&self.turn, session, &mut self.router, self.admission.locks(), &mut queued);
        session.tracking.caching |= session.tracking.scope == Scope::OptIn && opts_in(&queued);
        let data: Vec<Resolved<'_>> =
            on_keys(&queued).map(|(entry, args)| (entry.command, args.as_args())).collect();
        let messages = self.hold_messages(&queued, &data);
        let plan = match renewed.and_then(|()| self.plan(&queued, &data, messages.as_ref())) {
            Ok(plan) => plan,
            Err(Step::Wait(Task::Script(answer))) => Plan::Script(answer),
            Err(step @ Step::Retry(_)) => {
                self.client.session.transaction.restore(queued);
                return step;
            }
            Err(step) => return step,
        };
        let charge = self.admission.take_charge(&self.turn);
        Step::Wait(Task::Transaction(Box::new(Planned { queued, plan, messages, charge })))
    }

    /// Copies a transaction's messages, if they may outlast its connection's wait or have those of scripts between them.
    fn hold_messages(&self, queued: &Queued, data: &[Resolved<'_>]) -> Option<Postponed> {
        let needs_hold = |(command, _): &Resolved<'_>| self.turn.view.is_some() || command.runs_scripts();
        if queued.requests.len() == data.len() || !data.iter().any(needs_hold) {
            return None;
        }
        let messages = Some(queued_messages(queued)).filter(|messages| !messages.is_empty())?;
        Some(Postponed::new(&Client::shared(self.turn.server, self.client.session), messages))
    }

    /// Answers a transaction that has no data commands, or whose node has no replica and so counts as an empty master.
    fn execute_without_shards(
        &mut self,
        queued: &Queued,
        data: &[Resolved<'_>],
        messages: Option<&Postponed>,
    ) -> Step {
        if data.iter().any(|(command, _)| is_too_early_for(&self.turn, command)) {
            return Step::Retry(Obstacle::Rejection);
        }
        let mut replies = Vec::new();
        let mut ends = Vec::new();
        for (command, args) in data {
            answer_nowhere(command, *args, &mut Reply::new(&mut replies, self.client.session.proto));
            ends.push(replies.len());
        }
        self.put_together(queued, messages, &replies, Some(&ends), &Times::default());
        Step::Done
    }

    /// Routes and admits a transaction, and decides where it executes. `Err(Step::Done)` means that it is answered already.
    fn plan(
        &mut self,
        queued: &Queued,
        data: &[Resolved<'_>],
        messages: Option<&Postponed>,
    ) -> Result<Plan, Step> {
        let Self { turn, client, router, admission, recorder, .. } = self;
        let routed = router.shard_of_all(turn, client.session, queued, data);
        if routed.is_err() && spans_slots(turn, client.session, queued, data) {
            let planned = plan_spanning(turn, client.session, (router, admission), data, &queued.watched);
            return planned.map(Plan::Spanning).map_err(|refusal| client.refuse_exec(refusal));
        }
        let (Some(shard), slot) = routed.map_err(|refusal| client.refuse(refusal))? else {
            return Err(self.execute_without_shards(queued, data, messages));
        };
        let selections = selected_databases(turn, client.session, queued, shard);
        let admitted = wait_for_script(turn, shard, &slot.map_or(Needs::Nothing, Needs::Slot));
        let admitted = admitted.and_then(|()| {
            admission.admit(turn, client.session, shard, data, selections.as_deref(), Position::First)
        });
        admitted.map_err(|refusal| client.refuse_exec(refusal))?;
        let watched = Vec::from_iter(queued.watched.iter().map(|watched| (&*watched.key, watched.stamp)));
        let slot = slot.filter(|_| turn.view.is_some());
        let scripted =
            Scripted { requests: data, watched: Some(&watched), slot, database: shard.keyspace.number };
        let has_scripts = data.iter().any(|(command, _)| command.runs_scripts());
        if has_scripts && watched.is_empty() && selections.is_none() {
            // The requests are sure to execute now, and MONITOR is to show them before their scripts' calls.
            let all = entries(queued).zip(queued.requests.iter().map(OwnedArgs::as_args)).enumerate();
            let allowed = all.filter(|(at, _)| !queued.denied.contains_key(at));
            recorder.show_ahead(client.session, allowed.map(|(_, request)| request));
        }
        let writes = data.iter().any(|(command, _)| command.is_write());
        let is_forwarded =
            turn.is_standalone() && (has_scripts || selections.is_some() || shard.outbound.is_relayed);
        let is_query = is_forwarded && !writes && shard.outbound.sends_queries(asker(client.session));
        let routed = Routed { shard, queued, scripted, selections, messages };
        if is_query || walks_beyond(turn, client.session, shard, data) {
            return self.plan_job(routed);
        }
        if is_forwarded || turn.view.is_some() && writes {
            return match has_scripts && turn.runs_scripts_once() {
                true => self.plan_job(routed),
                false => self.plan_proposal(routed),
            };
        }
        router.require_current(turn, client.session, shard).map_err(|refusal| client.refuse(refusal))?;
        let renewed = data.iter().try_for_each(|request| wait_for_renewal(turn, shard, *request));
        renewed.map_err(|refusal| client.refuse_exec(refusal))?;
        let selections = routed.selections.as_deref();
        admission.locks().probe_transaction(turn, shard, queued, data, &watched, selections)?;
        if turn.view.is_some()
            && data.iter().any(|request| is_overdue(shard, *request, turn.time_of(shard), turn.now))
        {
            return Err(Step::Retry(Obstacle::Rejection));
        }
        self.execute_here(routed)
    }

    /// Makes a transaction a job for its shard's leader.
    fn plan_job(&mut self, routed: Routed<'_>) -> Result<Plan, Step> {
        let Self { turn, client, admission, scripts, .. } = self;
        let Routed { shard, queued, scripted, selections, messages } = routed;
        let memory =
            admission.script_memory(turn, client.session, shard, scripted.requests).map_err(Step::Retry)?;
        let mut job = holding(messages, scripts.job(turn, client.session, scripted, memory));
        if let Some(requests) = selections {
            job.databases = Some(Databases {
                requests,
                watched: queued.watched.iter().map(|watched| watched.database).collect(),
            });
        }
        Ok(Plan::Perform(shard.clone(), Box::new(job)))
    }

    /// Makes a transaction a proposal for its shard's log.
    fn plan_proposal(&mut self, routed: Routed<'_>) -> Result<Plan, Step> {
        let shard = routed.shard;
        if has_doubtful_flush(&self.turn, shard, routed.scripted.requests) {
            return Err(self.client.refuse_exec(FLUSH_AFTER_HANDOVER.into()));
        }
        for &(command, args) in routed.scripted.requests {
            self.scripts.lend_text(&self.turn, shard, command, args);
        }
        match routed.into_units(&self.turn, self.client.session) {
            Ok(units) => Ok(Plan::Propose(shard.clone(), units)),
            Err(error) => Err(self.client.error(&error)),
        }
    }

    /// Executes a single node's transaction, or one that only reads. Returns a plan if its scripts turn out to need the leader.
    fn execute_here(&mut self, routed: Routed<'_>) -> Result<Plan, Step> {
        let Self { turn, client, router, admission, scripts, executor, .. } = self;
        let Routed { shard, queued, scripted, messages, .. } = routed;
        let data = scripted.requests;
        let watched = scripted.watched.unwrap_or_default();
        let has_scripts = data.iter().any(|(command, _)| command.runs_scripts());
        wait_for_holds(shard, scripted).map_err(Step::Retry)?;
        let mut bytes = Vec::new();
        let mut stopwatch = Stopwatch::start();
        // The stamp is taken first: what is read may be newer, never older.
        let stamp = client.session.stamped.then(|| shard.stamp_of(shard.history.applied(), -1));
        let is_pinned = queued.requests.len() > data.len()
            && reads_logs(queued)
            && !data.iter().any(|(command, _)| command.is_write());
        let pinned_log = is_pinned.then(|| pin_log(turn, shard.id)).flatten();
        let memory = match has_scripts {
            true => admission.script_memory(turn, client.session, shard, data).map_err(Step::Retry)?,
            false => Memory::default(),
        };
        let ends = if routed.selections.is_some() {
            executor.transaction_across(turn, client.session, &routed, memory, &mut stopwatch, &mut bytes)
        } else if has_scripts {
            let in_place = InPlace { shard, scripted, memory, messages };
            match in_place.run(turn, client.session, router.leases(), executor, scripts, &mut bytes) {
                Ok((ends, _)) => Ok(ends),
                Err(Unfinished::Step(step)) => return Err(step),
                Err(Unfinished::Error(error)) => return Err(client.refuse_exec(error.into())),
                Err(Unfinished::Aside(job)) => {
                    self.require_leader(&job)?;
                    return Ok(Plan::Perform(shard.clone(), job));
                }
            }
        } else {
            let occasion = executor.occasion(turn, client.session, shard);
            let reply = &mut Reply::new(&mut bytes, client.session.proto);
            shard.transaction(watched, data, (occasion, &mut stopwatch), reply)
        };
        let ends = ends.map_err(|Held| client.refuse_exec(held_by_script(turn, |_| true)))?;
        let needs = data.iter().filter_map(|(command, args)| needs(command, *args).ok()).map(Needs::closed);
        if needs.into_iter().any(|needs| shard.ownership.missing(&needs).is_some()) {
            return Err(Step::PARK);
        }
        let has_read = scripted.slot.is_some() || turn.is_standalone() && !data.is_empty();
        if !router.leases().are_valid() || has_read && router.leases().is_revoked(turn, shard) {
            return Err(Step::Retry(Obstacle::Lease(shard.clone())));
        }
        client.out.extend_from_slice(&stamp.unwrap_or_default());
        client.session.pinned_log = pinned_log.filter(|_| ends.is_some());
        if let Some(pinned) = client.session.pinned_log.as_mut().filter(|_| reads_only_versions(queued)) {
            pin_behind(pinned);
        }
        self.put_together(queued, messages, &bytes, ends.as_deref(), &stopwatch.stop().unwrap_or_default());
        Err(Step::Done)
    }

    /// Answers a transaction that was a member of a run, and whose requests are in `input`. Returns where EXEC's reply begins.
    pub(super) fn conclude_transaction(
        &mut self,
        block: &Block,
        messages: Option<&Postponed>,
        replies: &[u8],
        input: &[u8],
    ) -> usize {
        let Self { client, recorder, .. } = self;
        if let Some(entry) = block.multi {
            let took = Some(Duration::ZERO);
            match recorder.looks_at_all {
                true => with_first_request(input, |args| {
                    recorder.finish(client.session, Ended { entry, args, reply: &[], took, weight: None });
                }),
                false => recorder.count(entry, took),
            }
            for nth in 0..=block.queued.requests.len() {
                let mark = client.out.len();
                client.reply().simple(if nth == 0 { "OK" } else { "QUEUED" });
                client.session.finish_request("", client.out, mark);
            }
        }
        let mark = client.out.len();
        match &block.executed {
            Some((ends, times)) => {
                client.out.extend_from_slice(&block.stamp);
                self.put_together(&block.queued, messages, replies, Some(ends), times);
            }
            None => client.out.extend_from_slice(replies),
        }
        mark
    }

    /// Writes EXEC's reply. `bytes` holds the data requests' replies, which end at `ends`; that is `None` if a watched key had changed.
    pub fn put_together(
        &mut self,
        queued: &Queued,
        messages: Option<&Postponed>,
        bytes: &[u8],
        ends: Option<&[usize]>,
        times: &Times,
    ) {
        let Self { turn, client, recorder, .. } = self;
        let Some(ends) = ends else {
            client.session.journaled.depend_on_all(&turn.server.journal);
            return client.reply().null_array();
        };
        // Invalidations of what the transaction has read may wait already: they must not go before its reply.
        let before = Listening::of(client).keeping_invalidations();
        client.reply().array(queued.requests.len());
        let mut replies = ends.iter().scan(0, |start, end| bytes.get(std::mem::replace(start, *end)..*end));
        let sharers = on_keys(queued).fold(Sharers::default(), |sharers, (entry, _)| sharers.and(entry));
        let held = messages.map(Postponed::take_over).unwrap_or_default();
        let mut of_scripts = held.of_scripts.into_iter().peekable();
        let mut published = held.published.into_iter();
        let mut nth = 0;
        let weight = pace::pick();
        for (at, (entry, args)) in entries(queued).zip(&queued.requests).enumerate() {
            let mark = client.out.len();
            let mut took = None;
            match entry.session_at(client.session.port) {
                _ if queued.denied.contains_key(&at) => drop(client.error(&queued.denied[&at])),
                None => {
                    if let Some(pinned) = &mut client.session.pinned_log {
                        pinned.before = None;
                    }
                    client.out.extend_from_slice(replies.next().unwrap_or_default());
                    took = sharers.time_of(times, nth, entry);
                    while let Some((_, message)) = of_scripts.next_if(|(script, _)| *script <= nth) {
                        Client::borrowed(turn.server, client.session).publish_now(message.as_args());
                    }
                    nth += 1;
                }
                Some(run) => {
                    let begun = Instant::now();
                    let mut reply = Reply::new(client.out, client.session.proto);
                    let verdict = run(client.session, &turn.server.context, args.as_args(), &mut reply);
                    match matches!(verdict, Ok(Verdict::Publish { .. })).then(|| published.next()).flatten() {
                        Some(published) => answer_message(client, published),
                        None => carry_out_at_once(turn, client, verdict, args.as_args()),
                    }
                    involve_others(turn, client, entry, args.as_args(), mark);
                    took = Some(begun.elapsed());
                }
            }
            if turn.server.journal.is_on() {
                note_dependency(turn, client.session, entry, args.as_args());
            }
            let args = args.as_args();
            let reply = &client.out[mark..];
            recorder.finish(client.session, Ended { entry, args, reply, took, weight });
        }
        if let Some(weight) = weight {
            pace::charge(nth.saturating_sub(1), weight);
        }
        client.session.pinned_log = None;
        // EXEC itself is still to be shown.
        recorder.recorded.is_shown = false;
        before.follow(turn, client);
    }
}

/// Does what a transaction's session command has left to the server. Nothing can be waited for there.
fn carry_out_at_once(
    turn: &Turn<'_>,
    client: &mut Requester<'_>,
    verdict: Result<Verdict, CommandError>,
    args: Args<'_>,
) {
    match verdict {
        Ok(Verdict::Publish { sharded }) => publish(turn, client, sharded, args),
        Ok(Verdict::Replied | Verdict::Tracking | Verdict::Close) => {}
        Ok(Verdict::Plan(run)) => run.answer(&Default::default(), &mut client.reply()),
        // WAITAOF. As in Redis it does not wait, and says that the disk lacks the last write.
        Ok(Verdict::Wait(_)) if turn.view.is_none() => {
            let mut reply = client.reply();
            reply.array(2);
            reply.integer(0);
            reply.integer(0);
        }
        Ok(_) => drop(client.error(&WAITS)),
        Err(error) => drop(client.error(&error)),
    }
}
