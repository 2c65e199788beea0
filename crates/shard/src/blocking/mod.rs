//! Blocked requests (BLPOP, XREAD and the like), and serving them in order of arrival.

mod alarm;
mod attending;
mod queue;
pub mod remote;
#[cfg(test)]
mod tests;
pub mod tickets;
pub mod turns;
pub mod waiters;
