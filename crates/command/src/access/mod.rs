//! Whether a user's rights allow a request, also inside a script.

pub mod permit;
pub mod rights;
