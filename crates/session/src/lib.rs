//! What one connection has asked for, and the commands that are about the connection, the node or the cluster.
//!
//! A session knows no sockets and executes no data command: `server::dispatch` reads a request, looks its row up in
//! [`table`], and for a session command calls the row's function with the [`Session`] and the node's
//! [`context::Context`]; the [`verdict::Verdict`] says what is left to do. Data commands it routes itself.
//!
//! A part of the slotcast server, without a stable API.

pub mod cluster;
pub mod commands;
pub mod context;
pub mod entry;
pub mod info;
pub mod introspection;
pub mod pubsub;
pub mod remedy;
pub mod renames;
pub mod rights;
mod row;
pub mod sampling;
pub mod secrets;
pub mod sentinel;
pub mod shared;
pub mod state;
pub mod table;
pub mod users;
pub mod verdict;

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_topology::PortKind;
use slotcast_tracking::backlog::Form;
use slotcast_wire::position::Position;
use slotcast_wire::reply::Proto;

use crate::pubsub::registry::Kind;
use crate::pubsub::subscriptions::Subscriptions;
use crate::shared::clients::Client;
use crate::state::following::Following;
use crate::state::journaled::Journaled;
use crate::state::reading::PinnedLog;
use crate::state::tracking::Tracking;
use crate::state::transaction::Transaction;
use crate::users::Users;
use crate::users::login::Login;

/// The Redis version that HELLO and INFO name. Clients switch features on by it (redis-py caches from 7.4 on), so it
/// is the newest whose connection-level features are here; `slotcast_version` in INFO is our own.
pub const REDIS_VERSION: &str = "7.4.0";
/// Our own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What a name takes besides its bytes, about: its place in a set, and what the allocator adds.
const A_NAME: usize = 48;

const CLUSTER_DISABLED: CommandError = CommandError::text("ERR This instance has cluster support disabled");

/// The state of one connection.
pub struct Session {
    /// RESP version of its replies.
    pub proto: Proto,
    /// Who it is, and so what it may do.
    pub login: Login,
    /// Which of the node's ports it has come to. It is told of other nodes' ports where they speak TLS too, or don't either.
    pub port: PortKind,
    /// SELECT.
    pub database: u32,
    /// READONLY: replicas may answer its reads.
    pub readonly: bool,
    /// CLIENT READS LINEARIZABLE: before each of its reads a quorum says that this node leads.
    pub linearizable: bool,
    /// ASKING was just sent: the next request may be for a slot that is being imported.
    pub asking: bool,
    /// CLIENT REPLY.
    pub replies: Replies,
    /// MULTI and WATCH.
    pub transaction: Transaction,
    /// The topology's epoch at the first WATCH of that transaction.
    pub watch_epoch: u64,
    /// CLIENT TRACKING.
    pub tracking: Tracking,
    tracking_changes: u64,
    bytes_of_prefixes: usize,
    /// SUBSCRIBE and its kin.
    pub subscriptions: Subscriptions,
    /// INVALIDATIONS SUBSCRIBE.
    pub following: Option<Box<Following>>,
    /// While EXEC writes its reply.
    pub pinned_log: Option<Box<PinnedLog>>,
    /// MONITOR.
    pub monitors: bool,
    /// CLIENT STAMP ON: replies say as of when they are true.
    pub stamped: bool,
    /// CLIENT NO-TOUCH: its reads don't count as uses.
    pub no_touch: bool,
    /// So many of its next requests across shards go alone, as they have failed together.
    pub unjoined: usize,
    /// How it stands to a single node's append-only log.
    pub journaled: Journaled,
    /// The whole name of the command it sent last; the dispatcher notes it.
    pub last_command: &'static str,
    /// What of the above the others have been shown.
    shown: (&'static str, i64),
    /// What the other connections see of it (CLIENT LIST), and how they close it (CLIENT KILL).
    pub client: Arc<Client>,
}

// Scripts take their session to other threads.
const _: fn(Session) -> Box<dyn Send> = |session| Box::new(session);

/// Which replies are sent (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replies {
    /// All.
    On,
    /// None.
    Off,
    /// All but the next request's.
    SkipNext,
    /// Not this request's.
    Skip,
}

impl Replies {
    /// What holds for the next request, now that one is answered: SKIP is for one, the one behind it.
    pub fn after_request(self) -> Self {
        match self {
            Self::SkipNext => Self::Skip,
            Self::Skip => Self::On,
            lasting => lasting,
        }
    }
}

impl Session {
    /// The state a connection begins with.
    pub fn new(client: Arc<Client>, port: PortKind, users: &Users) -> Self {
        client.profile.lock().port = port;
        Self::logged_in(client, port, Login::begin(users))
    }

    /// The session in which a script of this one calls commands: the same user, client, port and database, and otherwise as a
    /// connection begins. Takes no lock. Set its `proto` and `database` directly: the methods would show them in CLIENT LIST.
    pub fn of_script(&self) -> Self {
        Self {
            database: self.database,
            ..Self::logged_in(self.client.clone(), self.port, self.login.clone())
        }
    }

