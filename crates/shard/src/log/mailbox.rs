//! How answers come back from the thread that applies to the threads that own connections.
//!
//! An entry answers many connections at once, and waking another thread is a system call. So a thread has a mailbox: what is
//! put into it is handed on by a task of that thread, after one wake-up for all of it.
//!
//! A connection waits for one answer at a time, so there are never more in a mailbox than its thread has connections.

use std::cell::OnceCell;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};

use crate::asker::PieceReply;

thread_local! {
    static HERE: OnceCell<Arc<Mailbox>> = const { OnceCell::new() };
}

/// A thread's; see the module's documentation.
#[derive(Debug, Default)]
pub struct Mailbox {
    answers: Mutex<Vec<(oneshot::Sender<PieceReply>, PieceReply)>>,
    news: Notify,
}

/// Hands on, for ever, what is answered to this thread's connections.
pub async fn deliver_here() {
    let mailbox = HERE.with(|here| here.get_or_init(Arc::default).clone());
    let mut arrived = Vec::new();
    loop {
        mailbox.news.notified().await;
        std::mem::swap(&mut arrived, &mut *mailbox.answers.lock());
        for (connection, answer) in arrived.drain(..) {
            let _ = connection.send(answer);
        }
    }
}

/// Where a piece's answer goes.
#[derive(Debug)]
pub struct ReturnAddress {
    connection: oneshot::Sender<PieceReply>,
    /// None on a thread that nobody delivers to: it is woken for each.
    mailbox: Option<Arc<Mailbox>>,
}

impl ReturnAddress {
    /// One on this thread, and what gets the answer.
    pub fn here() -> (ReturnAddress, oneshot::Receiver<PieceReply>) {
        let (connection, answer) = oneshot::channel();
        (ReturnAddress { connection, mailbox: HERE.with(|here| here.get().cloned()) }, answer)
    }

    /// Whether nobody waits any more.
    pub fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    /// Answers at once.
    pub fn send(self, answer: PieceReply) {
        let _ = self.connection.send(answer);
    }
}

/// Answers all of them; each thread is woken once.
pub fn send_all(answers: impl IntoIterator<Item = (ReturnAddress, PieceReply)>) {
    let mut woken = SmallVec::<[Arc<Mailbox>; 8]>::new();
    // One that has closed meanwhile wants no answer.
    for (address, answer) in answers.into_iter().filter(|(address, _)| !address.connection.is_closed()) {
        let Some(mailbox) = &address.mailbox else {
            address.send(answer);
            continue;
        };
        let mut waiting = mailbox.answers.lock();
        waiting.push((address.connection, answer));
        // Whoever puts in the first wakes.
        if waiting.len() == 1 {
            drop(waiting);
            woken.extend(address.mailbox);
        }
    }
    woken.iter().for_each(|mailbox| mailbox.news.notify_one());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn answers_arrive_with_and_without_somebody_who_delivers() {
        let (before, answer) = ReturnAddress::here();
        send_all([(before, PieceReply::Nothing)]);
        assert_eq!(answer.await, Ok(PieceReply::Nothing));
        let delivering = tokio::spawn(deliver_here());
        tokio::task::yield_now().await;
        for _ in 0..2 {
            let (addresses, answers): (Vec<_>, Vec<_>) = (0..20).map(|_| ReturnAddress::here()).unzip();
            assert!(addresses.iter().all(|address| address.mailbox.is_some()));
            std::thread::spawn(|| send_all(addresses.into_iter().map(|to| (to, PieceReply::NotLeader))));
            for answer in answers {
                assert_eq!(answer.await, Ok(PieceReply::NotLeader));
            }
        }
        delivering.abort();
    }
}
