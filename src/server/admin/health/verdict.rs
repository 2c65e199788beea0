//! The health of a cluster or of a single node, for whoever shows it.

use slotcast_session::info::exposition::HealthFigures;
use slotcast_topology::health::Health;

use crate::server::Server;
use crate::server::admin::health::single::of_single_node;

/// The verdict as of now, with its sentences.
pub async fn health(server: &Server) -> Health {
    match &server.examiner {
        Some(examiner) => examiner.health().await,
        None => of_single_node(server),
    }
}

/// The verdict for a scrape, which may be seconds old, with this node's own figures.
pub async fn figures(server: &Server) -> HealthFigures {
    let summary = match &server.examiner {
        Some(examiner) => examiner.summary().await,
        None => of_single_node(server).summary(),
    };
    HealthFigures {
        summary,
        disk: server.readings.writes.load().disk,
        free_bytes: server.readings.files.load().free,
        certificate_expiry: server.readings.validity().map(|validity| validity.chain_until),
    }
}
