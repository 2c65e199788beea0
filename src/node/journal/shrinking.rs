//! Whether a single node's journal is rewritten because its keys have shrunk; [`slotcast_base::shrinkage`] has the rule.

use slotcast_base::shrinkage::Need;
use slotcast_config::setting::Live;

use crate::server::{SINGLE, Server};

/// What a replay needs and what the keys take; nothing where there is no journal, or the directives allow no automatic rewrite.
pub fn need(server: &Server, live: &Live) -> Need {
    let Some(first) = server.context.keyspaces.load().get(&SINGLE).cloned() else { return Need::default() };
    if !live.appendonly || !server.journal.has_base() || live.auto_aof_rewrite_percentage == 0 {
        return Need::default();
    }
    let need = server.journal.peak.lock().observe(first.read_memory());
    let sizes = server.journal.sizes();
    let is_large = sizes.base + sizes.log > live.auto_aof_rewrite_min_size;
    if is_large { need } else { Need::default() }
}
