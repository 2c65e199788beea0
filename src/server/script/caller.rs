//! The user and the node behind a script: rights, MONITOR, the statistics, and the commands that are not about keys.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::metrics::calls::Calls;
use slotcast_base::version;
use slotcast_command::allocation::Allocation;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::script::caller::Caller;
use slotcast_command::script::run::{FOREIGN_KEY, NOT_ALLOWED, UNKNOWN, WRONG_NUMBER};
use slotcast_command::script::tally::Statistics;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Lookups;
use slotcast_lua::sources::Sha;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::pubsub::registry::Kind;
use slotcast_session::remedy::with_remedy;
use slotcast_session::table::{entry_of, find, find_full};
use slotcast_session::verdict::Verdict;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::messages::{MessageId, Series};
use slotcast_topology::route::{Route, route};
use slotcast_topology::view::View;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::server::memory::fit::Fit;
use crate::server::push::publisher::{Published, message_of};
use crate::server::rewriting::rewritten;
use crate::server::script::messages::{HeldMessages, Numbered};
use crate::server::{SINGLE, Server};

/// Borrows both for a script that runs at once, and owns them for one that runs later.
pub struct Client<N, S> {
    server: N,
    session: S,
    /// Its request's messages, for as long as they are [postponed](Postponed).
    postponed: Mutex<HeldMessages>,
    /// The id of the next message, if the log has copies. The requests of a batch share it, and publish in their order.
    next_id: Option<Arc<Mutex<Option<MessageId>>>>,
}

/// A client that can wait, and go to another thread.
pub type SharedClient = Arc<Client<Arc<Server>, Arc<Session>>>;

impl<'a> Client<&'a Server, &'a Session> {
    /// For a script that runs at once.
    pub fn borrowed(server: &'a Server, session: &'a Session) -> Self {
        Client { server, session, postponed: Mutex::default(), next_id: None }
    }
}

impl Client<Arc<Server>, Arc<Session>> {
    /// For scripts that run later.
    pub fn shared(server: &Arc<Server>, session: &Session) -> SharedClient {
        let session = Arc::new(session.of_script());
        Arc::new(Client {
            server: server.clone(),
            session,
            postponed: Mutex::default(),
            next_id: Some(Arc::default()),
        })
    }

    /// Numbers the messages of its scripts, and those that are held [until a commit](Postponed::until_commit).
    pub fn number_messages(&self, series: Series) {
        if let Some(next_id) = &self.next_id {
            *next_id.lock() = Some(MessageId { series, nth: 0 });
        }
    }

    fn holding(&self, held: HeldMessages) -> Self {
        Client {
            server: self.server.clone(),
            session: self.session.clone(),
            postponed: Mutex::new(held),
            next_id: None,
        }
    }
}

/// A connection's hold on the [messages](crate::server::script::messages) of one script or transaction. It ends when this is dropped.
pub struct Postponed(SharedClient);

impl Postponed {
    /// For one more request of a client. `queued`: the messages of a transaction itself.
    pub fn new(client: &SharedClient, queued: Vec<Numbered>) -> Postponed {
        Postponed(Arc::new(client.holding(HeldMessages::awaited(queued))))
    }

    /// The same for messages that need not wait for their turn, since all before them is in their piece.
    pub fn until_commit(client: &SharedClient, queued: Vec<Numbered>) -> Postponed {
        let mut held = HeldMessages::awaited(queued);
        held.is_awaited = false;
        Postponed(Arc::new(Client { next_id: client.next_id.clone(), ..client.holding(held) }))
    }

    /// Whether the queued ones have gone out.
    pub fn has_published(&self) -> bool {
        !self.0.postponed.lock().published.is_empty()
    }

    /// Whom the request has to run for.
    pub fn caller(&self) -> SharedClient {
        self.0.clone()
    }

    /// The same for a request that runs at once.
    pub fn as_caller(&self) -> &dyn Caller {
        &*self.0
    }

    /// Leaves the messages to their connection, which sends those that have not gone out.
    pub fn take_over(&self) -> HeldMessages {
        std::mem::take(&mut *self.0.postponed.lock())
    }
}

impl Drop for Postponed {
    fn drop(&mut self) {
        self.0.release(|held| held.is_awaited = false);
    }
}

/// See [`Caller::used_bytes`].
pub fn used_bytes(server: &Server) -> i64 {
    let shards = server.shards.load();
    shards.values().flat_map(|shard| shard.keyspace.databases()).map(|keyspace| keyspace.usage().bytes).sum()
}

