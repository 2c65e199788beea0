//! The waiting: each [`Pending`] to its end.
//!
//! Every wait has an end: the log's answer or [`OUTCOME_TIMEOUT`], a leader or `cluster-park-timeout`, WAIT's own
//! timeout. A write whose proposal was certainly not taken is routed again; one whose outcome nobody can tell in
//! time is answered with UNCERTAIN, so that a caller can tell the two apart.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures::future::{FutureExt, join_all};
use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::execute::answer_nowhere;
use slotcast_session::rights::NO_AUTH;
use slotcast_session::shared::clients::Unblocked;
use slotcast_session::shared::proposed::Failure;
use slotcast_session::state::reading::Reading;
use slotcast_session::state::tracking::Scope;
use slotcast_session::state::transaction::Queued;
use slotcast_session::users::wish::Wish;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::piece::{OUTCOME_TIMEOUT, PieceStep, outcome_timeout};
use slotcast_shard::log::proposal::put_request;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_shard::unit::parse_logged;
use slotcast_topology::accounts::AccountsChange;
use slotcast_topology::health::Health;
use slotcast_tracking::rings::{Listening, Wake};
use slotcast_wire::args::Args;
use slotcast_wire::redirect::{ClusterDown, Redirect};
use slotcast_wire::reply::Reply;
use slotcast_wire::request::{Request, RequestParser};
use tokio::sync::Notify;
use tokio::sync::oneshot::{self, error::RecvError};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout_at};

use crate::server::admin::backup::Backup;
use crate::server::asker;
use crate::server::connection::Connection;
use crate::server::connection::socket::ABANDONED_CHECK;
use crate::server::dispatch::Step;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::piece::propose;
use crate::server::dispatch::transaction::{Plan, opts_in, sweeping};
use crate::server::script::attendant::Attendant;
use crate::server::wait::pending::{Deadlines, Deferred, Pending, Replies, UNCERTAIN};

/// How long `redis-cli` is kept waiting for a slot that it moves; a large one takes its time.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// What is forwarded is given up by its sender, which knows whether a script still runs.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Pushes wait for so long when a request begins to wait, and again between two of them: what is waited for is asked for anew
/// after each, and must have had time to be answered.
const UNDISTURBED: Duration = Duration::from_millis(20);

impl Connection {
    /// Waits for what a request needs, then lets the requests go on.
    pub(crate) async fn settle(&mut self, mut pending: Pending) {
        self.runnable = true;
        let mark = self.output.len();
        let client = self.session.client.clone();
        let pushes = self.pushes(pending.may_be_overtaken() && !self.holds_pushes());
        let (is_blocking, is_queued) =
            (pending.is_blocking(), matches!(pending, Pending::Step(Step::Queue(_) | Step::Afar(_), _)));
        if is_blocking {
            self.session.client.block(true);
        }
        // Its parts have the connection's buffers, and notice for themselves.
        let is_split = matches!(pending, Pending::Step(Step::Afar(Afar::Split), _));
        // Whoever is in a queue asks for itself: an element may be on its way.
        let unblocked = self.unblocked();
        let deferred = tokio::select! {
            biased;
            deferred = self.wait_for(&mut pending) => deferred,
            () = client.until_killed(), if !is_split => Deferred::Close,
            how = unblocked, if is_blocking && !is_queued => self.unblock(how),
            () = pushes => Deferred::Later,
        };
        if is_blocking && !matches!(deferred, Deferred::Later) {
            self.session.client.block(false);
        }
        self.count_settled(&pending, &deferred, mark);
        if !matches!(pending, Pending::Run(_) | Pending::Step(Step::Confirm(_), _)) {
            // What comes next takes effect after this, which may have taken long.
            self.confirmed.clear();
        }
        match deferred {
            Deferred::Answered { consumed } => {
                self.input.consume(consumed);
                self.runnable = !(self.input.is_empty() && matches!(pending, Pending::Run(_)));
                // The gaps of one run have one patience together.
                let leader = self.deadlines.leader.filter(|_| self.input.has_replies());
                self.deadlines = Deadlines { leader, own: None };
                if self.session.is_muted() {
                    self.output.truncate(mark);
                }
                self.session.end_request();
            }
            Deferred::Again => self.parser = RequestParser::default(),
            Deferred::Later => self.interrupted = Some(pending),
            Deferred::Close => {
                self.closing = true;
                self.interrupted = Some(pending);
            }
        }
    }

