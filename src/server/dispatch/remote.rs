//! Admission without a connection: for the requests that another node forwards, and for scripts that begin again.

use std::sync::Arc;

use slotcast_session::Session;
use slotcast_session::users::login::Login;
use slotcast_topology::PortKind;

use crate::server::Server;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::admission::Admission;
use crate::server::dispatch::admission::locks::LockProbe;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::scripts::ScriptJobs;
use crate::server::dispatch::turn::Turn;
use crate::server::push::outbox::Outbox;
use crate::server::wait::confirmed::Confirmed;

/// The two phases that such requests pass on their shard's leader. They were screened and routed where they arrived.
pub struct Remote<'r> {
    pub turn: &'r Turn<'r>,
    pub session: &'r mut Session,
    pub admission: &'r mut Admission,
    pub scripts: &'r mut ScriptJobs,
}

/// Runs `f` in a turn of its own, as the user of `login`.
pub fn on_behalf<R>(server: &Arc<Server>, login: Login, f: impl FnOnce(&mut Remote<'_>) -> R) -> R {
    let client = server.context.clients.remote(server.context.clock.now());
    let outbox = Arc::new(Outbox::new(client.clone()));
    let shards = server.shards.load();
    let mut out = Vec::new();
    let mut session = Session::logged_in(client, PortKind { standalone: true, ..PortKind::default() }, login);
    let client = Requester { session: &mut session, outbox: &outbox, out: &mut out };
    let mut dispatch = Dispatch::new(server, client, &shards, None, Confirmed::default());
    let Dispatch { turn, client, admission, scripts, .. } = &mut dispatch;
    *admission.locks_mut() = LockProbe::remote();
    f(&mut Remote { turn, session: client.session, admission, scripts })
}
