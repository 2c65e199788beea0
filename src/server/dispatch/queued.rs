//! What can be told from a transaction's queued requests, and how they are written into a shard's log.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_command::keys::scan::walked;
use slotcast_command::spec::{Command, Run};
use slotcast_session::Session;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::log::proposal::{put_permit, put_selection, put_transaction};
use slotcast_shard::log::selection::{Selection, watch_marker};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::request::BESIDE;
use tokio::time::Instant;

use crate::server::dispatch::routing::stale_maps::may_flush_too_little;
use crate::server::dispatch::scripts::Scripted;
use crate::server::dispatch::selections::selections;
use crate::server::dispatch::turn::Turn;
use crate::server::script::caller::Postponed;
use crate::server::script::messages::Numbered;

/// A transaction that has been routed and admitted.
pub struct Routed<'r> {
    pub shard: &'r Arc<Shard>,
    pub queued: &'r Queued,
    /// The data requests, with the watched keys.
    pub scripted: Scripted<'r>,
    /// The database of each data request, unless all are about the selected one.
    pub selections: Option<Vec<u32>>,
    /// Its messages, if it has queued any. Its scripts then have to run for their caller.
    pub messages: Option<&'r Postponed>,
}

impl Routed<'_> {
    /// Encodes the transaction as units of its shard's log.
    pub fn into_units(self, turn: &Turn<'_>, session: &Session) -> Result<Vec<u8>, CommandError> {
        let Routed { shard, queued, scripted, selections, .. } = self;
        let Scripted { requests, watched, .. } = scripted;
        let permit = requests.iter().find_map(|(command, _)| session.permit(command));
        let watched = watched.unwrap_or_default();
        let mut units = Vec::new();
        let requests: Vec<&[u8]> = on_keys(queued).map(|(_, args)| args.encoded()).collect();
        let longest = turn.server.context.config.live().proto_max_bulk_len as usize + BESIDE;
        let keys = watched.iter().map(|(key, _)| *key);
        if requests.iter().copied().chain(keys).map(<[u8]>::len).sum::<usize>() > longest {
            return Err(CommandError::TRANSACTION_TOO_LONG);
        }
        let Some(selections) = selections else {
            put_selection(shard.selection(), &mut units);
            put_permit(permit.as_deref().unwrap_or_default(), &mut units);
            put_transaction(watched.iter().copied(), requests.into_iter(), &mut units);
            return Ok(units);
        };
        let marker = |database| Selection { database, count: turn.databases() }.marker();
        let watched = queued
            .watched
            .iter()
            .flat_map(|watched| [marker(watched.database), watch_marker(&watched.key, watched.stamp)]);
        let watched = Vec::from_iter(watched);
        let markers = Vec::from_iter(selections.into_iter().map(marker));
        let marked = markers.iter().zip(requests).flat_map(|(marker, request)| [&marker[..], request]);
        let all: Vec<&[u8]> = watched.iter().map(Vec::as_slice).chain(marked).collect();
        put_transaction(std::iter::empty(), all.into_iter(), &mut units);
        Ok(units)
    }
}

/// Marks the queued requests that the user may no longer send: rights may have changed since they were queued.
pub fn check_rights_again(context: &Context, session: &Session, queued: &mut Queued) {
    let denied = entries(queued).zip(&queued.requests).enumerate().filter_map(|(at, (entry, args))| {
        let denied = session.admit_queued(context, entry, args.as_args()).err()?;
        Some((at, denied.later_error()))
    });
    queued.denied = denied.collect();
}

