//! How a write batch's replies come back to its connection.

use tokio::sync::oneshot;

use crate::asker::PieceReply;

/// Where a piece's answer goes.
#[derive(Debug)]
pub struct ReturnAddress(oneshot::Sender<PieceReply>);

impl ReturnAddress {
    /// A new one, and what gets the answer.
    pub fn here() -> (ReturnAddress, oneshot::Receiver<PieceReply>) {
        let (connection, answer) = oneshot::channel();
        (ReturnAddress(connection), answer)
    }

    /// Whether nobody waits any more.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Answers, if anybody still waits.
    pub fn send(self, answer: PieceReply) {
        let _ = self.0.send(answer);
    }
}

/// Answers all of them.
pub fn send_all(answers: impl IntoIterator<Item = (ReturnAddress, PieceReply)>) {
    answers.into_iter().for_each(|(address, answer)| address.send(answer));
}
