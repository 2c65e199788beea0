//! The event `import`: `slotcast follow` copies the keys to a spare node while the clients work, and back when those have ended.

use std::net::SocketAddr;

use crate::connection::ask;
use crate::matrix::fleet::{Fleet, MAXMEMORY};
use crate::matrix::operator::{address, audit, flush, tool};
use crate::matrix::scene::{Case, HANG, progress, value};
use crate::matrix::selection::Run;
use crate::matrix::setup::State;
use crate::members;

/// A full cache comes back larger by so many bytes, as keys from a Redis may be, in values of this size.
const EXCESS: usize = MAXMEMORY / 8;
const EXCESS_VALUE: usize = 60 << 10;

/// Follows the nodes until the spare one has its first copy, and every client has got on since. The import stays open.
pub async fn copy_out(fleet: &Fleet, cases: &[Case]) -> Result<(), String> {
    *fleet.scene.phase.borrow_mut() = "at the copy to a spare node".into();
    let spare = fleet.spare.address;
    fleet.spare.start(&[]).map_err(|error| format!("the spare node cannot start: {error}"))?;
    fleet.until("the spare node does not answer", async || ask(spare, &["PING"], HANG).await).await?;
    let followed = async {
        until_following(fleet, spare).await?;
        progress(cases).await;
        Ok(())
    };
    tokio::select! {
        ended = follow(fleet, address(fleet), spare, None) => ended.and(Err("the import ends by itself".into())),
        followed = followed => followed,
    }
}

/// Finishes that import, empties the nodes, and imports into them by the run's way in. The workloads must find what they have left.
pub async fn move_back(run: &Run, fleet: &Fleet, cases: &[Case]) -> Result<(), String> {
    *fleet.scene.phase.borrow_mut() = "at the import".into();
    let spare = fleet.spare.address;
    let entry = address(fleet);
    let before = audit(run, cases).await;
    follow(fleet, entry, spare, Some("--finish")).await?;
    flush(run, fleet, cases).await?;
    if run.setup.has(State::Full) {
        for number in 0..(EXCESS / EXCESS_VALUE) as u64 {
            let key = format!("excess:{number}");
            members::tell(&fleet.spare, &["SET", &key, &value(number, EXCESS_VALUE), "EX", "86400"]).await?;
        }
    }
    let holder = if run.setup.way.is_single() { 0 } else { fleet.leader().await? };
    let cut_over = async {
        until_following(fleet, fleet.nodes[holder].address).await?;
        follow(fleet, spare, entry, Some("--verify")).await?;
        follow(fleet, spare, entry, Some("--finish")).await
    };
    tokio::try_join!(follow(fleet, spare, entry, None), cut_over)?;
    for ((case, before), after) in cases.iter().zip(before).zip(audit(run, cases).await) {
        if before != after {
            case.fail(format!("{after:?} is imported of {before:?}"));
        }
    }
    if run.setup.has(State::Full) {
        let is_within = async || {
            let used: usize = fleet.field(holder, "memory", "used_memory").await?.parse().ok()?;
            (used <= MAXMEMORY).then_some(())
        };
        fleet.until("the excess is not evicted", is_within).await?;
    }
    Ok(())
}

/// A slotcast serves no PSYNC, so both ways are by scan.
async fn follow(fleet: &Fleet, from: SocketAddr, to: SocketAddr, action: Option<&str>) -> Result<(), String> {
    let from = from.to_string();
    let to = to.to_string();
    tool(fleet, &[&["follow", &from, &to, "--by-scan"], action.as_slice()].concat()).await
}

async fn until_following(fleet: &Fleet, node: SocketAddr) -> Result<(), String> {
    let is_following = async || {
        let report = ask(node, &["INFO", "import"], HANG).await?;
        String::from_utf8_lossy(report.as_bytes()?).contains("import_state:following").then_some(())
    };
    fleet.until("the first copy is not complete", is_following).await
}
