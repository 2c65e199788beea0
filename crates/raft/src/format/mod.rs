//! Raft's entries and messages as bytes. These are released formats: see `docs/reference/upgrade.md`.

pub(crate) mod encoding;
pub(crate) mod stored;
pub(crate) mod wire;
