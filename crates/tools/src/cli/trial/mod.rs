//! `slotcast cluster`: a cluster on this machine's loopback, with its data and logs in one folder. `scripts/cluster` wraps it.

mod membership;
mod node;
mod plan;
mod probe;
mod start;
mod status;
mod stop;

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::slice;

use clap::ArgMatches;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use slotcast_base::platform::inspect;
use tracing::warn;

use crate::cli::output::say;
use crate::cli::trial::node::{Node, known_ports};
use crate::cli::trial::plan::{Plan, command_name, recall_base_port};
use crate::cli::trial::probe::Probe;
use crate::cli::trial::start::Launcher;

const BASE_PORT: u16 = 7001;
const NODES: u16 = 3;

/// Runs a subcommand; returns the exit code.
pub fn run(matches: &ArgMatches) -> Result<u8, String> {
    let (name, matches) = matches.subcommand().ok_or("name a command, such as up")?;
    let folder = matches.get_one::<PathBuf>("dir").ok_or("name a folder with --dir")?;
    let folder = absolute(folder).map_err(|error| format!("--dir: {error}"))?;
    // Otherwise every node would seem to have ended, and `clean` would remove the files of running ones.
    inspect(Pid::this().as_raw())
        .ok_or("processes cannot be looked up: that takes /proc on Linux, and ps elsewhere")?;
    let known = known_ports(&folder);
    let base = matches.get_one("base-port").copied().or_else(|| recall_base_port(&folder, &known));
    let base = base.unwrap_or(BASE_PORT);
    let node = |port: u16| Node {
        number: i32::from(port) - i32::from(base) + 1,
        port,
        dir: folder.join(port.to_string()),
    };
    let nodes: Vec<Node> = known.into_iter().map(node).collect();
    let named = || named_node(&nodes, matches);
    let launcher = || Launcher::new(&nodes, matches);
    let probe = || Probe::new(&Plan::recall(&nodes));
    let is_dry = || matches.get_flag("dry-run");
    match name {
        "up" if nodes.is_empty() => {
            let count = matches.get_one("nodes").copied().unwrap_or(NODES);
            let end = base.checked_add(count).ok_or("--base-port is too high")?;
            let new: Vec<Node> = (base..end).map(node).collect();
            Launcher::new(&new, matches)?.up(&new, matches.get_flag("quiet"))?;
        }
        "up" => {
            check_layout(&folder, &nodes, matches)?;
            launcher()?.up(&nodes, matches.get_flag("quiet"))?;
        }
        "down" => say(format_args!("{} nodes of {} were stopped", stop::down(&nodes)?, folder.display())),
        "clean" => stop::clean(&folder, &nodes)?,
        "stop" if !matches.contains_id("N") => stop::stop(&nodes)?,
        _ if nodes.is_empty() => {
            return Err(format!(
                "there is no cluster in {}; `{} up` starts one",
                folder.display(),
                command_name()
            ));
        }
        "stop" => stop::stop(slice::from_ref(alive(named()?)?))?,
        "kill" => alive(named()?)?.signal(Signal::SIGKILL)?,
        "pause" => alive(named()?)?.signal(Signal::SIGSTOP)?,
        "resume" => alive(named()?)?.signal(Signal::SIGCONT)?,
        "restart" => launcher()?.restart(named()?, &nodes)?,
        "logs" => show_log(named()?, matches.get_flag("follow"))?,
        "replace" => return membership::replace(named()?, &nodes, &launcher()?, is_dry()),
        "remove" => return membership::remove(named()?, &nodes, &probe()?, is_dry()),
        "add" => {
            let port = nodes.last().and_then(|last| last.port.checked_add(1)).ok_or("no port is left")?;
            return membership::add(&node(port), &nodes, &launcher()?, is_dry());
        }
        _ => return Ok(status::status(&nodes, &probe()?)),
    }
    Ok(0)
}

fn named_node<'a>(nodes: &'a [Node], matches: &ArgMatches) -> Result<&'a Node, String> {
    let number: i32 = *matches.get_one("N").ok_or("name a node by its number")?;
    let node = nodes.iter().find(|node| node.number == number);
    node.ok_or_else(|| {
        format!("there is no node {number}; `{} status` shows which there are", command_name())
    })
}

fn alive(node: &Node) -> Result<&Node, String> {
    node.pid().map(|_| node).ok_or_else(|| format!("node {} is not running", node.number))
}

/// Compares the options of `up` that describe a new cluster with the one that the folder holds.
fn check_layout(folder: &Path, nodes: &[Node], matches: &ArgMatches) -> Result<(), String> {
    let folder = folder.display();
    if nodes[0].number < 1 {
        let port = nodes[0].port;
        return Err(format!(
            "{folder} holds a cluster at port {port}: name that --base-port, or another folder"
        ));
    }
    let count = nodes.len();
    if matches.get_one::<u16>("nodes").is_some_and(|wanted| usize::from(*wanted) != count) {
        return Err(format!(
            "{folder} holds a cluster of {count} nodes; `{} clean` removes it",
            command_name()
        ));
    }
    if matches.contains_id("shards") {
        warn!(
            "the cluster in {folder} keeps the shards that it has; --shards counts for a new one, and CLUSTER ARRANGE SHARDS changes a running one"
        );
    }
    Ok(())
}

fn show_log(node: &Node, follows: bool) -> Result<(), String> {
    let path = node.dir.with_extension("log");
    let unreadable = |error| format!("{}: {error}", path.display());
    let mut log = File::open(&path).map_err(unreadable)?;
    if follows {
        let error = Command::new("tail").args(["-n", "+1", "-f"]).arg(&path).exec();
        return Err(format!("tail cannot be started: {error}"));
    }
    match io::copy(&mut log, &mut io::stdout()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(unreadable(error)),
        _ => Ok(()),
    }
}
