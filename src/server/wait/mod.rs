//! Requests that cannot be answered at once, and how their connections wait.

mod afar;
mod amending;
mod blocking;
pub(crate) mod confirmed;
pub(crate) mod confirming;
pub(crate) mod copies;
pub(crate) mod counting;
mod fills;
pub(crate) mod frames;
mod journaled;
mod led_shards;
mod migrating;
mod outcomes;
mod pause;
pub(crate) mod pending;
pub(crate) mod place;
pub(crate) mod put_back;
mod run;
mod spanning;
mod splitting;
mod transaction;
mod verdicts;
mod waiting;
pub(crate) mod written;
