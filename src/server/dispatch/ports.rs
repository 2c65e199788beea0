//! What the standalone and replica ports add to a request's way: replies that the other nodes [amend](crate::server::push::amendments),
//! the refusal during an outage, and the replica port's service for the clients of Sentinels.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::needs::only_key;
use slotcast_command::spec::Flags;
use slotcast_session::Session;
use slotcast_session::commands::client_tracking::NO_TARGET;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::shared::outage::Outage;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::Server;
use crate::server::admin::all_nodes::{is_error, is_for_all_nodes};
use crate::server::admin::key_counts;
use crate::server::dispatch::logs::reads_log;
use crate::server::dispatch::standalone::keeps_up;
use crate::server::dispatch::step::{Obstacle, Step};
use crate::server::dispatch::{Dispatch, READ_ONLY};
use crate::server::push::amendments::Amendment;

/// Messages of a pipeline that are waited for together; further ones wait for the next turn.
const MAX_MESSAGES: usize = 512;

/// The session commands that are refused during an outage. The others are left to operators and health checks.
const NEED_THE_CLUSTER: [&str; 7] =
    ["publish", "spublish", "subscribe", "psubscribe", "ssubscribe", "watch", "exec"];

/// Whether Sentinels may have sent the client here, and it has not shown that it knows clusters.
#[inline]
fn is_named_replica(session: &Session, context: &Context) -> bool {
    let startup = &context.config.startup;
    session.port.replica
        && !session.readonly
        && (startup.sentinel_port != 0 || startup.tls_sentinel_port != 0)
}

impl Dispatch<'_> {
    /// Whether a connection's requests have to pass [`Dispatch::screen`].
    #[inline]
    pub(super) fn needs_screening(session: &Session, server: &Server) -> bool {
        let context = &*server.context;
        session.port.standalone && context.clients.outage.is_on()
            || is_named_replica(session, context)
            || context.refuses_writes()
            || server.is_stopping.load(Relaxed)
    }

    /// What becomes of a permitted request instead of its execution.
    #[cold]
    pub(super) fn screen(&mut self, entry: &Entry, args: Args<'_>) -> Option<Step> {
        let (context, amendments) = (&self.server.context, self.outbox.amendments.count());
        if entry.session.is_none() && self.server.is_stopping.load(Relaxed) {
            self.server.latecomers.note(self.session, self.now);
        }
        if amendments > 0 && (amendments >= MAX_MESSAGES || !self.may_follow_message(entry, args)) {
            return Some(Step::Retry(Obstacle::Turn));
        }
        if context.refuses_writes() && self.needs_working_saves(entry, args) {
            return Some(self.reject(args, &CommandError::SAVES_FAIL));
        }
        let is_refused = self.is_standalone()
            && (entry.session.is_none() || NEED_THE_CLUSTER.contains(&entry.name))
            && !self.session.client.is_dismissed();
        if let Some(outage) =
            is_refused.then(|| context.outage()).flatten().filter(|outage| *outage != Outage::Leaving)
        {
            let text = format!(
                "CLUSTERDOWN The cluster is down for this node: {}; use another node",
                outage.words()
            );
            self.reject(args, &CommandError(text.into()));
            return Some(Step::Close);
        }
        is_named_replica(self.session, context).then(|| self.as_named_replica(entry, args)).flatten()
    }

    /// Whether a request may execute before its connection's messages have reached all nodes. With several shards a read may, since
    /// later writes do too. One that is relayed would begin a run, and the replies before that must be complete.
    fn may_follow_message(&mut self, entry: &Entry, args: Args<'_>) -> bool {
        let command = entry.command;
        if entry.session.is_some() {
            return matches!(entry.name, "publish" | "spublish");
        }
        let is_plain_read =
            !command.is_write() && !command.runs_scripts() && !command.flags.has(Flags::BLOCKING);
        let key = only_key(command).filter(|_| is_plain_read && self.is_divided());
        self.outbox.amendments.are_messages()
            && key.is_some_and(|key| !self.is_relayed(slot_of(args.at(key))))
    }

    /// To be called when a turn goes on behind replies that the other nodes have yet to amend.
    #[inline]
    pub(crate) fn wait_for_amendments(&mut self) {
        // The parts of a request have no turns of their own, in which that could be done.
        self.is_screened |= self.outbox.amendments.count() > 0 && !self.recorder.recorded.is_split;
    }

    /// A cluster client says READONLY before it reads from a replica. A client that doesn't knows no slots, so its connection
    /// becomes one of the standalone port that cannot write, until it shows otherwise.
    fn as_named_replica(&mut self, entry: &Entry, args: Args<'_>) -> Option<Step> {
        let may_write = |entry: &Entry, args: Args<'_>| {
            entry.command.flags.has(Flags::WRITE) || entry.command.runs_scripts() && self.changes(entry, args)
        };
        // A script may have been queued before the read that made this such a connection.
        let writes = match entry.name {
            "exec" => self
                .session
                .transaction
                .requests()
                .any(|args| entry_of(args).is_ok_and(|entry| may_write(entry, args))),
            _ => may_write(entry, args),
        };
        let changes_sides = match (self.is_standalone(), entry.name) {
            (true, _) if writes => return Some(self.reject(args, &READ_ONLY)),
            (true, name) => {
                self.session.database == 0 && (name == "readonly" || name.starts_with("cluster|"))
            }
            (false, "select") => args.at(1) != b"0",
            (false, name) => name == "watch" || reads_log(entry) || entry.session.is_none() && !writes,
        };
        changes_sides.then(|| {
            self.session.port.standalone = !self.session.port.standalone;
            self.session.client.profile.lock().port = self.session.port;
            Step::Retry(Obstacle::Turn)
        })
    }

    /// Has the other nodes asked, if a session command that was answered at `mark` concerns them.
    pub(super) fn involve_others(&mut self, entry: &Entry, args: Args<'_>, mark: usize) {
        let is_one_redis =
            self.is_standalone() && !self.session.port.replica && self.server.all_nodes.is_some();
        let Some(version) = self.view.as_ref().filter(|_| is_one_redis).map(|view| view.topology.version)
        else {
            return;
        };
        let own = self.out.get(mark..).unwrap_or_default();
        let amendment = match entry.name {
            "client|tracking" if is_error(own, &NO_TARGET) && version >= version::CLIENT_FAN_OUT => {
                Amendment::Redirect(args.into())
            }
            "info"
                if version >= version::CLIENT_FAN_OUT
                    && self.lacks_a_replica()
                    && key_counts::has_section(own) =>
            {
                Amendment::AllNodes(args.into(), own.to_vec())
            }
            _ if is_for_all_nodes(entry, own, version) => Amendment::AllNodes(args.into(), own.to_vec()),
            _ => return,
        };
        // That this node has no such client is not yet an error to count.
        self.out.truncate(mark);
        self.reply().ok();
        self.amend_later(mark, amendment);
    }

    /// Whether some shard has no replica on this node that is up to date.
    fn lacks_a_replica(&self) -> bool {
        let Some(view) = &self.view else { return false };
        !view.topology.shards.keys().all(|id| {
            view.serves(*id)
                || self.shards.get(id).is_some_and(|shard| {
                    shard.lend_proposer().as_ref().is_some_and(|proposer| keeps_up(proposer.group()))
                })
        })
    }

    /// The reply from `mark` on must not leave as it is.
    pub(super) fn amend_later(&mut self, mark: usize, amendment: Amendment) {
        self.outbox.amendments.add((!self.session.is_muted()).then_some(mark..self.out.len()), amendment);
        self.is_screened = true;
    }
}
