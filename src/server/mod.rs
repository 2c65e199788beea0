//! From bytes to replies: listening, connections, and the way of a request through them.
//!
//! A connection lives on one thread from its first byte to its last; everything between reading its requests and
//! writing their replies is synchronous there ([`connection`], [`dispatch`]), except where a request has to wait
//! for the log, for a leader, or for a socket. This floor is the only one that knows sockets, and the place where
//! sessions, shards and tracking meet.

pub(crate) mod admin;
pub mod connection;
pub(crate) mod console;
pub(crate) mod dispatch;
pub mod drain;
pub(crate) mod fence;
pub mod forwarded;
pub(crate) mod latecomers;
pub(crate) mod memory;
pub mod push;
pub(crate) mod recorder;
mod rewriting;
pub(crate) mod script;
pub(crate) mod split;
pub(crate) mod two_phase;
pub(crate) mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_config::setting::{Fsync, Live};
use slotcast_keyspace::journal::queue::{Journal, Stage};
use slotcast_lua::sources::Sources;
use slotcast_raft::workers::Workers;
use slotcast_session::Session;
use slotcast_session::commands::pubsub::leave_all;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::shared::clients::Client;
use slotcast_session::shared::proposed::Proposed;
use slotcast_shard::Shard;
use slotcast_shard::asker::Asker;
use slotcast_shard::two_phase::scratch::Scratch;
use slotcast_topology::PortKind;
use slotcast_topology::change::Change;
use slotcast_wire::args::Args;
use tokio::sync::{Notify, oneshot, watch};
use tracing::info;

use crate::server::admin::all_nodes::AllNodes;
use crate::server::admin::backup::relay::BackupRelay;
use crate::server::admin::caches::Census;
use crate::server::admin::examining::Examiner;
use crate::server::admin::health::readings::Readings;
use crate::server::connection::handshakes::Handshakes;
use crate::server::console::Console;
use crate::server::drain::Drain;
use crate::server::fence::Fence;
use crate::server::forwarded::readers::Readers;
use crate::server::forwarded::watches::Watches;
use crate::server::latecomers::Latecomers;
use crate::server::memory::budget::Budget;
use crate::server::push::invalidation::Invalidation;
use crate::server::push::monitoring::Monitors;
use crate::server::push::outbox::Outbox;
use crate::server::push::publisher::Publisher;
use crate::server::push::redirects::Redirects;
use crate::server::script::long::LongScripts;

/// What all connections of a node share.
pub struct Server {
    /// What session commands look at.
    pub context: Arc<Context>,
    /// The shards with a copy here; in single-node mode one.
    pub shards: Arc<ArcSwap<BTreeMap<GroupId, Arc<Shard>>>>,
    /// With a standalone port: a [stand-in](Shard::stand_in) for each shard.
    pub stand_ins: ArcSwap<BTreeMap<GroupId, Arc<Shard>>>,
    /// The tags of the forwarded scripts that run aside, or wait to. A connection has one at most.
    pub forwarded_scripts: Mutex<BTreeSet<(u64, u64)>>,
    /// The absent keys that other nodes' clients watch in the shards that this node leads.
    pub forwarded_watches: Mutex<Watches>,
    /// The scripts that cluster clients have loaded at this node as a replica.
    pub replica_scripts: Sources,
    /// Where commands over several slots execute.
    pub scratch: Scratch,
    /// A single node's append-only log; never on in a cluster.
    pub journal: Arc<Journal>,
    /// Tracking.
    pub invalidation: Arc<Invalidation>,
    /// Pub/Sub.
    pub publisher: Arc<Publisher>,
    /// Who is shown all requests.
    pub monitors: Monitors,
    /// Changes whenever routing may have; `None` in single-node mode.
    pub routes: Option<watch::Receiver<u64>>,
    /// Clients that begin to speak TLS; `None`: nobody does here.
    pub handshakes: Option<Handshakes>,
    /// Asks all nodes how they are; `None` in single-node mode.
    pub examiner: Option<Arc<Examiner>>,
    /// What this node's background checks have found.
    pub readings: Arc<Readings>,
    /// Asks all nodes which near caches follow them.
    pub census: Census,
    /// Asks all nodes for what the console shows.
    pub console: Console,
    /// Takes requests of the standalone port to the other nodes; `None` in single-node mode.
    pub all_nodes: Option<AllNodes>,
    /// Fetches other nodes' shards for a backup; `None` in single-node mode.
    pub backups: Option<Arc<BackupRelay>>,
    /// Takes invalidations to connections of other nodes; `None` in single-node mode.
    pub redirects: Option<Arc<Redirects>>,
    /// It has acknowledged an early fill since it started. Until then no read looks for one.
    pub has_filled: AtomicBool,
    /// Its connections answer what they have begun, before it stops.
    pub drain: Drain,
    /// The clients that still come before that.
    pub latecomers: Latecomers,
    /// Holds requests back after a stall.
    pub fence: Fence,
    /// How writes stand to `maxmemory`.
    pub budget: Arc<Budget>,
    /// The scripts that run on threads of their own.
    pub scripts: Arc<LongScripts>,
    /// Those threads. In a simulation the caller does their work.
    pub workers: Workers,
    /// Those of them that read for other nodes.
    pub readers: Arc<Readers>,
    /// Notified when a client asks the server to stop (SHUTDOWN).
    pub shutdown: Notify,
}

