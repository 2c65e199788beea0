//! One master's batches that wait for their shards. While a shard has a batch under way, what follows is merged into its next one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::follow::psync::position::Point;

/// Merging stops at this size: a shard serves no reads while it applies a batch.
const BATCH_BYTES: usize = 512 << 10;
/// Between batches that only move a shard's position. `--finish` waits for them.
const ADVANCE: Duration = Duration::from_millis(50);
/// Between batches that only show that the tool is alive, and its lag.
const HEARTBEAT: Duration = Duration::from_millis(500);
const SELECT_0: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n";

/// Requests for one shard, which begin in database 0.
#[derive(Default)]
pub struct Chunk {
    /// Encoded.
    pub requests: Vec<u8>,
    /// The database in which they end.
    pub database: u64,
    /// Where the shard is after them; `None`: within the first copy.
    pub point: Option<Point>,
}

/// The queue of one shard.
struct Lane {
    waiting: VecDeque<Chunk>,
    /// Bytes that wait or are under way.
    bytes: usize,
    /// The point of the last batch that was taken, which a heartbeat repeats.
    point: Option<Point>,
    taken: Instant,
    /// The shard has all of its writes up to this offset; `None`: the first copy is not complete.
    committed: Option<u64>,
}

impl Lane {
    fn due(&self) -> Instant {
        match self.waiting.front() {
            None => self.taken + HEARTBEAT,
            Some(_) if self.bytes == 0 && self.point.is_some() => self.taken + ADVANCE,
            Some(_) => self.taken,
        }
    }

    fn push(&mut self, chunk: Chunk) {
        let length = chunk.requests.len();
        self.bytes += length;
        match self.waiting.back_mut() {
            Some(last) if length == 0 => last.point = chunk.point,
            Some(last) if last.requests.is_empty() => *last = chunk,
            Some(last) if last.requests.len() + length <= BATCH_BYTES => {
                if last.database != 0 {
                    last.requests.extend_from_slice(SELECT_0);
                    self.bytes += SELECT_0.len();
                }
                last.requests.extend_from_slice(&chunk.requests);
                (last.database, last.point) = (chunk.database, chunk.point);
            }
            _ => self.waiting.push_back(chunk),
        }
        self.skip_idle();
    }

    /// A shard that lacks no write holds up neither the ACK nor the lag, though its position follows later.
    fn skip_idle(&mut self) {
        if let (0, Some(_), Some(last)) = (self.bytes, self.committed, self.waiting.back()) {
            self.committed = last.point.as_ref().map(|point| point.offset);
        }
    }
}

/// Filled by one thread, and emptied by the senders.
pub struct Outbox {
    /// By shard; empty once closed.
    lanes: Mutex<Vec<Lane>>,
    /// Bytes beyond which the filling thread waits.
    pub budget: usize,
    filled: Condvar,
    emptied: Condvar,
}

impl Outbox {
    /// For shards at these points. They keep them until something is put, but they count only if the stream `resumes`.
    pub fn new(points: Vec<Option<Point>>, resumes: bool, budget: usize) -> Self {
        let lane = |point: Option<Point>| {
            let committed = point.as_ref().filter(|_| resumes).map(|point| point.offset);
            Lane { waiting: VecDeque::new(), bytes: 0, point, taken: Instant::now(), committed }
        };
        let lanes = Mutex::new(points.into_iter().map(lane).collect());
        Self { lanes, budget, filled: Condvar::new(), emptied: Condvar::new() }
    }

    /// Adds a chunk for each shard, and waits until there is room for more. False: it is closed.
    pub fn put(&self, chunks: impl Iterator<Item = Chunk>) -> bool {
        let mut lanes = self.lanes.lock();
        lanes.iter_mut().zip(chunks).for_each(|(lane, chunk)| lane.push(chunk));
        self.filled.notify_all();
        self.emptied
            .wait_while(&mut lanes, |lanes| lanes.iter().map(|lane| lane.bytes).sum::<usize>() > self.budget);
        !lanes.is_empty()
    }

    /// Waits until one of these shards is due, and gives its next batch. `None`: it is closed.
    pub fn take(&self, shards: &[usize]) -> Option<Taken> {
        let mut lanes = self.lanes.lock();
        loop {
            let (due, shard) =
                shards.iter().filter_map(|shard| Some((lanes.get(*shard)?.due(), *shard))).min()?;
            let (lane, now) = (&mut lanes[shard], Instant::now());
            if due <= now {
                let is_heartbeat = lane.waiting.is_empty();
                let chunk = lane.waiting.pop_front();
                let chunk = chunk.unwrap_or_else(|| Chunk { point: lane.point.clone(), ..Chunk::default() });
                (lane.point, lane.taken) = (chunk.point.clone(), now);
                return Some(Taken { shard, chunk, is_heartbeat });
            }
            self.filled.wait_until(&mut lanes, due);
        }
    }

    /// The shard has committed that batch.
    pub fn confirm(&self, Taken { shard, chunk, is_heartbeat }: Taken) {
        if !is_heartbeat && let Some(lane) = self.lanes.lock().get_mut(shard) {
            lane.bytes -= chunk.requests.len();
            lane.committed = lane.committed.max(chunk.point.map(|point| point.offset));
            lane.skip_idle();
            self.emptied.notify_one();
        }
    }

    /// The offset up to which all shards have their writes; `None`: the first copy is not complete.
    pub fn committed(&self) -> Option<u64> {
        self.lanes.lock().iter().map(|lane| lane.committed).min().flatten()
    }

    /// Whether the first copy is complete, and no shard has anything to wait for.
    pub fn is_idle(&self) -> bool {
        self.lanes
            .lock()
            .iter()
            .all(|lane| lane.committed.is_some() && lane.bytes == 0 && lane.waiting.is_empty())
    }

    /// Drops what waits, and wakes all threads.
    pub fn close(&self) {
        self.lanes.lock().clear();
        self.filled.notify_all();
        self.emptied.notify_all();
    }
}

/// A batch under way.
pub struct Taken {
    /// Where it goes.
    pub shard: usize,
    /// Its content.
    pub chunk: Chunk,
    /// It repeats the stored point, which before a new copy is one of another history.
    is_heartbeat: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_merged_and_count_once_confirmed() {
        let at = |offset| Some(Point::new("id".into(), offset, 0));
        let outbox = Outbox::new(vec![at(1), at(1)], true, 1000);
        for (requests, offset) in [("a", 2), ("b", 3), ("", 4)] {
            let chunk = |requests: &str| Chunk { requests: requests.into(), database: 7, point: at(offset) };
            assert!(outbox.put([chunk(requests), chunk("")].into_iter()));
        }
        let taken = outbox.take(&[0]).unwrap();
        assert_eq!(taken.chunk.requests, [b"a", SELECT_0, b"b"].concat());
        assert_eq!(outbox.committed(), Some(1));
        outbox.confirm(taken);
        assert_eq!(outbox.committed(), Some(4));
        outbox.close();
        assert!(outbox.take(&[0, 1]).is_none() && !outbox.put(std::iter::empty()));
    }
}
