//! Delivering a batch's [logged messages](crate::forwarding::messages) while it is applied.

use crate::forwarding::messages::{LoggedMessages, MessageId};
use crate::forwarding::outcome::{NEXT_REQUEST, TALLY};

/// How far the messages of one batch have come.
pub(crate) struct Delivery<'a> {
    logged: LoggedMessages<'a>,
    /// How many steps have begun.
    begun: u32,
    /// The messages of the last one's scripts, each with the number of its requests that precede it.
    due: Vec<(u32, &'a [u8])>,
}

impl<'a> Delivery<'a> {
    pub fn new(mut logged: LoggedMessages<'a>) -> Self {
        logged.copies.reverse();
        Self { logged, begun: 0, due: Vec::new() }
    }

    /// Delivers the last step's messages. They wait until now, because the leader may have ended the batch there, and the sender
    /// then publishes some of them as requests of their own.
    pub fn begin_step(&mut self, mut deliver: impl FnMut(MessageId, &[u8], &[&[u8]])) {
        let copies = std::iter::from_fn(|| self.logged.copies.pop_if(|copy| copy.behind == self.begun));
        self.due.splice(..0, copies.map(|copy| (copy.preceding, copy.request)));
        // The sort is stable, so a transaction's own message stays in front of the script that follows it.
        self.due.sort_by_key(|(preceding, _)| *preceding);
        for (_, request) in self.due.drain(..) {
            deliver(self.logged.id, request, &self.logged.lagging);
            self.logged.id.nth = self.logged.id.nth.saturating_add(1);
        }
        self.begun += 1;
    }

    /// Takes the [messages](crate::forwarding::outcome::Told::messages) of the present step's scripts.
    pub fn add(&mut self, told: &[&'a [u8]]) {
        if self.begun > self.logged.steps {
            return;
        }
        let mut preceding = 0;
        for message in told {
            match *message {
                NEXT_REQUEST => preceding += 1,
                [TALLY, ..] => {}
                request => self.due.push((preceding, request)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forwarding::messages::{Copied, Series};

    #[test]
    fn a_steps_messages_go_before_the_next_step_in_the_order_of_their_requests() {
        let copy = |behind, preceding, request: &'static str| Copied {
            behind,
            preceding,
            request: request.as_bytes(),
        };
        let logged = LoggedMessages {
            id: MessageId { series: Series { publisher: u64::MAX, batch: 2 }, nth: 0 },
            steps: 2,
            lagging: vec![b"node"],
            copies: vec![
                copy(0, u32::MAX, "-"),
                copy(1, 1, "b"),
                copy(1, u32::MAX, "d"),
                copy(2, u32::MAX, "e"),
            ],
        };
        let bytes = logged.bytes();
        assert_eq!(LoggedMessages::read(&bytes).as_ref(), Ok(&logged));
        let mut delivery = Delivery::new(logged);
        let scripts: [&[&[u8]]; 4] = [&[b"a", NEXT_REQUEST, b"c", &[TALLY, 1]], &[], &[b"postponed"], &[]];
        let delivered = scripts.map(|told| {
            let mut seen = String::new();
            delivery.begin_step(|id, request, _| seen += &format!("{}{}", id.nth, request.escape_ascii()));
            delivery.add(told);
            seen
        });
        assert_eq!(delivered, ["0-", "1a2b3c4d", "5e", ""]);
    }
}
