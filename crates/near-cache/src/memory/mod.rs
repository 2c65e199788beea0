//! The entries in this process, and the rules for serving and keeping them.

pub(crate) mod coarse;
pub mod content;
pub(crate) mod first_hit;
pub mod l1;
mod pin;
mod recent;
mod stripe;
mod suspension;
pub mod told;