/// On whose behalf a session's requests execute.
pub fn asker(session: &Session) -> Asker {
    Asker {
        author: Some(session.client.id),
        tracking: session.tracking.remembers(),
        no_loop: session.tracking.no_loop,
        stamped: session.stamped,
        no_touch: session.no_touch,
        is_forwarded: session.port.standalone,
        is_quick: false,
    }
}

/// The only shard of single-node mode; it has the databases besides the first.
pub const SINGLE: GroupId = GroupId(1);

impl Server {
    /// Whether the slot map lists this port as a replica.
    pub(crate) fn is_cluster_replica(&self, port: PortKind) -> bool {
        !port.standalone
            && (port.replica || self.context.view().is_some_and(|view| view.followed(view.me).is_some()))
    }

    /// Unsent bytes beyond which a connection is closed; 0: no limit.
    pub fn output_limit(&self, session: &Session) -> u64 {
        let limits = self.context.config.live().client_output_buffer_limit;
        if session.subscriptions.is_empty() { limits.normal.hard } else { limits.pubsub.hard }
    }

    /// Closes the largest connections if all together hold more than `maxmemory-clients`.
    pub fn close_largest_clients(&self) {
        let limit = self.context.config.live().client_memory();
        if limit == 0 || self.context.clients.held() <= limit {
            return;
        }
        for client in self.context.clients.close_largest(limit) {
            info!(client = client.id, addr = %client.addr, bytes = client.share.bytes(),
                "client closed: of all that hold more than maxmemory-clients together it holds most");
            self.context.metrics.evicted_clients.add(1);
        }
    }

    /// See [`Monitors::show_call`].
    pub fn show_call(&self, database: u32, who: &dyn Display, entry: &Entry, args: Args<'_>) {
        self.monitors.show_call(&self.context, (database, who), entry, args);
    }

    /// Whether a connection is to answer what it has begun, and begin nothing more.
    #[inline]
    pub fn drains(&self, client: &Client) -> bool {
        self.drain.is_on() || client.is_dismissed()
    }

    /// Brings a change into the metadata group's log; whether it is known to be there.
    pub async fn propose(&self, change: Change) -> bool {
        let (done, outcome) = oneshot::channel();
        let Some(changes) = &self.context.changes else { return false };
        changes.try_send(Proposed { change, done }).is_ok() && outcome.await == Ok(Ok(()))
    }

    /// A connection has closed: nobody needs to know it any more.
    pub fn farewell(&self, session: &mut Session) {
        let id = session.client.id;
        leave_all(session, &self.context);
        self.publisher.disconnect(id);
        self.invalidation.close(id);
        self.monitors.remove(id);
        self.context.clients.forget(id);
    }

    /// Enters a connection into the tracking tables, or takes it out, as its session says.
    pub fn follow_tracking(&self, session: &Session, outbox: &Arc<Outbox>) {
        let find = |id| self.publisher.outbox(id).or_else(|| self.redirects.as_ref()?.proxy(id));
        self.invalidation.follow(outbox, &session.tracking, session.proto, find);
    }
}

/// How far a write has to come before a reply may tell of it.
#[inline]
pub(crate) fn awaited_stage(live: &Live) -> Stage {
    match live.appendfsync {
        Fsync::Always => Stage::Synced,
        Fsync::EverySecond | Fsync::Never => Stage::Written,
    }
}
