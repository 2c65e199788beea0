//! The steps by which a node leaves its cluster in order.

use std::time::Duration;

use slotcast_cluster::Cluster;
use tokio::time::{Instant, sleep};

use crate::server::Server;

/// After its handover a node stays for so long in any case: the requests that waited are redirected, and the new leaders find out
/// whether the others follow them.
const SETTLING: Duration = Duration::from_millis(300);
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
    let waits = async {
        let handed_over = Instant::now();
        sleep(SETTLING).await;
        let patience = until.saturating_duration_since(Instant::now());
        while handed_over.elapsed() < context.config.live().shutdown_linger && is_worth_staying(server) {
            sleep(LOOK).await;
        }
        cluster.wait_until_spared(Instant::now() + patience).await;
    };
    let leave = async {
        unless_hurried(server, waits).await;
        server.drain.close_ports();
        server.drain.run(&context.clients).await;
        server.publisher.flush().await;
    };
    tokio::select! {
        () = leave => {}
        () = cluster.stay_aside() => {}
    }
}

/// Whether clients still come, and have somewhere to go. When a whole cluster stops they have not.
fn is_worth_staying(server: &Server) -> bool {
    let Some(view) = server.context.view() else { return false };
    let is_served =
        |shard| view.reaches_quorum(shard) && view.listed(shard).is_some_and(|node| view.is_available(node));
    server.latecomers.still_come(server.context.clock.now())
        && view.topology.shards.keys().copied().any(is_served)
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
