//! Seeing a script through that runs [aside](slotcast_shard::script::aside): its turn, its slots, its attempts and its entries.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::script::run::{Memory, killed};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{spawn, spawn_joined};
use slotcast_keyspace::Keyspace;
use slotcast_lua::sources::Sha;
use slotcast_session::users::login::Login;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, PieceReply};
use slotcast_shard::forwarding::outbound::LATE_PATIENCE;
use slotcast_shard::forwarding::outcome::Told;
use slotcast_shard::forwarding::tag::Tag;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{Piece, PieceStep, outcome_timeout};
use slotcast_shard::log::proposal::{put_answer, put_tag};
use slotcast_shard::script::aside::{Aside, Attempt, Proposed, Wanted};
use slotcast_shard::script::claim::Claim;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_shard::script::running::Running;
use slotcast_wire::reply::{Proto, Reply};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::{Instant, timeout};

use crate::server::Server;
use crate::server::dispatch::remote::on_behalf;
use crate::server::script::long::Entered;
use crate::server::script::texts::fetch;
use crate::server::wait::pending::{Replies, UNCERTAIN};

/// Times that a script begins, because others have changed or reserved what it needs; then its client is told to try again.
const MAX_ATTEMPTS: usize = 32;
/// After so many it takes all slots before it begins: those that it needs are others each time.
const ALL_SLOTS_AFTER: usize = 6;
/// For so long it first keeps its slots while it waits for a further one.
const HOLDING: Duration = Duration::from_millis(20);
/// For so long it waits for room that other scripts have taken, and that evictions or their end may give back.
const ROOM_PATIENCE: Duration = Duration::from_secs(10);
/// For so long it keeps its slots while a transaction across shards holds one.
const HOLD_PATIENCE: Duration = Duration::from_millis(250);
/// Between two looks whether this node still leads what a script runs on.
const LOOK: Duration = Duration::from_millis(100);

const OVERTAKEN: CommandError = CommandError::text(
    "TRYAGAIN Others have changed the script's keys again and again. None of its writes counts",
);

const CROWDED: CommandError = CommandError::text(
    "TRYAGAIN Other scripts have taken the room that 'maxmemory' leaves. None of its writes counts",
);

/// What has become of a script's entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Committed {
    All,
    None,
    /// Some of them, or nobody knows.
    Perhaps,
}

/// The answers to a script's entries.
#[derive(Default)]
struct Entries {
    /// Of those that have been applied.
    indexes: BTreeMap<GroupId, u64>,
    /// What will tell of those with effects that were not answered in time.
    late: Vec<oneshot::Receiver<PieceReply>>,
}

/// The index of a script's entry, if it counts.
fn index_of(answer: &PieceReply) -> Option<u64> {
    match answer {
        PieceReply::Applied { index, refused, .. } if refused.is_empty() => Some(*index),
        _ => None,
    }
}

/// Sends the messages of a script whose client was told that nobody knows, if its `late` entries count after all.
async fn publish_if_committed(job: Job, answer: Answer, late: Vec<oneshot::Receiver<PieceReply>>) {
    if let Ok(Ok(answers)) = timeout(LATE_PATIENCE, try_join_all(late)).await
        && answers.iter().all(|answer| index_of(answer).is_some())
    {
        job.answer(answer, &mut Vec::new());
    }
}

/// Who runs a script, and for whom.
#[derive(Clone)]
pub struct Attendant {
    pub server: Arc<Server>,
    pub asker: Asker,
    pub proto: Proto,
    /// See [`Aside::leads`].
    pub leads: bool,
    /// Its tag and the one shard that it may come to, if it was forwarded. Then its replies go into the log, unless it is a query.
    pub forwarded: Option<(Tag, Arc<Shard>)>,
}

/// A forwarded batch that is answered with an error in place of its first step; without one: that is to be routed again.
pub fn failed(tag: Tag, error: Option<&CommandError>) -> (Vec<PieceStep>, Vec<u8>) {
    let (tag, mut units) = (Tag { units: error.is_some().into(), ..tag }, Vec::new());
    put_tag(&tag, &mut units);
    error.iter().for_each(|error| put_answer(false, &Told::of(&bytes_of(error)), Duration::ZERO, &mut units));
    ([PieceStep::Tagged(tag)].into_iter().chain(error.map(|_| PieceStep::Logged)).collect(), units)
}

