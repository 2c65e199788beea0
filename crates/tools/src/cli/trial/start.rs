//! Starts the nodes of a trial cluster, and waits until they serve.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::slice;
use std::time::{Duration, Instant};

use clap::ArgMatches;
use tracing::warn;

use crate::cli::trial::node::Node;
use crate::cli::trial::plan::{Plan, command_name, has_free_ports, is_scripted};
use crate::cli::trial::probe::{POLL, Probe, wait_until};
use crate::cli::trial::status::{all_healthy, status};
use crate::cli::trial::stop::{STOP_TIMEOUT, stop};

/// Over disks that take half a second for a write, a cluster forms in half a minute.
pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// For a cluster that serves to become healthy.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The program and the settings that a command starts nodes with.
pub struct Launcher {
    program: PathBuf,
    plan: Plan,
    /// Logs in with the password of those settings.
    pub probe: Probe,
}

impl Launcher {
    /// Combines the options of the last start with those of this command.
    pub fn new(nodes: &[Node], matches: &ArgMatches) -> Result<Self, String> {
        let mut plan = if matches.get_flag("forget") { Plan::default() } else { Plan::recall(nodes) };
        plan.amend(matches);
        let program = matches.get_one::<PathBuf>("binary").cloned().map_or_else(std::env::current_exe, Ok);
        let program = program.map_err(|error| format!("this program's file is not known: {error}"))?;
        Ok(Self { program, probe: Probe::new(&plan)?, plan })
    }

    /// Starts the stopped nodes, and kills them again unless the cluster comes to serve.
    pub fn up(&self, nodes: &[Node], is_quiet: bool) -> Result<(), String> {
        check_running(nodes, &self.plan)?;
        let idle = nodes.iter().filter(|node| node.pid().is_none());
        let idle: Vec<_> =
            idle.map(|node| Ok((node, self.plan.arguments(node, nodes)?))).collect::<Result<_, String>>()?;
        let mut started = Vec::new();
        let served = (|| {
            for (node, arguments) in &idle {
                started.push((*node, self.spawn(node, arguments)?));
            }
            await_serving(nodes, &mut started, &self.probe)?;
            if idle.is_empty() { Ok(()) } else { keep_plan(&self.plan, nodes) }
        })();
        if served.is_err() {
            for (_, child) in &mut started {
                let _ = child.kill().and_then(|()| child.wait()); // it may have ended by itself
            }
            return served;
        }
        wait_until(SETTLE_TIMEOUT, || nodes.iter().all(|node| self.probe.serves_sentinel_clients(node)));
        if !is_quiet {
            wait_until(SETTLE_TIMEOUT, || all_healthy(nodes, &self.probe));
            status(nodes, &self.probe);
        }
        Ok(())
    }

    /// Stops a node if it runs, and starts it.
    pub fn restart(&self, node: &Node, nodes: &[Node]) -> Result<(), String> {
        vacate(node)?;
        self.start(node, nodes)?;
        status(nodes, &self.probe);
        Ok(())
    }

    /// Starts one of `nodes`. It keeps running if it does not come to serve, since it may only lack a majority.
    pub fn start(&self, node: &Node, nodes: &[Node]) -> Result<(), String> {
        let child = self.spawn(node, &self.plan.arguments(node, nodes)?)?;
        await_serving(slice::from_ref(node), &mut [(node, child)], &self.probe)?;
        // The options of `scripts/cluster` count only for this start.
        if is_scripted() { keep_plan(&Plan::recall(nodes), nodes) } else { keep_plan(&self.plan, nodes) }
    }

    /// Finds what would keep a stopped node from starting: a port that is taken, a missing program or a bad flag.
    pub fn check(&self, node: &Node, nodes: &[Node]) -> Result<(), String> {
        let arguments = self.plan.arguments(node, nodes)?;
        let checked = Command::new(&self.program).arg("--check-config").args(arguments).output();
        let checked = checked.map_err(|error| format!("{}: {error}", self.program.display()))?;
        if checked.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&checked.stderr).trim().to_owned())
        }
    }

    fn spawn(&self, node: &Node, arguments: &[OsString]) -> Result<Child, String> {
        let child = node.start(&self.program, arguments);
        child.map_err(|error| format!("node {} cannot be started: {error}", node.number))
    }
}

/// Called once the nodes serve, so that only flags that have worked are used again.
fn keep_plan(plan: &Plan, nodes: &[Node]) -> Result<(), String> {
    nodes
        .iter()
        .try_for_each(|node| plan.keep(node).map_err(|error| format!("{}: {error}", node.dir.display())))
}

/// Stops a node and waits for its ports, which a process may hold until the disk has taken its last writes.
pub fn vacate(node: &Node) -> Result<(), String> {
    stop(slice::from_ref(node))?;
    wait_until(STOP_TIMEOUT, || has_free_ports(node));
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
        "these nodes already run with other settings, and keep them: {numbers}. Run `{} restart N` for each, with the same options",
        command_name()
    );
    let reaches_no_node = if is_scripted() {
        nodes.iter().all(|node| plan.has_other_flags(node, nodes))
    } else {
        nodes.iter().all(|node| node.pid().is_some()) && *plan != Plan::recall(nodes)
    };
    if reaches_no_node {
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
