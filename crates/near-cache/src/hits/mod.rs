//! Hit reports: the cluster learns which keys are read in this process, so that it evicts others.

pub mod evictions;
pub mod reports;
mod schedule;
