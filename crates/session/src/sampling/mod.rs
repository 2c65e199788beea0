//! Which keys and slots are busy, and which keys are large: what KEYSTATS, CLUSTER SLOT-STATS and the console report.
//!
//! Both are estimates whose cost is bounded by time, not by the load or the number of keys. [`pace`] picks requests,
//! [`traffic`] adds them up, and [`large`] walks the keys.

pub mod durations;
pub mod large;
pub mod name;
pub mod pace;
pub mod traffic;

use crate::sampling::large::LargeKeys;
use crate::sampling::traffic::Traffic;

/// What a node has sampled.
#[derive(Debug, Default)]
pub struct Samples {
    /// Of its requests.
    pub traffic: Traffic,
    /// Of its keys.
    pub large: LargeKeys,
}
