//! The messages of one transaction or script, between its start and the moment when they may go out.
//!
//! They need a commit, and their turn among their connection's other messages. If the connection stops waiting, the commit alone
//! releases them. Only the node that has the connection publishes them, so a replay cannot repeat them.

use slotcast_wire::args::OwnedArgs;

use crate::server::push::publisher::Published;

/// A PUBLISH or SPUBLISH, with the number of data requests that precede it in its transaction.
pub type Numbered = (usize, OwnedArgs);

/// Messages that wait. The default holds none back.
#[derive(Default)]
pub struct HeldMessages {
    /// Those that a transaction has queued itself.
    queued: Vec<Numbered>,
    /// Those of scripts, which come here only once their writes count.
    pub of_scripts: Vec<Numbered>,
    /// What has become of the queued ones, if they have gone out before their turn.
    pub published: Vec<Published>,
    /// The connection has yet to come to them.
    pub is_awaited: bool,
    /// It is unknown whether the queued ones count.
    pub is_uncommitted: bool,
}

impl HeldMessages {
    /// For a request that its connection waits for.
    pub fn awaited(queued: Vec<Numbered>) -> Self {
        Self { is_uncommitted: !queued.is_empty(), queued, is_awaited: true, ..Self::default() }
    }

    /// Whether a message that comes now has to wait.
    pub fn is_holding(&self) -> bool {
        self.is_awaited || self.is_uncommitted
    }

    /// Takes those that may go out, in their order, each with whether it is a queued one.
    pub fn take_due(&mut self) -> Vec<(Numbered, bool)> {
        if self.is_holding() {
            return Vec::new();
        }
        let mut due = Vec::from_iter(self.queued.drain(..).map(|message| (message, true)));
        due.extend(self.of_scripts.drain(..).map(|message| (message, false)));
        // The sort is stable, so a queued message stays in front of the script that follows it.
        due.sort_by_key(|((nth, _), _)| *nth);
        due
    }

    /// Memory that they take.
    pub fn bytes(&self) -> usize {
        let all = self.queued.iter().chain(&self.of_scripts);
        all.map(|(_, message)| size_of::<Numbered>() + message.heap_bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_need_a_commit_and_then_go_once_in_the_order_of_their_requests() {
        let message = |nth, payload| (nth, OwnedArgs::from_iter(["PUBLISH", "news", payload]));
        let mut held = HeldMessages::awaited(vec![message(0, "a"), message(1, "d")]);
        held.is_awaited = false;
        held.of_scripts.extend([message(0, "b"), message(0, "c"), message(1, "e")]);
        assert!(held.take_due().is_empty());
        held.is_uncommitted = false;
        let payloads =
            Vec::from_iter(held.take_due().iter().map(|((_, message), _)| message.as_args().at(2)[0]));
        assert_eq!(payloads, b"abcde");
        assert!(held.take_due().is_empty());
    }
}
