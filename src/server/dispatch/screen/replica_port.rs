//! The replica port's service for the clients of Sentinels.

use slotcast_command::spec::Flags;
use slotcast_session::Session;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;

use crate::server::dispatch::logs::reads_log;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::READ_ONLY;
use crate::server::dispatch::screen::pause::has_effects;
use crate::server::dispatch::step::{Obstacle, Step};
use crate::server::dispatch::turn::Turn;

/// Whether Sentinels may have sent the client here, and it has not shown that it knows clusters.
#[inline]
pub fn is_named_replica(session: &Session, context: &Context) -> bool {
    let startup = &context.config.startup;
    session.port.replica
        && !session.readonly
        && (startup.sentinel_port != 0 || startup.tls_sentinel_port != 0)
}

/// A cluster client says READONLY before it reads from a replica. A client that doesn't knows no slots, so its connection
/// becomes one of the standalone port that cannot write, until it shows otherwise.
pub fn as_named_replica(
    turn: &Turn<'_>,
    client: &mut Requester<'_>,
    entry: &Entry,
    args: Args<'_>,
) -> Option<Step> {
    let may_write = |entry: &Entry, args: Args<'_>| {
        entry.command.flags.has(Flags::WRITE)
            || entry.command.runs_scripts() && has_effects(turn, entry, args)
    };
    // A script may have been queued before the read that made this such a connection.
    let writes = match entry.name {
        "exec" => client
            .session
            .transaction
            .requests()
            .any(|args| entry_of(args).is_ok_and(|entry| may_write(entry, args))),
        _ => may_write(entry, args),
    };
    let changes_sides = match (turn.is_standalone(), entry.name) {
        (true, _) if writes => return Some(client.reject(args, &READ_ONLY)),
        (true, name) => client.session.database == 0 && (name == "readonly" || name.starts_with("cluster|")),
        (false, "select") => args.at(1) != b"0",
        (false, name) => name == "watch" || reads_log(entry) || entry.session.is_none() && !writes,
    };
    changes_sides.then(|| {
        client.session.port.standalone = !client.session.port.standalone;
        client.session.client.profile.lock().port = client.session.port;
        Step::Retry(Obstacle::Turn)
    })
}
