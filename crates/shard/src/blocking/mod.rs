//! Blocked requests (BLPOP, XREAD and the like), and serving them in order of arrival.

mod alarm;
mod attending;
pub mod remote;
pub mod tickets;
pub mod turns;
pub mod waiters;
