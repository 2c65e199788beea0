//! What a connection has for one shard at a time, on its way through the log.
//!
//! The writes among them are bytes in the entry; the piece itself stays on this node and tells the apply loop whose
//! they are, which reads lie between them, and where the replies go. So the replies are written once, in order, by
//! the loop that applies, and one wake-up per piece brings them back.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Proto;

use crate::asker::Asker;
use crate::blocking::waiters::Waiter;
use crate::fills::pending_writes::WriteGuard;
use crate::forwarding::tag::Tag;
use crate::forwarding::trailing::TrailingReads;
use crate::log::condition::Condition;
use crate::log::mailbox::ReturnAddress;
use crate::script::job::{Job, Performed};
use crate::two_phase::claim::Claim;

/// How long a proposed write is waited for before it is answered with UNCERTAIN.
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);

/// A long write gets a second more for so many bytes.
const BYTES_A_SECOND: usize = 8 << 20;

/// How long a write of so many bytes is waited for.
pub fn outcome_timeout(length: usize) -> Duration {
    OUTCOME_TIMEOUT + Duration::from_secs((length / BYTES_A_SECOND) as u64)
}

/// What a piece executes, in order.
#[derive(Debug)]
pub enum PieceStep {
    /// The entry's next unit.
    Logged,
    /// So many of the entry's units, which are [early fills](crate::fills) and have been answered.
    Fills(usize),
    /// The first unit of a script that has run aside. The proposer checks it, and gives the piece an entry of its own.
    Condition(Box<Condition>),
    /// On a leader: this tag, behind which the other steps are their sender's to answer.
    Tagged(Tag),
    /// A read between writes of the same connection: executed here where its turn comes, never logged.
    Read(OwnedArgs),
    /// The entry's next unit, which is the request of somebody who has waited for an element.
    Awaited(Arc<Waiter>),
    /// A script or another job, which has no unit yet. Before its entry is proposed it becomes one of the next three.
    Script(Box<Job>),
    /// It has run; the entry's next unit has its effects, if it has any.
    Rehearsed(Box<Performed>),
    /// It has not run, since this slot has gone.
    Refused(u16),
    /// Neither it nor anything behind it is executed.
    Cut,
}

/// What SELECT or CLIENT CACHING has changed between the steps of a piece.
#[derive(Clone, Copy, Debug)]
pub struct Switch {
    /// The first step for which it holds.
    pub step: usize,
    /// In place of [`Piece::database`].
    pub database: u32,
    /// In place of [`Asker::tracking`].
    pub tracking: bool,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Piece {
    /// Whose it is.
    pub asker: Asker,
    /// How its replies are written.
    pub proto: Proto,
    /// The database of its reads.
    pub database: u32,
    /// In the order of their steps.
    pub switches: Vec<Switch>,
    /// What to execute.
    pub steps: Vec<PieceStep>,
    /// Where the replies go.
    pub reply: ReturnAddress,
    /// Set by the proposer: its keys take no early fill for as long as it lives.
    pub guard: Option<WriteGuard>,
    /// Set by the proposer: later pieces for its slots wait for as long as it lives.
    pub claim: Option<Box<Claim>>,
    /// On a leader: what a relayed batch reads behind its last write.
    pub trailing: Option<Box<TrailingReads>>,
}

impl Piece {
    /// One of a single unit that nobody has asked for.
    pub fn unasked() -> Piece {
        Piece::of(ReturnAddress::here().0, vec![PieceStep::Logged])
    }

    /// One of no connection.
    pub fn of(reply: ReturnAddress, steps: Vec<PieceStep>) -> Piece {
        Piece {
            asker: Asker::default(),
            proto: Proto::Resp2,
            database: 0,
            switches: Vec::new(),
            steps,
            reply,
            guard: None,
            claim: None,
            trailing: None,
        }
    }

    /// For whom a step executes, and in which database it reads.
    #[inline]
    pub fn setting_of(&self, step: usize) -> (Asker, u32) {
        match self.switches[..self.switches.partition_point(|switch| switch.step <= step)].last() {
            Some(switch) => (Asker { tracking: switch.tracking, ..self.asker }, switch.database),
            None => (self.asker, self.database),
        }
    }

    /// From which step on it only reads.
    pub fn last_reads(&self) -> usize {
        self.steps.iter().rposition(|step| !matches!(step, PieceStep::Read(_))).map_or(0, |last| last + 1)
    }

    /// The database and the RESP bytes of each of those reads.
    pub(crate) fn trailing_reads(&self) -> Vec<(u32, &[u8])> {
        let read = |step: usize| match &self.steps[step] {
            PieceStep::Read(args) => Some((self.setting_of(step).1, args.encoded())),
            _ => None,
        };
        (self.last_reads()..self.steps.len()).filter_map(read).collect()
    }

    /// Makes reads its last steps, unless the leader has cut their batch short: they must not overtake the rest of it.
    pub(crate) fn append(&mut self, trailing: TrailingReads) {
        if self.steps.len() != trailing.behind {
            return;
        }
        self.asker.no_touch = trailing.no_touch;
        for (database, args) in trailing.reads {
            self.switches.push(Switch { step: self.steps.len(), database, tracking: false });
            self.steps.push(PieceStep::Read(args));
        }
    }

    /// What it begins with, if it is of a script that has run aside.
    pub fn condition(&self) -> Option<&Condition> {
        if let Some(PieceStep::Condition(condition)) = self.steps.first() { Some(condition) } else { None }
    }

    /// Whether it has a script, which has yet to run or has run aside.
    pub fn is_scripted(&self) -> bool {
        self.condition().is_some() || self.scripts().next().is_some()
    }

    /// Its scripts that have yet to run.
    pub fn scripts(&self) -> impl Iterator<Item = &Job> {
        self.steps
            .iter()
            .filter_map(|step| if let PieceStep::Script(job) = step { Some(&**job) } else { None })
    }
}

/// Pieces that wait for an entry, each with the bytes of its logged units.
pub type Waiting = VecDeque<(Piece, Vec<u8>)>;

/// The pieces an entry was made of; taken by whoever answers them.
pub type Pieces = Mutex<Vec<Piece>>;
