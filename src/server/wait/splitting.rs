//! MGET, MSET, DEL and their kin over several slots, at the standalone port, where no [run](crate::server::dispatch::gather) has
//! executed all their parts.
//!
//! The connection executes the parts as it does a pipeline, so they go to all shards at once, and follow their slots if these move.
//! Together they are not atomic.

use futures::FutureExt;
use futures::future::BoxFuture;
use slotcast_base::version::NEWEST;
use slotcast_command::table::row_of;
use slotcast_session::Replies;
use slotcast_session::state::tracking::Scope;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Reply;

use crate::server::connection::Connection;
use crate::server::recorder::Recorded;
use crate::server::script::attendant::bytes_of;
use crate::server::split::{PartReplies, Split};
use crate::server::wait::frames::replies;
use crate::server::wait::pending::Deferred;

impl Connection {
    /// The reply to a request, out of those to its parts. Only the parts are executed whose replies are not `known`.
    pub(super) async fn split(
        &mut self,
        request: &OwnedArgs,
        known: &PartReplies,
    ) -> Result<Vec<u8>, Deferred> {
        let args = request.as_args();
        let rules = self.server.context.view().map_or(NEWEST, |view| view.topology.version);
        let split = match Split::validated(row_of(args).ok_or(Deferred::Close)?, args, rules) {
            Ok(split) => split,
            Err(error) => return Ok(bytes_of(&error)),
        };
        let known = |part: usize| known.get(part).and_then(Option::as_deref);
        let mut requests = Vec::new();
        for (_, request) in split.requests().enumerate().filter(|(part, _)| known(*part).is_none()) {
            requests.extend_from_slice(request.encoded());
        }
        let written = self.execute_all(requests).await.ok_or(Deferred::Close)?;
        let mut executed = replies(&written);
        let answers = (0..split.slots().count()).filter_map(|part| known(part).or_else(|| executed.next()));
        let mut bytes = Vec::new();
        split.merge(&Vec::from_iter(answers), &mut Reply::new(&mut bytes, self.session.proto));
        Ok(bytes)
    }

    /// Executes requests as if the client had sent them; their replies. `None`: the connection is to close.
    fn execute_all(&mut self, requests: Vec<u8>) -> BoxFuture<'_, Option<Vec<u8>>> {
        async move {
            let (input, output) = (std::mem::take(&mut self.input), std::mem::take(&mut self.output));
            let (replies, scope) =
                (std::mem::replace(&mut self.session.replies, Replies::On), self.session.tracking.scope);
            // CLIENT CACHING YES has meant all the parts.
            if std::mem::take(&mut self.session.tracking.caching) && scope == Scope::OptIn {
                self.session.tracking.scope = Scope::Reads;
            }
            let recorded =
                std::mem::replace(&mut self.recorded, Recorded { is_shown: false, is_split: true });
            self.input.append(&requests, 0);
            while !self.input.is_empty() && !self.closing {
                match self.interrupted.take().or_else(|| self.serve_unsent()) {
                    Some(pending) => self.settle(pending).await,
                    None => {
                        self.server.fence.released(&self.server.context).await;
                        tokio::task::yield_now().await;
                    }
                }
                self.closing |= self.session.client.is_killed();
            }
            (self.input, self.session.replies, self.session.tracking.scope, self.runnable) =
                (input, replies, scope, true);
            self.recorded = recorded;
            let replaced = std::mem::replace(&mut self.output, output);
            (!self.closing).then_some(replaced)
        }
        .boxed()
    }
}
