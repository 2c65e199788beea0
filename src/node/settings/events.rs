//! Keeps the `notify-keyspace-events` that clients have set for the cluster. Applications set it once, when they start, and would
//! hear nothing more after a rolling restart.
//!
//! A value is the cluster's once every master that answers has it: that is where cluster clients send CONFIG SET, and the standalone
//! port sends it to all nodes.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::version;
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::node::settings::peers::{POLL, Peers};
use crate::server::Server;

const NAME: &str = "notify-keyspace-events";
/// By then no proposal of the value that a CONFIG SET has replaced is under way any more.
const SETTLED: Duration = Duration::from_secs(10);

/// Takes the cluster's value for ever, unless this node's configuration or a CONFIG SET here has named one.
pub async fn follow(server: Arc<Server>) -> Option<()> {
    let config = &server.context.config;
    let mut routes = server.routes.clone().filter(|_| !config.startup.are_events_given)?;
    loop {
        let events = server.context.view()?.topology.keyspace_events.clone();
        if config.adopt(NAME, &events) {
            info!("{NAME} is \"{events}\" now, as a client has set it for the cluster");
        }
        routes.changed().await.ok()?;
    }
}

/// Records what CONFIG SET says here, whenever that has become the cluster's value.
pub async fn record(server: Arc<Server>, peers: Arc<Peers>) -> Option<()> {
    let config = &server.context.config;
    let mut routes = server.routes.clone()?;
    let changed = Arc::new(Notify::new());
    let notifier = changed.clone();
    config.on_change(move |_| notifier.notify_one());
    let mut recorded = String::new();
    let mut differed = Instant::now();
    loop {
        let view = server.context.view()?;
        let is_pending = config.was_set(NAME) && view.topology.version >= version::SHARED_KEYSPACE_EVENTS;
        let (_, events) = config.matching(&[NAME]).pop()?;
        let is_news = std::mem::replace(&mut recorded, view.topology.keyspace_events.clone()) != recorded;
        if is_pending && events != recorded {
            if is_on_all_masters(&peers, &view, &events).await {
                server.propose(Change::KeyspaceEvents { events, instead_of: recorded.clone() }).await;
            }
            differed = Instant::now();
        } else if is_pending && (is_news || differed.elapsed() >= SETTLED) {
            // Otherwise this node would bring its value back when it is the only master one day.
            config.release(NAME, &events);
        }
        tokio::select! {
            () = changed.notified() => differed = Instant::now(),
            () = sleep(POLL), if is_pending => {}
            changed = routes.changed() => changed.ok()?,
        }
    }
}

async fn is_on_all_masters(peers: &Peers, view: &View, events: &str) -> bool {
    let is_asked = |id| id != view.me && view.is_listed(id) && !view.unreachable.contains(&id);
    let reports = peers.ask_among(view, is_asked).await;
    let values = reports.iter().filter_map(|report| report.settings.as_ref()?.plain.get(NAME));
    let asked = view.topology.nodes.keys().filter(|id| is_asked(**id)).count();
    let leads = view.observed.values().any(|seen| seen.serving);
    (asked > 0 || leads) && values.filter(|value| *value == events).count() == asked
}
