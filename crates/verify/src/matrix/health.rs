//! Holds `CLUSTER HEALTH` to its word: `good` means that clients are served now, and that any one node may die.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;
use tokio::time::sleep;

use crate::connection::ask;
use crate::matrix::fleet::{Fleet, REPLICAS};
use crate::matrix::link::{Link, words};
use crate::matrix::scene::{Case, HANG, Harm, PREFIX};
use crate::slots;

/// Between two questions to one node.
const PAUSE: Duration = Duration::from_millis(150);
/// A cluster that was `good` serves again so soon after the death of a node. That is before it could have replaced the node.
const FAILOVER: Duration = Duration::from_secs(8);
/// A replica that has kept running may be so far behind while health is `good`.
const LAG: Duration = Duration::from_secs(1);

/// Asks every node until the workloads end. While its `good` stands, [`Link`]s allow no error.
pub async fn watch(case: Case) {
    join_all((0..case.scene.nodes.len()).map(|node| watch_node(&case, node))).await;
}

async fn watch_node(case: &Case, node: usize) {
    let scene = &case.scene;
    while case.goes_on() {
        let asked = Instant::now();
        let is_good = says_good(scene.nodes[node]).await;
        match scene.harm_since(asked).filter(|_| is_good) {
            Some(Harm::Done) => case.fail(format!("node {} says good while a node is out", node + 1)),
            Some(Harm::Undone) => {
                scene.set_harm(Harm::Denied);
                let Some((key, _)) = scene.missed.take().filter(|(_, due)| *due <= asked) else { continue };
                let began = Instant::now();
                let count = holders(case, &key).await.len();
                if count < REPLICAS && scene.harm_since(began).is_some() {
                    case.fail(format!("node {} says good while {count} replicas have caught up", node + 1));
                }
            }
            _ => {}
        }
        sleep(PAUSE).await;
    }
}

async fn says_good(node: SocketAddr) -> bool {
    let health = ask(node, &["CLUSTER", "HEALTH"], HANG).await;
    health.is_some_and(|health| words(&health).first().is_some_and(|word| word == "good"))
}

pub async fn wait_until_nobody_says_good(fleet: &Fleet) -> Result<(), String> {
    let verdicts = || join_all(fleet.scene.nodes.iter().copied().map(says_good));
    fleet.until("health stays good", async || (!verdicts().await.contains(&true)).then_some(())).await
}

/// Writes a key while a node is out. At the first `good` all replicas must have it.
pub async fn write_behind_its_back(fleet: &Fleet) {
    let scene = &fleet.scene;
    let key = format!("{}:{}", witness(fleet), scene.victims.borrow().len());
    Link::operator(&fleet.case).insist(&key, &["SET", &key, "1"]).await;
    let lag = if scene.setup.event.is_partition() { LAG } else { Duration::ZERO };
    scene.missed.replace(Some((key, Instant::now() + lag)));
}

/// A key of the first lane's shard, outside the workloads' prefix.
fn witness(fleet: &Fleet) -> String {
    format!("health:{}", fleet.scene.tagged(0, ""))
}

/// The nodes whose own replicas have a key, however stale they are.
async fn holders(case: &Case, key: &str) -> Vec<usize> {
    let question = ["DEBUG", "OBJECT", key];
    let replies = join_all(case.scene.nodes.iter().map(|node| ask(*node, &question, HANG))).await;
    (0..replies.len()).filter(|node| matches!(replies[*node], Some(Frame::Simple(_)))).collect()
}

/// Kills a node with a replica while health is good; every shard must take writes without it. If possible that is a node which the event has
/// spared, so that the replicas which it has hit are needed.
pub async fn lose_a_node(fleet: &Fleet) -> Result<(), String> {
    let scene = &fleet.scene;
    fleet.settled().await?;
    let key = witness(fleet);
    Link::operator(&fleet.case).insist(&key, &["SET", &key, "1"]).await;
    let all = async || Some(holders(&fleet.case, &key).await).filter(|holders| holders.len() >= REPLICAS);
    let holders = fleet.until("a write does not reach all replicas", all).await?;
    let leads = slots::leads(scene.nodes[holders[0]]).await.ok_or("CLUSTER SLOTS is not answered")?;
    let spared = holders.iter().find(|node| !scene.victims.borrow().contains(node));
    let victim = *spared.unwrap_or(&holders[0]);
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
    for (slots, _) in leads {
        let mut keys = (0..u32::MAX).map(|number| format!("{PREFIX}last:{number}"));
        let key = keys.find(|key| slots.contains(&slot_of(key.as_bytes()))).unwrap_or_default();
        link.insist(&key, &["SET", &key, "1"]).await;
    }
    match killed.elapsed() {
        took if took > FAILOVER => Err(format!("health was good, but writes stopped for {took:.1?}")),
        _ => Ok(()),
    }
}
