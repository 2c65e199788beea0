//! Holds `CLUSTER HEALTH` to its word: `good` means that clients are served now, and that any one node may die.

use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::time::sleep;

use crate::connection::ask;
use crate::matrix::fleet::Fleet;
use crate::matrix::link::{Link, words};
use crate::matrix::scene::{Case, HANG, Harm, LANES};

/// Between two questions to one node.
const PAUSE: Duration = Duration::from_millis(150);
/// A cluster that was `good` serves again so soon after the death of a node. That is before it could have replaced the node.
const FAILOVER: Duration = Duration::from_secs(8);

/// Asks every node until the workloads end. While its `good` stands, [`Link`]s allow no error.
pub async fn watch(case: Case) {
    join_all((0..case.scene.nodes.len()).map(|node| watch_node(&case, node))).await;
}

async fn watch_node(case: &Case, node: usize) {
    let scene = &case.scene;
    while case.goes_on() {
        let asked = Instant::now();
        let health = ask(scene.nodes[node], &["CLUSTER", "HEALTH"], HANG).await;
        let is_good = health.is_some_and(|health| words(&health).first().is_some_and(|word| word == "good"));
        match scene.harm_since(asked).filter(|_| is_good) {
            Some(Harm::Done) => case.fail(format!("node {} says good while a node is out", node + 1)),
            Some(Harm::Undone) => scene.set_harm(Harm::Denied),
            _ => {}
        }
        sleep(PAUSE).await;
    }
}

/// Kills a node as soon as health is good; every shard must take writes without it. If possible that is a node which the event has
/// spared, so that the replicas which it has hit are needed.
pub async fn lose_a_node(fleet: &Fleet) -> Result<(), String> {
    let scene = &fleet.scene;
    fleet.settled().await?;
    let members = fleet.members();
    let spared = members.iter().find(|node| !scene.victims.borrow().contains(node));
    let victim = *spared.unwrap_or(&members[0]);
    *scene.phase.borrow_mut() = format!("at the last kill, of node {}", victim + 1);
    fleet.weigh(victim);
    fleet.members.borrow_mut().retain(|member| *member != victim);
    scene.avoided.borrow_mut().insert(victim);
    scene.victims.borrow_mut().insert(victim);
    scene.is_put_to_the_test.set(true);
    scene.has_recovered.set(false);
    scene.set_harm(Harm::Done);
    fleet.nodes[victim].kill().await;
    let (killed, mut link) = (Instant::now(), Link::new(&fleet.case));
    for key in (0..LANES).map(|lane| scene.tagged(lane, "last")) {
        link.insist(&key, &["SET", &key, "1"]).await;
    }
    match killed.elapsed() {
        took if took > FAILOVER => Err(format!("health was good, but writes stopped for {took:.1?}")),
        _ => Ok(()),
    }
}
