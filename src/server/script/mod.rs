//! What the node does for scripts: it is asked for what they call besides keys, and knows those that run for long.

pub(crate) mod attendant;
pub(crate) mod caller;
pub(crate) mod long;
pub(crate) mod messages;
pub(crate) mod spared;
mod texts;
