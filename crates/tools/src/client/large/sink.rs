//! Where the commands go that build a large value.

use slotcast_keyspace::rdb::dialect::Dialect;

use crate::client::failure::Failure;

/// A temporary key that does not exist at first.
pub trait Sink {
    /// Has a command applied to the key, which stands between the command's name and these arguments.
    fn push(&mut self, command: &str, arguments: &[&[u8]]) -> Result<(), Failure>;

    /// What the key's server takes.
    fn dialect(&mut self) -> Result<Dialect, Failure>;

    /// Creates the key from a payload.
    fn begin_with(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.push("RESTORE", &[b"0", payload])
    }

    /// Announces a hash, where its fields may expire while it is built.
    fn pin_hash(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    /// Checks the number of elements with this command, where the key may have been evicted meanwhile.
    fn expect_length(&mut self, _command: &str, _length: usize) -> Result<(), Failure> {
        Ok(())
    }
}
