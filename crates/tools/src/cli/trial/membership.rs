//! `slotcast cluster add`, `remove` and `replace`. Each ends with the status, and returns its exit code.

use std::slice;
use std::time::{Duration, Instant};

use crate::cli::output::say;
use crate::cli::status::DOWN;
use crate::cli::trial::node::Node;
use crate::cli::trial::plan::command_name;
use crate::cli::trial::probe::{POLL, Probe, wait_until};
use crate::cli::trial::start::{Launcher, SETTLE_TIMEOUT, START_TIMEOUT, vacate};
use crate::cli::trial::status::{all_healthy, health, running, status};
use crate::cli::trial::stop::{STOP_TIMEOUT, remove_files, stop};

/// The longest time for one step of moving replicas and slots.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a new node, and waits until it has its share of replicas and slots.
pub fn add(node: &Node, others: &[Node], launcher: &Launcher, is_dry: bool) -> Result<u8, String> {
    let probe = &launcher.probe;
    let member = serving(others, probe)?;
    if is_dry {
        say("another node gets an equal part of the replicas, and of the slots if each node leads a shard");
        return Ok(0);
    }
    let nodes = [others, slice::from_ref(node)].concat();
    launcher.start(node, &nodes)?;
    await_arranged(member, probe, || true)?;
    Ok(settled_status(&nodes, probe))
}

/// Moves a node's replicas and slots to the others, then stops it and removes its data.
pub fn remove(node: &Node, nodes: &[Node], probe: &Probe, is_dry: bool) -> Result<u8, String> {
    let others: Vec<Node> = nodes.iter().filter(|other| other.port != node.port).cloned().collect();
    let member = serving(&others, probe)?;
    let id = probe.id_of(node, member)?;
    if is_dry {
        say(match id {
            Some(id) => match probe.lines(member, &["CLUSTER", "ARRANGE", "WITHOUT", &id, "DRYRUN"]) {
                Ok(steps) if steps.is_empty() => "nothing can be done".into(),
                Ok(steps) => steps.join("\n"),
                Err(why) => format!("nothing can be done: {why}"),
            },
            None => format!(
                "node {} has left already: it is stopped and {} removed",
                node.number,
                node.dir.display()
            ),
        });
        return Ok(0);
    }
    if let Some(id) = id {
        probe.ask(member, &["CLUSTER", "FORGET", &id])?;
        await_arranged(member, probe, || matches!(probe.id_of(node, member), Ok(None)))?;
    }
    stop(slice::from_ref(node))?;
    remove_files(node, &["pid"])?;
    Ok(settled_status(&others, probe))
}

/// Starts an empty node in a node's place, provided that the others serve all slots without it.
pub fn replace(node: &Node, nodes: &[Node], launcher: &Launcher, is_dry: bool) -> Result<u8, String> {
    let probe = &launcher.probe;
    let number = node.number;
    if is_dry {
        say(format_args!(
            "node {number} is stopped and {} removed; an empty node gets its place, and its replicas from the others",
            node.dir.display()
        ));
        return Ok(0);
    }
    vacate(node)?;
    launcher
        .check(node, nodes)
        .map_err(|why| format!("{why}; node {number} is stopped, and has kept its data"))?;
    // Health alone may date from before the stop.
    let serves_without_it = |other: &Node| {
        health(&[other], probe).exit_code() != DOWN
            && probe.does_without(other, node)
            && probe.takes_writes(other, 2 * nodes.len()).is_ok()
    };
    if !wait_until(STOP_TIMEOUT, || running(nodes).into_iter().any(serves_without_it)) {
        return Err(format!(
            "the others do not serve all slots without node {number}; `{} restart {number}` takes it back. If it has a \
             shard's only replica, `{} status` says how to give that shard up first",
            command_name(),
            command_name()
        ));
    }
    remove_files(node, &[])?;
    launcher.start(node, nodes)?;
    wait_until(START_TIMEOUT, || all_healthy(nodes, probe));
    Ok(settled_status(nodes, probe))
}

fn serving<'a>(nodes: &'a [Node], probe: &Probe) -> Result<&'a Node, String> {
    let node = running(nodes).into_iter().find(|node| probe.serves(node).is_ok());
    node.ok_or_else(|| with_hint("no other node serves all slots"))
}

fn with_hint(error: &str) -> String {
    format!("{error}; `{} status` says what is wrong", command_name())
}

/// Prints the steps that remain, until there are none and the cluster is healthy.
fn await_arranged(member: &Node, probe: &Probe, is_done: impl Fn() -> bool) -> Result<(), String> {
    let mut shown = Vec::new();
    let mut since = Instant::now();
    while since.elapsed() < STEP_TIMEOUT {
        match probe.lines(member, &["CLUSTER", "ARRANGE"]) {
            Ok(steps) if steps.is_empty() && is_done() && health(&[member], probe).exit_code() == 0 => {
                return Ok(());
            }
            Ok(steps) if !steps.is_empty() && steps != shown => {
                say(format_args!("{} steps left; now: {}", steps.len(), steps[0]));
                shown = steps;
                since = Instant::now();
            }
            _ => {}
        }
        std::thread::sleep(POLL);
    }
    Err(with_hint(&format!("nothing has happened for {} s", STEP_TIMEOUT.as_secs())))
}

/// After a change, shards return to their preferred leaders. A status from the middle of that is no failure.
fn settled_status(nodes: &[Node], probe: &Probe) -> u8 {
    let code = status(nodes, probe);
    let is_healthy = || health(&running(nodes), probe).exit_code() == 0;
    if code == 0 || wait_until(SETTLE_TIMEOUT, is_healthy) { 0 } else { code }
}
