//! The event `backup`: the operator's tools save the keys while the clients work, and restore them when those have ended.

use std::time::Instant;

use crate::matrix::fleet::Fleet;
use crate::matrix::operator::{PATIENCE, address, audit, flush, tool};
use crate::matrix::scene::Case;
use crate::matrix::selection::Run;
use crate::matrix::setup::State;
use crate::members;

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
        flush(run, fleet, cases).await?;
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

fn folder(fleet: &Fleet) -> String {
    fleet.nodes[0].dir.with_file_name("backup").display().to_string()
}
