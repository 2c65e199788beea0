//! Asking those who wait for an element, when their turn has come ([`waiters`](crate::blocking::waiters) says whose it is).
//!
//! In a cluster their requests go into the log, ahead of the writes that wait; without one the thread that has brought the
//! element executes them, before it goes on to its next request.

use std::sync::Arc;
use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::execute::execute;
use slotcast_command::import::IMPORTING;
use slotcast_command::needs::needs;
use slotcast_command::table;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_keyspace::effect::Effect;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::{Priority, QueueHead, is_contended};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::Shard;
use crate::asker::{Asker, Held, Occasion, PieceReply};
use crate::blocking::alarm;
use crate::blocking::waiters::Waiter;
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{put_request, put_selection};

/// Between two looks whether the script has ended that keeps an element from being put back.
const GLANCE: Duration = Duration::from_millis(1);

impl Shard {
    /// Joins the queues of the keys that a request waits for, and is asked at once if it is the first and there is
    /// something. An error if one of them holds something else.
    pub fn join(self: &Arc<Self>, waiter: &Arc<Waiter>) -> Result<(), CommandError> {
        let (command, args) = waiter.request();
        let needs = needs(command, args).map_err(|_| CommandError::text("ERR Invalid command specified"))?;
        let locked = self.lock(&needs, self.stamp.now());
        if command.is_write() && self.keyspace.import.is_active() {
            return Err(IMPORTING);
        }
        waiter.awaited.check(&locked)?;
        self.waiters.enter(waiter);
        self.waiters.look_for(&locked, waiter);
        drop(locked);
        if let Some(due) = &waiter.alarm {
            spawn(Class::Client, alarm::run(self.clone(), Arc::downgrade(waiter), due.subscribe()));
        }
        self.attend();
        Ok(())
    }

    /// Waits until no slow request holds a waiter's slots. The result is to be kept while they are locked.
    pub async fn await_slots(&self, waiter: &Waiter) -> Option<QueueHead> {
        let mut head = None;
        while is_contended()
            && let Err(taken) = self.probe(waiter.request(), Priority::of(head.as_ref()))
        {
            drop(head);
            head = Some(Box::pin(taken.wait()).await);
        }
        head
    }

    /// Looks again whether there is something for a waiter, since the shard's leadership may have moved meanwhile.
    pub fn look_for(&self, waiter: &Arc<Waiter>) {
        let (command, args) = waiter.request();
        if let Ok(needs) = needs(command, args) {
            let locked = self.lock(&needs, self.stamp.now());
            self.waiters.look_for(&locked, waiter);
            drop(locked);
            self.attend();
        }
    }

    /// Asks those whose turn has come. Called with no slot locked.
    #[inline]
    pub fn attend(&self) {
        if self.waiters.has_due() {
            self.ask();
        }
    }

    #[cold]
    fn ask(&self) {
        let Some(proposer) = self.proposer() else {
            // A script that has the database asks them when it ends.
            while !self.keyspace.reserved.is_any()
                && let Some(waiter) = self.waiters.next()
            {
                self.ask_here(&waiter);
            }
            return;
        };
        let (writes, reads): (Vec<_>, Vec<_>) =
            std::iter::from_fn(|| self.waiters.next()).partition(|waiter| waiter.request().0.is_write());
        reads.iter().for_each(|waiter| self.ask_here(waiter));
        let asked = writes.into_iter().map(|waiter| {
            let (reply, answer) = ReturnAddress::here();
            waiter.ask(answer);
            let (units, asker, proto) = (self.unit_of(waiter.encoded()), waiter.asker, waiter.proto);
            (Piece { asker, proto, ..Piece::of(reply, vec![PieceStep::Awaited(waiter)]) }, units)
        });
        let (forwarded, own): (Vec<_>, Vec<_>) = asked.partition(|(piece, _)| piece.asker.is_forwarded);
        forwarded.into_iter().for_each(|(piece, units)| self.outbound.submit(piece, units));
        if !own.is_empty() {
            proposer.submit_first(own);
        }
    }

    /// A request for this database, as the log has it.
    pub fn unit_of(&self, request: &[u8]) -> Vec<u8> {
        let mut units = Vec::new();
        put_selection(self.selection(), &mut units);
        put_request(request, &mut units);
        units
    }

