//! What can be run: a script, or a function of a library.

use crate::flags::Flags;
use crate::sources::Sha;

/// What is to be run.
#[derive(Clone, Copy)]
pub struct Program<'a> {
    /// The SHA1 of its text.
    pub sha: &'a Sha,
    /// All of it.
    pub text: &'a [u8],
    /// It is a library, of which this function is to be called.
    pub function: Option<&'a str>,
}

/// A function that a library registers.
#[derive(Clone)]
pub struct Function {
    /// Its name.
    pub name: String,
    /// What it asks for: `no-writes`, …
    pub flags: Vec<String>,
    /// What it says of itself.
    pub description: Option<String>,
}

impl Function {
    /// What it asks for.
    pub fn flags(&self) -> Flags {
        let add = |flags: Flags, name: &String| flags.with(name.as_bytes()).unwrap_or(flags);
        self.flags.iter().fold(Flags::default(), add)
    }
}
