//! Returning a popped element whose client has gone. By then another node may lead, or another shard have the slot. So in a cluster
//! it is a relayed write, whatever its client's port: that finds the leader, and counts once.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::version;
use slotcast_command::blocking::awaited::undo;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::outbound::PUT_BACK_PATIENCE;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::slot_of;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::server::Server;
use crate::server::wait::place::Place;

/// Between two attempts while the slot is on its way to another shard.
const PAUSE: Duration = Duration::from_millis(50);

/// Puts back what `reply` has taken out, if anything. A node that stops waits for that as for a reply.
pub fn put_back(server: &Arc<Server>, place: &Place, reply: &[u8]) {
    let Some(request) = undo(place.waiter.request().1, reply) else { return };
    if server.context.view().is_none_or(|view| view.topology.version < version::FORWARDING) {
        return place.shard.put_back(&request);
    }
    put_back_all(server, vec![(place.shard.keyspace.number, request)]);
}

/// Relays requests that put elements back, each with its database, one after the other.
pub fn put_back_all(server: &Arc<Server>, requests: Vec<(u32, OwnedArgs)>) {
    if requests.is_empty() {
        return;
    }
    let server = server.clone();
    let serving = server.drain.serve();
    spawn(Class::Client, async move {
        for (database, request) in requests {
            if timeout(PUT_BACK_PATIENCE, relay(&server, database, &request)).await != Ok(true) {
                warn!(
                    "an element whose client has gone may be lost: no leader has confirmed that it is back"
                );
            }
        }
        drop(serving);
    });
}

/// Whether it is known to have counted.
async fn relay(server: &Server, database: u32, request: &OwnedArgs) -> bool {
    let slot = slot_of(request.as_args().at(1));
    loop {
        let owner = server.context.view().and_then(|view| view.topology.owner(database, slot));
        if let Some(stand_in) = owner.and_then(|owner| server.stand_ins.load().get(&owner).cloned()) {
            let (reply, answer) = ReturnAddress::here();
            let units = stand_in.database(database).unit_of(request.encoded());
            stand_in.outbound.submit(Piece::of(reply, vec![PieceStep::Logged]), units);
            match answer.await {
                Ok(PieceReply::NotLeader | PieceReply::Partly(0, _)) => {}
                answer => return answer.is_ok(),
            }
        }
        sleep(PAUSE).await;
    }
}
