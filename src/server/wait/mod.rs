//! Requests that cannot be answered at once, and how their connections wait.

mod blocking;
mod copies;
mod migrating;
pub(crate) mod pending;
pub(crate) mod place;
mod run;
mod script;
mod waiting;
pub(crate) mod written;
