//! Faults that change what a cluster is made of: its nodes and its shards. Each ends with as many of both as it began with, so
//! that clients know all addresses and any fault can follow.

use std::time::Duration;

use slotcast_wire::frame::Frame;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::connection::ask;
use crate::node::Node;

/// What is not arranged by then is called off: another fault may be in its way.
const ARRANGING: Duration = Duration::from_secs(20);
/// Within this a wish is taken,
const WISH: Duration = Duration::from_secs(30);
/// and a question answered.
const ANSWER: Duration = Duration::from_secs(1);
/// Within this a lost node's place is another's: `cluster-replace-after`, and room for a second fault.
const REPLACING: Duration = Duration::from_secs(60);
/// Between two looks.
const GLANCE: Duration = Duration::from_millis(20);

/// Has a node leave, and takes it back.
pub async fn leave(cluster: &Cluster, index: usize) -> Result<(), String> {
    let (node, other) = with_neighbour(cluster, index);
    let Some(id) = id(node).await else { return Ok(()) };
    has_left(other, &id).await;
    tell(other, &["CLUSTER", "ARRANGE", "WITH", &id]).await
}

/// Has a node leave for good; then one that nobody knows joins a cluster that lacks none.
pub async fn join(cluster: &Cluster, index: usize) -> Result<(), String> {
    let (node, other) = with_neighbour(cluster, index);
    let Some(id) = id(node).await else { return Ok(()) };
    if !has_left(other, &id).await {
        return tell(other, &["CLUSTER", "ARRANGE", "WITH", &id]).await;
    }
    node.lose().await?;
    cluster.restart(index, false)
}

/// A node is lost with all it had; `after` so long an empty one is started at another address.
pub async fn replace(cluster: &Cluster, index: usize, after: Duration) -> Result<(), String> {
    let (node, other) = with_neighbour(cluster, index);
    let Some(id) = id(node).await else { return Ok(()) };
    node.lose().await?;
    node.moved.set(!node.moved.get());
    sleep(after).await;
    cluster.restart(index, false)?;
    let replaced = timeout(REPLACING, forgotten(other, &id)).await;
    replaced.map_err(|_| format!("node {} is not replaced", node.number))
}

/// Asks a node for so many shards, and then for one a node again: they split and merge, or the other way round.
pub async fn divide(node: &Node, shards: usize) -> Result<(), String> {
    tell(node, &["CLUSTER", "ARRANGE", "SHARDS", &shards.to_string()]).await?;
    let arranged = async {
        while unarranged(node).await.is_some() {
            sleep(GLANCE).await;
        }
    };
    if timeout(ARRANGING, arranged).await.is_err() {
        println!("there are not {shards} shards yet: called off");
    }
    tell(node, &["CLUSTER", "ARRANGE", "SHARDS", "0"]).await
}

/// Why an operator who asks this node would still wait: a step that is left, or what is wrong.
pub async fn unarranged(node: &Node) -> Option<String> {
    match objection(node, "ARRANGE", |lines| lines.is_empty()).await {
        None => objection(node, "HEALTH", |lines| lines.starts_with("good")).await,
        why => why,
    }
}

/// What this node says, if some slots are not served.
pub async fn unserved(node: &Node) -> Option<String> {
    objection(node, "HEALTH", |lines| !lines.starts_with("down")).await
}

async fn objection(node: &Node, question: &str, is_fine: fn(&str) -> bool) -> Option<String> {
    let Some(Frame::Array(lines)) = ask(node.address, &["CLUSTER", question], ANSWER).await else {
        return Some(format!("node {} does not answer CLUSTER {question}", node.number));
    };
    let lines: Vec<_> = lines.iter().filter_map(Frame::as_bytes).map(String::from_utf8_lossy).collect();
    let lines = lines.join("; ");
    (!is_fine(&lines)).then(|| format!("node {} says: {lines}", node.number))
}

fn with_neighbour(cluster: &Cluster, index: usize) -> (&Node, &Node) {
    (&cluster.nodes[index], &cluster.nodes[(index + 1) % cluster.nodes.len()])
}

/// A node's id, if it answers.
pub async fn id(node: &Node) -> Option<String> {
    text(node, "MYID").await
}

async fn text(node: &Node, question: &str) -> Option<String> {
    let Frame::Bulk(text) = ask(node.address, &["CLUSTER", question], ANSWER).await? else { return None };
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Tells a node that another one is to leave; whether that has, a while later.
async fn has_left(asked: &Node, id: &str) -> bool {
    let has_left = tell(asked, &["CLUSTER", "FORGET", id]).await.is_ok()
        && timeout(ARRANGING, forgotten(asked, id)).await.is_ok();
    if !has_left {
        println!("node {id} has not left yet: called off");
    }
    has_left
}

/// Waits until a node knows its cluster, and none of that id in it. One that has just been started may list only itself.
pub async fn forgotten(asked: &Node, id: &str) {
    let has_slots = |line: &str| line.split_whitespace().count() > 8;
    while !text(asked, "NODES").await.is_some_and(|nodes| nodes.lines().any(has_slots) && !nodes.contains(id))
    {
        sleep(GLANCE).await;
    }
}

/// Says a wish until it is taken.
pub async fn tell(node: &Node, words: &[&str]) -> Result<(), String> {
    let is_so = |frame: Option<Frame>| match frame {
        // An earlier try has taken the node back, and its answer was lost.
        Some(Frame::Error(text)) => text.contains("Nobody wants"),
        other => matches!(other, Some(Frame::Simple(_))),
    };
    let taken = async {
        while !is_so(ask(node.address, words, WISH).await) {
            sleep(GLANCE).await;
        }
    };
    timeout(WISH, taken).await.map_err(|_| format!("node {} does not take {}", node.number, words.join(" ")))
}
