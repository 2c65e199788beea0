//! The state that an incoming snapshot makes, for as long as it fits beside the machine's own.
//!
//! A node has no memory for a large shard twice. So a member with files takes the rest of such a snapshot into its file only, and
//! reads that back once the old state is gone. A member without files has to give its state up while the chunks come.

use bytes::Bytes;

use crate::machine::Staged;
use crate::storage::snapshot_file::writer::Finished;
use crate::storage::state_machine::SnapshotBody;

/// Why nothing more of a snapshot is taken.
pub const GIVEN_UP: &str = "the snapshot has been given up";

/// Where the chunks so far are.
#[derive(Default)]
pub enum Staging {
    /// In this state.
    InMemory(Box<dyn Staged>),
    /// In the file only.
    Spooled,
    /// One could not be taken.
    #[default]
    GivenUp,
}

impl Staging {
    /// Takes the next chunk. `Some`: it has no file and [needs the machine's room](Staged::needs_room).
    pub fn take(&mut self, chunk: &Bytes, has_file: bool) -> Result<Option<u64>, String> {
        let taken = match self {
            Staging::InMemory(staged) => staged.take(chunk).map(|()| staged.needs_room()),
            Staging::Spooled => return Ok(None),
            Staging::GivenUp => return Err(GIVEN_UP.into()),
        };
        match taken {
            Ok(Some(_)) if has_file => {
                *self = Staging::Spooled;
                Ok(None)
            }
            Ok(covered) => Ok(covered),
            Err(error) => {
                *self = Staging::GivenUp;
                tracing::error!(%error, "a snapshot from another member: are the nodes of different versions?");
                Err(error.to_string())
            }
        }
    }

    /// What is to be installed, once all chunks have come.
    pub fn finish(self, file: Option<Finished>) -> Result<SnapshotBody, String> {
        match (self, file) {
            (Staging::InMemory(staged), file) => Ok(SnapshotBody::Received(staged, file)),
            (Staging::Spooled, Some(file)) => Ok(SnapshotBody::Spooled(file)),
            _ => Err(GIVEN_UP.into()),
        }
    }
}