    /// As a connection begins, but for its user.
    pub fn logged_in(client: Arc<Client>, port: PortKind, login: Login) -> Self {
        Self {
            proto: Proto::Resp2,
            login,
            port,
            database: 0,
            readonly: false,
            linearizable: false,
            asking: false,
            replies: Replies::On,
            transaction: Transaction::default(),
            watch_epoch: 0,
            tracking: Tracking::default(),
            tracking_changes: 0,
            bytes_of_prefixes: 0,
            subscriptions: Subscriptions::default(),
            following: None,
            monitors: false,
            stamped: false,
            pinned_log: None,
            no_touch: false,
            unjoined: 0,
            journaled: Journaled::default(),
            last_command: "",
            shown: ("", -1),
            client,
        }
    }

    /// Shows the others what changes with every request: the last command and the length of the transaction. Called
    /// once a turn; takes no lock if both are what they were.
    pub fn show(&mut self) {
        let now = (self.last_command, self.transaction.queued());
        if now != self.shown {
            self.shown = now;
            let mut profile = self.client.profile.lock();
            (profile.last_command, profile.multi) = now;
        }
    }

    /// Whether a replica may answer what it reads.
    pub fn reads_replicas(&self) -> bool {
        self.readonly && !self.linearizable
    }

    /// INVALIDATIONS SUBSCRIBE and UNSUBSCRIBE.
    pub fn follow(&mut self, following: Option<Box<Following>>) {
        self.client.profile.lock().following = following.is_some();
        self.following = following;
    }

    /// Shows the others how far the near cache has come, if one has identified itself on this connection.
    pub fn show_positions(&self, positions: impl Iterator<Item = Position>, now: Millis) {
        if let Some(cache) = &mut self.client.profile.lock().near_cache {
            cache.positions.extend(positions.map(|position| (GroupId(position.shard), (position, now))));
        }
    }

    /// Whether the request at hand goes unanswered.
    pub fn is_muted(&self) -> bool {
        matches!(self.replies, Replies::Off | Replies::Skip)
    }

    /// A request is answered (or, muted, done). One that waits and is tried again is not: what holds for it stays.
    pub fn end_request(&mut self) {
        self.replies = self.replies.after_request();
    }

    /// Ends what held only for the command `name`, and drops its reply, which begins at `mark`, if CLIENT REPLY says so.
    #[inline]
    pub fn finish_request(&mut self, name: &str, out: &mut Vec<u8>, mark: usize) {
        self.asking = self.asking && name == "asking";
        // As in Redis, CLIENT CACHING holds across further CLIENT commands, and for a whole transaction.
        self.tracking.caching =
            self.tracking.caching && (self.transaction.is_open() || name.starts_with("client|"));
        // The confirmations of Pub/Sub are no replies.
        if self.is_muted() && (!name.ends_with("subscribe") || name.contains('|')) {
            out.truncate(mark);
        }
        self.end_request();
    }

    /// Changes the RESP version.
    pub fn speak(&mut self, proto: Proto) {
        self.proto = proto;
        self.client.profile.lock().resp = if proto == Proto::Resp3 { 3 } else { 2 };
    }

    /// How it can be told what it has not asked for.
    pub fn push_form(&self) -> Form {
        match self.proto {
            Proto::Resp3 => Form::Push,
            Proto::Resp2 if self.subscriptions.is_empty() => Form::Nothing,
            Proto::Resp2 => Form::Message,
        }
    }

    /// SELECT.
    pub fn select(&mut self, database: u32) {
        self.database = database;
        self.client.profile.lock().database = database;
    }

    /// READONLY and READWRITE.
    pub fn accept_replicas(&mut self, readonly: bool) {
        self.readonly = readonly;
        self.client.profile.lock().readonly = readonly;
    }

    /// Changes the tracking mode; the tracking table follows by `Verdict::Tracking`.
    pub fn track(&mut self, tracking: Tracking) {
        let mut profile = self.client.profile.lock();
        (profile.tracking, profile.redirect_broken) = (tracking.clone(), false);
        // Here, in what the others see of it, and in the table of prefixes.
        self.bytes_of_prefixes = tracking.prefixes.iter().map(|prefix| 3 * (prefix.len() + A_NAME)).sum();
        self.tracking = tracking;
        self.tracking_changes += 1;
    }

    /// Bytes of the names it has given: what it subscribes to, and what the keys it wants to hear of begin with.
    pub fn bytes_of_names(&self) -> usize {
        self.subscriptions.bytes() + self.bytes_of_prefixes
    }

    /// How often the tracking mode was set.
    pub fn tracking_changes(&self) -> u64 {
        self.tracking_changes
    }

    /// Shows the others how many subscriptions it has.
    pub fn show_subscriptions(&self) {
        let held = &self.subscriptions;
        self.client.profile.lock().subscriptions =
            [held.count(Kind::Channel), held.count(Kind::Pattern), held.count(Kind::Shard)];
    }

    /// Whether it may only subscribe and unsubscribe: without pushes, messages and replies cannot be told apart
    /// (RESP2).
    #[inline]
    pub fn is_confined(&self) -> bool {
        self.proto == Proto::Resp2 && !self.subscriptions.is_empty()
    }

    /// Whether a data command can go straight to its keys: nothing about this connection needs a closer look.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.login.is_unlimited() && self.is_undisturbed()
    }

    /// The same but for the rights of its user, which may have to be asked for.
    #[inline]
    pub fn is_undisturbed(&self) -> bool {
        !self.asking
            && self.replies == Replies::On
            && !self.tracking.caching
            && !self.transaction.is_open()
            && !self.is_confined()
    }
}
