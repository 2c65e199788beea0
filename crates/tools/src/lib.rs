//! What the binary does as a client of other servers: the operator's commands ([`cli`]), and the imports ([`import`]) and blocking
//! client ([`client`]) below them. It knows nothing of how a node runs.

pub mod cli;
pub mod client;
pub mod follow;
pub mod import;
