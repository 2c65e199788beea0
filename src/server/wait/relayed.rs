//! A blocking request for a shard of which this node has no replica: the leader says when there is something, and then it is executed
//! like any request. Who finds nothing after all, since somebody was faster, goes on waiting.

use std::sync::Arc;

use slotcast_command::blocking::awaited::{longest_wait, undo};
use slotcast_command::table::row_of;
use slotcast_session::shared::clients::Unblocked;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::log::piece::PieceStep;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Reply;
use tokio::time::sleep_until;

use crate::server::asker;
use crate::server::connection::Connection;
use crate::server::dispatch::piece::{first_request, propose};
use crate::server::wait::afar::uncertain;
use crate::server::wait::frames::is_null;
use crate::server::wait::pending::Deferred;

impl Connection {
    /// The reply, when there is one.
    pub(super) async fn block_afar(
        &mut self,
        shard: &Arc<Shard>,
        (request, fixed): (OwnedArgs, &mut Option<Box<OwnedArgs>>),
    ) -> Result<Vec<u8>, Deferred> {
        let until = self.wait_until(longest_wait(request.as_args()).unwrap_or_default());
        let (mut waits, mut request) = (fixed.is_some(), fixed.as_deref().cloned().unwrap_or(request));
        loop {
            let wake = shard.outbound.ask(&Errand::Wake {
                database: shard.keyspace.number,
                waits,
                request: request.encoded(),
            });
            // The first answer is waited for in any case: the element may be there.
            let answer = tokio::select! {
                biased;
                () = self.socket.gone() => return Err(Deferred::Close),
                answer = wake => answer,
                () = self.draining() => return Err(Deferred::Again),
                () = self.pushes(waits && !self.holds_pushes()) => return Err(Deferred::Later),
                how = self.unblocked(), if waits => return Ok(self.without_element(how)),
                () = sleep_until(until.unwrap_or_else(tokio::time::Instant::now)), if waits && until.is_some() => {
                    return Ok(self.without_element(Unblocked::AsTimeout));
                }
            };
            let Ok(PieceReply::Applied { index: finds, bytes, .. }) = answer else {
                return Err(Deferred::unrouted());
            };
            (request, waits, self.deadlines.leader) = (first_request(&bytes).0, true, None);
            *fixed = Some(Box::new(request.clone()));
            self.session.admit_again(&self.server.context, request.as_args()).map_err(|_| Deferred::Close)?;
            if finds > 0
                && let Some(reply) = self.take_afar(shard, &request).await?
            {
                return Ok(reply);
            }
            if until.is_some_and(|until| tokio::time::Instant::now() >= until) {
                return Ok(self.without_element(Unblocked::AsTimeout));
            }
        }
    }

    /// Executes the request; `None`: there was nothing.
    async fn take_afar(
        &mut self,
        shard: &Arc<Shard>,
        request: &OwnedArgs,
    ) -> Result<Option<Vec<u8>>, Deferred> {
        let answer = match row_of(request.as_args()).is_some_and(|command| command.is_write()) {
            true => propose(&self.session, shard, vec![PieceStep::Logged], shard.unit_of(request.encoded())),
            false => propose(&self.session, shard, vec![PieceStep::Read(request.clone())], Vec::new()),
        };
        match answer.await {
            Ok(PieceReply::Applied { bytes, .. }) if is_null(&bytes) => Ok(None),
            Ok(PieceReply::Applied { bytes, .. }) if self.socket.is_abandoned() => {
                undo(request.as_args(), &bytes)
                    .iter()
                    .for_each(|undo| shard.put_back(undo, asker(&self.session)));
                Err(Deferred::Close)
            }
            Ok(PieceReply::Applied { bytes, index, .. }) => {
                self.note_write(shard.id, index);
                Ok(Some(bytes))
            }
            Ok(_) => Err(Deferred::unrouted()),
            Err(_) => Ok(Some(uncertain())),
        }
    }

    fn without_element(&mut self, how: Unblocked) -> Vec<u8> {
        match how {
            Unblocked::AsTimeout => Reply::new(&mut self.output, self.session.proto).null_array(),
            Unblocked::WithError => self.answer_unblocked(),
        }
        Vec::new()
    }
}