    /// Ends when somebody sends CLIENT UNBLOCK.
    pub(crate) fn unblocked(&self) -> impl Future<Output = Unblocked> + use<> {
        let client = self.session.client.clone();
        // Whoever unblocks wakes this task.
        std::future::poll_fn(move |_| client.take_unblocked().map_or(Poll::Pending, Poll::Ready))
    }

    fn unblock(&mut self, how: Unblocked) -> Deferred {
        match how {
            Unblocked::AsTimeout => {
                self.deadlines.own = Some(Instant::now());
                Deferred::Later
            }
            Unblocked::WithError => {
                self.answer_unblocked();
                Deferred::Answered { consumed: 0 }
            }
        }
    }

    pub(crate) fn answer_unblocked(&mut self) {
        let error = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
        Reply::new(&mut self.output, self.session.proto).error(error);
    }

    /// Ends when there is something to push, if anything `may_be` pushed.
    pub(super) fn pushes(&self, may_be: bool) -> impl Future<Output = ()> + use<> {
        let awaited = may_be.then(|| {
            let reader =
                self.session.following.as_ref().map(|following| following.listening.reader().clone());
            let due = self.feeding.as_ref().map(|feeding| feeding.due());
            (self.outbox.clone(), reader, due)
        });
        async move {
            let Some((outbox, reader, due)) = awaited else { return std::future::pending().await };
            sleep(UNDISTURBED).await;
            let news = std::future::poll_fn(|_| {
                // Whoever brings news wakes this task.
                let news = outbox.is_waiting() || reader.as_ref().is_some_and(|reader| reader.is_woken());
                if news { Poll::Ready(()) } else { Poll::Pending }
            });
            match due {
                Some(due) => drop(timeout_at(due, news).await),
                None => news.await,
            }
        }
    }

    /// Waits, and answers what can be answered. May be dropped, and called again with what there is in `pending` then.
    async fn wait_for(&mut self, pending: &mut Pending) -> Deferred {
        match pending {
            Pending::Run(run) => self.take_run(run).await,
            Pending::Step(Step::Aside(job), consumed) => self.wait_aside(job, *consumed).await,
            Pending::Step(Step::Script(answer), _) => self.wait_for_script(answer).await,
            Pending::Step(Step::AwaitScript, _) => {
                self.server.scripts.released().map(|()| Deferred::Again).await
            }
            Pending::Step(Step::Park(_), consumed) => self.again_or_down(*consumed, 1).await,
            Pending::Step(Step::AwaitMove, consumed) => {
                self.deadlines.leader.get_or_insert_with(|| Instant::now() + MOVE_TIMEOUT);
                self.again_or_down(*consumed, 1).await
            }
            Pending::Step(Step::Confirm(shard), consumed) => match self.confirm(shard).await {
                true => Deferred::Again,
                false => {
                    *pending = Pending::Step(Step::Park(0), *consumed);
                    Deferred::Later
                }
            },
            // Or every connection would have room for all that this holds.
            Pending::Step(Step::Afar(afar), consumed) => Box::pin(self.afar(afar, *consumed)).await,
            Pending::Step(Step::ProposeAll, consumed) => self.propose_all(*consumed).await,
            Pending::Step(Step::Execute(queued), _) => {
                self.session.tracking.caching |=
                    self.session.tracking.scope == Scope::OptIn && opts_in(queued);
                self.execute(queued).await;
                self.session.tracking.caching = false;
                Deferred::Answered { consumed: 0 }
            }
            Pending::Step(Step::Wait(copies), _) => {
                self.wait_for_copies(*copies).await;
                Deferred::Answered { consumed: 0 }
            }
            Pending::Step(Step::Read(reading), _) => {
                self.read_log(reading).await;
                Deferred::Answered { consumed: 0 }
            }
            Pending::Step(Step::ChangeUsers(asked), _) => {
                self.change_users(&asked.0, asked.1.as_args()).await;
                Deferred::Answered { consumed: 0 }
            }
            Pending::Step(Step::Examine, _) => self.tell_health().await,
            Pending::Step(Step::ListCaches, _) => self.list_caches().await,
            Pending::Step(Step::AllNodes(request), _) => {
                Box::pin(self.ask_all_nodes(request.as_args())).await
            }
            Pending::Step(Step::ChangeTopology(change), _) => self.change_topology(change).await,
            Pending::Step(Step::TakeOver(region), _) => self.take_over(region).await,
            Pending::Step(Step::Pause, _) => self.wait_out_pause().await,
            Pending::Step(Step::AwaitRoom, _) => self.server.room_changed().map(|()| Deferred::Again).await,
            Pending::Step(Step::Queue(place), consumed) => self.wait_in_queue(place, *consumed).await,
            Pending::Step(Step::Migrate(migration), _) => {
                self.migrate(migration).await;
                Deferred::Answered { consumed: 0 }
            }
            Pending::Step(Step::Sleep(time), _) => self.sleep(*time).await,
            Pending::Step(Step::Saved, _) => self.tell_saved().await,
            Pending::Step(Step::Backup(backup), _) => self.send_backup(backup).await,
            Pending::Step(Step::Shutdown, _) => {
                self.server.shutdown.notify_one();
                Deferred::Close
            }
            Pending::Step(Step::Close, _) => Deferred::Close,
            Pending::Step(Step::Done | Step::Propose(_), consumed) => {
                Deferred::Answered { consumed: *consumed }
            }
        }
    }

