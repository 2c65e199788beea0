//! What one session remembers from request to request.

pub mod dry_run;
pub mod following;
pub mod journaled;
pub mod migration;
pub mod reading;
pub mod tracking;
pub mod transaction;
