//! The waiting: each [`Pending`] to its end.
//!
//! Every wait has an end: the log's answer or [`OUTCOME_TIMEOUT`], a leader or `cluster-park-timeout`, WAIT's own
//! timeout. A write whose proposal was certainly not taken is routed again; one whose outcome nobody can tell in
//! time is answered with UNCERTAIN, so that a caller can tell the two apart.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures::future::OptionFuture;
use slotcast_base::id::GroupId;
use slotcast_session::sampling::pace;
use slotcast_session::shared::clients::Unblocked;
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_shard::script::job::Job;
use slotcast_wire::redirect::{ClusterDown, Redirect};
use slotcast_wire::reply::Reply;
use slotcast_wire::request::RequestParser;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::server::admin::backup::Backup;
use crate::server::asker;
use crate::server::connection::Connection;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::piece::with_first_request;
use crate::server::dispatch::step::{Obstacle, Task};
use crate::server::push::mirrored::{await_log, await_mirrors};
use crate::server::recorder::{Ended, Recorder};
use crate::server::script::attendant::Attendant;
use crate::server::wait::pending::{Awaited, Deadlines, Deferred, Pending, Replies};

/// How long `redis-cli` is kept waiting for a slot that it moves; a large one takes its time.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request that the log has not taken is tried again after so long, until it has waited `cluster-park-timeout`.
const AFTER_REJECTION: Duration = Duration::from_millis(50);

/// For a wait that ends by itself.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Pushes wait for so long when a request begins to wait, and again between two of them: what is waited for is asked for anew
/// after each, and must have had time to be answered.
const UNDISTURBED: Duration = Duration::from_millis(20);

/// Whether a request has had a wait of its own. The parts of a split one have had theirs.
fn has_waited(awaited: &Awaited, deferred: &Deferred) -> bool {
    match (awaited, deferred) {
        (Awaited::Task(Task::Queue(place)), Deferred::Answered) => !place.is_plain_read(),
        (awaited, _) => !matches!(awaited, Awaited::Task(Task::Afar(Afar::Split(_)))),
    }
}

impl Connection {
    /// Waits for what a request needs, then lets the requests go on.
    pub(crate) async fn settle(&mut self, mut pending: Pending) {
        self.runnable = true;
        let (mark, client, conduct) =
            (self.output.len(), self.session.client.clone(), pending.awaited.conduct());
        self.deadlines.waits_since.get_or_insert(client.last_active.load(Relaxed));
        let pushes = self.pushes(conduct.lets_pushes_pass && !self.holds_pushes());
        if conduct.is_blocked {
            client.block(true);
        }
        let is_split = matches!(pending.awaited, Awaited::Task(Task::Afar(Afar::Split(_))));
        let may_stop = conduct.may_be_dropped && !self.input.has_replies() && !self.recorded.is_split;
        let unblocked = (conduct.is_blocked && conduct.may_be_dropped).then(|| self.unblocked());
        let draining = may_stop.then(|| self.draining());
        let begun = conduct.is_work.then(Instant::now);
        // The parts of a split request end by themselves, and then give the connection its input back. Pops have to be put back.
        let ends_by_itself = is_split || matches!(&pending.awaited, Awaited::Run(run) if run.has_pops);
        let withdrawn = (conduct.is_finished_first && !ends_by_itself).then(|| self.withdrawn());
        let deferred = tokio::select! {
            biased;
            deferred = self.wait_for(&mut pending) => deferred,
            () = client.until_killed(), if !conduct.is_finished_first => Deferred::Close,
            Some(()) = OptionFuture::from(withdrawn) => Deferred::Close,
            Some(how) = OptionFuture::from(unblocked) => self.unblock(how),
            Some(()) = OptionFuture::from(draining) => Deferred::Again,
            () = pushes => Deferred::Later,
        };
        if conduct.is_blocked && !matches!(deferred, Deferred::Later) {
            client.block(false);
        }
        if let Some(begun) = begun {
            pending.took = Some(pending.took.unwrap_or_default() + begun.elapsed());
        }
        let has_waited = has_waited(&pending.awaited, &deferred);
        self.server.context.metrics.request_waits.add(has_waited.into());
        if has_waited && !pending.awaited.keeps_confirmations() {
            // What comes next takes effect after this, which may have taken long.
            self.confirmed.clear();
        }
        match deferred {
            Deferred::Answered => {
                self.record(&pending, mark, !is_split);
                self.recorded.end_request(&mut self.session, pending.entry.name, (&mut self.output, mark));
                self.pass(pending.length);
            }
            Deferred::Ran(length) => self.pass(length),
            Deferred::Again => self.parser = RequestParser::default(),
            Deferred::Later => self.interrupted = Some(pending),
            Deferred::Instead(awaited) => self.interrupted = Some(Pending { awaited: *awaited, ..pending }),
            Deferred::Close => {
                if matches!(pending.awaited, Awaited::Task(Task::Backup(_))) {
                    self.record(&pending, self.output.len(), false);
                }
                (self.closing, self.interrupted) = (true, Some(pending));
            }
        }
    }

