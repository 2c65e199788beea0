//! What Pub/Sub asks of the dispatcher: what a subscriber may send, which node serves a shard channel, what follows
//! from a session command for the connection's outbox and the tracking table.

use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::commands::pubsub::SUBSCRIBING;
use slotcast_session::entry::Entry;
use slotcast_session::pubsub::message::Message;
use slotcast_session::shared::outage::Outage;
use slotcast_topology::route::{Route, route};
use slotcast_tracking::backlog::Form;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::reply::Proto;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::Dispatch;
use crate::server::dispatch::step::Step;
use crate::server::push::amendments::Amendment;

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

/// Besides the commands of Pub/Sub itself.
const WHILE_SUBSCRIBED: &[&str] = &["ping", "quit", "reset"];

impl Listening {
    /// Nothing is said of changes in front of the reply.
    pub(crate) fn keeping_invalidations(self) -> Self {
        Self { form: None, ..self }
    }
}

impl Dispatch<'_> {
    /// To be taken before a session command runs.
    pub(crate) fn listening(&self) -> Listening {
        let (tracking, proto) = (self.session.tracking_changes(), self.session.proto);
        let form = Some(self.session.push_form());
        let (left, monitors) = (self.session.subscriptions.left(), self.session.monitors);
        Listening { tracking, proto, form, left, monitors, mark: self.out.len() }
    }

    /// Lets the outbox and the tracking table follow what a session command has changed. Messages that were queued for
    /// a subscription that has ended, or in a protocol that is no longer spoken, go before the reply that says so.
    pub(crate) fn follow(&mut self, before: &Listening) {
        let speaks_otherwise = self.session.proto != before.proto;
        let tracks_otherwise = self.session.tracking_changes() != before.tracking;
        if tracks_otherwise || (speaks_otherwise && self.session.tracking.on) {
            self.server.follow_tracking(self.session, self.outbox);
        }
        let monitors_no_more = before.monitors && !self.session.monitors;
        if monitors_no_more {
            self.server.monitors.remove(self.session.client.id);
        }
        if speaks_otherwise || monitors_no_more || self.session.subscriptions.left() != before.left {
            let length = self.out.len();
            self.outbox.cut_in(before.form, self.session.proto, before.mark, self.out);
            self.outbox.amendments.shift(self.out.len() - length);
            if self.out.len() > length {
                self.session.journaled.depend_on_all(&self.server.journal);
            }
        }
    }

    /// In RESP2 a subscriber's replies could not be told from messages: it may only subscribe and unsubscribe.
    pub(crate) fn allowed_while_subscribed(&self, entry: &Entry) -> Result<(), CommandError> {
        let subscribes = entry.command.flags.has(SUBSCRIBING);
        if !self.session.is_confined() || subscribes || WHILE_SUBSCRIBED.contains(&entry.name) {
            return Ok(());
        }
        Err(CommandError(
            format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                entry.name
            )
            .into(),
        ))
    }

    /// Shard channels are served by every node with a copy of the shard, as Redis has it with replicas: messages go to
    /// all of them. So subscribers stay where they are when the leadership moves.
    ///
    /// A node that leaves its cluster routes every message like a write of its channel: the others take none from a former member.
    pub(crate) fn route_channels(&mut self, command: &'static Command, args: Args<'_>) -> Result<(), Step> {
        if self.is_standalone() || !command.flags.has(Flags::PUBSUB) {
            return Ok(());
        }
        let (Some(view), Ok(needs)) = (&self.view, needs(command, args)) else { return Ok(()) };
        let outage = &self.server.context.clients.outage;
        let is_passed_on = outage.is_on()
            && matches!(command.name, "publish" | "spublish")
            && matches!(outage.current(view), Some(Outage::Leaving | Outage::Removed));
        match if is_passed_on { Needs::Slot(slot_of(args.at(1))) } else { needs } {
            Needs::Slot(slot) => match route(view, slot, !is_passed_on, self.session.port) {
                Route::Lead(_) | Route::Follow(_) => Ok(()),
                Route::Redirect(leader) => Err(self.moved(slot, leader)),
                Route::Park => Err(Step::PARK),
            },
            Needs::Slots(_) => Err(self.redirect(&Redirect::CrossSlot)),
            Needs::Nothing | Needs::AtLeast(_) | Needs::Everything => Ok(()),
        }
    }

    /// PUBLISH and SPUBLISH. At the standalone port the reply waits until the other nodes have the message, and counts their receivers.
    pub(crate) fn publish(&mut self, sharded: bool, args: Args<'_>) {
        let message = Message { sharded, channel: args.at(1), payload: args.at(2) };
        let (publisher, mark) = (&self.server.publisher, self.out.len());
        let published = match self.is_standalone() {
            true => publisher.publish_confirmed(message).map(|(here, elsewhere)| (here, Some(elsewhere))),
            false => publisher.publish(message).map(|here| (here, None)),
        };
        match published {
            Ok((here, elsewhere)) => {
                self.reply().integer(here as i64);
                elsewhere
                    .into_iter()
                    .for_each(|elsewhere| self.amend_later(mark, Amendment::Message(here, elsewhere)));
            }
            Err(error) => drop(self.error(&error)),
        }
    }
}
