//! The checks that health cannot make when it is asked, because they read files or watch something over time.

mod backlog;
pub mod files;
mod holds;
pub mod progress;
mod restart;
mod slowness;
