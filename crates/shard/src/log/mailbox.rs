//! How a write batch's replies come back to its connection.

use std::fmt;
use std::sync::Arc;

use slotcast_command::script::caller::Caller;
use tokio::sync::oneshot;

use crate::asker::PieceReply;

/// Where a piece's answer goes.
pub struct ReturnAddress {
    connection: Option<oneshot::Sender<PieceReply>>,
    /// Holds the messages of the piece's transaction, which go out whether or not the connection still waits.
    pub caller: Option<Arc<dyn Caller + Send + Sync>>,
}

impl ReturnAddress {
    /// A new one, and what gets the answer.
    pub fn here() -> (ReturnAddress, oneshot::Receiver<PieceReply>) {
        let (connection, answer) = oneshot::channel();
        (ReturnAddress { connection: Some(connection), caller: None }, answer)
    }

    /// Whether nobody waits any more.
    pub fn is_closed(&self) -> bool {
        self.connection.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    /// Tells the connection that it gets no answer, so the outcome is uncertain.
    pub fn give_up(&mut self) {
        self.connection = None;
    }

    /// Answers, if anybody still waits.
    pub fn send(self, answer: PieceReply) {
        if let (Some(caller), PieceReply::Applied { transaction: Some(Some(_)), .. }) =
            (&self.caller, &answer)
        {
            caller.note_commit();
        }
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
