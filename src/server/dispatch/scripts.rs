//! Requests that run scripts: where each runs ([`slotcast_shard::script`]). And what others meet while one runs for long.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::keys::scan::walked;
use slotcast_command::needs::needs;
use slotcast_command::script::function::put_stats;
use slotcast_command::script::run::{Memory, Progress, Setting};
use slotcast_command::script::source::is_function;
use slotcast_command::spec::{Command, Flags};
use slotcast_config::setting::EvictionPolicy;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::reservation::Reservation;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::asker::Occasion;
use slotcast_shard::script::in_place::Ran;
use slotcast_shard::script::job::{Answer, Databases, Job};
use slotcast_shard::script::running::Running;
use slotcast_shard::script::{ALLOWANCE, patience};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use tokio::sync::oneshot;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::expiry::is_overdue;
use crate::server::dispatch::step::{Obstacle, Refusal, Step, Task};
use crate::server::memory::room::Shortage;
use crate::server::script::caller::{Client, SharedClient, used_bytes};

/// For so long a single node's script may hold its connection's thread. To go on on another, it does that much again.
const ON_ITS_THREAD: Duration = Duration::from_secs(1);
/// A script that has no other thread to go to is ended after so long.
pub(super) const AT_MOST: Duration = Duration::from_secs(5);
/// Bytes by which a script may exceed `maxmemory`: like any write, it is let in while there is room, and not cut off for a little.
const LEEWAY: u64 = 16 << 20;

const NOT_YET: CommandError = CommandError::text(
    "ERR Script was ended: until all nodes are upgraded it cannot run for long, ask about the server, or access a non local key in a cluster node",
);

/// What is executed as one, and has scripts in it.
#[derive(Clone, Copy)]
pub(crate) struct Scripted<'r> {
    pub requests: &'r [Resolved<'r>],
    /// Of a transaction: keys, and the state they must have.
    pub watched: Option<&'r [(&'r [u8], KeyVersion)]>,
    /// In a cluster: that of the keys which it names.
    pub slot: Option<u16>,
}

impl<'a> Dispatch<'a> {
    /// Whether scripts run once. Until all nodes know that, those that may write go into the log themselves.
    pub(crate) fn runs_scripts_once(&self) -> bool {
        self.view.as_ref().is_none_or(|view| view.topology.version >= version::SCRIPT_EFFECTS)
    }

    /// EVAL or one of its kin; `None`: it goes into the log itself, or there is no shard at all.
    pub(super) fn script(
        &mut self,
        shard: Option<&'a Arc<Shard>>,
        request: Resolved<'_>,
        needs: &Needs,
    ) -> Option<Step> {
        let slot = if let Needs::Slot(slot) = needs { Some(*slot) } else { None };
        let scripted = Scripted { requests: &[request], watched: None, slot };
        let shard = shard.or_else(|| self.any_led())?;
        if self.is_standalone() {
            return Some(
                self.memory_for(shard, scripted).err().unwrap_or_else(|| Step::Propose(shard.clone())),
            );
        }
        if self.view.is_some() && request.0.is_write() && (slot.is_some() || self.runs_scripts_once()) {
            return self.runs_scripts_once().then(|| match self.memory_for(shard, scripted) {
                Err(step) => step,
                Ok(_) if slot.is_some() => Step::Propose(shard.clone()),
                Ok(memory) => Step::Wait(Task::Aside(Box::new(self.job(scripted, memory)))),
            });
        }
        let mark = self.out.len();
        let mut out = std::mem::take(self.out);
        let ran = self.in_place(shard, scripted, &mut out);
        *self.out = out;
        if let (true, Ok((_, index))) = (self.session.stamped, &ran) {
            self.reply().insert(mark, &shard.stamp_for(request, *index));
        }
        Some(match ran {
            Ok(_) => Step::Done,
            Err(Unfinished::Step(step)) => step,
            Err(Unfinished::Error(error)) => self.error(&error),
            Err(Unfinished::Aside(job)) => self.run_aside(job),
        })
    }

