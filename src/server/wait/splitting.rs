//! MGET, MSET, DEL and their kin over several slots, at the standalone port.
//!
//! Such a request becomes one for each slot. The connection executes those as it does a pipeline, so they go to all shards at once,
//! and follow their slots if these move. Together they are not atomic.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use slotcast_command::error::CommandError;
use slotcast_command::table::row_of;
use slotcast_session::Replies;
use slotcast_session::state::tracking::Scope;
use slotcast_wire::args::{OwnedArgs, encode};
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::server::connection::Connection;
use crate::server::recorder::Recorded;
use crate::server::script::attendant::bytes_of;
use crate::server::wait::frames::{elements, number, replies};
use crate::server::wait::pending::Deferred;

const PARTLY: &str =
    "UNCERTAIN The command was split by slot, and only some parts are known to have taken effect:";

impl Connection {
    /// The reply to a request, out of those to its parts.
    pub(super) async fn split(&mut self, request: &OwnedArgs) -> Result<Vec<u8>, Deferred> {
        let args = request.as_args();
        let command = row_of(args).ok_or(Deferred::Close)?;
        let (step, last) = (command.key_step(), command.key_positions(args).unwrap_or_default().pop());
        // What stands behind the keys goes with every part.
        let behind = last.map_or(1, |last| last as usize + step);
        if behind > args.len() {
            return Ok(bytes_of(&CommandError::arity(command.name)));
        }
        if let Some(Err(error)) = command.validates.map(|validate| validate(args)) {
            return Ok(bytes_of(&error));
        }
        let mut places = BTreeMap::<u16, Vec<usize>>::new();
        (1..behind).step_by(step).for_each(|at| places.entry(slot_of(args.at(at))).or_default().push(at));
        // Slots in their order would ask one shard after the other.
        let mut parts = Vec::from_iter(places.into_values());
        parts.sort_unstable();
        let mut requests = Vec::new();
        for part in &parts {
            let words = [0]
                .into_iter()
                .chain(part.iter().flat_map(|at| *at..at + step))
                .chain(behind..args.len())
                .map(|at| args.at(at));
            encode(Vec::from_iter(words).into_iter(), &mut requests);
        }
        let written = self.execute_all(requests).await.ok_or(Deferred::Close)?;
        let (answers, mut bytes) = (Vec::from_iter(replies(&written)), Vec::new());
        let (reply, is_error) =
            (&mut Reply::new(&mut bytes, self.session.proto), |answer: &&&[u8]| answer.starts_with(b"-"));
        let writes = command.is_write();
        match (answers.iter().find(is_error), written.first()) {
            (Some(error), _) if writes && answers.iter().any(|answer| answer != error) => {
                reply.error(&format!("{PARTLY} {}", String::from_utf8_lossy(&error[1..]).trim_end()));
            }
            (Some(error), _) => reply.raw(error),
            (None, Some(b'+')) => reply.ok(),
            (None, Some(b'*')) => {
                let mut values = Vec::from_iter(
                    parts.iter().flatten().zip(answers.iter().flat_map(|answer| elements(answer))),
                );
                values.sort_unstable_by_key(|(at, _)| **at);
                reply.array(values.len());
                values.into_iter().for_each(|(_, value)| reply.raw(value));
            }
            (None, _) => reply.integer(answers.iter().filter_map(|answer| number(answer)).sum()),
        }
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
            Some(std::mem::replace(&mut self.output, output)).filter(|_| !self.closing)
        }
        .boxed()
    }
}
