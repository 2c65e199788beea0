//! Orders this process's writes of one key. A fenced write takes several requests, so the connection alone would not keep
//! their order.
//!
//! One write of a key runs at a time. Of the writes that wait behind it only the last is sent, and it supersedes the others, as far
//! as their classes allow. So a busy key costs few round trips. There is one entry for each write that somebody holds a [`Ticket`] for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// What a write does, which decides what can stand in for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Put,
    Remove,
    Set,
    Del,
    /// It also enters a queue, so only another of its class stands in for it.
    Behind,
    /// The removal that follows a cancelled write. A later write of any class supersedes it.
    Cleanup,
    /// It only waits for earlier writes.
    Barrier,
}

impl Class {
    fn is_deferrable(self) -> bool {
        matches!(self, Class::Put | Class::Remove)
    }

    /// Whether all that it does is replace or remove the value.
    fn is_plain(self) -> bool {
        matches!(self, Class::Put | Class::Remove | Class::Set | Class::Del)
    }

    /// Whether an earlier write need not be sent once this one has this outcome.
    fn supersedes(self, earlier: Class, outcome: Turn) -> bool {
        let is_replaced = match outcome {
            Turn::Deferred => self.is_deferrable() && earlier.is_deferrable(),
            _ => self.is_plain() && (earlier.is_plain() || earlier == Class::Barrier),
        };
        is_replaced || earlier == self || earlier == Class::Cleanup
    }

    /// Whether a later write may be sent in one turn with this one, which is the first that waits.
    fn is_joined_by(self, later: Class) -> bool {
        // Only the cluster knows whether the first `del` finds its key.
        let is_open = self.is_plain() && self != Class::Del;
        later == self || (is_open && (later.is_plain() || later == Class::Barrier))
    }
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
    /// Of each write that shares its turn with an earlier one: whether that leaves a value.
    follows_value: HashMap<u64, bool>,
    issued: u64,
    tickets: usize,
    is_busy: bool,
}

impl Line {
    fn advance(&mut self) {
        if self.is_busy {
            return;
        }
        let mut waiting = self.writes.iter().filter(|(_, (_, turn))| *turn.borrow() == Turn::Waiting);
        let Some((number, first)) = waiting.next() else { return };
        self.follows_value.remove(number);
        let mut last = first;
        let joining = waiting.take_while(|(_, (class, _))| first.0.is_joined_by(*class));
        for (number, write) in joining.filter(|(_, (class, _))| *class != Class::Barrier) {
            if first.0 == Class::Del {
                self.follows_value.remove(number);
            } else {
                self.follows_value.insert(*number, matches!(last.0, Class::Put | Class::Set));
            }
            last = write;
        }
        last.1.send_replace(Turn::Running);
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
        last.is_some_and(|(number, (class, _))| *number > self.number && class.is_deferrable())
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

    /// Whether the write before this one leaves a value, if both share a turn. The cluster has not seen that write.
    pub fn follows_value(&self) -> Option<bool> {
        self.turns.0.lock().get(&self.key)?.follows_value.get(&self.number).copied()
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
        line.follows_value.remove(&self.number);
        let Some((own, turn)) = line.writes.remove(&self.number) else { return };
        line.is_busy &= *turn.borrow() != Turn::Running;
        if let Some(earlier) = self.earlier {
            line.writes.retain(|number, (class, turn)| {
                let now = *turn.borrow();
                // A `del` that has not shared this turn still needs the cluster for its answer.
                let has_answer =
                    *class != Class::Del || own == Class::Del || line.follows_value.contains_key(number);
                let is_passed = *number < self.number && now != Turn::Running;
                let ends = is_passed && has_answer && own.supersedes(*class, earlier);
                if ends {
                    turn.send_replace(earlier);
                }
                !ends
            });
        }
        line.advance();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_del_that_another_thread_has_passed_is_still_sent_for_its_answer() {
        let turns = Arc::<Turns>::default();
        let key = Bytes::from_static(b"key");
        let mut del = turns.ticket(&key, Class::Del);
        let mut put = turns.ticket(&key, Class::Put);
        assert_eq!(put.turn().await, Turn::Running);
        put.supersede(Some(Turn::Overwritten));
        drop(put);
        assert_eq!(del.turn().await, Turn::Running);
    }
}
