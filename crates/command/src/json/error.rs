//! The errors that several JSON commands share.

use slotcast_keyspace::types::document::limits::Invalid;
use slotcast_keyspace::types::document::node::Shape;

use crate::error::CommandError;
use crate::json::answer::type_name;
use crate::json::path::error::PathError;
use crate::json::path::query::Path;

pub const NO_KEY: CommandError =
    CommandError::text("ERR could not perform this operation on a key that doesn't exist");
pub const NOT_AT_ROOT: CommandError = CommandError::text("ERR new objects must be created at the root");

/// A legacy path matches nothing.
pub fn no_match(path: &Path<'_>) -> CommandError {
    CommandError(format!("ERR Path '{}' does not exist", path.normalized()).into())
}

/// A legacy path matches nothing of the `kind` that a write changes, such as "an array".
pub fn no_match_of(path: &Path<'_>, kind: &str) -> CommandError {
    CommandError(format!("{} or not {kind}", no_match(path).0).into())
}

/// A value has another JSON type than the command needs.
pub fn wrong_type(expected: &str, found: Shape<'_>) -> CommandError {
    let found = type_name(found);
    CommandError(format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}").into())
}

impl From<Invalid> for CommandError {
    fn from(error: Invalid) -> Self {
        Self(format!("ERR {error}").into())
    }
}

impl From<PathError> for CommandError {
    fn from(error: PathError) -> Self {
        Self(format!("ERR {error}").into())
    }
}
