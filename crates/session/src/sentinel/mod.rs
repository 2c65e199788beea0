//! What clients ask of a Redis Sentinel: who the master, its replicas and the other Sentinels are, and to be told of changes.
//!
//! The port monitors nothing: its answers come from the node's view. A connection has an ordinary [`Session`], but a command table,
//! a password and channels of its own, so nothing of the keys is within its reach.

pub(crate) mod commands;
mod deployment;
mod events;

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::glob;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::spec::Flags;
use slotcast_topology::PortKind;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use tokio::time::Instant;

use crate::Session;
use crate::context::Context;
use crate::entry::Entry;
use crate::pubsub::message::Message;
use crate::pubsub::registry::Kind;
use crate::rights::NO_AUTH;
use crate::sentinel::deployment::Deployment;
use crate::shared::clients::Client;
use crate::table::{entry_of, sentinel_entry_of};
use crate::users::login::Login;
use crate::verdict::Verdict;

/// Channels and patterns of one connection; more are refused. A Redis Sentinel has some forty kinds of events.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Bytes of one of them.
const MAX_NAME: usize = 256;
/// Words of a COMMAND request; more are refused. Each may add kilobytes to the reply, and the port may have no password.
const MAX_COMMAND_WORDS: usize = 32;
/// Events wait so long at most for the cluster to record a new master. That outlasts an election in the metadata group.
const AGREEMENT: Duration = Duration::from_secs(2);

/// The state of one connection to the Sentinel port.
pub struct Sentinel<'a> {
    context: &'a Context,
    session: Session,
    /// The state that the next events start from.
    announced: Option<Deployment>,
    /// Set while the master is tentative.
    held_until: Option<Instant>,
}

impl<'a> Sentinel<'a> {
    /// As a connection begins.
    pub fn new(context: &'a Context, client: Arc<Client>, port: PortKind) -> Self {
        client.profile.lock().port = port;
        let login = Login::at_sentinel(context.config.startup.sentinel_password.is_empty());
        let session = Session::logged_in(client, port, login);
        Self { context, announced: Deployment::seen_by(&session, context), held_until: None, session }
    }

    /// Executes a request. The caller carries out [`Verdict::Close`] and [`Verdict::ChangeTopology`], and then calls [`Self::finish`].
    pub fn execute(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> Result<Verdict, CommandError> {
        self.session.last_command = "";
        let entry = sentinel_entry_of(args)?;
        self.session.last_command = entry.name;
        self.admit(entry, args)?;
        // Lettuce tries the next Sentinel only if its handshake fails.
        if entry.name == "hello" && Deployment::seen_by(&self.session, self.context).is_none() {
            return Ok(Verdict::Close);
        }
        let run = entry.session.ok_or_else(|| CommandError::arity(entry.name))?;
        let mut reply = Reply::new(out, self.session.proto);
        run(&mut self.session, self.context, args, &mut reply)
    }

    /// Ends the request whose reply begins at `mark`.
    pub fn finish(&mut self, out: &mut Vec<u8>, mark: usize) {
        self.session.finish_request(self.session.last_command, out, mark);
        self.session.show();
    }

    /// Publishes what has changed since the last call. If it holds events back, it returns when to call it again.
    ///
    /// When a partition begins or ends, a node misses only the master for a moment. Clients that listen to all Sentinels would
    /// leave a healthy master for that, so a switch waits for the cluster to agree.
    pub fn announce(&mut self, out: &mut Vec<u8>) -> Option<Instant> {
        let now = Deployment::seen_by(&self.session, self.context)?;
        self.held_until = now.is_tentative().then(|| self.held_until.unwrap_or(Instant::now() + AGREEMENT));
        if self.held_until.is_some_and(|until| Instant::now() < until) {
            return self.held_until;
        }
        if let Some(before) = &self.announced {
            for (channel, text) in events::between(before, &now) {
                let message =
                    Message { sharded: false, channel: channel.as_bytes(), payload: text.as_bytes() };
                self.deliver(&message, out);
            }
        }
        self.announced = Some(now);
        None
    }

    fn deliver(&self, message: &Message<'_>, out: &mut Vec<u8>) {
        let subscriptions = &self.session.subscriptions;
        if subscriptions.list(Kind::Channel).iter().any(|channel| **channel == *message.channel) {
            message.push().write(self.session.proto, out);
        }
        for pattern in subscriptions.list(Kind::Pattern) {
            if glob::matches(&pattern, message.channel) {
                message.push_by(&pattern).write(self.session.proto, out);
            }
        }
    }

    fn admit(&self, entry: &Entry, args: Args<'_>) -> Outcome {
        if !self.session.login.is_authenticated() && !entry.command.flags.has(Flags::NO_AUTH) {
            return Err(NO_AUTH);
        }
        match entry.name {
            "subscribe" | "psubscribe" if !self.has_room_for(args.from(1)) => {
                Err(CommandError::text("ERR Too many or too long subscriptions for a Sentinel"))
            }
            "command|info" | "command|docs" if args.len() > MAX_COMMAND_WORDS => {
                Err(CommandError::text("ERR Too many command names for a Sentinel"))
            }
            "client|list" | "client|kill" => self.admit_like(args),
            "sentinel|failover" => self.admit_like(OwnedArgs::from_iter(["cluster", "failover"]).as_args()),
            _ => Ok(()),
        }
    }

    fn has_room_for(&self, names: Args<'_>) -> bool {
        self.session.subscriptions.len() + names.len() <= MAX_SUBSCRIPTIONS
            && names.iter().all(|name| name.len() <= MAX_NAME)
    }

    /// A Sentinel port without a password must not bypass the node's ACLs. So it admits a command that affects other clients only
    /// if the node's own port admits `request` without a password.
    fn admit_like(&self, request: Args<'_>) -> Outcome {
        let startup = &self.context.config.startup;
        let users = &self.context.users;
        let anonymous =
            Session::logged_in(self.session.client.clone(), PortKind::default(), Login::begin(users));
        let is_open = anonymous.login.is_authenticated()
            && !users.table().is_behind
            && startup.renames.meaning(request.name()).is_none()
            && anonymous.admits(entry_of(request)?, request).is_ok();
        if is_open || !startup.sentinel_password.is_empty() {
            return Ok(());
        }
        Err(CommandError::text(
            "NOPERM This node restricts the command, so its Sentinel port needs a sentinel-password for it",
        ))
    }
}
