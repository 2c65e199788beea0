//! What a connection is sent without having asked: invalidations, messages, notifications, MONITOR's lines.

pub(crate) mod backlog;
pub mod feeding;
pub mod invalidation;
pub(crate) mod monitoring;
pub mod notifications;
pub mod observed;
pub mod outbox;
pub mod publisher;
