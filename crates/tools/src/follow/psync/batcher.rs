//! Turns a master's commands into each shard's chunks: follows SELECT and MULTI, and leaves out what a shard has already.

use slotcast_keyspace::refusals::Refusals;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::follow::judge::Judge;
use crate::follow::psync::outbox::{Chunk, Outbox};
use crate::follow::psync::position::Point;
use crate::follow::rewrite::requests::Requests;
use crate::follow::rewrite::{Rewriter, label};

/// Bytes for all shards together that are collected before the outbox gets them.
const CHUNK_BYTES: usize = 240 << 10;
/// A longer command comes from the rewriter in slices, which go in several batches.
const WHOLE_COMMAND_BYTES: usize = 1 << 20;
/// The commands of a stream that change no key. A failover may lose them.
const NO_WRITES: [&str; 7] = ["PING", "PUBLISH", "SPUBLISH", "REPLCONF", "SELECT", "MULTI", "EXEC"];
const SHARED_LIBRARIES: &str =
    "it applies to the whole target, so --finish refuses if another master keeps what it has removed";

/// Requests that the outbox does not have yet.
pub struct Pending<'a> {
    outbox: &'a Outbox,
    /// Each shard's, and the database of the last.
    shards: Vec<(Requests, u64)>,
    bytes: usize,
    /// What the judge has found in the same commands. The first shard stores it.
    refusals: Refusals,
}

impl<'a> Pending<'a> {
    /// None yet, for so many shards.
    pub fn new(outbox: &'a Outbox, shards: usize) -> Self {
        Self {
            outbox,
            shards: (0..shards).map(|_| Default::default()).collect(),
            bytes: 0,
            refusals: Refusals::default(),
        }
    }

    /// Adds requests of the first copy, which may be cut anywhere.
    pub fn copy(&mut self, shard: usize, database: u64, encoded: &[u8]) -> Result<(), String> {
        self.push(shard, database, encoded);
        if self.is_full() { self.flush(|_| None) } else { Ok(()) }
    }

    fn is_full(&self) -> bool {
        self.bytes >= CHUNK_BYTES.min(self.outbox.budget / 2)
    }

    fn push(&mut self, shard: usize, database: u64, encoded: &[u8]) {
        let (requests, last) = &mut self.shards[shard];
        requests.push(database, encoded);
        *last = database;
        self.bytes += encoded.len();
    }

    /// Hands everything to the outbox, with the point that each shard will then be at.
    pub fn flush(&mut self, point: impl Fn(usize) -> Option<Point>) -> Result<(), String> {
        self.bytes = 0;
        if let Some((first, _)) = self.shards.first_mut() {
            first.push_refusals(&std::mem::take(&mut self.refusals));
        }
        let chunks = self.shards.iter_mut().enumerate().map(|(shard, (requests, database))| Chunk {
            requests: requests.take(),
            database: *database,
            point: point(shard),
        });
        if self.outbox.put(chunks) { Ok(()) } else { Err("the session has ended".into()) }
    }

    /// The same at a point of the stream. A shard that began beyond it stays where it is.
    fn flush_at(&mut self, at: &Point, starts: &[Point]) -> Result<(), String> {
        self.flush(|shard| {
            let later = if starts[shard].rank() > at.rank() { &starts[shard] } else { at };
            Some(Point { id: at.id.clone(), ..*later })
        })
    }
}

/// Takes a stream's commands in order. It does no I/O.
pub struct Batcher<'a> {
    pending: Pending<'a>,
    rewriter: &'a Rewriter,
    /// Where each shard was when the session began.
    starts: Vec<Point>,
    /// Before the next command.
    at: Point,
    is_in_transaction: bool,
    /// Whether `at` has changed since the last flush.
    has_moved: bool,
    judge: Option<Judge>,
    /// Of [`SHARED_LIBRARIES`].
    has_warned: bool,
    /// For the caller to take and show.
    pub warnings: Vec<String>,
}

