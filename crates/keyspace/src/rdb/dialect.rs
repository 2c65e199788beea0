//! Redis and Valkey each have a form of their own for a hash with expiring fields, and neither reads the other's.

/// Which of the two forms is written. slotcast reads both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// That of Redis since 7.4.
    Redis,
    /// That of Valkey since 9.0.
    Valkey,
}
