//! How a library function tells of its work, which the interpreter sees as a single instruction.

/// What a value counts as that is brought from the interpreter to the host, or back.
pub const VALUE: u64 = 20;
/// Bytes that an interpreter holds at once; beyond it a script ends with [`NO_MEMORY`].
pub const MAX_MEMORY: usize = 256 << 20;
/// Bytes that the host puts together for a script at once; more are as if there was no memory.
pub const MAX_TEXT: usize = 128 << 20;
/// Values that a function returns at most: Lua has no room for more.
pub const MAX_RESULTS: usize = 8000;
/// What is said at that.
pub const TOO_MANY_RESULTS: &str = "too many results to unpack";
/// What Lua says if it gets no more memory; then a script is over.
pub const NO_MEMORY: &str = "not enough memory";

/// Counts the work of the running script. After an `Err` the script is over, whatever it catches.
pub trait Meter: Clone + 'static {
    /// Counts work that takes as long as so many instructions.
    fn spend(&self, steps: u64) -> Result<(), &'static str>;
    /// Counts bytes that were copied.
    fn spend_bytes(&self, bytes: usize);
    /// Whether the host may hold so many bytes for the script.
    fn hold(&self, bytes: usize) -> Result<(), &'static str>;
    /// Ends the script: it has got no memory.
    fn lack_memory(&self);
}