impl<'a> Batcher<'a> {
    /// For a stream that begins at the lowest of the shards' points; `None` without a shard.
    pub fn new(pending: Pending<'a>, rewriter: &'a Rewriter, starts: Vec<Point>) -> Option<Self> {
        let lowest = starts.iter().min_by_key(|point| point.rank())?;
        let last_write = lowest.last_write.min(lowest.offset);
        let at = Point { last_write, ..Point::new(lowest.id.clone(), lowest.offset, lowest.database) };
        Some(Self {
            pending,
            rewriter,
            starts,
            at,
            is_in_transaction: false,
            has_moved: true,
            judge: rewriter.judge(),
            has_warned: false,
            warnings: Vec::new(),
        })
    }

    /// Goes on under the id of a master whose history has all points so far. Shards must learn it before the next failover.
    pub fn rename(&mut self, id: &str) {
        if self.at.id != id {
            (self.at.id, self.has_moved) = (id.into(), true);
        }
    }

    /// Counts bytes of the stream.
    pub fn advance(&mut self, length: usize) {
        self.at.offset += length as u64;
        (self.at.reach, self.has_moved) = (self.at.offset, true);
    }

    /// Takes the next command, which has `length` bytes in the stream.
    pub fn command(&mut self, args: Args<'_>, length: usize) -> Result<(), String> {
        let is = |name: &str| args.name().eq_ignore_ascii_case(name.as_bytes());
        if !NO_WRITES.into_iter().any(is) {
            self.at.last_write = self.at.offset + length as u64;
        }
        if is("SELECT") {
            let database = args.get(1).and_then(parse_i64).and_then(|number| number.try_into().ok());
            self.at.database = database.ok_or("the source has sent a SELECT without a database")?;
        } else if is("MULTI") || is("EXEC") {
            self.is_in_transaction = is("MULTI");
        } else if !is("REPLCONF") {
            self.rewrite(args, length)?;
            if self.rewriter.removes_shared_libraries(args) && !std::mem::replace(&mut self.has_warned, true)
            {
                self.warnings.push(format!("warning: {}: {SHARED_LIBRARIES}", label(args, 1)));
            }
        }
        self.judge(args, length);
        self.advance(length);
        if self.pending.is_full() { self.flush() } else { Ok(()) }
    }

    /// The first shard has the counts of all commands before its start.
    fn judge(&mut self, args: Args<'_>, length: usize) {
        if let Some(judge) = self.judge.as_mut().filter(|_| self.at.offset >= self.starts[0].offset) {
            judge.command(self.at.database, args, length, &mut self.pending.refusals);
        }
    }

    fn rewrite(&mut self, args: Args<'_>, length: usize) -> Result<(), String> {
        let Self { pending, rewriter, starts, at, .. } = self;
        let mut slices = 0;
        // Its slices may differ from an earlier run's, and the first of them discards those.
        let begins_anew = args.name().eq_ignore_ascii_case(b"RESTORE");
        rewriter.command(at.database, args, &mut |shard, database, encoded| {
            // Only what fits into no batch is cut within a transaction or a command.
            if pending.bytes >= pending.outbox.budget || (length > WHOLE_COMMAND_BYTES && pending.is_full()) {
                pending
                    .flush_at(&Point { slices, reach: at.offset + length as u64, ..at.clone() }, starts)?;
            }
            if (at.offset, if begins_anew { u64::MAX } else { slices }) >= starts[shard].rank() {
                pending.push(shard, database, encoded);
            }
            slices += 1;
            Ok(())
        })
    }

    /// Hands the commands so far to the outbox, unless they end within a transaction.
    pub fn flush(&mut self) -> Result<(), String> {
        if self.is_in_transaction || !std::mem::take(&mut self.has_moved) {
            return Ok(());
        }
        self.pending.flush_at(&self.at, &self.starts)
    }
}
