//! `slotcast cluster up | status | down`: a cluster on this machine's loopback, with its data and logs in one folder.

mod node;
mod plan;
mod probe;

use std::path::{PathBuf, absolute};
use std::process::Child;
use std::time::{Duration, Instant};

use clap::ArgMatches;
use nix::sys::signal::Signal;
use tracing::warn;

use crate::cli::output::say;
use crate::cli::status::{DOWN, Health, members};
use crate::cli::trial::node::{Node, known_ports};
use crate::cli::trial::plan::{HOST, Plan};
use crate::cli::trial::probe::Probe;
use crate::client::reply::field;

const BASE_PORT: u16 = 7001;
const NODES: u16 = 3;
/// Over disks that take half a second for a write, a cluster forms in half a minute.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// For nodes to end after a signal, and for a cluster that serves to become healthy.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(50);

/// Runs `up`, `status` or `down`; returns the exit code.
pub fn run(matches: &ArgMatches) -> Result<u8, String> {
    let (name, matches) = matches.subcommand().ok_or("say up, status or down")?;
    let folder = matches.get_one::<PathBuf>("dir").ok_or("name a folder with --dir")?;
    let folder = absolute(folder).map_err(|error| format!("--dir: {error}"))?;
    let known = known_ports(&folder);
    let base = matches.get_one("base-port").or(known.first()).copied().unwrap_or(BASE_PORT);
    let node = |port: u16| Node {
        number: i32::from(port) - i32::from(base) + 1,
        port,
        dir: folder.join(port.to_string()),
    };
    let mut nodes: Vec<Node> = known.into_iter().map(node).collect();
    match name {
        "up" => {
            let count = matches.get_one::<u16>("nodes").copied();
            if nodes.is_empty() {
                let end = base.checked_add(count.unwrap_or(NODES)).ok_or("--base-port is too high")?;
                nodes = (base..end).map(node).collect();
            } else if nodes[0].number < 1 {
                let (folder, port) = (folder.display(), nodes[0].port);
                return Err(format!(
                    "{folder} holds a cluster at port {port}: leave --base-port out, or name another folder with --dir"
                ));
            } else if count.is_some_and(|count| usize::from(count) != nodes.len()) {
                let (folder, count) = (folder.display(), nodes.len());
                return Err(format!(
                    "{folder} holds a cluster of {count} nodes: remove it, or name another with --dir"
                ));
            } else if matches.contains_id("shards") {
                warn!(
                    "the cluster in {} keeps the shards that it has; --shards counts for a new one, and CLUSTER ARRANGE SHARDS changes a running one",
                    folder.display()
                );
            }
            up(&nodes, matches).map(|()| 0)
        }
        _ if nodes.is_empty() && name == "status" => {
            Err(format!("there is no cluster in {}; `slotcast cluster up` starts one", folder.display()))
        }
        "status" => Ok(status(&nodes, &Probe::new(&Plan::recall(&nodes))?)),
        _ => {
            let stopped = down(&nodes)?;
            say(format_args!("{stopped} nodes of {} were stopped", folder.display()));
            Ok(0)
        }
    }
}

fn wait_until(patience: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let since = Instant::now();
    while !is_so() {
        if since.elapsed() > patience {
            return false;
        }
        std::thread::sleep(POLL);
    }
    true
}

fn up(nodes: &[Node], matches: &ArgMatches) -> Result<(), String> {
    let mut plan = if matches.get_flag("forget") { Plan::default() } else { Plan::recall(nodes) };
    plan.amend(matches);
    check_running(nodes, &plan)?;
    let probe = Probe::new(&plan)?;
    let program = matches.get_one::<PathBuf>("binary").cloned().map_or_else(std::env::current_exe, Ok);
    let program = program.map_err(|error| format!("this program's file is not known: {error}"))?;
    let idle = nodes.iter().filter(|node| node.pid().is_none());
    let idle: Vec<_> =
        idle.map(|node| Ok((node, plan.arguments(node, nodes)?))).collect::<Result<_, String>>()?;
    let mut started = Vec::new();
    let served = (|| {
        for (node, arguments) in &idle {
            let child = node.start(&program, arguments);
            started.push((
                *node,
                child.map_err(|error| format!("node {} cannot be started: {error}", node.number))?,
            ));
        }
        await_serving(nodes, &mut started, &probe)?;
        // Only flags that have worked are used again.
        nodes
            .iter()
            .try_for_each(|node| plan.keep(node).map_err(|error| format!("{}: {error}", node.dir.display())))
    })();
    if served.is_err() {
        for (_, child) in &mut started {
            let _ = child.kill().and_then(|()| child.wait()); // it may have ended by itself
        }
        return served;
    }
    wait_until(SETTLE_TIMEOUT, || nodes.iter().all(|node| probe.serves_sentinel_clients(node)));
    if !matches.get_flag("quiet") {
        wait_until(SETTLE_TIMEOUT, || nodes.iter().all(|node| health(&[node], &probe).exit_code() == 0));
        status(nodes, &probe);
    }
    Ok(())
}

