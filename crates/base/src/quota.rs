//! How much a connection may collect of one kind: queued commands, watched keys, subscriptions or tracking prefixes.
//!
//! `client-query-buffer-limit` bounds each kind in bytes, with every item's overhead. Operators lower that directive to bound
//! unread input, so each kind also has a minimum that is granted at any setting.

/// The accounting for one kind of item.
pub struct Quota {
    /// Memory that an item takes besides its own bytes, roughly.
    pub overhead: usize,
    /// This many items are always granted, if their own bytes stay within `granted_bytes`.
    pub granted_items: usize,
    /// What the `granted_items` may take together, without overhead.
    pub granted_bytes: usize,
}

impl Quota {
    /// Whether a connection may hold `items` that have `bytes` of their own. `limit` is `client-query-buffer-limit`.
    pub fn admits(&self, items: usize, bytes: usize, limit: u64) -> bool {
        self.grants(items, bytes) || (bytes + items * self.overhead) as u64 <= limit
    }

    /// Whether they are within the minimum.
    pub fn grants(&self, items: usize, bytes: usize) -> bool {
        items <= self.granted_items && bytes <= self.granted_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_counts_against_the_limit_but_not_against_the_minimum() {
        let quota = Quota { overhead: 10, granted_items: 2, granted_bytes: 50 };
        assert!(quota.admits(2, 50, 0));
        assert!(!quota.admits(2, 51, 70) && quota.admits(2, 51, 71));
        assert!(!quota.admits(3, 0, 29) && quota.admits(3, 0, 30));
    }
}
