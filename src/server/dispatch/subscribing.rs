//! PUBLISH, and what follows from a session command for the connection's outbox and the tracking table.

use slotcast_session::pubsub::message::Message;
use slotcast_tracking::backlog::Form;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Proto;

use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::turn::Turn;
use crate::server::push::amendments::Amendment;
use crate::server::push::publisher::Published;

/// What a session was before a command, as far as others follow it.
pub(crate) struct Listening {
    tracking: u64,
    proto: Proto,
    /// How invalidations were told; none: they stay in the queue.
    form: Option<Form>,
    left: u64,
    monitors: bool,
    mark: usize,
}

impl Listening {
    /// Notes the state of a session before one of its commands runs.
    pub fn of(client: &Requester<'_>) -> Self {
        let session = &*client.session;
        Self {
            tracking: session.tracking_changes(),
            proto: session.proto,
            form: Some(session.push_form()),
            left: session.subscriptions.left(),
            monitors: session.monitors,
            mark: client.out.len(),
        }
    }

    /// Nothing is said of changes in front of the reply.
    pub(crate) fn keeping_invalidations(self) -> Self {
        Self { form: None, ..self }
    }

    /// Lets the outbox and the tracking table follow what a session command has changed. Messages that were queued for
    /// a subscription that has ended, or in a protocol that is no longer spoken, go before the reply that says so.
    /// The reply to a new subscription waits until the other nodes know of it.
    pub fn follow(&self, turn: &Turn<'_>, client: &mut Requester<'_>) {
        let speaks_otherwise = client.session.proto != self.proto;
        let tracks_otherwise = client.session.tracking_changes() != self.tracking;
        if tracks_otherwise || (speaks_otherwise && client.session.tracking.on) {
            turn.server.follow_tracking(client.session, client.outbox);
        }
        if let Some(generation) = client.session.subscriptions.take_needed()
            && turn.view.is_some()
            && !turn.server.publisher.subscribers().interest().is_confirmed(generation)
        {
            client.outbox.amendments.add(None, Amendment::Subscription(generation));
        }
        let monitors_no_more = self.monitors && !client.session.monitors;
        if monitors_no_more {
            turn.server.monitors.remove(client.session.client.id);
        }
        if speaks_otherwise || monitors_no_more || client.session.subscriptions.left() != self.left {
            let length = client.out.len();
            client.outbox.cut_in(self.form, client.session.proto, self.mark, client.out);
            client.outbox.amendments.shift(client.out.len() - length);
            if client.out.len() > length {
                client.session.journaled.depend_on_all(&turn.server.journal);
            }
        }
    }
}

/// PUBLISH and SPUBLISH. At the standalone port the reply waits until the other nodes have the message, and counts their receivers.
pub fn publish(turn: &Turn<'_>, client: &mut Requester<'_>, sharded: bool, args: Args<'_>) {
    let message = Message { sharded, channel: args.at(1), payload: args.at(2) };
    answer_message(client, turn.server.publisher.publish_for(message, turn.is_standalone(), None));
}

/// Writes the reply to a message that has gone out.
pub fn answer_message(client: &mut Requester<'_>, published: Published) {
    let mark = client.out.len();
    match published {
        Ok((here, elsewhere)) => {
            client.reply().integer(here as i64);
            if let Some(elsewhere) = elsewhere {
                client.amend_later(mark, Amendment::Message(here, elsewhere));
            }
        }
        Err(error) => drop(client.error(&error)),
    }
}
