//! Blocked requests (BLPOP, XREAD and the like), and serving them in order of arrival.

mod attending;
pub mod waiters;
