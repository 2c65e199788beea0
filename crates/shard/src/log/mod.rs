//! The way of writes into a shard's log, and of their replies back to the connections.

pub mod compared;
pub mod condition;
pub mod mailbox;
mod pace;
pub mod parts;
pub mod piece;
mod preamble;
pub mod proposal;
pub mod proposer;
pub mod request;
pub mod selection;
pub mod vacancies;
