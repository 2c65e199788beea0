//! Following the SELECT requests of a transaction. Routing and the log both need to know where each of its requests executes.

use slotcast_session::Session;
use slotcast_session::commands::connection::selected;
use slotcast_session::state::transaction::Queued;
use slotcast_session::table::entry_of;

use crate::server::dispatch::turn::Turn;

/// The database that is selected at each data request of a transaction.
pub fn selections(turn: &Turn<'_>, session: &Session, queued: &Queued) -> Vec<u32> {
    let mut database = session.database;
    let mut placed = Vec::new();
    for (_, args) in queued.requests.iter().enumerate().filter(|(at, _)| !queued.denied.contains_key(at)) {
        let args = args.as_args();
        let Ok(entry) = entry_of(args) else { continue };
        if entry.session.is_none() {
            placed.push(database);
        } else if entry.name == "select" {
            database = selected(session.port, &turn.server.context, args).unwrap_or(database);
        }
    }
    placed
}
