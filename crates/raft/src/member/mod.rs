//! One member of a group at work: its task, its proposals, elections and changes of membership.

pub(crate) mod driver;
mod fetch;
pub(crate) mod inside;
mod leaving;
pub mod membership;
pub mod pledge;
mod proof;
mod propose;
pub(crate) mod queue;
mod roles;
mod stall;
mod succession;
pub(crate) mod throttle;
