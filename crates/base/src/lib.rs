//! What every layer of the server uses: ids, time, encodings, glob patterns, format versions, metrics.
//!
//! A part of the slotcast server, without a stable API.

#[cfg(feature = "broken")]
pub mod broken;
pub mod chores;
pub mod codec;
pub mod durable;
pub mod glob;
pub mod id;
pub mod log_clock;
pub mod metrics;
pub mod platform;
pub mod prefetch;
pub mod quota;
pub mod share;
pub mod shrinkage;
pub mod suspend;
pub mod time;
pub mod timed_io;
pub mod version;
