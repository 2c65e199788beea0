//! A running server's keys, as any client can see them: what `--verify` and `--by-scan` both read.
//!
//! [`side::Side`] scans and dumps them, [`feed::Feed`] tells which have changed, and [`summary::Summary`] compares two values.

pub mod changes;
pub mod feed;
mod invalidation_log;
pub mod retries;
pub mod side;
mod subscriber;
pub mod summary;
mod tracking;
pub mod writes;
