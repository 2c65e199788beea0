//! What the events `backup` and `import` share: running the operator's tools, and auditing the keys around them.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::connection::ask;
use crate::matrix::fleet::Fleet;
use crate::matrix::scene::{Case, HANG};
use crate::matrix::selection::Run;
use crate::matrix::setup::Way;
use crate::node::standalone_address;

/// For one run of a tool.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Each workload's [audit](crate::matrix::workloads::Workload::audit).
pub async fn audit(run: &Run, cases: &[Case]) -> Vec<Vec<i64>> {
    let mut figures = Vec::new();
    for (workload, case) in run.workloads.iter().zip(cases) {
        figures.push((workload.audit)(case.clone()).await);
    }
    figures
}

/// Removes all keys.
pub async fn flush(run: &Run, fleet: &Fleet, cases: &[Case]) -> Result<(), String> {
    let whole = standalone_address(fleet.nodes[fleet.scene.entry.get()].address);
    ask(whole, &["FLUSHALL"], HANG).await;
    if audit(run, cases).await.iter().flatten().any(|figure| *figure != 0) {
        return Err("FLUSHALL has left keys".into());
    }
    Ok(())
}

/// The run's way in.
pub fn address(fleet: &Fleet) -> SocketAddr {
    let node = fleet.nodes[fleet.scene.entry.get()].address;
    if fleet.scene.setup.way == Way::Cluster { node } else { standalone_address(node) }
}

/// Runs a command of the binary, which must succeed.
pub async fn tool(fleet: &Fleet, words: &[&str]) -> Result<(), String> {
    let ran = timeout(PATIENCE, Command::new(&fleet.server).args(words).kill_on_drop(true).output()).await;
    let why = match ran {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not end".to_owned(),
    };
    Err(format!("slotcast {}: {why}", words.join(" ")))
}