/// What a job needs of the slots that may leave its shard.
#[derive(Clone, Copy)]
pub struct Movable {
    slot: Option<u16>,
    is_numbered: bool,
}

impl Movable {
    pub fn of(job: &Job) -> Self {
        Self { slot: job.slot, is_numbered: job.is_numbered() }
    }

    /// Whether the job, which has not run, may have been sent to a shard which no longer has its keys.
    pub fn has_gone(self, Shard { ownership, .. }: &Shard) -> bool {
        !self.is_numbered && ownership.is_partial() && self.slot.is_none_or(|slot| !ownership.serves(slot))
    }
}

/// Waits until no transaction holds a slot that a script has reserved. `None`: that takes long, perhaps because the transaction waits
/// for another of its slots. The script then gives them all back.
async fn outwait_holds(aside: &Aside) -> Option<()> {
    for shard in aside.led().filter(|shard| shard.holds.is_any() && !aside.job.is_numbered()) {
        let reserved = aside.running.reserving(&shard.keyspace, |own| Vec::from_iter(own.slots()));
        timeout(HOLD_PATIENCE, shard.holds.until(|holds| !reserved.iter().any(|slot| holds.has(*slot))))
            .await
            .ok()?;
    }
    Some(())
}

/// An error as a reply.
pub fn bytes_of(error: &CommandError) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Proto::Resp2).error(&error.0);
    bytes
}

/// The indexes of a script's entries, that of its own shard last.
type Written = Vec<(GroupId, u64)>;

impl Attendant {
    /// Runs a job to its end; its replies. `None`: nothing was done, and it has to be routed again.
    pub async fn attend_to(&self, job: Job) -> Option<(Replies, Written)> {
        let movable = Movable::of(&job);
        let ended = self.run(job).await;
        let Some((tag, shard)) = self.answered_by_log() else {
            return Some(ended?.unwrap_or_else(|error| ((bytes_of(&error), None), Vec::new())));
        };
        let (steps, units) = match &ended {
            Some(Err(error)) => failed(*tag, Some(error)),
            None if movable.has_gone(shard) => failed(*tag, None),
            _ => return None,
        };
        self.submit(shard, steps, units).await;
        None
    }

    fn answered_by_log(&self) -> Option<&(Tag, Arc<Shard>)> {
        self.forwarded.as_ref().filter(|(tag, _)| !tag.is_query())
    }

    /// The answer to a piece, if one comes in time.
    pub async fn submit(&self, shard: &Shard, steps: Vec<PieceStep>, units: Vec<u8>) -> Option<PieceReply> {
        let limit = outcome_timeout(units.len());
        timeout(limit, self.hand_over(shard, steps, units).await).await.ok()?.ok()
    }

    /// Gives a piece to its shard's proposer; what brings the answer.
    async fn hand_over(
        &self,
        shard: &Shard,
        steps: Vec<PieceStep>,
        units: Vec<u8>,
    ) -> oneshot::Receiver<PieceReply> {
        let (reply, answer) = ReturnAddress::here();
        let Some(proposer) = shard.proposer() else {
            reply.send(PieceReply::NotLeader);
            return answer;
        };
        let is_long = units.len() > PART_BYTES;
        let pieces = vec![(Piece { asker: self.asker, proto: self.proto, ..Piece::of(reply, steps) }, units)];
        // A long one is cut into parts, which heartbeats must not wait for.
        if is_long {
            self.server.workers.call(move || proposer.submit_all(pieces)).await;
        } else {
            proposer.submit_all(pieces);
        }
        answer
    }

    /// Submits a piece that changes nothing, and takes it for refused if its replica closes meanwhile, as that of a merged shard does.
    /// A closed replica answers no entry that was under way, and the script would keep its slots in other shards until the timeout.
    async fn submit_check(&self, shard: &Shard, steps: Vec<PieceStep>, units: Vec<u8>) -> Option<PieceReply> {
        let mut submitted = pin!(self.submit(shard, steps, units));
        loop {
            if let Ok(answer) = timeout(LOOK, &mut submitted).await {
                return answer;
            }
            if shard.proposer().is_none() {
                return Some(PieceReply::NotLeader);
            }
        }
    }