    /// CLUSTER HEALTH: a word for tools, then sentences for people.
    async fn tell_health(&mut self) -> Deferred {
        let health = match &self.server.examiner {
            Some(examiner) => examiner.health().await,
            None => Health::default(),
        };
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        reply.array(1 + health.sentences.len());
        reply.bulk(health.state.word().as_bytes());
        health.sentences.iter().for_each(|sentence| reply.bulk(sentence.as_bytes()));
        Deferred::Answered { consumed: 0 }
    }

    /// INVALIDATIONS CACHES.
    async fn list_caches(&mut self) -> Deferred {
        let listing = self.server.census.take().await;
        listing.write(&mut Reply::new(&mut self.output, self.session.proto));
        Deferred::Answered { consumed: 0 }
    }

    /// PUBSUB and CONFIG SET at the standalone port.
    async fn ask_all_nodes(&mut self, request: Args<'_>) -> Deferred {
        let Some(nodes) = &self.server.all_nodes else { return Deferred::Close };
        nodes.answer(request, &mut Reply::new(&mut self.output, self.session.proto)).await;
        Deferred::Answered { consumed: 0 }
    }

    /// SAVE.
    async fn tell_saved(&mut self) -> Deferred {
        match self.server.context.saves.ended().await {
            Ok(()) => Reply::new(&mut self.output, self.session.proto).ok(),
            Err(why) => {
                let error = format!("ERR Not saved: {why}");
                Reply::new(&mut self.output, self.session.proto).error(&error);
            }
        }
        Deferred::Answered { consumed: 0 }
    }

    /// SYNC.
    async fn send_backup(&mut self, backup: &mut Backup) -> Deferred {
        self.session.client.last_active.store(self.server.context.clock.now(), Relaxed);
        if backup.go_on(&self.server, &mut self.output).await { Deferred::Later } else { Deferred::Close }
    }

    /// DEBUG SLEEP.
    async fn sleep(&mut self, time: Duration) -> Deferred {
        sleep(time).await;
        Reply::new(&mut self.output, self.session.proto).ok();
        Deferred::Answered { consumed: 0 }
    }

    /// Runs a job to its end; its replies. `None`: nothing was done, and it has to be routed again.
    async fn run_aside(&mut self, job: Job) -> Option<Replies> {
        let (server, leads) = (self.server.clone(), !self.session.port.replica);
        let attendant = Attendant {
            server,
            asker: asker(&self.session),
            proto: self.session.proto,
            leads,
            forwarded: None,
        };
        let (replies, written) = Box::pin(attendant.attend_to(job)).await?;
        written.into_iter().for_each(|(shard, index)| self.note_write(shard, index));
        Some(replies)
    }

    /// A request was answered by the entry with this index, if any. A replica that lacks it is not current any more.
    pub(super) fn note_write(&mut self, shard: GroupId, index: u64) {
        if index > 0 {
            self.written.note(shard, index);
        }
        if self.confirmed.has(shard)
            && self
                .server
                .shards
                .load()
                .get(&shard)
                .is_none_or(|here| index == 0 || here.history.applied() < index)
        {
            self.confirmed.remove(shard);
        }
    }

    /// How long a write of so many bytes is waited for.
    pub(super) fn outcome_limit(&self, length: usize) -> Duration {
        if self.session.port.standalone { NEVER } else { outcome_timeout(length) }
    }

