//! What has become of the keys of an import.

/// Counts of keys, or of function libraries. Each is in one of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// They got the file's value, and were there at the end.
    pub restored: u64,
    /// They were there before, and were left as they were to the end.
    pub kept: u64,
    /// Their time had passed by the end.
    pub expired: u64,
    /// They were restored or kept, but evicted or removed by the end.
    pub gone: u64,
}

/// The keys that the target had when it answered for them.
#[derive(Default)]
pub struct Present {
    /// With the file's value.
    pub restored: Positions,
    /// With their own. Later keys can evict these too.
    pub kept: Positions,
}

/// A set of keys by their positions in the files, at one bit each.
#[derive(Default)]
pub struct Positions(Vec<u64>);

impl Positions {
    /// Adds one.
    pub fn insert(&mut self, position: usize) {
        self.0.resize(self.0.len().max(position / 64 + 1), 0);
        self.0[position / 64] |= 1 << (position % 64);
    }

    /// Whether it was added.
    pub fn contains(&self, position: usize) -> bool {
        self.0.get(position / 64).is_some_and(|bits| bits & (1 << (position % 64)) != 0)
    }
}
