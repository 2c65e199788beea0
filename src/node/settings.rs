//! The tasks that reconcile a node's configuration with its cluster.

mod differences;
mod events;
mod memory;
mod peers;
pub mod secret;
mod users;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotcast_event_loop::spawn_boxed;
use slotcast_net::bus::Bus;

use crate::node::settings::peers::Peers;
use crate::server::Server;

/// Starts them, before the node has clients or evicts.
pub fn start(server: &Arc<Server>, bus: &Bus) {
    let (Some(examiner), context) = (&server.examiner, &server.context) else { return };
    let peers = Peers::begin(context.clone(), bus.clone(), examiner.settings.clone());
    server.budget.is_provisional.store(true, Relaxed);
    spawn_boxed(memory::reconcile(server.clone(), peers.clone()));
    spawn_boxed(differences::log(server.clone(), peers.clone()));
    spawn_boxed(events::follow(server.clone()));
    spawn_boxed(events::record(server.clone(), peers.clone()));
    spawn_boxed(users::reconcile(context.clone(), peers.clone()));
    spawn_boxed(secret::follow(
        server.clone(),
        peers,
        bus.secret().clone(),
        secret::password(&context.config),
    ));
}