    /// Runs a script that takes so many bytes of the input.
    pub(super) async fn wait_aside(&mut self, job: &Job, consumed: usize) -> Deferred {
        let Some((bytes, _)) = self.run_aside(job.clone()).await else {
            return self.again_or_down(consumed, 1).await;
        };
        self.send_later(bytes);
        self.session.tracking.caching = false;
        Deferred::Answered { consumed }
    }

    async fn wait_for_script(&mut self, answer: &mut oneshot::Receiver<Answer>) -> Deferred {
        let Ok(answer) = answer.await else { return Deferred::Close };
        self.send_later(answer.bytes);
        Deferred::Answered { consumed: 0 }
    }

    /// The reply to a transaction, out of the answer to its piece, if there was one in time. `None`: nothing was done.
    fn replies(&mut self, answer: Option<PieceReply>, shard: GroupId) -> Option<Replies> {
        match answer {
            Some(PieceReply::Applied { bytes, transaction, index, .. }) => {
                self.note_write(shard, index);
                Some((bytes, transaction))
            }
            Some(_) => None,
            None => Some((format!("-{UNCERTAIN}\r\n").into(), None)),
        }
    }

    /// Routes the requests again once the routes are other ones.
    pub(crate) async fn again_or_down(&mut self, consumed: usize, requests: usize) -> Deferred {
        if self.park().await { Deferred::Again } else { self.give_up(consumed, requests) }
    }

    /// Waits for the routes to be other than what the request was routed by; false: it has waited long enough.
    pub(crate) async fn park(&mut self) -> bool {
        let until = self.patience(Instant::now());
        let Some(mut routes) = self.server.routes.clone() else { return false };
        // Marked first, then compared: whatever changes from here on is noticed by one of the two.
        routes.mark_unchanged();
        if !self.is_routed_as_before() {
            return Instant::now() < until;
        }
        timeout_at(until, routes.changed()).await.is_ok_and(|changed| changed.is_ok())
    }

    fn is_routed_as_before(&self) -> bool {
        let now = self.server.context.view();
        now.as_ref().zip(self.routed_by.as_ref()).is_some_and(|(now, then)| Arc::ptr_eq(now, then))
    }

    /// Until when the request at hand may wait for a leader, which it does `since` then unless it has before. At the standalone port a
    /// failover is a pause for every request, as it is for one that was under way.
    pub(super) fn patience(&mut self, since: Instant) -> Instant {
        let least = if self.session.port.standalone { OUTCOME_TIMEOUT } else { Duration::ZERO };
        *self
            .deadlines
            .leader
            .get_or_insert(since + self.server.context.config.live().cluster_park_timeout.max(least))
    }

    /// Until when the request at hand may wait, if it gives itself so long (zero: for ever).
    pub(crate) fn wait_until(&mut self, timeout: Duration) -> Option<Instant> {
        if !timeout.is_zero() {
            self.deadlines.own.get_or_insert_with(|| Instant::now() + timeout);
        }
        self.deadlines.own
    }

    /// Answers that nobody leads.
    fn give_up(&mut self, consumed: usize, requests: usize) -> Deferred {
        if self.session.transaction.is_open() {
            // What comes next may be served: without this request it is not what was meant.
            self.session.transaction.abort();
        }
        (0..requests).for_each(|_| self.answer_down());
        Deferred::Answered { consumed }
    }

    /// Answers one request with CLUSTERDOWN.
    fn answer_down(&mut self) {
        let down = Redirect::ClusterDown(ClusterDown::Cluster).to_string();
        Reply::new(&mut self.output, self.session.proto).error(&down);
    }

    /// FLUSHALL: a write to every shard this node leads.
    async fn propose_all(&mut self, consumed: usize) -> Deferred {
        let request = self.input.get(..consumed).unwrap_or_default();
        // What it leads now may be less than what it was routed by.
        if !self.is_routed_as_before() {
            return self.again_or_down(consumed, 1).await;
        }
        let replies = self.propose_to_led(request, None).await;
        let all = replies.iter().map(|reply| match reply {
            Ok(Ok(PieceReply::Applied { bytes, .. })) => Some(bytes),
            _ => None,
        });
        if let Some(all) = all.collect::<Option<Vec<_>>>() {
            match all.first() {
                Some(bytes) => self.output.extend_from_slice(bytes),
                // It leads nothing.
                None => {
                    let mut parsed = Request::default();
                    if let Some(command) = parse_logged(request, &mut parsed) {
                        let reply = &mut Reply::new(&mut self.output, self.session.proto);
                        answer_nowhere(command, parsed.args(request), reply);
                    }
                }
            }
        } else if replies.iter().any(|reply| matches!(reply, Ok(Ok(PieceReply::NotLeader)))) {
            // A leadership has just moved. Flushing the others twice does no harm.
            return self.again_or_down(consumed, 1).await;
        } else {
            Reply::new(&mut self.output, self.session.proto).error(UNCERTAIN);
        }
        Deferred::Answered { consumed }
    }

