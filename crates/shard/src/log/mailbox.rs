//! How a write batch's replies come back to its connection.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use slotcast_command::script::caller::Caller;
use tokio::sync::oneshot;

use crate::asker::PieceReply;

/// Where a piece's answer goes.
pub struct ReturnAddress {
    connection: Option<oneshot::Sender<PieceReply>>,
    /// The piece's messages in their order. They go out whether or not the connection still waits.
    pub held: VecDeque<Hold>,
}

/// Messages that wait for a step of their piece.
pub struct Hold {
    /// The step's number; `None`: they precede the first.
    pub step: Option<usize>,
    /// The step is a transaction that has queued them. Otherwise they follow it, whatever its reply is.
    pub is_inside: bool,
    /// Who has them.
    pub caller: Arc<dyn Caller + Send + Sync>,
}

impl ReturnAddress {
    /// A new one, and what gets the answer.
    pub fn here() -> (ReturnAddress, oneshot::Receiver<PieceReply>) {
        let (connection, answer) = oneshot::channel();
        (ReturnAddress { connection: Some(connection), held: VecDeque::new() }, answer)
    }

    /// Whether nobody waits any more.
    pub fn is_closed(&self) -> bool {
        self.connection.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    /// Tells the connection that it gets no answer, so the outcome is uncertain.
    pub fn give_up(&mut self) {
        self.connection = None;
    }

    /// A step has its reply, and `has_committed` if it is a transaction that has executed. Lets its messages go.
    #[inline]
    pub fn note_step(&mut self, step: usize, has_committed: bool) {
        self.release(Some(step), has_committed);
    }

    /// The first step is about to execute.
    #[inline]
    pub fn note_start(&mut self) {
        self.release(None, false);
    }

    #[inline]
    fn release(&mut self, step: Option<usize>, has_committed: bool) {
        while self.held.front().is_some_and(|hold| hold.step == step)
            && let Some(hold) = self.held.pop_front()
        {
            if has_committed || !hold.is_inside {
                hold.caller.note_commit();
            }
        }
    }

    /// A step is refused. The messages that merely follow it are left to the connection, which repeats it first.
    pub fn note_refusal(&mut self, step: usize) {
        self.held.retain(|hold| hold.is_inside && hold.step > Some(step));
    }

    /// Answers, if anybody still waits.
    pub fn send(self, answer: PieceReply) {
        if let Some(connection) = self.connection {
            let _ = connection.send(answer);
        }
    }
}

impl fmt::Debug for ReturnAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connection.fmt(f)
    }
}

/// Answers all of them.
pub fn send_all(answers: impl IntoIterator<Item = (ReturnAddress, PieceReply)>) {
    answers.into_iter().for_each(|(address, answer)| address.send(answer));
}