/// The database of each data request of a transaction, where that may be about other databases than the selected one: SELECT
/// counts for those behind it. `shard` is where the transaction was routed.
pub fn selected_databases(
    turn: &Turn<'_>,
    session: &Session,
    queued: &Queued,
    shard: &Shard,
) -> Option<Vec<u32>> {
    let routed = shard.keyspace.number;
    if turn.view.is_some() && turn.whole(routed).is_none() {
        return None;
    }
    let elsewhere = |database: u32| database != session.database;
    let reaches = |entry: &Entry| entry.name == "select" || matches!(entry.command.run, Run::Across(..));
    let is_needed =
        queued.watched.iter().any(|watched| elsewhere(watched.database)) || entries(queued).any(reaches);
    let mut selections = is_needed.then(|| selections(turn, session, queued))?;
    if turn.is_divided() {
        // That is a SWAPDB of two numbered databases, which has to keep out of database 0.
        for database in selections.iter_mut().filter(|database| **database == 0) {
            *database = routed;
        }
    }
    Some(selections)
}

/// Whether a transaction for one shard also walks the keys of other shards that this node leads. It then runs as a script does.
pub fn walks_beyond(turn: &Turn<'_>, session: &Session, shard: &Shard, requests: &[Resolved<'_>]) -> bool {
    let Some(view) = turn.view.as_ref().filter(|_| !turn.is_standalone() && !session.port.replica) else {
        return false;
    };
    let walks = |(command, args): &Resolved<'_>| {
        command.keys.is_empty()
            && !command.is_write()
            && walked(command, *args, view.topology.version).is_some()
    };
    requests.iter().any(walks)
        && turn.runs_scripts_once()
        && view.serves(shard.id)
        && turn.shards.keys().any(|other| *other != shard.id && view.serves(*other))
}

/// Whether a transaction for a shard that this node leads has a flush that [must be refused](may_flush_too_little).
pub fn has_doubtful_flush(turn: &Turn<'_>, shard: &Shard, requests: &[Resolved<'_>]) -> bool {
    let Some(view) = turn.view.as_ref().filter(|view| !turn.is_standalone() && view.serves(shard.id)) else {
        return false;
    };
    let mut without_keys = requests.iter().filter(|(command, _)| command.keys.is_empty());
    without_keys.any(|request| may_flush_too_little(view, *request, Instant::now()))
}

/// Whether CLIENT CACHING YES is among the requests. The data requests are executed before the session's, so it holds
/// for all of them: what is remembered needlessly is told needlessly, and no more.
pub fn opts_in(queued: &Queued) -> bool {
    let mut requests = entries(queued).zip(&queued.requests);
    requests.any(|(entry, args)| {
        entry.name == "client|caching" && args.as_args().at(2).eq_ignore_ascii_case(b"yes")
    })
}

/// The PUBLISH and SPUBLISH requests.
pub fn queued_messages(queued: &Queued) -> Vec<Numbered> {
    let mut messages = Vec::new();
    let mut preceding = 0;
    let requests = entries(queued).zip(&queued.requests).enumerate();
    for (_, (entry, args)) in requests.filter(|(at, _)| !queued.denied.contains_key(at)) {
        if entry.session.is_none() {
            preceding += 1;
        } else if matches!(entry.name, "publish" | "spublish") {
            messages.push((preceding, args.clone()));
        }
    }
    messages
}

/// The requests that are for a shard.
pub fn on_keys(queued: &Queued) -> impl Iterator<Item = (&'static Entry, &OwnedArgs)> {
    let requests = entries(queued).zip(&queued.requests).enumerate();
    let requests =
        requests.filter(|(at, (entry, _))| entry.session.is_none() && !queued.denied.contains_key(at));
    requests.map(|(_, request)| request)
}

/// The requests of a batch that are writes to all keys (FLUSHALL): the log of one shard takes the transaction, the others
/// that this node leads are to follow it.
pub fn sweeping(queued: &Queued) -> impl Iterator<Item = (&'static Command, &OwnedArgs)> {
    let sweeps =
        on_keys(queued).filter(|(entry, _)| entry.command.is_write() && entry.command.keys.is_empty());
    sweeps.map(|(entry, args)| (entry.command, args))
}

/// The rows of a batch's requests: they were found when the requests were queued, and rows don't change.
pub(crate) fn entries(queued: &Queued) -> impl Iterator<Item = &'static Entry> {
    queued.requests.iter().filter_map(|args| entry_of(args.as_args()).ok())
}
