//! The event `import`: `slotcast follow` copies the keys to a spare node while the clients work, and back when those have ended.

use std::net::SocketAddr;

use crate::connection::ask;
use crate::matrix::fleet::{Fleet, MAXMEMORY, field};
use crate::matrix::operator::{address, audit, flush, tool};
use crate::matrix::scene::{Case, HANG, progress, value};
use crate::matrix::selection::Run;
use crate::matrix::setup::State;
use crate::members;

/// A full cache comes back with at least so many bytes, since keys from a Redis may take more here.
const OVERFULL: usize = MAXMEMORY + MAXMEMORY / 8;
/// Bytes of each value that is added for that.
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
        overfill(fleet).await?;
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
        let is_within =
            async || used_memory(fleet.nodes[holder].address).await.filter(|used| *used <= MAXMEMORY);
        fleet.until("the excess is not evicted", is_within).await?;
    }
    Ok(())
}

async fn overfill(fleet: &Fleet) -> Result<(), String> {
    let mut number = 0;
    while used_memory(fleet.spare.address).await.ok_or("the spare node does not answer")? < OVERFULL {
        let key = format!("excess:{number}");
        members::tell(&fleet.spare, &["SET", &key, &value(number, EXCESS_VALUE), "EX", "86400"]).await?;
        number += 1;
    }
    Ok(())
}

async fn used_memory(node: SocketAddr) -> Option<usize> {
    field(node, "memory", "used_memory").await?.parse().ok()
}

/// A slotcast serves no PSYNC, so both ways are by scan.
async fn follow(fleet: &Fleet, from: SocketAddr, to: SocketAddr, action: Option<&str>) -> Result<(), String> {
    let from = from.to_string();
    let to = to.to_string();
    tool(fleet, &[&["follow", &from, &to, "--by-scan"], action.as_slice()].concat()).await
}

async fn until_following(fleet: &Fleet, node: SocketAddr) -> Result<(), String> {
    let is_following =
        async || field(node, "import", "import_state").await.filter(|state| state == "following");
    fleet.until("the first copy is not complete", is_following).await.map(drop)
}
