//! Stops the nodes of a trial cluster, and removes their files.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::Signal;
use tracing::warn;

use crate::cli::trial::node::Node;
use crate::cli::trial::probe::wait_until;

/// For nodes to end after a signal, and for the others to take over.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Shuts nodes down gracefully, including paused ones.
pub fn stop(nodes: &[Node]) -> Result<(), String> {
    end_with(nodes, &[Signal::SIGCONT, Signal::SIGTERM])
}

fn end_with(nodes: &[Node], signals: &[Signal]) -> Result<(), String> {
    for node in nodes {
        signals.iter().try_for_each(|signal| node.signal(*signal))?;
    }
    let survivor = || nodes.iter().find(|node| node.pid().is_some());
    wait_until(STOP_TIMEOUT, || survivor().is_none());
    let Some(node) = survivor() else { return Ok(()) };
    let seconds = STOP_TIMEOUT.as_secs();
    Err(format!("node {} has not stopped within {seconds} s; {}", node.number, node.last_lines()))
}

/// Stops all nodes, and kills those that do not stop; returns how many were running.
pub fn down(nodes: &[Node]) -> Result<usize, String> {
    let count = nodes.iter().filter_map(Node::pid).count();
    if let Err(why) = stop(nodes) {
        warn!("the remaining nodes are killed, because {why}");
        end_with(nodes, &[Signal::SIGKILL])?;
    }
    Ok(count)
}

/// Stops all nodes, and removes their data and logs.
pub fn clean(folder: &Path, nodes: &[Node]) -> Result<(), String> {
    down(nodes)?;
    nodes.iter().try_for_each(|node| remove_files(node, &["pid", "log"]))?;
    let _ = fs::remove_dir(folder); // it stays if it holds other files
    Ok(())
}

/// Removes a stopped node's `dir`, and the files beside it that have these extensions.
pub fn remove_files(node: &Node, extensions: &[&str]) -> Result<(), String> {
    let failed = |path: &Path, error| format!("{} cannot be removed: {error}", path.display());
    // A user's folder may have a number for its name, and a log beside it.
    let is_a_nodes = node.dir.join("node-id").exists() || node.dir.with_extension("pid").exists();
    let removed = if is_a_nodes { fs::remove_dir_all(&node.dir) } else { fs::remove_dir(&node.dir) };
    removed.map_err(|error| failed(&node.dir, error))?;
    for path in extensions.iter().map(|extension| node.dir.with_extension(extension)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(&path, error)),
            _ => {}
        }
    }
    Ok(())
}