    /// A script that only reads has been halted. Only a leader can keep writes away from it.
    fn run_aside(&mut self, job: Box<Job>) -> Step {
        job.slot.and_then(|slot| self.shard_of(slot, false).err()).unwrap_or(Step::Wait(Task::Aside(job)))
    }

    /// Runs scripts here and now, and appends their replies; as [`Ran::Through`].
    pub(super) fn in_place(
        &mut self,
        shard: &Arc<Shard>,
        scripted: Scripted<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(Option<Vec<usize>>, u64), Unfinished> {
        let memory = self.memory_for(shard, scripted).map_err(Unfinished::Step)?;
        let scripts = &self.server.scripts;
        let turn = self.view.is_none().then(|| scripts.in_place.lock());
        if turn.is_some() && scripts.are_any() {
            let busy = scripts.busy(self.overdue_since(), |_| true);
            return Err(busy.map_or(Unfinished::Step(Step::Retry(Obstacle::Script)), Unfinished::Error));
        }
        let (occasion, mark) = (self.occasion(shard), out.len());
        let shows_overdue_key = |request: &Resolved<'_>| is_overdue(shard, *request, occasion.now, self.now);
        if self.view.is_some() && scripted.requests.iter().any(shows_overdue_key) {
            return Err(Unfinished::Step(Step::Retry(Obstacle::Rejection)));
        }
        let time = match self.view {
            None => ON_ITS_THREAD.min(self.server.context.config.live().busy_reply_threshold).max(ALLOWANCE),
            Some(_) if self.runs_scripts_once() => ALLOWANCE,
            Some(_) => AT_MOST,
        };
        let (caller, patience) =
            (&Client::borrowed(self.server, self.session), &patience(&self.server.context.clock, time));
        let database = self.view.is_none().then_some(self.session.database);
        let setting = Setting { caller, patience, now: occasion.now, seed: occasion.seed, memory, database };
        let work = (scripted.watched.unwrap_or_default(), scripted.requests);
        let unfinished =
            match shard.run_in_place(work, (setting, occasion), &mut Reply::new(out, self.session.proto)) {
                // Asked behind it, as for a read.
                Ran::Through(ends, index, tally) => match scripted.slot {
                    Some(slot) if !shard.ownership.serves(slot) => Unfinished::Step(Step::PARK),
                    slot if (slot.is_some() || self.is_standalone()) && self.is_revoked(shard) => {
                        Unfinished::Step(Step::Retry(Obstacle::Lease(shard.clone())))
                    }
                    _ => {
                        tally.report(caller);
                        return Ok((ends, index));
                    }
                },
                Ran::Held => Unfinished::Step(Step::Retry(Obstacle::Script)),
                Ran::Halted if self.runs_scripts_once() => {
                    Unfinished::Aside(Box::new(self.job(scripted, memory)))
                }
                Ran::Halted => Unfinished::Error(NOT_YET),
                Ran::Interrupted(progress, reservation) => {
                    let (job, begun) = (self.job(scripted, memory), (*progress, out.split_off(mark)));
                    Unfinished::Step(Step::Wait(Task::Script(self.go_on(
                        self.shards.get(&shard.id).unwrap_or(shard).clone(),
                        job,
                        begun,
                        (occasion, reservation),
                    ))))
                }
            };
        out.truncate(mark);
        Err(unfinished)
    }

    /// Lets a single node's script go on on a thread of its own, whatever becomes of its connection.
    fn go_on(
        &self,
        first: Arc<Shard>,
        job: Job,
        (progress, mut bytes): (Progress, Vec<u8>),
        (occasion, reservation): (Occasion<'static>, Reservation),
    ) -> oneshot::Receiver<Answer> {
        let running = Running::new(self.now, job.requests[progress.ends.len()].clone());
        running.keep(reservation);
        running.commits(progress.has_written);
        let (running, (tell, answer)) = (self.server.scripts.enter(running), oneshot::channel());
        let (proto, database) = (self.session.proto, Some(self.session.database));
        self.server.workers.start(move || {
            let (caller, patience, Occasion { now, seed, .. }) =
                (&*job.caller, &running.patience(), occasion);
            let setting = Setting { caller, patience, now, seed, memory: job.memory, database };
            let (ends, index) = first.go_on(
                (&job.resolved(), progress),
                (setting, occasion),
                &running,
                &mut Reply::new(&mut bytes, proto),
            );
            drop(running);
            let mut stamp = Vec::new();
            first.database(database.unwrap_or(0)).put_stamp(&job, (occasion.asker, index), &mut stamp);
            bytes.splice(..0, stamp);
            let _ = tell.send(Answer { bytes, ends: Some(ends), ..Answer::default() });
        });
        answer
    }

    /// The same for later, or for another thread.
    pub(crate) fn job(&mut self, Scripted { requests, watched, slot }: Scripted<'_>, memory: Memory) -> Job {
        let selected = |count| vec![self.session.database; count];
        let databases = self.undivided().map(|_| Databases {
            requests: selected(requests.len()),
            watched: selected(watched.map_or(0, <[_]>::len)),
        });
        Job {
            requests: requests.iter().map(|(command, args)| (*command, (*args).into())).collect(),
            watched: watched
                .map(|watched| watched.iter().map(|(key, version)| ((*key).into(), *version)).collect()),
            slot: slot.filter(|_| databases.is_none()),
            databases,
            caller: self.caller().clone(),
            memory,
            for_sender: None,
        }
    }

    /// Whose the scripts of this turn are that run later.
    pub(super) fn caller(&mut self) -> &SharedClient {
        self.caller.get_or_insert_with(|| Client::shared(self.server, self.session))
    }

    /// Of a script that was routed to a shard, and let in there.
    pub fn job_of(&mut self, args: Args<'_>, shard: GroupId) -> Option<Job> {
        let command = entry_of(args).ok()?.command;
        let slot = match needs(command, args).map(Needs::closed) {
            Ok(Needs::Slot(slot)) => Some(slot),
            _ => self.is_standalone().then_some(None)?,
        };
        let scripted = Scripted { requests: &[(command, args)], watched: None, slot };
        // If it would have to wait by now, it is as if it had come a moment earlier.
        let memory = self.shards.get(&shard).and_then(|shard| self.memory_for(shard, scripted).ok());
        Some(self.job(scripted, memory.unwrap_or(Memory { is_full: false, most: Some(LEEWAY), up_to: None })))
    }

    /// How much room they have. While keys are being evicted, those that may write wait like any write.
    pub(crate) fn memory_for(&self, shard: &Shard, scripted: Scripted<'_>) -> Result<Memory, Step> {
        let is_limited = self.limits_memory || self.server.limited_disk().is_some();
        if !is_limited || !scripted.requests.iter().any(|(command, _)| command.is_write()) {
            return Ok(Memory::default());
        }
        let room = match self.room(shard) {
            Err(Shortage::Passing) => return Err(Step::Retry(Obstacle::Room)),
            room => room.ok(),
        };
        let room = match self.admit_to_disk(shard, scripted.requests) {
            Ok(()) if !self.limits_memory => return Ok(Memory::default()),
            Ok(()) => room,
            Err(Refusal::Passing(obstacle)) => return Err(Step::Retry(obstacle)),
            Err(Refusal::Lasting(_)) => None,
        };
        let evictable = if self.maxmemory_policy == EvictionPolicy::NoEviction { 0 } else { self.maxmemory };
        Ok(Memory {
            is_full: room.is_none(),
            most: Some(room.unwrap_or(0).max(evictable).saturating_add(LEEWAY)),
            up_to: room
                .filter(|_| self.view.is_some())
                .map(|room| used_bytes(self.server).saturating_add_unsigned(room)),
        })
    }

    /// What a request meets whose keys a script has reserved: it waits, until that has run for `busy-reply-threshold`.
    #[cold]
    pub(crate) fn wait_for_script(&self, shard: &Shard, needs: &Needs) -> Result<(), Refusal> {
        let slots = match needs {
            _ if !shard.keyspace.reserved.is_any() => return Ok(()),
            // It has the whole database.
            _ if self.view.is_none() => return Err(self.held(|_| true)),
            Needs::Slot(slot) => std::slice::from_ref(slot),
            Needs::Slots(slots) => slots,
            _ => &[],
        };
        let reserved = slots.iter().find(|slot| shard.keyspace.reserved.has(**slot));
        reserved.map_or(Ok(()), |slot| Err(self.held(|running| running.has(&shard.keyspace, *slot))))
    }

    /// What a follower's read meets that would find a key expired which a script on the leader may still renew.
    #[inline]
    pub(crate) fn wait_for_renewal(&self, shard: &Shard, request: Resolved<'_>) -> Result<(), Refusal> {
        match self.confirmed.spared(shard.id) {
            Some(spared) if spared.concerns(shard, request, self.time_of(shard)) => {
                Err(spared.busy.clone().map_or(Refusal::Passing(Obstacle::Script), Refusal::Lasting))
            }
            _ => Ok(()),
        }
    }

    /// Whether a transaction for one shard walks the keys of all that this node leads, which are others. Then it runs as a script does.
    pub(super) fn walks_beyond(&self, shard: &Shard, requests: &[Resolved<'_>]) -> bool {
        let Some(view) = self.view.as_ref().filter(|_| !self.is_standalone() && !self.session.port.replica)
        else {
            return false;
        };
        let walks = |(command, args): &Resolved<'_>| {
            command.keys.is_empty()
                && !command.is_write()
                && walked(command, *args, view.topology.version).is_some()
        };
        requests.iter().any(walks)
            && self.runs_scripts_once()
            && view.serves(shard.id)
            && self.shards.keys().any(|other| *other != shard.id && view.serves(*other))
    }

    /// One of the scripts that fit has a request's keys. It is told so if that has run for too long to be waited for.
    pub(super) fn held(&self, fits: impl Fn(&Running) -> bool) -> Refusal {
        let busy = self.server.scripts.busy(self.overdue_since(), fits);
        busy.map_or(Refusal::Passing(Obstacle::Script), Refusal::Lasting)
    }

    /// What a single node says to a command that is not about keys, while a script is overdue.
    #[inline]
    pub(super) fn check_busy(&self, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
        if self.view.is_some() || !self.server.scripts.are_any() {
            return Ok(());
        }
        let saves = entry.name == "shutdown" && !args.iter().any(|word| word.eq_ignore_ascii_case(b"nosave"));
        let passes = entry.command.flags.has(Flags::ALLOW_BUSY) && !saves;
        self.server.scripts.busy(self.overdue_since(), |_| !passes).map_or(Ok(()), Err)
    }

    /// Scripts that began before this have run for too long to be waited for.
    fn overdue_since(&self) -> u64 {
        self.now.saturating_sub(self.server.context.config.live().busy_reply_threshold.as_millis() as u64)
    }

    /// SCRIPT KILL, FUNCTION KILL and FUNCTION STATS, while scripts run.
    #[cold]
    pub(super) fn about_scripts(&mut self, command: &Command, args: Args<'_>) -> Step {
        let scripts = &self.server.scripts;
        if command.name == "kill" {
            match scripts.kill(args.name().eq_ignore_ascii_case(b"function")) {
                Ok(()) => self.reply().ok(),
                Err(error) => return self.error(&error),
            }
            return Step::Done;
        }
        let running = scripts.find(|running| is_function(running.request.0));
        let age = |running: &Running| Duration::from_millis(self.now.saturating_sub(running.since));
        let running = running.as_ref().map(|running| (running.request.1.as_args(), age(running)));
        let libraries = self.any_led().map(|shard| shard.keyspace.libraries.clone()).unwrap_or_default();
        put_stats(&libraries, running, &mut self.reply());
        Step::Done
    }
}

/// Why scripts have not come to their end here and now. Nothing of their replies is written.
pub(super) enum Unfinished {
    /// This comes first.
    Step(Step),
    /// This is their reply.
    Error(CommandError),
    /// They have to begin again as this.
    Aside(Box<Job>),
}
