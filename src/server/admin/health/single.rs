//! How a single node is, in the form of CLUSTER HEALTH, which only a cluster has.

use slotcast_keyspace::journal::queue::HUNG_SECONDS;
use slotcast_session::context::Context;
use slotcast_topology::health::impact::Impact;
use slotcast_topology::health::import::Progress;
use slotcast_topology::health::{Health, State, is_nearly_full};
use tokio::time::Instant;

use crate::server::admin::health::findings::Findings;
use crate::server::admin::refusals::{check_held_requests, refusal_limit};
use crate::server::{Server, awaited_stage};

/// What is wrong with this node, and what to do.
pub fn of_single_node(server: &Server) -> Health {
    let context = &*server.context;
    let mut found = server.readings.findings(context, Instant::now());
    check_held_requests(context, &server.scripts, &mut found);
    check_disk(server, &mut found);
    check_memory(context, &mut found);
    let import = Progress::of_all(context.imports().into_values());
    let is_import_stuck = import.as_ref().is_some_and(Progress::needs_operator);
    if is_import_stuck {
        found.impacts.insert(Impact::NoWrites);
    }
    let is_good = found.troubles.is_empty() && !is_import_stuck;
    let sentences =
        found.troubles.iter().chain(&found.remarks).map(|sentence| format!("This node {sentence}"));
    Health {
        state: if is_good { State::Good } else { State::Degraded },
        sentences: sentences.chain(import.as_ref().map(Progress::sentence)).collect(),
        impacts: found.impacts,
        import,
    }
}

fn check_disk(server: &Server, found: &mut Findings) {
    let context = &server.context;
    if let Some(why) = context.journal().and_then(|journal| journal.failure()) {
        found.trouble(
            Impact::NoWrites,
            format!("cannot write its append-only log ({why}), so writes are refused. See to the disk."),
        );
    } else if server.journal.lags(awaited_stage(&context.config.live()), HUNG_SECONDS) {
        let sentence = "is far behind with its append-only log, so writes wait. See to the disk.";
        found.trouble(Impact::NoWrites, sentence.to_owned());
    }
    if context.refuses_writes() {
        found.impacts.insert(Impact::NoWrites);
    }
    if let Some(why) = context.saves.status().failed {
        found.trouble(Impact::Disk, format!("has failed to save ({why}). See to the disk, then run BGSAVE."));
    }
    let used = context.used_memory();
    if let Some(free) = server.readings.files.load().free.filter(|free| *free < used) {
        found.warn(
            Impact::Disk,
            format!(
                "has {} MB free on its disk, and a snapshot may need {} MB. Make room below dir.",
                free >> 20,
                used >> 20
            ),
        );
    }
}

fn check_memory(context: &Context, found: &mut Findings) {
    let used = context.used_memory();
    let Some(limit) = refusal_limit(context).filter(|limit| is_nearly_full(used, *limit)) else { return };
    let consequence = if context.is_importing() {
        "and an import evicts no keys. Raise maxmemory."
    } else {
        "where writes are refused. Raise maxmemory or set a maxmemory-policy, with CONFIG SET."
    };
    found.trouble(Impact::Memory, format!("uses all or nearly all of maxmemory, {consequence}"));
    if used >= limit {
        found.impacts.insert(Impact::NoWrites);
    }
}