fn entry(args: Args<'_>, unknown: CommandError) -> Result<&'static Entry, CommandError> {
    entry_of(args).map_err(|_| {
        let is_named = |entry: &Entry| {
            entry.subcommands.is_empty() || args.get(1).is_none_or(|word| entry.subcommand(word).is_some())
        };
        if find(args.name()).is_some_and(is_named) { WRONG_NUMBER } else { unknown }
    })
}

impl<N: Borrow<Server>, S: Borrow<Session>> Client<N, S> {
    /// Sends the messages that a change lets go.
    fn release(&self, change: impl FnOnce(&mut HeldMessages)) {
        // The lock is kept, or a script that is applied just now could overtake its own messages.
        let mut held = self.postponed.lock();
        change(&mut held);
        for ((_, message), is_queued) in held.take_due() {
            match is_queued {
                true => held.published.push(self.send(message.as_args())),
                false => self.publish_now(message.as_args()),
            }
        }
    }

    fn send(&self, args: Args<'_>) -> Published {
        let id = self.next_id.as_ref().and_then(|next_id| {
            let mut next_id = next_id.lock();
            let id = (*next_id)?;
            next_id.replace(MessageId { nth: id.nth.saturating_add(1), ..id })
        });
        self.server.borrow().publisher.publish_for(
            message_of(args),
            self.session.borrow().port.standalone,
            id,
        )
    }

    /// Sends a message for which no reply counts the receivers.
    pub fn publish_now(&self, args: Args<'_>) {
        let server = self.server.borrow();
        match self.send(args) {
            // At the standalone port the script's reply waits for its messages, as that of PUBLISH does.
            Ok((_, Some(_))) => {
                if let Some(outbox) = server.publisher.outbox(self.session.borrow().client.id) {
                    outbox.amendments.add_uncounted();
                }
            }
            Ok((_, None)) => {}
            Err(_) => server.context.metrics.messages_dropped.add(1),
        }
    }

    /// How many subscribers a message would reach here.
    fn receivers(&self, sharded: bool, channel: &[u8]) -> Result<usize, CommandError> {
        let (server, session) = (self.server.borrow(), self.session.borrow());
        let subscribers = server.publisher.subscribers();
        if !sharded {
            let mut receivers = subscribers.each_subscriber(Kind::Channel, channel, |_| {});
            subscribers.each_match(channel, |_, ids| receivers += ids.len());
            return Ok(receivers);
        }
        match server.context.view().map(|view| route(&view, slot_of(channel), true, session.port)) {
            Some(Route::Redirect(_)) if !session.port.standalone => Err(FOREIGN_KEY),
            _ => Ok(subscribers.each_subscriber(Kind::Shard, channel, |_| {})),
        }
    }
}

impl<N: Borrow<Server>, S> Statistics for Client<N, S> {
    fn count_calls(&self, name: &[u8], calls: u64, failures: u64) {
        let Some(entry) = find_full(name) else { return };
        let figures = Calls::of(self.server.borrow().context.metrics.calls.here(), entry.number);
        (0..calls).for_each(|_| _ = figures.call());
        (0..failures).for_each(|_| figures.fail());
    }

    fn count_lookups(&self, Lookups { hits, misses }: Lookups) {
        self.server.borrow().context.metrics.note_turn(0, hits, misses);
    }
}

impl<N: Borrow<Server>, S: Borrow<Session>> Caller for Client<N, S> {
    fn admit(&self, args: Args<'_>, database: u32) -> Result<(&'static Command, &'static str), CommandError> {
        let (server, session, entry) = (self.server.borrow(), self.session.borrow(), entry(args, UNKNOWN)?);
        // What would wait for an element answers at once, as in a transaction.
        if entry.command.flags.has(Flags::NOSCRIPT) && !entry.command.flags.has(Flags::BLOCKING) {
            return Err(NOT_ALLOWED);
        }
        // Its writes go into the log, where every node must understand them.
        let is_too_new = |view: &View| view.topology.version < entry.command.version;
        if entry.command.version > version::SCRIPT_EFFECTS
            && entry.session.is_none()
            && server.context.view().as_deref().is_some_and(is_too_new)
        {
            return Err(CommandError::too_new(entry.name));
        }
        session.admit_in_script(&server.context, entry, args).map_err(|denied| denied.script_error())?;
        server.show_call(database, &"lua", entry, args);
        Ok((entry.command, entry.name))
    }

    fn rewritten(&self, args: Args<'_>) -> Option<OwnedArgs> {
        rewritten(&self.server.borrow().context, args)
    }

    fn with_remedy(&self, error: CommandError) -> CommandError {
        with_remedy(error, &self.server.borrow().context, self.session.borrow().port)
    }

    fn now_micros(&self) -> u64 {
        self.server.borrow().context.clock.now_micros()
    }

    fn busy_threshold(&self) -> Duration {
        self.server.borrow().context.config.live().busy_reply_threshold
    }

    fn user(&self) -> &[u8] {
        self.session.borrow().login.name()
    }

    fn databases(&self) -> u32 {
        self.server.borrow().context.config.startup.databases
    }

    fn separates_databases(&self) -> bool {
        self.session.borrow().port.standalone
            && self.server.borrow().context.view().is_some_and(|view| view.topology.separates_databases())
    }

    fn is_permitted(&self, args: Args<'_>) -> Result<bool, CommandError> {
        let rewritten = self.rewritten(args);
        let args = rewritten.as_ref().map_or(args, OwnedArgs::as_args);
        let entry = entry(args, CommandError::text("ERR Invalid command passed to redis.acl_check_cmd()"))?;
        Ok(self.session.borrow().admits(entry, args).is_ok())
    }

    fn answer(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let run = entry(args, UNKNOWN)?.session_at(self.session.borrow().port).ok_or(NOT_ALLOWED)?;
        let (mut session, mark) = (self.session.borrow().of_script(), reply.mark());
        session.proto = reply.proto();
        let answered =
            run(&mut session, &self.server.borrow().context, args, reply).and_then(|verdict| match verdict {
                Verdict::Replied => Ok(()),
                Verdict::Plan(run) => {
                    run.answer(&Default::default(), reply);
                    Ok(())
                }
                Verdict::Publish { sharded } => {
                    self.receivers(sharded, args.at(1)).map(|count| reply.integer(count as i64))
                }
                // As in Redis it does not wait, and no replica has a script's writes before its end.
                Verdict::Wait(copies) => {
                    let figures = if copies.on_disk.is_some() { 2 } else { 1 };
                    copies.on_disk.iter().for_each(|_| reply.array(figures));
                    (0..figures).for_each(|_| reply.integer(0));
                    Ok(())
                }
                // It would have to wait.
                _ => Err(NOT_ALLOWED),
            });
        answered.inspect_err(|_| reply.truncate(mark))
    }

    fn refuses_writes(&self) -> bool {
        self.server.borrow().context.refuses_writes()
    }

    fn longest_string(&self) -> usize {
        usize::try_from(self.server.borrow().context.config.live().proto_max_bulk_len).unwrap_or(usize::MAX)
    }

    fn used_bytes(&self) -> i64 {
        used_bytes(self.server.borrow())
    }

    fn can_allocate(&self, database: u32, slot: u16, allocation: Allocation) -> bool {
        let server = self.server.borrow();
        let owner = server.context.view().and_then(|view| view.topology.owner(database, slot));
        server.fit(owner.unwrap_or(SINGLE), allocation) < Fit::Outdated
    }

    fn publish(&self, nth: usize, args: Args<'_>) {
        let mut held = self.postponed.lock();
        if held.is_holding() {
            held.of_scripts.push((nth, args.into()));
        } else {
            drop(held);
            self.publish_now(args);
        }
    }

    fn note_commit(&self) {
        self.release(|held| held.is_uncommitted = false);
    }

    fn postponed_bytes(&self) -> usize {
        self.postponed.lock().bytes()
    }

    fn recall(&self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        let (server, is_standalone) = (self.server.borrow(), self.session.borrow().port.standalone);
        // There, a follower may not have applied a SCRIPT FLUSH yet that the client was answered, and its leader can be asked.
        let counts = |shard: &&Arc<Shard>| {
            !is_standalone || server.context.cluster.is_none() || server.context.leads(shard.id)
        };
        let logged = server
            .shards
            .load()
            .values()
            .filter(counts)
            .find_map(|shard| shard.keyspace.scripts.find(sha, false));
        logged.or_else(|| {
            server
                .replica_scripts
                .find(sha, true)
                .filter(|_| server.is_cluster_replica(self.session.borrow().port))
        })
    }
}
