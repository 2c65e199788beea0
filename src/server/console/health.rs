//! How a single node is, in the form of CLUSTER HEALTH, which only a cluster has.

use slotcast_session::context::Context;
use slotcast_topology::health::import::Progress;
use slotcast_topology::health::{Health, State};

use crate::server::admin::refusals::evicts_nothing;

/// The part of `maxmemory` from which on a node that evicts nothing is nearly full.
const NEARLY_FULL_PERCENT: u64 = 95;

/// What is wrong with this node, and what to do.
pub fn of_single_node(context: &Context) -> Health {
    let (live, mut sentences) = (context.config.live(), Vec::new());
    if let Some(why) = context.journal().and_then(|journal| journal.failure()) {
        sentences.push(format!(
            "The append-only log cannot be written ({why}), so writes are refused. See to the disk."
        ));
    }
    let is_full = live.maxmemory > 0 && context.used_memory() >= live.maxmemory / 100 * NEARLY_FULL_PERCENT;
    let import = Progress::of_all(context.imports().into_values());
    if is_full && import.is_some() {
        sentences.push(
            "The keys take all or nearly all of maxmemory, and an import evicts none. Raise maxmemory."
                .to_owned(),
        );
    } else if is_full && evicts_nothing(context) {
        sentences.push(
            "The keys take all or nearly all of maxmemory, where writes are refused. Raise maxmemory or set a \
             maxmemory-policy, with CONFIG SET."
                .to_owned(),
        );
    }
    if let Some(why) = context.saves.status().failed {
        sentences.push(format!("The last save has failed ({why}). See to the disk, then run BGSAVE."));
    }
    if context.connections(None).len() >= live.maxclients {
        sentences.push(
            "New clients are refused at maxclients. Raise it, or look for a leak with CLIENT LIST."
                .to_owned(),
        );
    }
    let is_good = sentences.is_empty() && !import.as_ref().is_some_and(Progress::needs_operator);
    sentences.extend(import.as_ref().map(Progress::sentence));
    Health { state: if is_good { State::Good } else { State::Degraded }, sentences, import }
}