/// `up` restarts no node, so it has to say which ones do not get its settings. New ones that no node gets are refused.
fn check_running(nodes: &[Node], plan: &Plan) -> Result<(), String> {
    let differing = nodes.iter().filter(|node| plan.differs_on(node, nodes));
    let numbers = Vec::from_iter(differing.map(|node| node.number.to_string())).join(", ");
    if numbers.is_empty() {
        return Ok(());
    }
    let message = format!(
        "these nodes already run with other settings, and keep them: {numbers}. Run `slotcast cluster down`, and then this command again"
    );
    if nodes.iter().all(|node| node.pid().is_some()) && *plan != Plan::recall(nodes) {
        return Err(message);
    }
    warn!("{message}");
    Ok(())
}

fn await_serving(nodes: &[Node], started: &mut [(&Node, Child)], probe: &Probe) -> Result<(), String> {
    let since = Instant::now();
    loop {
        for (node, child) in &mut *started {
            if !matches!(child.try_wait(), Ok(None)) {
                return Err(format!("node {} ended at its start; {}", node.number, node.last_lines()));
            }
        }
        let late = nodes.iter().find_map(|node| Some((node, probe.serves(node).err()?)));
        let refusing =
            || nodes.iter().find_map(|node| Some((node, probe.takes_writes(node, 2 * nodes.len()).err()?)));
        let Some((node, why)) = late.or_else(refusing) else { return Ok(()) };
        if why.kind.is_login() {
            return Err(format!("node {} refuses the login: set REDISCLI_AUTH to its password", node.number));
        }
        if since.elapsed() > START_TIMEOUT {
            let (seconds, number, state, log) =
                (START_TIMEOUT.as_secs(), node.number, node.state(), node.last_lines());
            return Err(format!(
                "the cluster does not serve after {seconds} s\nnode {number} ({state}): {why}; {log}"
            ));
        }
        std::thread::sleep(POLL);
    }
}

/// A node that is cut off takes the others for dead, so all are asked until one serves.
fn health(running: &[&Node], probe: &Probe) -> Health {
    let down = |sentence: String| Health { state: "down".into(), sentences: vec![sentence] };
    let mut health = down("No node runs. `slotcast cluster up` starts those that are stopped.".into());
    for node in running {
        let asked = probe.connect(node).and_then(|mut connection| Health::ask(&mut connection));
        health = asked.unwrap_or_else(|why| down(format!("Node {}: {why}", node.number)));
        if health.exit_code() != DOWN {
            break;
        }
    }
    health
}

fn status(nodes: &[Node], probe: &Probe) -> u8 {
    let running: Vec<&Node> = nodes.iter().filter(|node| node.state() == "running").collect();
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

/// Says whom the number of shards suits. `scripts/cluster` prints the same.
fn explain_layout(node: &Node, probe: &Probe) {
    let info = probe.connect(node).and_then(|mut connection| connection.command(&["CLUSTER", "INFO"]));
    let Some(shards) = info.ok().and_then(|info| field(&info, "cluster_shards")) else { return };
    let Some(port) = probe.setting(node, "standalone-port") else { return };
    if shards == "1" {
        return say(
            "1 shard: plain clients can use any keys together, and SELECT. All keys must fit into one node.",
        );
    }
    say(format_args!(
        "{shards} shards suit cluster clients, and plain ones that use one key at a time in database 0."
    ));
    say(
        "MULTI over any keys (redis-py's pipeline(), Django, Celery, RQ, BullMQ) and SELECT (a URL ending in /1) need one shard.",
    );
    say(format_args!(
        "to merge them and keep the keys:           redis-cli -p {port} CLUSTER ARRANGE SHARDS 1"
    ));
}

/// Stops all nodes, and kills those that do not stop; returns how many were running.
fn down(nodes: &[Node]) -> Result<usize, String> {
    let living = || nodes.iter().filter(|node| node.pid().is_some());
    let count = living().count();
    living().for_each(|node| {
        [Signal::SIGCONT, Signal::SIGTERM].into_iter().for_each(|signal| node.signal(signal))
    });
    if !wait_until(SETTLE_TIMEOUT, || living().count() == 0) {
        for node in living() {
            warn!("node {} has not stopped, and is killed; {}", node.number, node.last_lines());
            node.signal(Signal::SIGKILL);
        }
        wait_until(SETTLE_TIMEOUT, || living().count() == 0);
    }
    living().next().map_or(Ok(count), |node| Err(format!("node {} cannot be stopped", node.number)))
}
