//! The client whose requests are dispatched, and the ways to answer it.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_session::Session;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::server::dispatch::step::{Refusal, Step};
use crate::server::push::amendments::Amendment;
use crate::server::push::outbox::Outbox;

/// The parts of a connection that its requests may change. A phase that writes no replies gets only the session.
pub struct Requester<'a> {
    pub session: &'a mut Session,
    /// The connection's pushes.
    pub outbox: &'a Arc<Outbox>,
    /// The replies that have not been sent yet.
    pub out: &'a mut Vec<u8>,
}

impl Requester<'_> {
    /// A writer for the next reply.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.session.proto)
    }

    /// Answers with an error.
    pub fn error(&mut self, error: &CommandError) -> Step {
        self.reply().error(&error.0);
        Step::Done
    }

    /// Answers a lasting refusal with its error, and has the request retried after a passing one.
    pub fn refuse(&mut self, refusal: Refusal) -> Step {
        match refusal {
            Refusal::Passing(obstacle) => Step::Retry(obstacle),
            Refusal::Lasting(error) => self.error(&error),
        }
    }

    /// Like [`Requester::refuse`] for an EXEC, whose error is EXECABORT.
    pub fn refuse_exec(&mut self, refusal: Refusal) -> Step {
        match refusal {
            Refusal::Passing(obstacle) => Step::Retry(obstacle),
            Refusal::Lasting(error) => self.error(&aborted(&error)),
        }
    }

    /// Answers with an error, and aborts the transaction that the request was meant for. A rejected EXEC also ends that transaction.
    #[cold]
    pub fn reject(&mut self, args: Args<'_>, error: &CommandError) -> Step {
        if args.name().eq_ignore_ascii_case(b"exec") && self.session.transaction.discard() {
            return self.error(&aborted(error));
        }
        if self.session.transaction.is_open() {
            self.session.transaction.abort();
        }
        self.error(error)
    }

    /// Keeps the reply that begins at `mark` from being sent until the other nodes have amended it.
    pub fn amend_later(&mut self, mark: usize, amendment: Amendment) {
        self.outbox.amendments.add((!self.session.is_muted()).then_some(mark..self.out.len()), amendment);
    }
}

/// How EXEC's error begins, before its cause.
pub const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// What EXEC answers if it cannot even begin.
pub fn aborted(error: &CommandError) -> CommandError {
    let why = error.0.strip_prefix("ERR ").unwrap_or(&error.0);
    CommandError(format!("{ABORTED}{why}").into())
}
