//! Screening: whether a client may send a request now, whatever its keys are.
//!
//! The checks are, in order: CLIENT PAUSE, the login and the user's rights, RESP2's limits for subscribers, and an overdue script.
//! A few more apply only in an unusual state: replies that the other nodes have yet to [amend](crate::server::push::amendments),
//! failing saves, an outage, and a client that Sentinels have sent to the replica port.

mod failed_save;
mod pause;
mod replica_port;

use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::commands::pubsub::SUBSCRIBING;
use slotcast_session::entry::Entry;
use slotcast_session::rights::NO_AUTH;
use slotcast_session::shared::outage::Outage;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;

use crate::server::Server;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::routing::standalone::fan_out;
use crate::server::dispatch::screen::failed_save::needs_working_saves;
use crate::server::dispatch::screen::pause::is_held_back;
use crate::server::dispatch::screen::replica_port::{as_named_replica, is_named_replica};
use crate::server::dispatch::scripts::busy::check_busy;
use crate::server::dispatch::step::{Obstacle, Step};
use crate::server::dispatch::turn::Turn;
use crate::server::push::outbox::Outbox;

/// Messages of a pipeline that are waited for together; further ones wait for the next turn.
const MAX_MESSAGES: usize = 512;

/// The session commands that are refused during an outage. The others are left to operators and health checks.
const NEED_THE_CLUSTER: [&str; 7] =
    ["publish", "spublish", "subscribe", "psubscribe", "ssubscribe", "watch", "exec"];

/// What a RESP2 subscriber may send besides the commands of Pub/Sub.
const WHILE_SUBSCRIBED: &[&str] = &["ping", "quit", "reset"];

/// Remembers for a turn which checks apply, so that an ordinary request pays for none.
pub struct Screen {
    /// CLIENT PAUSE is in force.
    is_paused: bool,
    /// The node or the connection is in an unusual state, of which a pause is one.
    checks_all: bool,
}

impl Screen {
    #[inline]
    pub fn new(server: &Server, session: &Session, now: Millis) -> Self {
        let context = &*server.context;
        let is_paused = context.clients.pause.is_on(now);
        let checks_all = is_paused
            || session.port.standalone && context.observations.outage.is_on()
            || is_named_replica(session, context)
            || context.refuses_writes()
            || context.is_stopping();
        Self { is_paused, checks_all }
    }

    /// Has all further requests checked if earlier replies still wait for the other nodes.
    #[inline]
    pub fn note_amendments(&mut self, outbox: &Outbox) {
        self.checks_all |= outbox.amendments.count() > 0;
    }

    /// Whether even the data commands of a plain session have to pass [`Screen::check`].
    #[inline]
    pub fn checks_all(&self) -> bool {
        self.checks_all
    }

    /// Returns what becomes of a request that may not go on, and `None` for one that may.
    pub fn check<'a>(
        &self,
        turn: &Turn<'a>,
        client: &mut Requester<'_>,
        router: &mut Router<'a>,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<Step> {
        if self.is_paused && is_held_back(turn, client.session, entry, args) {
            return Some(Step::Retry(Obstacle::Pause));
        }
        if let Err(error) = check_permission(turn, client.session, entry, args) {
            return Some(client.reject(args, &error));
        }
        if self.checks_all { check_unusual_state(turn, client, router, entry, args) } else { None }
    }
}

fn check_permission(
    turn: &Turn<'_>,
    session: &mut Session,
    entry: &Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    if !session.login.is_authenticated() && !entry.command.flags.has(Flags::NO_AUTH) {
        return Err(NO_AUTH);
    }
    session.admit(&turn.server.context, entry, args).map_err(|denied| denied.error(entry.name))?;
    check_subscriber(session, entry)?;
    check_busy(turn, entry, args)
}

/// In RESP2 a subscriber's replies could not be told from messages, so it may only subscribe and unsubscribe.
fn check_subscriber(session: &Session, entry: &Entry) -> Result<(), CommandError> {
    let subscribes = entry.command.flags.has(SUBSCRIBING);
    if !session.is_confined() || subscribes || WHILE_SUBSCRIBED.contains(&entry.name) {
        return Ok(());
    }
    let name = entry.name;
    let text = format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    );
    Err(CommandError(text.into()))
}

#[cold]
fn check_unusual_state<'a>(
    turn: &Turn<'a>,
    client: &mut Requester<'_>,
    router: &mut Router<'a>,
    entry: &Entry,
    args: Args<'_>,
) -> Option<Step> {
    let context = &turn.server.context;
    let amendments = client.outbox.amendments.count();
    if entry.session.is_none() && context.is_stopping() {
        turn.server.latecomers.note(client.session, turn.now);
    }
    if amendments > 0
        && (amendments >= MAX_MESSAGES || !may_follow_message(turn, client, router, entry, args))
    {
        return Some(Step::Retry(Obstacle::Turn));
    }
    if context.refuses_writes() && needs_working_saves(router.selected(), client.session, entry, args) {
        return Some(client.reject(args, &CommandError::SAVES_FAIL));
    }
    let is_refused = turn.is_standalone()
        && (entry.session.is_none() || NEED_THE_CLUSTER.contains(&entry.name))
        && !client.session.client.is_dismissed();
    if let Some(outage) =
        is_refused.then(|| context.outage()).flatten().filter(|outage| *outage != Outage::Leaving)
    {
        let text =
            format!("CLUSTERDOWN The cluster is down for this node: {}; use another node", outage.words());
        client.reject(args, &CommandError(text.into()));
        return Some(Step::Close);
    }
    is_named_replica(client.session, context).then(|| as_named_replica(turn, client, entry, args)).flatten()
}

/// Whether a request may execute before its connection's messages have reached all nodes: one that changes nothing, and that this node
/// answers by itself. Any other would begin a run, and the replies before a run must be complete.
fn may_follow_message<'a>(
    turn: &Turn<'a>,
    client: &Requester<'_>,
    router: &mut Router<'a>,
    entry: &Entry,
    args: Args<'_>,
) -> bool {
    let session = &*client.session;
    let mut is_local = |entry: &Entry, args: Args<'_>| {
        let command = entry.command;
        if entry.session.is_some() {
            // Replies that are turned off are not amended.
            return entry.unbatched.is_none() && entry.name != "client|reply";
        }
        let slot = match needs(command, args) {
            _ if command.is_write() || command.runs_scripts() || entry.unbatched.is_some() => return false,
            Ok(Needs::Slot(slot)) => slot,
            _ if fan_out(turn, session.database, command, args).is_some() => return false,
            _ if turn.whole(session.database).is_some() => 0,
            _ => return false,
        };
        !router.is_relayed(turn, session, slot)
    };
    match entry.name {
        "publish" | "spublish" => true,
        _ if !client.outbox.amendments.are_messages() => false,
        "exec" => {
            session.transaction.requests().all(|args| entry_of(args).is_ok_and(|entry| is_local(entry, args)))
        }
        _ => is_local(entry, args),
    }
}