    /// Proposes a request to every shard this node leads, `but` one.
    async fn propose_to_led(
        &self,
        request: &[u8],
        but: Option<GroupId>,
    ) -> Vec<Result<Result<PieceReply, RecvError>, Elapsed>> {
        let mut units = Vec::new();
        put_request(request, &mut units);
        let shards = self.server.shards.load_full();
        let led =
            shards.values().filter(|shard| Some(shard.id) != but && self.server.context.leads(shard.id));
        let asked = led.map(|shard| propose(&self.session, shard, vec![PieceStep::Logged], units.clone()));
        join_all(asked.map(|reply| tokio::time::timeout(OUTCOME_TIMEOUT, reply))).await
    }

    /// After a transaction that has flushed its shard: flushes the others this node leads; false: it may not have.
    async fn sweep_others(&mut self, queued: &Queued, done: GroupId) -> bool {
        // Such a transaction is taken only where there is one shard.
        let is_forwarded = self.session.port.standalone;
        for request in sweeping(queued).filter(|_| !is_forwarded) {
            loop {
                self.routed_by = self.server.context.view();
                if self.routed_by.as_ref().is_some_and(|view| view.awaits_a_leader()) {
                    if self.park().await {
                        continue;
                    }
                    return false;
                }
                let replies = self.propose_to_led(request, Some(done)).await;
                if replies.iter().all(|reply| matches!(reply, Ok(Ok(PieceReply::Applied { .. })))) {
                    break;
                }
                // A leadership has moved, or slots are about to: then it waits. Flushing the others twice does no harm.
                let is_refused = |reply: &_| matches!(reply, Ok(Ok(PieceReply::NotLeader)));
                if !replies.iter().any(is_refused) || !self.park().await {
                    return false;
                }
            }
        }
        true
    }

    /// Has a leader's transaction with scripts performed; `None`: nothing was done.
    async fn perform(&mut self, shard: &Shard, job: Job) -> Option<Replies> {
        if job.slot.is_some() || self.session.port.standalone {
            let mut reply =
                propose(&self.session, shard, vec![PieceStep::Script(Box::new(job.clone()))], Vec::new());
            let answer = self.alarm.within(self.outcome_limit(0), &mut reply).await.and_then(Result::ok);
            if answer != Some(PieceReply::Aside) {
                return self.replies(answer, shard.id);
            }
        }
        self.run_aside(job).await
    }

    /// Writes the reply of an EXEC that has gone through the log.
    fn put_together(&mut self, queued: &Queued, shard: &Shard, (bytes, ends): Replies) {
        let Some(ends) = ends else { return self.output.extend_from_slice(&bytes) };
        if let Some((_, index)) =
            self.written.last().filter(|(id, _)| self.session.stamped && *id == shard.id)
        {
            self.output.extend_from_slice(&shard.stamp_of(index, -1));
        }
        self.dispatching(|dispatch| dispatch.put_together(queued, &bytes, ends.as_deref()));
    }