    /// Puts a forwarded script's replies into the log, with its entry; whether that is settled, or left to its sender to find out.
    async fn tell(&self, aside: Arc<Aside>, answer: Answer, entry: Option<Proposed>) -> bool {
        let Some((tag, shard)) = &self.forwarded else { return false };
        let tag = Tag { units: 1 + u32::from(entry.as_ref().is_some_and(|entry| entry.has_effects)), ..*tag };
        let (condition, drafted) = entry.map(|entry| (entry.condition, entry.units)).unzip();
        let steps = condition.map(PieceStep::Condition).into_iter().chain([PieceStep::Tagged(tag)]);
        let steps = steps.chain((0..tag.units).map(|_| PieceStep::Logged)).collect();
        let Some(units) =
            self.server.workers.call(move || aside.tagged(tag, &answer, &drafted.unwrap_or_default())).await
        else {
            return true;
        };
        self.submit(shard, steps, units).await != Some(PieceReply::NotLeader)
    }

    /// Where a job runs; `None`: this node does not lead its shard.
    fn place(&self, job: Job, texts: Vec<(Sha, Arc<[u8]>)>, running: Arc<Running>) -> Option<Aside> {
        let (&Attendant { asker, proto, leads, .. }, view) = (self, self.server.context.view()?);
        let shards = match &self.forwarded {
            Some((_, shard)) => {
                Arc::new(BTreeMap::from([(shard.id, view.serves(shard.id).then(|| shard.clone())?)]))
            }
            None => self.server.shards.load_full(),
        };
        let (is_forwarded, claim) =
            (self.forwarded.is_some(), Claim::within(self.server.scripts.claimed.clone()));
        Some(Aside { job, asker, proto, view, shards, leads, is_forwarded, texts, running, claim })
    }

    /// The texts that a forwarded job names, and that only other nodes know.
    async fn texts_of(&self, job: &Job) -> Vec<(Sha, Arc<[u8]>)> {
        let Some((_, shard)) = &self.forwarded else { return Vec::new() };
        fetch(&self.server, shard, job).await
    }

    async fn run(&self, job: Job) -> Option<Result<(Replies, Written), CommandError>> {
        let (server, texts) = (&self.server, self.texts_of(&job).await);
        let mut turn = Some(server.scripts.turns.acquire().await.ok()?);
        // A transaction that walks the keys of several shards may have no script.
        let request =
            job.requests.iter().find(|(command, _)| command.runs_scripts()).or(job.requests.first())?.clone();
        let (kill, running) =
            (killed(request.0), server.scripts.enter(Running::new(server.context.clock.now(), request)));
        let (aside, running) = (Arc::new(self.place(job, texts, running.clone())?), Arc::new(running));
        let (mut wanted, mut memory, mut crowded_since, mut nth) =
            (aside.declared(), aside.job.memory, None, 0);
        while nth < MAX_ATTEMPTS {
            if nth == ALL_SLOTS_AFTER {
                running.release();
                wanted = aside.everything();
            }
            if let Err(busy) = self.reserve(&aside, std::mem::take(&mut wanted), &mut turn).await {
                return Some(Err(busy));
            }
            self.catch_up(&aside, nth > 0).await?;
            outwait_holds(&aside).await?;
            nth += 1;
            let error = match self.attempt(&aside, memory).await? {
                Attempt::Wants(slots) => {
                    running.release();
                    wanted = slots;
                    continue;
                }
                Attempt::Late => continue,
                Attempt::Crowded => {
                    match self.room(&aside, *crowded_since.get_or_insert_with(Instant::now)).await {
                        Some(room) => {
                            (memory, wanted, nth) = (room, aside.declared(), nth - 1);
                            continue;
                        }
                        None => CROWDED,
                    }
                }
                Attempt::Unrouted => return None,
                Attempt::Failed(error) => error,
                Attempt::Done(..) if !running.proposes(true) => kill.clone(),
                Attempt::Done(answer, entries) if self.answered_by_log().is_some() => {
                    if self.tell(aside.clone(), *answer, entries.into_iter().next()).await {
                        return Some(Ok(Default::default()));
                    }
                    running.proposes(false);
                    continue;
                }
                Attempt::Done(answer, entries) => {
                    // In a task that keeps its slots: a client that is killed meanwhile must not leave half of it.
                    let finishing = self.clone().finish((aside.clone(), running.clone()), answer, entries);
                    match spawn_joined(Class::Apply, finishing).await.unwrap_or(Err(Committed::Perhaps)) {
                        Ok(answered) => return Some(Ok(answered)),
                        Err(Committed::None) => {
                            running.proposes(false);
                            continue;
                        }
                        Err(_) => CommandError::text(UNCERTAIN),
                    }
                }
            };
            return Some(Err(error));
        }
        Some(Err(OVERTAKEN))
    }

