//! The event `backup`: the operator's tools save the keys while the clients work, and restore them when those have ended.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::process::Command;
use tokio::time::timeout;

use crate::connection::ask;
use crate::matrix::fleet::Fleet;
use crate::matrix::scene::{Case, HANG};
use crate::matrix::selection::Run;
use crate::matrix::setup::{State, Way};
use crate::members;
use crate::node::standalone_address;

/// For one run of a tool.
const PATIENCE: Duration = Duration::from_secs(90);

/// Each workload's [audit](crate::matrix::workloads::Workload::audit) just before a backup, and just after it.
pub struct Backup {
    before: Vec<Vec<i64>>,
    after: Vec<Vec<i64>>,
}

impl Backup {
    /// Takes one by the run's way in, while the clients hurry, and reads it back.
    pub async fn take(run: &Run, fleet: &Fleet, cases: &[Case]) -> Result<Backup, String> {
        *fleet.scene.phase.borrow_mut() = "at the backup".into();
        fleet.scene.rush.set(Instant::now() + PATIENCE);
        let before = audit(run, cases).await;
        tool(fleet, &["backup", &address(fleet).to_string(), &folder(fleet)]).await?;
        let after = audit(run, cases).await;
        fleet.scene.rush.set(Instant::now());
        tool(fleet, &["backup", "--check", &folder(fleet)]).await?;
        Ok(Backup { before, after })
    }

    /// Replaces all keys by the backup's, which must be those of a moment between the two audits.
    pub async fn restore(&self, run: &Run, fleet: &Fleet, cases: &[Case]) -> Result<(), String> {
        *fleet.scene.phase.borrow_mut() = "at the restore".into();
        let whole = standalone_address(fleet.nodes[fleet.scene.entry.get()].address);
        ask(whole, &["FLUSHALL"], HANG).await;
        if audit(run, cases).await.iter().flatten().any(|figure| *figure != 0) {
            return Err("FLUSHALL has left keys".into());
        }
        if run.setup.has(State::Full) {
            // A cache at its limit evicts, and a restore that loses keys so fails.
            for node in &fleet.nodes {
                members::tell(node, &["CONFIG", "SET", "maxmemory", "0"]).await?;
            }
        }
        tool(fleet, &["restore", &folder(fleet), &address(fleet).to_string()]).await?;
        for (index, restored) in audit(run, cases).await.iter().enumerate() {
            let (before, after) = (&self.before[index], &self.after[index]);
            let mut bounds = before.iter().zip(after).zip(restored);
            if !bounds.all(|((least, most), figure)| (least..=most).contains(&figure)) {
                cases[index].fail(format!("{restored:?} is restored of {before:?} to {after:?}"));
            }
        }
        Ok(())
    }
}

async fn audit(run: &Run, cases: &[Case]) -> Vec<Vec<i64>> {
    let mut figures = Vec::new();
    for (workload, case) in run.workloads.iter().zip(cases) {
        figures.push((workload.audit)(case.clone()).await);
    }
    figures
}

fn address(fleet: &Fleet) -> SocketAddr {
    let node = fleet.nodes[fleet.scene.entry.get()].address;
    if fleet.scene.setup.way == Way::Cluster { node } else { standalone_address(node) }
}

fn folder(fleet: &Fleet) -> String {
    fleet.nodes[0].dir.with_file_name("backup").display().to_string()
}

async fn tool(fleet: &Fleet, words: &[&str]) -> Result<(), String> {
    let ran = timeout(PATIENCE, Command::new(&fleet.server).args(words).kill_on_drop(true).output()).await;
    let why = match ran {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not end".to_owned(),
    };
    Err(format!("slotcast {}: {why}", words.join(" ")))
}