    /// EXEC, until its reply is written.
    pub(crate) async fn execute(&mut self, queued: &Queued) {
        loop {
            let mark = self.output.len();
            let planned = self.dispatching(|dispatch| {
                let plan = dispatch.transaction(queued);
                (plan, dispatch.reads_are_current())
            });
            let goes_on = match planned {
                (Plan::Done, true) => return,
                (Plan::Done, false) => {
                    // It only read, so it can be executed again.
                    self.output.truncate(mark);
                    true
                }
                (Plan::Propose(shard, units), _) => {
                    let limit = self.outcome_limit(units.len());
                    let mut reply = propose(&self.session, &shard, vec![PieceStep::Logged], units);
                    let answer = self.alarm.within(limit, &mut reply).await.and_then(Result::ok);
                    match self.replies(answer, shard.id) {
                        Some((_, Some(Some(_)))) if !self.sweep_others(queued, shard.id).await => {
                            return Reply::new(&mut self.output, self.session.proto).error(UNCERTAIN);
                        }
                        Some(replies) => return self.put_together(queued, &shard, replies),
                        None => self.park().await,
                    }
                }
                (Plan::Perform(shard, job), _) => match self.perform(&shard, *job).await {
                    Some(replies) => return self.put_together(queued, &shard, replies),
                    None => self.park().await,
                },
                (Plan::Wait(Step::Script(answer)), _) => {
                    let Answer { bytes, ends, .. } = answer.await.unwrap_or_default();
                    return self
                        .dispatching(|dispatch| dispatch.put_together(queued, &bytes, ends.as_deref()));
                }
                (Plan::Wait(Step::AwaitScript), _) => self.server.scripts.released().map(|()| true).await,
                (Plan::Wait(Step::Confirm(shard)), _) => self.confirm(&shard).await,
                (Plan::Wait(Step::AwaitRoom), _) => self.server.room_changed().map(|()| true).await,
                (Plan::Wait(_), _) => self.park().await,
            };
            if !goes_on {
                return self.answer_down();
            }
            self.session.renew_rights(&self.server.context);
            if !self.session.login.is_authenticated() {
                return Reply::new(&mut self.output, self.session.proto).error(&NO_AUTH.0);
            }
        }
    }
}

/// Changes that others may make first before this one is given up.
const ATTEMPTS: usize = 100;

/// Until then it is not known who may change users.
const BEHIND: CommandError =
    CommandError::text("CLUSTERDOWN Users cannot be changed before this node has caught up with its cluster");

/// ACL SETUSER, DELUSER and LOAD in a cluster: a connection that waits until the change holds.
impl Connection {
    /// Works a change of the users out, again if another one comes first, and answers when it holds.
    pub(crate) async fn change_users(&mut self, wish: &Wish, request: Args<'_>) {
        let changed = self.changed_users(wish, request).await;
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        match changed {
            Ok(change) => wish.confirm(&change, &mut reply),
            Err(error) => reply.error(&error.0),
        }
    }

    async fn changed_users(
        &mut self,
        wish: &Wish,
        request: Args<'_>,
    ) -> Result<AccountsChange, CommandError> {
        let context = self.server.context.clone();
        let users = &context.users;
        for _ in 0..ATTEMPTS {
            if !users.catch_up().await {
                return Err(BEHIND);
            }
            let change = wish.change(users);
            // Asked behind it: the change only counts if it was worked out from the newest users.
            self.session.admit_again(&context, request)?;
            let change = change?;
            if change.is_empty() {
                return Ok(change);
            }
            match users.propose(change.clone()).await {
                Ok(()) => return Ok(change),
                Err(Failure::Overtaken) => {}
                Err(Failure::Unknown(why)) => {
                    let text = format!("UNCERTAIN The change of users may or may not take effect: {why}");
                    return Err(CommandError(text.into()));
                }
            }
        }
        Err(CommandError::text("ERR Others change users at the same time, try again"))
    }
}

/// What news wakes.
struct Bell(Notify);

impl Wake for Bell {
    fn wake(&self) {
        self.0.notify_one();
    }
}

/// XREAD BLOCK: a connection that waits for news in invalidation logs.
impl Connection {
    /// Waits until there is something new to read, or the client has waited long enough or has gone.
    pub(crate) async fn read_log(&mut self, reading: &Reading) {
        let context = self.server.context.clone();
        let mut reading = reading.clone();
        let until = reading.block.and_then(|block| self.wait_until(block));
        let bell = Arc::new(Bell(Notify::new()));
        let listening = Listening::join(context.rings.clone(), bell.clone());
        loop {
            listening.reader().looks();
            self.session.renew_rights(&context);
            if let Err(error) = self.session.check_hearing(&context, &reading.prefixes) {
                return Reply::new(&mut self.output, self.session.proto).error(&error.0);
            }
            if reading.read(&context, &mut self.output) {
                return;
            }
            let look = Instant::now() + ABANDONED_CHECK;
            let next = until.map_or(look, |until| until.min(look));
            let rung = timeout_at(next, bell.0.notified()).await.is_ok();
            if !rung && (until == Some(next) || self.socket.is_abandoned()) {
                return Reply::new(&mut self.output, self.session.proto).null_array();
            }
        }
    }
}