    /// Looks at all keys that are waited for: a snapshot has replaced them.
    pub(crate) fn look_for_all(&self) {
        if !self.waiters.is_empty() {
            self.waiters.observe(&self.lock(&Needs::Everything, self.stamp.now()), &[Effect::Flushed]);
            self.attend();
        }
    }

    /// Without a log, or for a read: on the thread that has brought the element.
    fn ask_here(&self, waiter: &Arc<Waiter>) {
        let (now, seed) = (self.stamp.now(), self.stamp.seed());
        let occasion = Occasion::local(now, seed, waiter.asker);
        let mut bytes = Vec::new();
        let (command, args) = waiter.request();
        let was_held = self.holds.is_any()
            && needs(command, args).is_ok_and(|needs| self.holds.first_of(&needs).is_some());
        let is_served = self.serve(waiter, occasion, &mut Reply::new(&mut bytes, waiter.proto));
        let (reply, answer) = oneshot::channel();
        let has_gone = needs(command, args).is_ok_and(|needs| self.ownership.missing(&needs).is_some());
        let _ = reply.send(match is_served {
            _ if has_gone || was_held && is_served => PieceReply::NotLeader,
            true => {
                PieceReply::Applied { bytes, transaction: None, index: 0, refused: Vec::new(), times: None }
            }
            false => PieceReply::Nothing,
        });
        waiter.ask(answer);
    }

    /// Puts back what was taken out for somebody who has gone, where that cannot be forwarded: on a single node, or before version 5.
    pub fn put_back(self: &Arc<Self>, request: &OwnedArgs) {
        if let Some(proposer) = self.proposer() {
            return proposer.submit_upkeep(self.unit_of(request.encoded()));
        }
        if self.put_back_here(request).is_err() {
            let (shard, request) = (self.clone(), request.clone());
            spawn(Class::Client, async move {
                while shard.put_back_here(&request).is_err() {
                    sleep(GLANCE).await;
                }
            });
        }
    }

    fn put_back_here(&self, request: &OwnedArgs) -> Result<(), Held> {
        let args = request.as_args();
        let Some(command) = table::row_of(args) else { return Ok(()) };
        let Ok(needs) = needs(command, args) else { return Ok(()) };
        let occasion = Occasion::local(self.stamp.now(), self.stamp.seed(), Asker::default());
        self.write_unless_held(
            (command, args),
            &needs,
            occasion,
            &mut Reply::new(&mut Vec::new(), Proto::Resp2),
        )
    }

    /// Executes a waiter's request; false: there was nothing for it, and nothing is written.
    pub fn serve(&self, waiter: &Arc<Waiter>, occasion: Occasion, reply: &mut Reply<'_>) -> bool {
        let (command, args) = waiter.request();
        let Ok(needs) = needs(command, args) else { return false };
        let mut locked = self.lock_for(&needs, occasion);
        if self.keyspace.reserved.is_any() && self.proposer().is_none() && occasion.index.is_none() {
            self.waiters.answered(waiter, false);
            return false;
        }
        let finds = waiter.finds(&locked);
        self.waiters.answered(waiter, finds);
        let mark = reply.mark();
        if finds && !command.is_write() {
            self.remember((command, args), occasion);
        }
        // Executed in any case, as on the other copies, which don't know who waits.
        execute(command, &mut locked, args, reply);
        if !finds {
            reply.truncate(mark);
        }
        self.conclude(&mut locked, occasion);
        if finds && command.is_write() {
            // It may have failed, or been served by another of its keys: then no change tells that its turn has passed on.
            self.waiters.look_for(&locked, waiter);
        }
        finds
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::reservation::Reservation;
    use slotcast_wire::slot::slot_of;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_element_is_not_put_back_in_the_middle_of_a_script() {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        let script = Reservation::new(shard.keyspace.clone());
        shard.put_back(&OwnedArgs::from_iter(["LPUSH", "jobs", "job"]));
        sleep(10 * GLANCE).await;
        assert_eq!(shard.keyspace.slot_len(slot_of(b"jobs")), 0);
        drop(script);
        sleep(10 * GLANCE).await;
        assert_eq!(shard.keyspace.slot_len(slot_of(b"jobs")), 1);
    }
}
