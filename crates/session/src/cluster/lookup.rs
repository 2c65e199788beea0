//! What the subcommands of CLUSTER look up, with the errors that Redis gives where it is missing.

use std::sync::Arc;

use slotcast_base::id::NodeId;
use slotcast_command::error::CommandError;
use slotcast_topology::view::View;

use crate::CLUSTER_DISABLED;
use crate::context::Context;

pub(super) fn view(context: &Context) -> Result<Arc<View>, CommandError> {
    context.view().ok_or(CLUSTER_DISABLED)
}

pub(super) fn known_node(view: &View, id: &[u8]) -> Result<NodeId, CommandError> {
    let text = String::from_utf8_lossy(id);
    let known = text.parse().ok().filter(|id| view.topology.nodes.contains_key(id) || *id == view.me);
    known.ok_or_else(|| CommandError(format!("ERR Unknown node {text}").into()))
}
