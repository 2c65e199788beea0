//! Saves that were asked for (SAVE, BGSAVE, the points of `save`). A single node saves its keys; a node of a cluster the copies
//! of all shards here, one after another, so that no more than one competes with the log for the disk.

use std::sync::Arc;

use slotcast_raft::storage::attempts::Demand;
use tracing::{info, warn};

use crate::node::single;
use crate::server::Server;

/// Saves whenever it is asked to, for ever.
pub async fn save_when_asked(server: Arc<Server>) {
    let saves = &server.context.saves;
    loop {
        saves.asked().await;
        let result = match server.context.cluster {
            Some(_) => save_copies(&server).await,
            None => single::save_now(&server).await,
        };
        match &result {
            Ok(()) => info!("all keys here are saved to disk"),
            Err(why) => warn!("not all keys here are saved to disk: {why}"),
        }
        saves.end(result, server.context.clock.now());
    }
}

async fn save_copies(server: &Server) -> Result<(), String> {
    for (id, shard) in server.shards.load_full().iter() {
        let Some(proposer) = shard.proposer() else { return Err(format!("{id} is only being opened")) };
        proposer.group().save_snapshot(Demand::Awaited).await.map_err(|error| format!("{id}: {error}"))?;
    }
    Ok(())
}
