//! The version of what nodes write for one another: commands in the shards' logs, kinds of entries, changes of the
//! topology, snapshots. In a rolling upgrade old and new nodes share these, and an old one must never find what it does
//! not know.
//!
//! So every node says up to which version it understands all of this, the topology knows the version that all of them do
//! (`Topology::version`), and nothing newer is written. A new command needs nothing for that
//! (`command/known`); a new change of the topology says in `Change::version` since when it is there; whoever writes
//! something else that is new asks the topology first.

use std::sync::OnceLock;

/// What a node understands that says nothing of versions.
pub const FIRST: u16 = 1;
/// What this one understands. The first change after a release that adds something new raises it by one, and with it the
/// second number of the workspace's version.
pub const NEWEST: u16 = 7;

/// For tests of upgrades: the version that a process is to understand at most, as one of an earlier release would.
const LIMIT: &str = "SLOTCAST_VERSION";

/// The newest version that this process understands.
pub fn understood() -> u16 {
    static UNDERSTOOD: OnceLock<u16> = OnceLock::new();
    let limit = || std::env::var(LIMIT).ok().and_then(|limit| limit.parse::<u16>().ok());
    *UNDERSTOOD.get_or_init(|| limit().map_or(NEWEST, |limit| limit.clamp(FIRST, NEWEST)))
}

/// For fields that earlier versions do not write.
pub fn first() -> u16 {
    FIRST
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_binarys_version_tells_its_format() {
        assert_eq!(env!("CARGO_PKG_VERSION_MINOR").parse(), Ok(super::NEWEST));
    }
}
