//! Orders this process's writes of one key. A fenced write takes several requests, so the connection alone would not keep
//! their order.
//!
//! One write of a key runs at a time. Of consecutive waiting writes of one class only the last is sent, and it supersedes the
//! others. So a busy key costs few requests. There is one entry for each write that somebody holds a [`Ticket`] for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Writes of one class can stand in for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// `put` and `remove`.
    Deferrable,
    Set,
    Del,
    Behind,
    /// The removal that follows a cancelled write. A later write of any class supersedes it.
    Cleanup,
    /// It only waits for earlier writes.
    Barrier,
}

/// Where a write stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// It has its place in the order, and holds up nobody yet.
    Reserved,
    Waiting,
    Running,
    /// A later write is in the cluster.
    Overwritten,
    /// A later write was deferred.
    Deferred,
}

/// The writes of all keys.
#[derive(Debug, Default)]
pub struct Turns(Mutex<HashMap<Bytes, Line>>);

#[derive(Debug, Default)]
struct Line {
    /// Those that are not superseded, by their tickets' numbers.
    writes: BTreeMap<u64, (Class, watch::Sender<Turn>)>,
    issued: u64,
    tickets: usize,
    is_busy: bool,
}

impl Line {
    fn advance(&mut self) {
        if self.is_busy {
            return;
        }
        let mut waiting = self.writes.values().filter(|(_, turn)| *turn.borrow() == Turn::Waiting);
        let Some(first) = waiting.next() else { return };
        let (_, next) = waiting.take_while(|(class, _)| *class == first.0).last().unwrap_or(first);
        next.send_replace(Turn::Running);
        self.is_busy = true;
    }
}

impl Turns {
    /// Whether a write of the key is running.
    pub fn is_busy(&self, key: &[u8]) -> bool {
        self.0.lock().get(key).is_some_and(|line| line.is_busy)
    }

    /// Whether no write of any key runs or waits for its turn.
    pub fn is_idle(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// A place behind the key's other writes.
    pub fn ticket(self: &Arc<Self>, key: &Bytes, class: Class) -> Ticket {
        let (sender, turn) = watch::channel(Turn::Reserved);
        let mut lines = self.0.lock();
        let line = lines.entry(key.clone()).or_default();
        line.issued += 1;
        line.tickets += 1;
        line.writes.insert(line.issued, (class, sender));
        Ticket { turns: self.clone(), key: key.clone(), number: line.issued, turn, earlier: None }
    }
}

/// One write's place. Dropping it lets the next write run.
#[derive(Debug)]
pub struct Ticket {
    turns: Arc<Turns>,
    key: Bytes,
    number: u64,
    turn: watch::Receiver<Turn>,
    earlier: Option<Turn>,
}

impl Ticket {
    pub fn is_superseded(&self) -> bool {
        let lines = self.turns.0.lock();
        let last = lines.get(&self.key).and_then(|line| line.writes.last_key_value());
        // A `put` or `remove` is written, deferred or refused in the open, so it is enough that one has begun.
        last.is_some_and(|(number, (class, _))| *number > self.number && *class == Class::Deferrable)
            || matches!(*self.turn.borrow(), Turn::Overwritten | Turn::Deferred)
    }

    /// Waits until the write runs or is superseded.
    pub async fn turn(&mut self) -> Turn {
        if let Some(line) = self.turns.0.lock().get_mut(&self.key)
            && let Some((_, turn)) = line.writes.get(&self.number)
        {
            turn.send_replace(Turn::Waiting);
            line.advance();
        }
        self.turn.wait_for(|turn| *turn != Turn::Waiting).await.map_or(Turn::Waiting, |turn| *turn)
    }

    /// What earlier writes are told when this ticket is dropped; none: they are still to be sent.
    pub fn supersede(&mut self, earlier: Option<Turn>) {
        self.earlier = earlier;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut lines = self.turns.0.lock();
        let Some(line) = lines.get_mut(&self.key) else { return };
        line.tickets -= 1;
        if line.tickets == 0 {
            lines.remove(&self.key);
            return;
        }
        let Some((own, turn)) = line.writes.remove(&self.number) else { return };
        line.is_busy &= *turn.borrow() != Turn::Running;
        if let Some(earlier) = self.earlier {
            line.writes.retain(|number, (class, turn)| {
                let now = *turn.borrow();
                let ends = *number < self.number
                    && now != Turn::Running
                    && (*class == own || *class == Class::Cleanup);
                if ends {
                    turn.send_replace(earlier);
                }
                !ends
            });
        }
        line.advance();
    }
}
