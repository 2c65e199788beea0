//! Servers differ in the values that they read. Redis and Valkey each have a form of their own for a hash with expiring fields, and
//! only some keep a stream's producers and nacked entries.

/// For which server a value is written. slotcast reads all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Any Redis or slotcast; expiring fields need Redis 7.4.
    Redis,
    /// Redis since 8.8.
    Redis88,
    /// Valkey; expiring fields need 9.0.
    Valkey,
    /// slotcast since format 7. Its payloads are those of [`Dialect::Redis`].
    Slotcast,
}

impl Dialect {
    /// Whether the server has XNACK and idempotent producers.
    pub fn has_extended_streams(self) -> bool {
        matches!(self, Self::Redis88 | Self::Slotcast)
    }
}
