//! `slotcast cluster status`: the processes, the cluster's health, and how to connect.

use crate::cli::output::say;
use crate::cli::status::{DOWN, Health, members};
use crate::cli::trial::node::Node;
use crate::cli::trial::plan::{HOST, command_name};
use crate::cli::trial::probe::Probe;
use crate::client::reply::field;

/// The nodes that are neither stopped nor paused.
pub fn running(nodes: &[Node]) -> Vec<&Node> {
    nodes.iter().filter(|node| node.state() == "running").collect()
}

/// Whether every running node reports good health. Each has its own view, and [`status`] may ask any of them.
pub fn all_healthy(nodes: &[Node], probe: &Probe) -> bool {
    running(nodes).iter().all(|node| health(&[node], probe).exit_code() == 0)
}

/// A node that is cut off takes the others for dead, so all are asked until one serves.
pub fn health(running: &[&Node], probe: &Probe) -> Health {
    let down = |sentence: String| Health { state: "down".into(), sentences: vec![sentence] };
    let mut health = down(format!("No node runs. `{} up` starts those that are stopped.", command_name()));
    for node in running {
        let asked = probe.connect(node).and_then(|mut connection| Health::ask(&mut connection));
        health = asked.unwrap_or_else(|why| down(format!("Node {}: {why}", node.number)));
        if health.exit_code() != DOWN {
            break;
        }
    }
    health
}

/// Prints the status; returns the exit code.
pub fn status(nodes: &[Node], probe: &Probe) -> u8 {
    let running = running(nodes);
    let members =
        running.iter().find_map(|node| members(&mut probe.connect(node).ok()?).ok()).unwrap_or_default();
    say(format_args!("{:<6}{:<7}{:<9}{:<10}leads", "node", "port", "pid", "state"));
    for node @ Node { number, port, .. } in nodes {
        let (pid, state) = (node.pid().map_or("-".into(), |pid| pid.to_string()), node.state());
        let member = members.iter().find(|member| member.address.ends_with(&format!(":{port}")));
        let leads = member.filter(|_| state == "running").map_or("-", |member| &member.leads);
        say(format_args!("{number:<6}{port:<7}{pid:<9}{state:<10}{leads}"));
    }
    let health = health(&running, probe);
    health.sentences.iter().for_each(say);
    let Some(node) = running.iter().find(|node| health.exit_code() != DOWN && probe.serves(node).is_ok())
    else {
        say("not all slots are served");
        return DOWN;
    };
    say(format_args!("all 16384 slots are served; connect with:  redis-cli -c -p {}", node.port));
    if let Some(port) = probe.setting(node, "standalone-port") {
        say(format_args!(
            "or with any client that knows no clusters: redis-cli -p {port}   redis://{HOST}:{port}"
        ));
    }
    if let Some((port, name)) = probe.setting(node, "sentinel-port").zip(probe.setting(node, "sentinel-name"))
    {
        say(format_args!("or with a Sentinel client:                 {HOST}:{port}, master name {name}"));
    }
    if let Some(port) = probe.setting(node, "metrics-port") {
        say(format_args!("the console is at:                         http://{HOST}:{port}/"));
    }
    explain_layout(node, probe);
    health.exit_code()
}

/// Says what the number of shards means for plain clients.
fn explain_layout(node: &Node, probe: &Probe) {
    let info = probe.ask(node, &["CLUSTER", "INFO"]);
    let Some(shards) = info.ok().and_then(|info| field(&info, "cluster_shards")) else { return };
    let Some(port) = probe.setting(node, "standalone-port") else { return };
    if shards == "1" {
        return say(
            "1 shard: plain clients can use any keys together, in any database. All keys must fit into one node.",
        );
    }
    say(format_args!(
        "{shards} shards: job queues (Celery, RQ, BullMQ) and scripts over any keys need a numbered database, which must fit into one node."
    ));
    say(format_args!("for those, connect to:                     redis://127.0.0.1:{port}/1"));
}
