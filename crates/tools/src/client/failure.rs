//! Whether a request that has failed is worth another attempt.

use std::fmt::Display;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_keyspace::rdb::unfit::Unfit;

use crate::client::server_error::ServerError;

/// Why something was not done.
#[derive(Debug)]
pub enum Failure {
    /// Slots or leaderships have moved, or a node is gone; another attempt may succeed.
    Passing(ServerError),
    /// Another attempt would end the same.
    Lasting(ServerError),
}

impl Failure {
    /// A passing failure in the tool's own words.
    pub fn passing(why: impl Into<String>) -> Self {
        Self::Passing(why.into().into())
    }

    /// A lasting failure in the tool's own words.
    pub fn lasting(why: impl Into<String>) -> Self {
        Self::Lasting(why.into().into())
    }

    /// Puts the server, key or command that the failure concerns before its text.
    pub fn about(self, subject: impl Display) -> Self {
        match self {
            Self::Passing(why) => Self::Passing(why.about(subject)),
            Self::Lasting(why) => Self::Lasting(why.about(subject)),
        }
    }
}

/// Fails with the first error among these replies.
pub fn first_error(replies: &[OwnedFrame]) -> Result<(), Failure> {
    match replies.iter().find_map(ServerError::of) {
        Some(error) if error.kind.is_passing() => Err(Failure::Passing(error)),
        Some(error) => Err(Failure::Lasting(error)),
        None => Ok(()),
    }
}

impl From<Failure> for ServerError {
    fn from(failure: Failure) -> Self {
        let (Failure::Passing(why) | Failure::Lasting(why)) = failure;
        why
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        ServerError::from(failure).into()
    }
}

impl From<Unfit> for Failure {
    fn from(why: Unfit) -> Self {
        Failure::lasting(format!("its file: {why}"))
    }
}
