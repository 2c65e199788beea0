//! EXEC: from a batch of queued requests to one unit and one reply.
//!
//! The data requests are executed as one; the session's own commands among them (PING, CLIENT, …) touch no keys and
//! run right after, and all replies are put together in the order of the requests.

use std::sync::Arc;
use std::time::Instant;

use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::script::run::Memory;
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_session::sampling::pace;
use slotcast_session::state::tracking::Scope;
use slotcast_session::state::transaction::Queued;
use slotcast_session::table::entry_of;
use slotcast_session::verdict::Verdict;
use slotcast_shard::Shard;
use slotcast_shard::asker::Held;
use slotcast_shard::log::proposal::{put_permit, put_selection, put_transaction};
use slotcast_shard::log::selection::{Selection, watch_marker};
use slotcast_shard::script::job::Databases;
use slotcast_shard::stopwatch::{Stopwatch, Times};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use slotcast_wire::request::BESIDE;
use slotcast_wire::slot::slot_of;

use crate::server::asker;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::expiry::is_overdue;
use crate::server::dispatch::logs::{pin_behind, reads_logs, reads_only_versions};
use crate::server::dispatch::scripts::{Scripted, Unfinished};
use crate::server::dispatch::step::{Obstacle, Plan, Position, Refusal, Step, Task};
use crate::server::recorder::{Ended, Sharers};

/// A transaction's replies are written at once.
const WAITS: CommandError =
    CommandError::text("ERR In a cluster this command has to wait, and cannot be part of a transaction");

impl<'a> Dispatch<'a> {
    /// EXEC. If it meets an obstacle, the session gets its transaction back, and it is dispatched again like any request.
    pub(crate) fn transaction(&mut self, mut queued: Queued) -> Step {
        let renewed = self.renew_absent(&mut queued);
        self.session.tracking.caching |= self.session.tracking.scope == Scope::OptIn && opts_in(&queued);
        let data: Vec<Resolved<'_>> =
            on_keys(&queued).map(|(entry, args)| (entry.command, args.as_args())).collect();
        let plan = match renewed.and_then(|()| self.plan(&queued, &data)) {
            Ok(plan) => plan,
            Err(Step::Wait(Task::Script(answer))) => Plan::Script(answer),
            Err(step @ Step::Retry(_)) => {
                self.session.transaction.restore(queued);
                return step;
            }
            Err(step) => return step,
        };
        Step::Wait(Task::Transaction(Box::new((queued, plan, self.charge()))))
    }

