//! Raft's entries and messages as bytes. These are released formats: see `docs/upgrade.md`.

pub(crate) mod encoding;
pub(crate) mod stored;
pub(crate) mod wire;