    /// For requests that end outside a turn.
    pub(super) fn recorder(&self) -> Recorder<'_> {
        Recorder::new(&self.server, &self.server.context.config.live(), self.recorded)
    }

    /// The request has its reply at `mark`.
    fn record(&self, &Pending { entry, took, .. }: &Pending, mark: usize, may_be_sampled: bool) {
        let (reply, weight) =
            (self.output.get(mark..).unwrap_or_default(), may_be_sampled.then(pace::pick).flatten());
        with_first_request(&self.input, |args| {
            self.recorder().finish(&self.session, Ended { entry, args, reply, took, weight });
        });
    }

    /// Goes on behind so many bytes of the input, which are answered.
    fn pass(&mut self, length: usize) {
        self.input.consume(length);
        self.delay.note_answer();
        self.runnable = !self.input.is_empty();
        // The gaps of one run have one patience together.
        self.deadlines = Deadlines {
            leader: self.deadlines.leader.filter(|_| self.input.has_replies()),
            ..Deadlines::default()
        };
        self.session.show();
    }

    /// Ends when the node is about to stop, or sends this client away.
    pub(crate) fn draining(&self) -> impl Future<Output = ()> + use<> {
        let (server, client) = (self.server.clone(), self.session.client.clone());
        std::future::poll_fn(move |task| {
            client.register(task.waker());
            if server.drains(&client) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Ends when this connection's writes reach no leader any more: the [fence](crate::server::fence) or its client has closed it.
    fn withdrawn(&self) -> impl Future<Output = ()> + use<> {
        let server = self.server.clone();
        let client = self.session.client.clone();
        std::future::poll_fn(move |task| {
            client.register(task.waker());
            let is_withdrawn =
                client.is_killed() && (client.has_closed() || client.id <= server.fence.last_client());
            if is_withdrawn { Poll::Ready(()) } else { Poll::Pending }
        })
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
                Deferred::Answered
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
        let task = match &mut pending.awaited {
            Awaited::Run(run) => return self.take_run(run).await,
            Awaited::Joint(joint) => return Box::pin(self.take_joint(joint)).await,
            Awaited::Obstacle(obstacle) => {
                return self.overcome_unless_closed(obstacle, pending.entry.name).await;
            }
            Awaited::Task(task) => task,
        };
        match task {
            // Boxed, or every connection would have room for all that these hold.
            Task::Session(verdict) => Box::pin(self.carry_out(verdict, pending.length)).await,
            Task::Afar(afar) => Box::pin(self.afar(afar)).await,
            Task::Copies(counting) => {
                Box::pin(self.wait_for_copies(counting)).await;
                Deferred::Answered
            }
            Task::ProposeAll => self.propose_all(pending.entry.command).await,
            Task::Transaction(planned) => self.execute(planned, &mut pending.took).await,
            Task::Spanning(spanning) => Box::pin(self.span(spanning, &mut pending.took)).await,
            Task::Queue(place) => self.wait_in_queue(place, &mut pending.length).await,
            Task::Aside(job) => {
                let Some((bytes, _)) = self.run_aside(job).await else { return Deferred::rejected() };
                self.send_later(bytes);
                Deferred::Answered
            }
            Task::Script(answer) => {
                let Ok(answer) = answer.await else { return Deferred::Close };
                self.send_later(answer.bytes);
                Deferred::Answered
            }
            Task::Backup(backup) => self.send_backup(backup).await,
        }
    }

    /// Waits until an obstacle may be gone. A request that has waited for a leader long enough is answered that nobody leads.
    pub(crate) async fn overcome(&mut self, obstacle: &Obstacle, name: &str) -> Deferred {
        if matches!(obstacle, Obstacle::Pause | Obstacle::Room | Obstacle::Script) {
            // These may last, and are no time without a leader.
            self.deadlines.leader = None;
        }
        match obstacle {
            Obstacle::Leader | Obstacle::Rejection => {
                let routes = self.waited_in_vain.as_ref().zip(self.routed_by.as_ref());
                let limit = if matches!(obstacle, Obstacle::Rejection) { AFTER_REJECTION } else { NEVER };
                if routes.is_some_and(|(then, now)| Arc::ptr_eq(then, now))
                    || timeout(limit, self.park()).await == Ok(false)
                {
                    self.waited_in_vain = self.routed_by.clone().filter(|_| self.is_pipelining());
                    return self.give_up(name);
                }
            }
            Obstacle::Move => {
                self.deadlines.leader.get_or_insert_with(|| Instant::now() + MOVE_TIMEOUT);
                if !self.park().await {
                    return self.give_up(name);
                }
            }
            Obstacle::Layout => {
                if !self.await_layout().await {
                    return self.give_up(name);
                }
            }
            Obstacle::Lease(shard) => {
                if !self.confirm(shard).await {
                    // The lease may come back under the same routes.
                    return Deferred::rejected();
                }
            }
            Obstacle::ReadIndex(shard) => {
                if !Box::pin(self.ask_leaders(shard)).await {
                    return self.give_up(name);
                }
            }
            Obstacle::Fills(unsettled) => {
                if !Box::pin(self.wait_for_fills(unsettled)).await {
                    return self.give_up(name);
                }
            }
            Obstacle::Mirror(shard) => {
                let until = self.patience(Instant::now());
                if Box::pin(await_log(&self.server, *shard, until, |_| true)).await.is_none()
                    && Instant::now() >= until
                {
                    return self.give_up(name);
                }
            }
            Obstacle::Hold(shard, slot) => {
                if !Box::pin(self.wait_for_slot(shard, *slot)).await {
                    return self.give_up(name);
                }
            }
            Obstacle::Mirrors => Box::pin(await_mirrors(&self.server)).await,
            Obstacle::Journal => self.wait_out_congestion().await,
            Obstacle::Pause => self.wait_out_pause().await,
            Obstacle::Room => self.server.room_changed().await,
            Obstacle::Script => self.wait_for_scripts().await,
            Obstacle::Lock(taken) => {
                let since = Instant::now();
                self.queue_head = Some(Box::new(Box::pin(taken.wait()).await));
                self.deadlines.leader = self.deadlines.leader.map(|until| until + since.elapsed());
            }
            Obstacle::Turn => {}
        }
        Deferred::Again
    }

    /// False: it has waited long enough.
    async fn await_layout(&mut self) -> bool {
        let users = self.server.context.users.clone();
        let has_shards = self.routed_by.as_ref().is_some_and(|view| !view.topology.shards.is_empty());
        // Catching up with the metadata group need not change the routes.
        tokio::select! {
            biased;
            true = users.catch_up(), if has_shards => true,
            is_rerouted = self.park() => is_rerouted,
        }
    }

    /// A leader's scripts give slots back as they go. A single node's keeps its databases to its end, and is waited for until it is
    /// overdue.
    async fn wait_for_scripts(&self) {
        let (scripts, context) = (&self.server.scripts, &self.server.context);
        let Some(running) = scripts.find(|_| context.cluster.is_none()) else {
            return scripts.released().await;
        };
        let age = Duration::from_millis(context.clock.now().saturating_sub(running.since));
        let left = context.config.live().busy_reply_threshold.saturating_sub(age);
        scripts.ended(left + Duration::from_millis(1)).await;
    }

    /// SYNC.
    async fn send_backup(&mut self, backup: &mut Backup) -> Deferred {
        self.session.client.last_active.store(self.server.context.clock.now(), Relaxed);
        match Box::pin(backup.go_on(&self.server, &mut self.output)).await {
            Ok(true) => Deferred::Later,
            Ok(false) => Deferred::Close,
            Err(error) => {
                Reply::new(&mut self.output, self.session.proto).error(&error.0);
                Deferred::Answered
            }
        }
    }

    /// Runs a job to its end; its replies. `None`: nothing was done, and it has to be routed again.
    pub(super) async fn run_aside(&mut self, job: &Job) -> Option<Replies> {
        let (server, leads) = (self.server.clone(), !self.session.port.replica);
        let attendant = Attendant {
            server,
            asker: asker(&self.session),
            proto: self.session.proto,
            leads,
            forwarded: None,
        };
        let (replies, written) = Box::pin(attendant.attend_to(job.clone())).await?;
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

    pub(super) fn is_routed_as_before(&self) -> bool {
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
    fn give_up(&mut self, name: &str) -> Deferred {
        if name == "exec" {
            self.session.transaction.discard();
        } else if self.session.transaction.is_open() {
            // What comes next may be served: without this request it is not what was meant.
            self.session.transaction.abort();
        }
        let down = Redirect::ClusterDown(ClusterDown::Cluster).to_string();
        Reply::new(&mut self.output, self.session.proto).error(&down);
        Deferred::Answered
    }
}