    /// Takes slots in their order, each when it is free: in the first database, which others ask, and in the job's own.
    ///
    /// Behind a slow script it gives back its turn and the slots that it has, or others would wait for that script too. Each time it
    /// holds on for twice as long, so a succession of slow scripts cannot starve it. Like any request it gets BUSY in the end.
    async fn reserve<'a>(
        &'a self,
        aside: &Aside,
        wanted: Wanted,
        turn: &mut Option<SemaphorePermit<'a>>,
    ) -> Result<(), CommandError> {
        let Server { scripts, context, .. } = &*self.server;
        let (running, databases) = (&aside.running, BTreeSet::from_iter(aside.job.own_databases()));
        let of_shard = |(id, slots)| Some((aside.shards.get(id)?, slots));
        let all = Vec::from_iter(wanted.iter().filter_map(of_shard).flat_map(|(shard, slots)| {
            databases.iter().map(move |number| (shard.keyspace.database(*number), slots))
        }));
        let first_taken = || {
            all.iter().find_map(|(keyspace, slots)| {
                let slot = running.reserving(keyspace, |own| slots.iter().find(|slot| !own.take(**slot)))?;
                Some((keyspace, *slot))
            })
        };
        let busy = |keyspace: &Keyspace, slot| {
            let threshold = context.config.live().busy_reply_threshold.as_millis() as u64;
            let overdue_since = context.clock.now().saturating_sub(threshold);
            scripts.busy(overdue_since, |other| other.has(keyspace, slot)).map_or(Ok(()), Err)
        };
        let (mut patience, mut since) = (HOLDING, Instant::now());
        while let Some((keyspace, slot)) = first_taken().filter(|_| !running.is_killed()) {
            if since.elapsed() < patience {
                busy(keyspace, slot)?;
                scripts.released().await;
            } else {
                running.release();
                *turn = None;
                while keyspace.reserved.has(slot) && !running.is_killed() {
                    busy(keyspace, slot)?;
                    scripts.released().await;
                }
                *turn = scripts.turns.acquire().await.ok();
                (patience, since) = (patience.saturating_mul(2), Instant::now());
            }
            running.resumed.store(context.clock.now(), Relaxed);
        }
        Ok(())
    }

    /// Lets a script in again whose room others have taken `since`. It holds nothing meanwhile, so that its keys can be evicted too.
    async fn room(&self, aside: &Aside, since: Instant) -> Option<Memory> {
        aside.running.release();
        aside.claim.set(0);
        while since.elapsed() < ROOM_PATIENCE {
            if aside.running.is_killed() {
                // Its next attempt ends with that error.
                return Some(aside.job.memory);
            }
            self.server.room_changed().await;
            let (home, login) = (aside.home()?, Login::begin(&self.server.context.users));
            let requests = aside.job.resolved();
            let admitted = on_behalf(&self.server, login, |remote| {
                remote.admission.script_memory(remote.turn, remote.session, home, &requests)
            });
            if let Ok(memory) = admitted {
                return Some(memory);
            }
        }
        None
    }

    /// Waits for the writes that were submitted before slots were reserved. A first attempt does not ask idle shards.
    /// `None`: this node does not lead any more, or another sending of the script has counted.
    async fn catch_up(&self, aside: &Aside, asks_all: bool) -> Option<()> {
        let is_behind = |shard: &&Arc<Shard>| {
            asks_all
                || shard.fills.unsettled().is_some()
                || shard.keyspace.reserved.is_any()
                    && shard.proposer().is_some_and(|proposer| !proposer.is_idle())
        };
        let asked =
            aside.led().filter(is_behind).map(|shard| self.submit_check(shard, Vec::new(), Vec::new()));
        let leads =
            join_all(asked).await.iter().all(|answer| matches!(answer, Some(PieceReply::Applied { .. })));
        let is_open = self.answered_by_log().is_none_or(|(tag, shard)| shard.marks.lock().would_admit(tag));
        (leads && is_open).then_some(())
    }

    /// Runs it once; `None`: this node has ceased to lead one of the shards meanwhile.
    async fn attempt(&self, aside: &Arc<Aside>, memory: Memory) -> Option<Attempt> {
        let (context, (tell, mut ended), there) = (&self.server.context, oneshot::channel(), aside.clone());
        self.server.workers.start(move || drop(tell.send(there.attempt(memory))));
        loop {
            if let Ok(attempt) = timeout(LOOK, &mut ended).await {
                return attempt.ok();
            }
            if aside.led().any(|shard| shard.keyspace.reserved.is_any() && !context.leads(shard.id)) {
                return None;
            }
        }
    }

    /// Commits a script, and then sends its messages.
    async fn finish(
        self,
        (aside, _entered): (Arc<Aside>, Arc<Entered>),
        answer: Box<Answer>,
        entries: Vec<Proposed>,
    ) -> Result<(Replies, Written), Committed> {
        let count = entries.len();
        let (committed, Entries { indexes, late }) = self.commit(&aside, entries).await;
        if committed != Committed::All {
            if indexes.len() + late.len() == count {
                spawn(Class::Apply, publish_if_committed(aside.job.clone(), *answer, late));
            }
            return Err(committed);
        }
        let (home, mut bytes) = (aside.home().and_then(|home| indexes.get_key_value(&home.id)), Vec::new());
        let written = indexes.iter().chain(home).map(|(shard, index)| (*shard, *index)).collect();
        let transaction = aside.answer(*answer, &indexes, &mut bytes);
        Ok(((bytes, transaction), written))
    }

    /// Proposes a script's entries. Those that only have a condition go first, so that nothing is written for a script
    /// that has to run again.
    async fn commit(&self, aside: &Aside, entries: Vec<Proposed>) -> (Committed, Entries) {
        let (writes, reads): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.has_effects);
        let mut answers = Entries::default();
        // One entry must not count while another is void. So handovers and migrations are kept out, shard by shard in ascending order,
        // and what was under way when its slots were reserved is waited for.
        let several = if writes.len() > 1 { &writes[..] } else { &[] };
        let proposers = Vec::from_iter(several.iter().filter_map(|entry| entry.shard.proposer()));
        let mut exclusions = Vec::new();
        for proposer in &proposers {
            exclusions.push(proposer.group().exclude_handovers().await);
        }
        let will_count = |entry: &Proposed| entry.is_fulfilled() && entry.shard.is_leased(Instant::now());
        let is_overtaken = !several.is_empty()
            && (self.catch_up(aside, false).await.is_none() || !several.iter().all(will_count));
        if is_overtaken || self.propose_each(reads, &mut answers).await != Committed::All {
            return (Committed::None, answers);
        }
        (self.propose_each(writes, &mut answers).await, answers)
    }

    async fn propose_each(&self, entries: Vec<Proposed>, answers: &mut Entries) -> Committed {
        let one = async |Proposed { shard, condition, units, has_effects }| {
            let effects = has_effects.then_some(PieceStep::Logged);
            let steps = [PieceStep::Condition(condition)].into_iter().chain(effects).collect();
            if !has_effects {
                return (shard.id, self.submit_check(&shard, steps, units).await, None);
            }
            let limit = outcome_timeout(units.len());
            let mut pending = self.hand_over(&shard, steps, units).await;
            match timeout(limit, &mut pending).await {
                Ok(answer) => (shard.id, answer.ok(), None),
                Err(_) => (shard.id, None, Some(pending)),
            }
        };
        let each = join_all(entries.into_iter().map(one)).await.into_iter().map(|(shard, answer, late)| {
            answers.late.extend(late);
            let Some(answer) = answer else { return Committed::Perhaps };
            let Some(index) = index_of(&answer) else { return Committed::None };
            answers.indexes.insert(shard, index);
            Committed::All
        });
        each.reduce(|one, other| if one == other { one } else { Committed::Perhaps })
            .unwrap_or(Committed::All)
    }
}