    /// How a transaction executes, unless that is here and now.
    fn plan(&mut self, queued: &Queued, data: &[Resolved<'_>]) -> Result<Plan, Step> {
        let (Some(shard), slot) = self.shard_of_all(queued, data)? else {
            self.put_together(queued, (&[], Some(&[])), &Times::default());
            return Err(Step::Done);
        };
        let selections = self.selections(queued);
        let admitted = self.wait_for_script(shard, &slot.map_or(Needs::Nothing, Needs::Slot));
        let admitted =
            admitted.and_then(|()| self.admit_among(shard, data, selections.as_deref(), Position::First));
        admitted.map_err(|refusal| self.discard(refusal))?;
        let watched = Vec::from_iter(queued.watched.iter().map(|watched| (&*watched.key, watched.stamp)));
        let scripted =
            Scripted { requests: data, watched: Some(&watched), slot: slot.filter(|_| self.view.is_some()) };
        let has_scripts = data.iter().any(|(command, _)| command.runs_scripts());
        if has_scripts && watched.is_empty() && selections.is_none() {
            // Nothing can keep them from executing now, and they are to stand before their scripts' calls.
            let all = entries(queued).zip(queued.requests.iter().map(OwnedArgs::as_args)).enumerate();
            let allowed = all.filter(|(at, _)| !queued.denied.contains_key(at));
            self.recorder.show_ahead(self.session, allowed.map(|(_, request)| request));
        }
        let writes = data.iter().any(|(command, _)| command.is_write());
        let is_forwarded =
            self.is_standalone() && (has_scripts || selections.is_some() || shard.outbound.is_relayed);
        let is_query = is_forwarded && !writes && shard.outbound.sends_queries(asker(self.session));
        if is_query || self.walks_beyond(shard, data) {
            return self.performed(shard, queued, scripted, selections);
        }
        if is_forwarded || self.view.is_some() && writes {
            return match has_scripts && self.runs_scripts_once() {
                true => self.performed(shard, queued, scripted, selections),
                false => self.logged(shard, queued, scripted, selections),
            };
        }
        self.current(shard)?;
        let renewed = data.iter().try_for_each(|request| self.wait_for_renewal(shard, *request));
        renewed.map_err(|refusal| self.discard(refusal))?;
        self.probe_transaction(shard, queued, scripted, selections.as_deref())?;
        if self.view.is_some()
            && data.iter().any(|request| is_overdue(shard, *request, self.time_of(shard), self.now))
        {
            return Err(Step::Retry(Obstacle::Rejection));
        }
        self.execute_here(shard, queued, scripted, selections)
    }

    /// On a single node, or if it only reads. Its scripts may turn out to need more.
    fn execute_here(
        &mut self,
        shard: &Arc<Shard>,
        queued: &Queued,
        scripted: Scripted<'_>,
        selections: Option<Vec<u32>>,
    ) -> Result<Plan, Step> {
        let (data, watched) = (scripted.requests, scripted.watched.unwrap_or_default());
        let has_scripts = data.iter().any(|(command, _)| command.runs_scripts());
        let (mut bytes, mut stopwatch) = (Vec::new(), Stopwatch::start());
        // Taken before: what is read may be newer, never older.
        let stamp = self.session.stamped.then(|| shard.stamp_of(shard.history.applied(), -1));
        let is_pinned = queued.requests.len() > data.len()
            && reads_logs(queued)
            && !data.iter().any(|(command, _)| command.is_write());
        let pinned_log = is_pinned.then(|| self.pin_log(shard.id)).flatten();
        let ends = match selections {
            Some(databases) => {
                let memory = if has_scripts { self.memory_for(shard, scripted)? } else { Memory::default() };
                self.transaction_across(queued, (&databases, data), (memory, &mut stopwatch), &mut bytes)
            }
            None if has_scripts => match self.in_place(shard, scripted, &mut bytes) {
                Ok((ends, _)) => Ok(ends),
                Err(Unfinished::Step(step)) => return Err(step),
                Err(Unfinished::Error(error)) => return Err(self.discard(error.into())),
                Err(Unfinished::Aside(job)) => {
                    job.slot.map(|slot| self.shard_of(slot, false)).transpose()?;
                    return Ok(Plan::Perform(shard.clone(), job));
                }
            },
            None => {
                let (occasion, reply) =
                    (self.occasion(shard), &mut Reply::new(&mut bytes, self.session.proto));
                shard.transaction(watched, data, (occasion, &mut stopwatch), reply)
            }
        };
        let ends = ends.map_err(|Held| self.discard(self.held(|_| true)))?;
        let needs = data.iter().filter_map(|(command, args)| needs(command, *args).ok()).map(Needs::closed);
        if needs.into_iter().any(|needs| shard.ownership.missing(&needs).is_some()) {
            return Err(Step::PARK);
        }
        let has_read = scripted.slot.is_some() || self.is_standalone() && !data.is_empty();
        if !self.reads_are_current() || has_read && self.is_revoked(shard) {
            return Err(Step::Retry(Obstacle::Lease(shard.clone())));
        }
        self.out.extend_from_slice(&stamp.unwrap_or_default());
        self.session.pinned_log = pinned_log.filter(|_| ends.is_some());
        if let Some(pinned) = self.session.pinned_log.as_mut().filter(|_| reads_only_versions(queued)) {
            pin_behind(pinned);
        }
        self.put_together(queued, (&bytes, ends.as_deref()), &stopwatch.stop().unwrap_or_default());
        Err(Step::Done)
    }

    /// A transaction as a job for its shard's leader.
    fn performed(
        &mut self,
        shard: &Arc<Shard>,
        queued: &Queued,
        scripted: Scripted<'_>,
        selections: Option<Vec<u32>>,
    ) -> Result<Plan, Step> {
        let mut job = self.memory_for(shard, scripted).map(|memory| self.job(scripted, memory))?;
        if let Some(requests) = selections {
            job.databases = Some(Databases {
                requests,
                watched: queued.watched.iter().map(|watched| watched.database).collect(),
            });
        }
        Ok(Plan::Perform(shard.clone(), Box::new(job)))
    }

    /// A transaction as a unit of the log.
    fn logged(
        &mut self,
        shard: &Arc<Shard>,
        queued: &Queued,
        Scripted { requests, watched, .. }: Scripted<'_>,
        selections: Option<Vec<u32>>,
    ) -> Result<Plan, Step> {
        requests.iter().for_each(|(command, args)| self.lend_script(shard, command, *args));
        let permit = requests.iter().find_map(|(command, _)| self.session.permit(command));
        let (watched, mut units) = (watched.unwrap_or_default(), Vec::new());
        let requests: Vec<&[u8]> = on_keys(queued).map(|(_, args)| args.encoded()).collect();
        let longest = self.server.context.config.live().proto_max_bulk_len as usize + BESIDE;
        let keys = watched.iter().map(|(key, _)| *key);
        if requests.iter().copied().chain(keys).map(<[u8]>::len).sum::<usize>() > longest {
            return Err(self.error(&CommandError::TRANSACTION_TOO_LONG));
        }
        let Some(selections) = selections else {
            put_selection(shard.selection(), &mut units);
            put_permit(permit.as_deref().unwrap_or_default(), &mut units);
            put_transaction(watched.iter().copied(), requests.into_iter(), &mut units);
            return Ok(Plan::Propose(shard.clone(), units));
        };
        let marker =
            |database| Selection { database, count: self.server.context.config.startup.databases }.marker();
        let watched = queued
            .watched
            .iter()
            .flat_map(|watched| [marker(watched.database), watch_marker(&watched.key, watched.stamp)]);
        let (watched, markers) =
            (Vec::from_iter(watched), Vec::from_iter(selections.into_iter().map(marker)));
        let marked = markers.iter().zip(requests).flat_map(|(marker, request)| [&marker[..], request]);
        let all: Vec<&[u8]> = watched.iter().map(Vec::as_slice).chain(marked).collect();
        put_transaction(std::iter::empty(), all.into_iter(), &mut units);
        Ok(Plan::Propose(shard.clone(), units))
    }

    /// Asks again for what was queued: rights may have changed since.
    pub(super) fn admitted_now(&mut self, mut queued: Queued) -> Queued {
        let (session, context) = (&*self.session, &self.server.context);
        let denied = entries(&queued).zip(&queued.requests).enumerate().filter_map(|(at, (entry, args))| {
            session
                .admit_queued(context, entry, args.as_args())
                .err()
                .map(|denied| (at, denied.later_error()))
        });
        queued.denied = denied.collect();
        queued
    }

    /// Refuses a request, and with it the transaction that it was meant for. An EXEC ends that even so.
    #[cold]
    pub(super) fn reject(&mut self, args: Args<'_>, error: &CommandError) -> Step {
        if args.name().eq_ignore_ascii_case(b"exec") && self.session.transaction.discard() {
            return self.error(&aborted(error));
        }
        if self.session.transaction.is_open() {
            self.session.transaction.abort();
        }
        self.error(error)
    }

    /// What becomes of an EXEC whose transaction is not admitted.
    fn discard(&mut self, refusal: Refusal) -> Step {
        match refusal {
            Refusal::Passing(obstacle) => Step::Retry(obstacle),
            Refusal::Lasting(error) => self.error(&aborted(&error)),
        }
    }

    /// The one shard of all keys (none: there are no data requests), and in a cluster their slot.
    fn shard_of_all(
        &mut self,
        queued: &Queued,
        data: &[Resolved<'_>],
    ) -> Result<(Option<&'a Arc<Shard>>, Option<u16>), Step> {
        let mut shard: Option<&'a Arc<Shard>> = None;
        let mut slot = None;
        for watched in &queued.watched {
            let of_key = slot_of(&watched.key);
            shard = Some(if self.is_standalone() {
                self.holder_of(of_key)
            } else {
                self.shard_of(of_key, false)
            }?);
            self.same(&mut slot, of_key)?;
        }
        for (command, args) in data {
            let (target, needs) = self.target(command, *args, None)?;
            if let (Some(_), Needs::Slot(of_key)) = (&target, needs) {
                self.same(&mut slot, of_key)?;
                shard = target;
            }
            // A command without keys walks the shard of the others, or any.
            shard = shard.or(target).or_else(|| self.any_led());
        }
        Ok((shard, slot))
    }

    /// A shard that this node leads, or any if it leads none.
    pub(crate) fn any_led(&self) -> Option<&'a Arc<Shard>> {
        let leads = |group| self.view.as_ref().is_none_or(|view| view.serves(group));
        let led = self.shards.iter().find(|(group, _)| leads(**group)).map(|(_, shard)| shard);
        led.or_else(|| self.shards.values().next())
    }

    /// In a cluster all keys of a transaction share one slot.
    fn same(&mut self, slot: &mut Option<u16>, of_key: u16) -> Result<(), Step> {
        if self.view.is_some()
            && self.undivided().is_none()
            && slot.replace(of_key).is_some_and(|other| other != of_key)
        {
            return Err(self.cross_slot());
        }
        Ok(())
    }

    /// Writes EXEC's reply: `bytes` holds the data requests' replies, which end at `ends`; `None`: aborted.
    pub fn put_together(&mut self, queued: &Queued, (bytes, ends): (&[u8], Option<&[usize]>), times: &Times) {
        let Some(ends) = ends else {
            self.session.journaled.depend_on_all(&self.server.journal);
            return self.reply().null_array();
        };
        // Invalidations of what the transaction has read may wait already: they must not go before its reply.
        let before = self.listening().keeping_invalidations();
        self.reply().array(queued.requests.len());
        let mut replies = ends.iter().scan(0, |start, end| bytes.get(std::mem::replace(start, *end)..*end));
        let sharers = on_keys(queued).fold(Sharers::default(), |sharers, (entry, _)| sharers.and(entry));
        let (mut nth, weight) = (0, pace::pick());
        for (at, (entry, args)) in entries(queued).zip(&queued.requests).enumerate() {
            let (mark, mut took) = (self.out.len(), None);
            match entry.session_at(self.session.port) {
                _ if queued.denied.contains_key(&at) => drop(self.error(&queued.denied[&at])),
                None => {
                    self.session.pinned_log.iter_mut().for_each(|pinned| pinned.before = None);
                    self.out.extend_from_slice(replies.next().unwrap_or_default());
                    (took, nth) = (sharers.time_of(times, nth, entry), nth + 1);
                }
                Some(run) => {
                    let begun = Instant::now();
                    let mut reply = Reply::new(self.out, self.session.proto);
                    match run(self.session, &self.server.context, args.as_args(), &mut reply) {
                        Ok(Verdict::Publish { sharded }) => self.publish(sharded, args.as_args()),
                        Ok(Verdict::Replied | Verdict::Tracking | Verdict::Close) => {}
                        Ok(Verdict::Plan(run)) => run.answer(&Default::default(), &mut reply),
                        // WAITAOF. As in Redis it does not wait, and says that the disk lacks the last write.
                        Ok(Verdict::Wait(_)) if self.view.is_none() => {
                            reply.array(2);
                            (0..2).for_each(|_| reply.integer(0));
                        }
                        Ok(_) => drop(self.error(&WAITS)),
                        Err(error) => drop(self.error(&error)),
                    }
                    self.involve_others(entry, args.as_args(), mark);
                    took = Some(begun.elapsed());
                }
            }
            if self.server.journal.is_on() {
                self.note_dependency(entry, args.as_args());
            }
            let (args, reply) = (args.as_args(), &self.out[mark..]);
            self.recorder.finish(self.session, Ended { entry, args, reply, took, weight });
        }
        weight.into_iter().for_each(|weight| pace::charge(nth.saturating_sub(1), weight));
        self.session.pinned_log = None;
        // EXEC itself is still to be shown.
        self.recorder.recorded.is_shown = false;
        self.follow(&before);
    }
}

/// What EXEC answers if it cannot even begin.
fn aborted(error: &CommandError) -> CommandError {
    let why = error.0.strip_prefix("ERR ").unwrap_or(&error.0);
    CommandError(format!("EXECABORT Transaction discarded because of: {why}").into())
}

/// Whether CLIENT CACHING YES is among the requests. The data requests are executed before the session's, so it holds
/// for all of them: what is remembered needlessly is told needlessly, and no more.
fn opts_in(queued: &Queued) -> bool {
    let mut requests = entries(queued).zip(&queued.requests);
    requests.any(|(entry, args)| {
        entry.name == "client|caching" && args.as_args().at(2).eq_ignore_ascii_case(b"yes")
    })
}

/// The requests that are for a shard.
fn on_keys(queued: &Queued) -> impl Iterator<Item = (&'static Entry, &OwnedArgs)> {
    let requests = entries(queued).zip(&queued.requests).enumerate();
    let requests =
        requests.filter(|(at, (entry, _))| entry.session.is_none() && !queued.denied.contains_key(at));
    requests.map(|(_, request)| request)
}

/// The requests of a batch that are writes to all keys (FLUSHALL): the log of one shard takes the transaction, the others
/// that this node leads are to follow it.
pub fn sweeping(queued: &Queued) -> impl Iterator<Item = &[u8]> {
    let sweeps =
        on_keys(queued).filter(|(entry, _)| entry.command.is_write() && entry.command.keys.is_empty());
    sweeps.map(|(_, args)| args.encoded())
}

/// The rows of a batch's requests: they were found when the requests were queued, and rows don't change.
pub(crate) fn entries(queued: &Queued) -> impl Iterator<Item = &'static Entry> {
    queued.requests.iter().filter_map(|args| entry_of(args.as_args()).ok())
}
