//! Writes into slotcast through IMPORT. The mark is the position in each shard, so a batch of an earlier claim does nothing.

use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_wire::args::OwnedArgs;

use crate::client::failure::Failure;
use crate::follow::by_scan::requests::{in_slices, restore_request};
use crate::follow::by_scan::sink::{BATCH_BYTES, CLAIM_ATTEMPTS, Mark, Sink, Standing, displaced};
use crate::follow::rewrite::requests::Requests;
use crate::follow::shards::NO_NUMBERED;
use crate::follow::target::{Batch, ImportError, Importer, Progress, State};

/// What the id of an import by scan begins with.
pub const ID_PREFIX: &str = "scan-";
/// The name of its one source.
pub const SOURCE: &str = "scan";

/// Only a target that cannot be reached is worth another attempt at once.
pub fn failure(error: ImportError) -> Failure {
    match error {
        ImportError::Unreachable(_) => Failure::passing(error),
        ImportError::Full(why) => Failure::Lasting(why),
        _ => Failure::lasting(error),
    }
}

/// A slotcast node or cluster.
pub struct IntoSlotcast {
    importer: Importer,
    /// The import that was first found. A later one is somebody else's.
    id: String,
    mark: Mark,
    progress: Progress,
    /// Each shard's position and next batch.
    shards: Vec<(Vec<u8>, Requests)>,
}

impl IntoSlotcast {
    /// Writes nothing yet.
    pub fn new(importer: Importer) -> Self {
        Self {
            importer,
            id: String::new(),
            mark: Mark::default(),
            progress: Progress::default(),
            shards: Vec::new(),
        }
    }

    fn shard_of(&self, database: u64, name: &[u8]) -> Result<usize, Failure> {
        let lacking = || Failure::lasting(format!("the target lacks database {database}. {NO_NUMBERED}"));
        Ok(self.importer.shards().of_database(database).ok_or_else(lacking)?.of_key(name))
    }

    /// Sends a shard's batch, and returns whether the position was as expected.
    fn apply(&mut self, shard: usize) -> Result<bool, Failure> {
        self.mark.sequence += 1;
        let ((position, requests), new) = (&mut self.shards[shard], self.mark.encode());
        let (id, source, requests) = (&*self.id, SOURCE.as_bytes(), &requests.take());
        let batch = Batch { id, source, expected: position, new: &new, progress: self.progress, requests };
        *position = self.importer.apply(shard, &batch).map_err(failure)?;
        Ok(*position == new)
    }

    fn send(&mut self, shard: usize) -> Result<(), Failure> {
        if self.apply(shard)? { Ok(()) } else { Err(displaced()) }
    }

    fn push(&mut self, shard: usize, database: u64, requests: &[u8]) -> Result<(), Failure> {
        self.shards[shard].1.push(database, requests);
        if self.shards[shard].1.len() >= BATCH_BYTES { self.send(shard) } else { Ok(()) }
    }

    /// The first shard decides between two claims, and the others follow it.
    fn claim_shard(&mut self, shard: usize, from: u64) -> Result<(), Failure> {
        for _ in 0..CLAIM_ATTEMPTS {
            // The first attempt expects no position, and mostly just learns it.
            if self.apply(shard)? {
                return Ok(());
            }
            if shard == 0 && Mark::decode(&self.shards[0].0).unwrap_or_default().claim != from {
                break;
            }
        }
        Err(displaced())
    }
}

impl Sink for IntoSlotcast {
    fn standing(&mut self) -> Result<Standing, Failure> {
        let status = self.importer.status(0).map_err(failure)?;
        if self.id.is_empty() && status.state != State::None && status.id.starts_with(ID_PREFIX) {
            self.id.clone_from(&status.id);
        }
        match status.state {
            _ if status.id != self.id => Ok(Standing::Absent),
            State::None => Ok(Standing::Absent),
            State::Ended => Ok(Standing::Ended),
            // The next write says why it is broken.
            State::Open | State::Broken => {
                let mark = status.source(SOURCE.as_bytes()).and_then(|source| Mark::decode(&source.position));
                Ok(Standing::Open(mark.unwrap_or_default()))
            }
        }
    }

    fn claim(&mut self, from: u64, mark: Mark) -> Result<(), Failure> {
        self.mark = mark;
        self.shards = Vec::from_iter((0..self.importer.shards().count()).map(|_| Default::default()));
        (0..self.shards.len()).try_for_each(|shard| self.claim_shard(shard, from))
    }

    fn put(
        &mut self,
        database: u64,
        name: &[u8],
        content: &Content<'_>,
        deadline: Option<Millis>,
    ) -> Result<(), Failure> {
        let shard = self.shard_of(database, name)?;
        match restore_request(name, content, deadline, Dialect::Redis) {
            Some(request) => self.push(shard, database, request.encoded()),
            None => in_slices(name, content, deadline, self.importer.dialect(), |requests| {
                self.push(shard, database, requests)
            }),
        }
    }

    fn remove(&mut self, database: u64, name: &[u8]) -> Result<(), Failure> {
        self.push(self.shard_of(database, name)?, database, OwnedArgs::from_iter([b"DEL", name]).encoded())
    }

    fn put_libraries(&mut self, payload: &[u8]) -> Result<(), Failure> {
        let request = OwnedArgs::from_iter([&b"FUNCTION"[..], b"RESTORE", payload, b"FLUSH"]);
        (0..self.shards.len()).try_for_each(|shard| self.push(shard, 0, request.encoded()))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        (0..self.shards.len())
            .try_for_each(|shard| if self.shards[shard].1.is_empty() { Ok(()) } else { self.send(shard) })
    }

    fn publish(&mut self, rounds: u64, progress: Progress) -> Result<(), Failure> {
        (self.mark.rounds, self.mark.keys, self.progress) = (rounds, progress.total, progress);
        // Others read the first shard's mark, so that one comes last.
        (0..self.shards.len()).rev().try_for_each(|shard| self.send(shard))
    }

    fn end(&mut self) -> Result<(), Failure> {
        self.importer.end(&self.id).map_err(failure)
    }
}
