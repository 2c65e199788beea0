//! Waiting for the other nodes' part in a connection's replies: see [`amendments`](crate::server::push::amendments).

use std::time::Duration;

use slotcast_session::Replies;
use slotcast_session::commands::client_tracking::{redirect_target, tracking_among};
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use tokio::time::sleep;

use crate::server::connection::Connection;
use crate::server::push::amendments::Amendment;

/// Between two looks whether a node that is cut off is back.
const LOOK: Duration = Duration::from_millis(50);

impl Connection {
    /// Completes the replies in the output. If that cannot be done they are dropped, and the connection closes.
    pub(crate) async fn amend(&mut self) {
        self.server.context.metrics.request_waits.add(1);
        let client = self.session.client.clone();
        let amended = tokio::select! {
            biased;
            amended = self.amended() => amended,
            () = client.until_killed() => None,
        };
        match amended {
            Some(output) => self.output = output,
            None => {
                self.output.truncate(self.sent);
                self.closing = true;
            }
        }
    }

    async fn amended(&mut self) -> Option<Vec<u8>> {
        let (mut output, mut copied) = (Vec::with_capacity(self.output.len()), 0);
        for (place, amendment) in self.outbox.amendments.take() {
            // A transaction may have turned replies off behind it.
            let place = place.filter(|at| {
                self.session.replies != Replies::Off && copied <= at.start && at.end <= self.output.len()
            });
            if let Some(at) = &place {
                output.extend_from_slice(&self.output[copied..at.start]);
                copied = at.end;
            }
            let mark = output.len();
            self.complete(amendment, &mut output).await?;
            if place.is_none() {
                output.truncate(mark);
            }
        }
        output.extend_from_slice(&self.output[copied..]);
        Some(output)
    }

    /// Appends the whole reply.
    async fn complete(&mut self, amendment: Amendment, out: &mut Vec<u8>) -> Option<()> {
        let mark = out.len();
        let reply = &mut Reply::new(out, self.session.proto);
        let request = match amendment {
            Amendment::Message(here, confirmation) => {
                let delivery = confirmation.await.ok()?;
                if delivery.is_partial {
                    self.until_in_majority().await?;
                }
                reply.integer((here as i64).saturating_add_unsigned(delivery.receivers));
                return Some(());
            }
            Amendment::Uncounted => {
                self.server.publisher.confirm_all().await.ok()?;
                return self.until_in_majority().await;
            }
            Amendment::Subscription(generation) => {
                self.server.publisher.subscribers().interest().until_confirmed(generation).await;
                return Some(());
            }
            Amendment::AllNodes(request, own) => {
                self.server.all_nodes.as_ref()?.answer(request.as_args(), &own, reply).await;
                request
            }
            Amendment::Redirect(request) => {
                self.redirect_elsewhere(request.as_args(), reply).await?;
                request
            }
        };
        self.recorder().note_failure(entry_of(request.as_args()).ok()?, &out[mark..]);
        Some(())
    }

    /// A message is not acknowledged on the smaller side of a cut: the subscribers on the other side go on, and nothing could
    /// tell them that they miss it. `None`: the client is to leave first.
    async fn until_in_majority(&mut self) -> Option<()> {
        let server = self.server.clone();
        while server.context.view().is_some_and(|view| view.is_cut_off()) {
            // No push passes the reply, and a cache must learn in time that this node's replicas are out of date.
            let holds_invalidations = self.session.tracking.on && self.outbox.is_waiting();
            if holds_invalidations || server.context.outage().is_some() || server.drains(&self.session.client)
            {
                return None;
            }
            sleep(LOOK).await;
        }
        Some(())
    }

    /// Executes CLIENT TRACKING again, after the other nodes were asked for the target of its REDIRECT.
    async fn redirect_elsewhere(&mut self, request: Args<'_>, reply: &mut Reply<'_>) -> Option<()> {
        let (server, target) = (self.server.clone(), redirect_target(request));
        let proxy = match target {
            Some(id) => server.redirects.as_ref()?.locate(id).await,
            None => None,
        };
        let exists = |id| proxy.is_some() && target == Some(id);
        match tracking_among(&mut self.session, &server.context, request, reply, exists) {
            Ok(_) => server.follow_tracking(&self.session, &self.outbox),
            Err(error) => reply.error(&error.0),
        }
        Some(())
    }
}
