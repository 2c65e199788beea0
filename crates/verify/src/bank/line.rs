//! What a teller needs of its connection.

use slotcast_wire::frame::Frame;

/// A command and its arguments.
pub type Words = Vec<String>;

/// How requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// One behind the other. At most the last one writes.
    Pipeline,
    /// Between MULTI and EXEC.
    Transaction,
    /// The same on the connection of the last requests, and not at all if that is closed.
    Watched,
    /// A transaction whose client closes a moment later, without waiting for the reply.
    Abandoned,
}

/// Requests that have one outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Without MULTI and EXEC.
    pub requests: Vec<Words>,
    /// How they are sent.
    pub manner: Manner,
}

impl Operation {
    /// All that is sent for it. Each gets one reply.
    pub fn commands(&self) -> Vec<Words> {
        match self.manner {
            Manner::Pipeline => self.requests.clone(),
            _ => [&[vec!["MULTI".to_owned()]], &self.requests[..], &[vec!["EXEC".to_owned()]]].concat(),
        }
    }
}

/// The commands of all operations.
pub fn commands(operations: &[Operation]) -> Vec<Words> {
    operations.iter().flat_map(Operation::commands).collect()
}

/// Has `read` turn each operation's share of the replies to [`commands`] into its answer.
pub fn answers<T>(
    operations: &[Operation],
    replies: Vec<T>,
    read: impl Fn(&Operation, Vec<T>) -> Answer,
) -> Vec<Answer> {
    let mut replies = replies.into_iter();
    let answer =
        |operation: &Operation| read(operation, replies.by_ref().take(operation.commands().len()).collect());
    operations.iter().map(answer).collect()
}

/// What came of an operation.
#[derive(Clone, Debug)]
pub enum Answer {
    /// Their replies; of a transaction, what EXEC has answered.
    Done(Vec<Frame>),
    /// They had no effect, perhaps because a watched key has changed.
    Refused,
    /// They may take effect once, at any time, or never.
    Unknown,
}

/// A plain client's way to a standalone port.
pub trait Line {
    /// The time, on a clock that all of a bank's clients share.
    fn now(&self) -> u64;

    /// Sends operations in one write, and gives an answer for each. It repeats none that may have had an effect. One that is watched or
    /// abandoned comes alone.
    fn send(&mut self, operations: &[Operation]) -> impl Future<Output = Vec<Answer>>;
}
