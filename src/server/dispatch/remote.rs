//! A dispatcher without a connection.

use std::sync::Arc;

use slotcast_session::Session;
use slotcast_session::users::login::Login;
use slotcast_topology::PortKind;

use crate::server::Server;
use crate::server::dispatch::Dispatch;
use crate::server::push::outbox::Outbox;

/// Runs `f` with a dispatcher for a user of another node.
pub fn on_behalf<R>(server: &Arc<Server>, login: Login, f: impl FnOnce(&mut Dispatch<'_>) -> R) -> R {
    let client = server.context.clients.remote(server.context.clock.now());
    let (outbox, shards, mut out) = (Arc::new(Outbox::new(client.clone())), server.shards.load(), Vec::new());
    let mut session = Session::logged_in(client, PortKind { standalone: true, ..PortKind::default() }, login);
    let mut dispatch =
        Dispatch::new(server, &mut session, &outbox, &mut out, (&shards, None), Default::default());
    dispatch.is_remote = true;
    f(&mut dispatch)
}
