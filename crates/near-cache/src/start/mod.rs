//! How a cache starts: its name and other choices, the application's hooks, and the positions that it goes on from.

mod backlog;
pub mod builder;
pub mod changes;
pub(crate) mod contact;
pub mod positions;
pub mod syncing;
