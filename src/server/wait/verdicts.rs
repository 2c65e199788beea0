//! What session commands leave to wait for.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_session::shared::proposed::Failure;
use slotcast_session::state::reading::Reading;
use slotcast_session::users::wish::Wish;
use slotcast_session::verdict::Verdict;
use slotcast_topology::accounts::AccountsChange;
use slotcast_tracking::crowd::Wake;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::server::admin::health::verdict::health;
use crate::server::connection::Connection;
use crate::server::connection::socket::ABANDONED_CHECK;
use crate::server::dispatch::piece::first_request;
use crate::server::push::mirrored::want_mirror;
use crate::server::wait::pending::Deferred;

impl Connection {
    /// Waits, and answers the request of this length.
    pub(super) async fn carry_out(&mut self, verdict: &Verdict, length: usize) -> Deferred {
        match verdict {
            Verdict::Read(reading) => return self.read_log(reading, length).await,
            Verdict::ChangeUsers(wish) => {
                self.change_users(wish, first_request(&self.input).0.as_args()).await
            }
            Verdict::Examine => self.tell_health().await,
            Verdict::ListCaches => self.list_caches().await,
            Verdict::ChangeTopology(change) => self.change_topology(change).await,
            Verdict::Merge(change) => self.merge_shards(change).await,
            Verdict::Plan(run) => self.tell_plan(run).await,
            Verdict::TakeOver(region) => self.take_over(region).await,
            Verdict::Abandon(shards) => self.abandon_shards(shards).await,
            Verdict::Migrate(migration) => self.migrate(migration).await,
            Verdict::Saved => self.tell_saved().await,
            Verdict::Sleep(time) => {
                sleep(*time).await;
                Reply::new(&mut self.output, self.session.proto).ok();
            }
            Verdict::Shutdown => {
                self.server.shutdown.notify_one();
                return Deferred::Close;
            }
            // The dispatcher has seen to these.
            Verdict::Replied
            | Verdict::Close
            | Verdict::Tracking
            | Verdict::Execute(_)
            | Verdict::Watch(_)
            | Verdict::Wait(_)
            | Verdict::Publish { .. }
            | Verdict::AwaitMove
            | Verdict::Monitor
            | Verdict::Backup => {}
        }
        Deferred::Answered
    }

    /// CLUSTER HEALTH: a word for tools, then sentences for people.
    async fn tell_health(&mut self) {
        let health = health(&self.server).await;
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        reply.array(1 + health.sentences.len());
        reply.bulk(health.state.word().as_bytes());
        health.sentences.iter().for_each(|sentence| reply.bulk(sentence.as_bytes()));
    }

    /// INVALIDATIONS CACHES.
    async fn list_caches(&mut self) {
        let listing = self.server.census.take().await;
        listing.write(&mut Reply::new(&mut self.output, self.session.proto));
    }

    /// SAVE.
    async fn tell_saved(&mut self) {
        match self.server.context.saves.ended().await {
            Ok(()) => Reply::new(&mut self.output, self.session.proto).ok(),
            Err(why) => {
                let error = format!("ERR Not saved: {why}");
                Reply::new(&mut self.output, self.session.proto).error(&error);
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
    async fn change_users(&mut self, wish: &Wish, request: Args<'_>) {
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
    async fn read_log(&mut self, reading: &Reading, length: usize) -> Deferred {
        let context = self.server.context.clone();
        let mut reading = reading.clone();
        let until = reading.block.and_then(|block| self.wait_until(block));
        let bell = Arc::new(Bell(Notify::new()));
        let listening = context.rings.listen(reading.selection.interest.clone(), bell.clone());
        let is_standalone = reading.is_standalone;
        let (mirrored, replicated): (Vec<_>, Vec<_>) = (reading.streams.iter().map(|(_, shard, _)| *shard))
            .partition(|shard| is_standalone && context.rings.mirrors.all().contains_key(shard));
        // A proof is of use at any time, so its wait need not hold up the requests behind it.
        let gives_way = reading.confirms_since.is_some();
        let mut is_last_try = gives_way && self.input.len() > length;
        loop {
            listening.reader().looks();
            self.session.renew_rights(&context);
            if let Err(error) = self.session.check_hearing(&context, &reading.selection.interest.prefixes) {
                Reply::new(&mut self.output, self.session.proto).error(&error.0);
                return Deferred::Answered;
            }
            reading.skip_unwanted(&context, &listening);
            if is_last_try {
                reading.finish(&context, &mut self.output);
                return Deferred::Answered;
            }
            if reading.read(&context, &mut self.output) {
                return Deferred::Answered;
            }
            let shards = self.server.shards.load_full();
            let replicas = || replicated.iter().map(|shard| shards.get(shard));
            if replicas().flatten().any(|replica| replica.has_failed()) {
                return Deferred::Close;
            }
            // The client's next read is told where the log is now.
            let is_gone = mirrored.iter().chain(&replicated).any(|shard| {
                let is_mirrored = is_standalone && want_mirror(&self.server, *shard);
                !is_mirrored && !shards.contains_key(shard)
            });
            drop(shards);
            let look = Instant::now() + ABANDONED_CHECK;
            let next = until.map_or(look, |until| until.min(look));
            is_last_try = is_gone
                || tokio::select! {
                    biased;
                    () = self.socket.arrival(), if gives_way => true,
                    () = bell.0.notified() => until.is_some_and(|until| Instant::now() >= until),
                    () = sleep_until(next) => until == Some(next) || self.socket.is_abandoned(),
                };
        }
    }
}
