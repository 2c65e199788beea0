//! The steps by which a node leaves its cluster in order.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_cluster::Cluster;
use slotcast_raft::storage::shrinking::save_if_shrunk;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::server::Server;
use crate::server::drain::Closed;

/// After its handover a node stays for so long in any case: the requests that waited are redirected, and the new leaders find out
/// whether the others follow them.
const SETTLING: Duration = Duration::from_millis(300);
/// A client that has called within this time is expected to call again within it.
const NEXT_CALL: Millis = 1000;
/// Between two looks at whether to go on waiting.
const LOOK: Duration = Duration::from_millis(50);

/// Ends when neither the other nodes nor any client needs this one any more.
pub async fn withdraw(cluster: &Cluster, server: &Server) {
    tokio::select! {
        () = hand_over_and_drain(cluster, server) => {}
        () = cluster.keep_announcing() => {}
    }
}

async fn hand_over_and_drain(cluster: &Cluster, server: &Server) {
    let context = &*server.context;
    server.latecomers.begin(context);
    let until = Instant::now() + context.config.live().shutdown_timeout;
    cluster.announce_stop().await;
    unless_hurried(server, cluster.wait_until_spared(until)).await;
    cluster.hand_over().await;
    let handed_over = Instant::now();
    let waits = async {
        sleep(SETTLING).await;
        let patience = until.saturating_duration_since(Instant::now());
        while handed_over.elapsed() < context.config.live().shutdown_linger && is_worth_staying(server) {
            sleep(LOOK).await;
        }
        cluster.wait_until_spared(Instant::now() + patience).await;
        if can_others_serve(server) {
            send_to_sentinels(server).await;
        }
    };
    let leave = async {
        unless_hurried(server, waits).await;
        server.drain.close_ports(Closed::All);
        server.drain.run(&context.clients).await;
        server.publisher.flush().await;
        if context.saves.status().at_end.save != Some(false) {
            // Supervisors allow for `shutdown-linger` and no more, and nothing is lost without the snapshots.
            let left = context.config.live().shutdown_linger.saturating_sub(handed_over.elapsed());
            unless_hurried(server, save_shrunk_keys(cluster, left)).await;
        }
    };
    tokio::select! {
        () = leave => {}
        () = cluster.stay_aside() => {}
    }
}

/// The next start may be on a machine that has room only for the keys that are left.
async fn save_shrunk_keys(cluster: &Cluster, patience: Duration) {
    if timeout(patience, save_if_shrunk(&cluster.groups())).await.is_err() {
        warn!(
            "the snapshots take too long for a stop: the next start may need the memory of the former keys"
        );
    }
}

/// Closes the standalone port while the Sentinel port still answers. Some clients ask a Sentinel only when they have lost their
/// master, and redis-py tries one that has gone for seconds.
async fn send_to_sentinels(server: &Server) {
    let context = &*server.context;
    let startup = &context.config.startup;
    let has_sentinel = startup.sentinel_port != 0 || startup.tls_sentinel_port != 0;
    let mut clients = context.clients.list();
    clients.retain(|client| client.profile.lock().port.standalone);
    let now = context.clock.now();
    if !has_sentinel || clients.iter().all(|client| client.last_active.load(Relaxed) + NEXT_CALL < now) {
        return;
    }
    server.drain.close_ports(Closed::Standalone);
    for client in clients {
        client.dismiss();
    }
    sleep(Duration::from_millis(NEXT_CALL).min(context.config.live().shutdown_linger)).await;
}

/// Whether clients still come, and have somewhere to go.
fn is_worth_staying(server: &Server) -> bool {
    server.latecomers.still_come(server.context.clock.now()) && can_others_serve(server)
}

/// They cannot when a whole cluster stops.
fn can_others_serve(server: &Server) -> bool {
    let Some(view) = server.context.view() else { return false };
    let is_served =
        |shard| view.reaches_quorum(shard) && view.listed(shard).is_some_and(|node| view.is_available(node));
    view.topology.shards.keys().copied().any(is_served)
}

/// SHUTDOWN NOW ends a wait, also if it comes later than the first request to stop.
async fn unless_hurried(server: &Server, wait: impl Future<Output = ()>) {
    let hurried = async {
        while !server.context.saves.status().at_end.now {
            sleep(LOOK).await;
        }
    };
    tokio::select! {
        biased;
        () = hurried => {}
        () = wait => {}
    }
}
