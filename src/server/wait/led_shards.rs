//! Writes without keys at a cluster's own port, such as FLUSHALL and FUNCTION LOAD. They go to every shard that this node leads, and
//! to no other.

use futures::future::join_all;
use slotcast_base::id::GroupId;
use slotcast_command::execute::answer_nowhere;
use slotcast_command::spec::Command;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::piece::{OUTCOME_TIMEOUT, PieceStep};
use slotcast_shard::log::proposal::put_request;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Reply;
use tokio::time::{Instant, timeout};

use crate::server::connection::Connection;
use crate::server::dispatch::piece::{first_request, propose};
use crate::server::dispatch::queued::sweeping;
use crate::server::dispatch::routing::stale_maps::{FLUSH_AFTER_HANDOVER, may_flush_too_little};
use crate::server::wait::pending::{Deferred, UNCERTAIN};

const REFUSED: Option<PieceReply> = Some(PieceReply::NotLeader);

fn is_applied(reply: &Option<PieceReply>) -> bool {
    matches!(reply, Some(PieceReply::Applied { .. }))
}

impl Connection {
    /// Sees the first request of the input through.
    pub(super) async fn propose_all(&mut self, command: &'static Command) -> Deferred {
        let request = first_request(&self.input).0;
        // What it leads now may be less than what it was routed by.
        if !self.is_routed_as_before() {
            return Deferred::unrouted();
        }
        if self.is_doubtful_flush(command, &request) {
            let refusal = FLUSH_AFTER_HANDOVER;
            let error = if self.deadlines.is_partly_done { UNCERTAIN } else { &refusal.0 };
            Reply::new(&mut self.output, self.session.proto).error(error);
            return Deferred::Answered;
        }
        let replies = self.propose_to_led(&request, None).await;
        if replies.contains(&REFUSED) {
            // A leadership has just moved. Flushing the others twice does no harm.
            self.deadlines.is_partly_done |= replies.iter().any(|reply| *reply != REFUSED);
            return Deferred::unrouted();
        }
        let reply = &mut Reply::new(&mut self.output, self.session.proto);
        match replies.first() {
            None => answer_nowhere(command, request.as_args(), reply),
            Some(Some(PieceReply::Applied { bytes, .. })) if replies.iter().all(is_applied) => {
                reply.raw(bytes)
            }
            Some(_) => reply.error(UNCERTAIN),
        }
        Deferred::Answered
    }

    /// After a transaction that has flushed its shard: flushes the others this node leads; false: it may not have.
    pub(super) async fn sweep_others(&mut self, queued: &Queued, done: GroupId) -> bool {
        // The standalone port takes such a transaction only where one shard has all that it flushes.
        let is_forwarded = self.session.port.standalone;
        for (command, request) in sweeping(queued).filter(|_| !is_forwarded) {
            loop {
                self.routed_by = self.server.context.view();
                if !self.routed_by.as_ref().is_some_and(|view| view.awaits_a_leader()) {
                    if self.is_doubtful_flush(command, request) {
                        return false;
                    }
                    let replies = self.propose_to_led(request, Some(done)).await;
                    if replies.iter().all(is_applied) {
                        break;
                    }
                    if !replies.contains(&REFUSED) {
                        return false;
                    }
                }
                // A leadership has moved, or slots are about to. Flushing the others twice does no harm.
                if !self.park().await || self.close_if_abandoned() {
                    return false;
                }
            }
        }
        true
    }

    fn is_doubtful_flush(&self, command: &'static Command, request: &OwnedArgs) -> bool {
        let request = (command, request.as_args());
        self.routed_by.as_ref().is_some_and(|view| may_flush_too_little(view, request, Instant::now()))
    }

    /// Proposes a request to every shard this node leads, `but` one. Returns each shard's answer, if it comes in time.
    async fn propose_to_led(&self, request: &OwnedArgs, but: Option<GroupId>) -> Vec<Option<PieceReply>> {
        let mut units = Vec::new();
        put_request(request.encoded(), &mut units);
        let shards = self.server.shards.load_full();
        let led =
            shards.values().filter(|shard| Some(shard.id) != but && self.server.context.leads(shard.id));
        let asked = led.map(|shard| propose(&self.session, shard, vec![PieceStep::Logged], units.clone()));
        let replies = join_all(Vec::from_iter(asked.map(|reply| timeout(OUTCOME_TIMEOUT, reply)))).await;
        replies.into_iter().map(|reply| reply.ok()?.ok()).collect()
    }
}
