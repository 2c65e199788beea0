//! The kinds of tasks.

/// What a task does, which decides when it runs. Of the tasks that are ready, those of an earlier class go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Replicates a shard's log, sends over the bus, or receives entries from it. It waits for nothing: it does no file I/O,
    /// takes no slot's lock, and copies little.
    Raft,
    /// The same, but never beside another of its class: what these share changes only at an `await`.
    Control,
    /// Writes the log into the page cache. It may wait for the disk, so it holds nothing that another task needs.
    Log,
    /// Applies a shard's entries. This class and the later ones may take long, and wait for locks.
    Apply,
    /// Serves a client.
    Client,
    /// Passes on in one batch what the others have left for it.
    Batch,
}

impl Class {
    pub(crate) const ALL: [Class; 6] =
        [Class::Raft, Class::Control, Class::Log, Class::Apply, Class::Client, Class::Batch];

    /// Whether it runs only for requests, and not on an idle node.
    pub(crate) fn serves_requests(self) -> bool {
        !matches!(self, Class::Raft | Class::Control | Class::Log)
    }
}
