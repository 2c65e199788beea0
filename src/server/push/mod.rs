//! What a connection is sent without having asked: invalidations, messages, notifications, MONITOR's lines.

pub mod amendments;
pub(crate) mod backlog;
mod delivered;
pub mod event_sources;
pub mod feeding;
pub mod invalidation;
pub mod listeners;
pub(crate) mod mirrored;
pub(crate) mod monitoring;
pub mod notifications;
pub mod observed;
pub mod outbox;
pub mod publisher;
pub mod receipt;
pub mod redirects;
pub mod source;
pub(crate) mod staleness;
