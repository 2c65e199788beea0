//! A connection that waits for an element or an entry (BLPOP and its kin, XREAD, XREADGROUP): until it is served, its time
//! is over, somebody unblocks it, the shard has another leader, its user loses the right, or it closes.
//!
//! Whose turn it is, the shard knows (`shard::blocking::waiters`), or its leader (`shard::blocking::tickets`).
//! Whoever is asked just now awaits the outcome first, whatever else happens: an element that its client doesn't take any
//! more is put back.

use std::sync::Arc;
use std::task::Poll;

use slotcast_session::shared::clients::Unblocked;
use slotcast_session::state::tracking::Scope;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::blocking::waiters::Waiter;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;
use tokio::time::{Instant, sleep_until};

use crate::server::connection::Connection;
use crate::server::dispatch::routing::leases::is_fresh;
use crate::server::wait::frames::is_null;
use crate::server::wait::pending::{Deferred, UNCERTAIN};
use crate::server::wait::place::{End, Place};
use crate::server::wait::put_back::put_back;

/// Looks whether there is something for a waiter, once its slots are free. A new topology makes all waiters look at once.
async fn look_again(shard: &Shard, waiter: &Arc<Waiter>, must_look: &mut bool) {
    let _head = shard.await_slots(waiter).await;
    shard.look_for(waiter);
    *must_look = false;
}

impl Connection {
    /// Waits for an element, or for the end of the wait. May be dropped, and called again. `length`: the request's in the input.
    pub(crate) async fn wait_in_queue(&mut self, place: &mut Place, length: &mut usize) -> Deferred {
        let until = self.wait_until(place.timeout);
        place.resume();
        loop {
            let (shard, waiter) = (place.shard.clone(), place.waiter.clone());
            if let Some(answer) = &mut place.answer {
                let answer = self.await_outcome(answer, Instant::now(), 0).await;
                place.answer = None;
                match answer {
                    Some(Ok(PieceReply::Nothing)) => place.go_on(),
                    // A relayed request is answered like one that does not wait.
                    Some(Ok(PieceReply::Applied { bytes, .. }))
                        if place.ticket.is_some() && is_null(&bytes) =>
                    {
                        place.go_on()
                    }
                    Some(Ok(PieceReply::Applied { bytes, index, .. })) => {
                        place.end();
                        return self.take_element(place, &bytes, index);
                    }
                    Some(Ok(_)) => return self.route_again(place, length),
                    Some(Err(_)) | None => {
                        Reply::new(&mut self.output, self.session.proto).error(UNCERTAIN);
                        return Deferred::Answered;
                    }
                }
            }
            if place.end.is_some() && place.must_look {
                look_again(&shard, &waiter, &mut place.must_look).await;
            }
            if place.end.is_none() {
                if place.asks.is_empty() && !place.must_look {
                    // Nobody has refused it, so what it has waited for a leader doesn't count the next time.
                    self.deadlines.leader = None;
                    place.has_waited = true;
                }
                tokio::select! {
                    biased;
                    () = look_again(&shard, &waiter, &mut place.must_look), if place.must_look => continue,
                    answer = place.asks.recv() => {
                        place.answer = answer;
                        continue;
                    }
                    end = self.end_of_wait(until, &shard, &waiter) => place.end = Some(end),
                }
            }
            if self.stays_after_all(place) {
                place.end = None;
                place.must_look = place.ticket.is_none();
                continue;
            }
            let moves = matches!(place.end, Some(End::Rerouted | End::Stalled));
            if moves {
                self.keep_ids(place, length);
            }
            let onward =
                moves.then(|| self.way_on(place)).flatten().map(|stand_in| (stand_in, place.request()));
            if !place.leave() {
                // Asked in this moment.
                place.answer = place.asks.recv().await;
                continue;
            }
            let end = place.end.take().unwrap_or(End::TimeOver);
            match onward {
                Some((stand_in, request)) => place.take_ticket(stand_in, request),
                None => return self.end_wait(end, &shard, &waiter),
            }
        }
    }

    /// Has a tracking client drop the keys of a blocking read behind its reply, which their invalidations may have passed.
    fn invalidate_again(&self, place: &Place) {
        let tracking = &self.session.tracking;
        let may_cache = place.waiter.asker.tracking || tracking.scope == Scope::Broadcast;
        if may_cache && tracking.redirect == 0 && !place.waiter.request().0.is_write() {
            for key in &place.waiter.awaited.keys {
                self.outbox.invalidate(key);
            }
        }
    }

    /// Whether what was about to end its wait turns out not to concern it.
    fn stays_after_all(&mut self, place: &Place) -> bool {
        let Place { shard, waiter, .. } = place;
        match place.end {
            Some(End::Rerouted) => self.may_stay(shard, waiter),
            Some(End::Stalled) => self.may_read_stale(shard, waiter) && self.is_bounded(shard),
            Some(End::UsersChanged) => self.is_admitted(place),
            _ => false,
        }
    }

    /// What becomes of a request that is refused. A ticket that has stood in the queues may only have lost a poll, and then no other
    /// route will come.
    fn route_again(&mut self, place: &Place, length: &mut usize) -> Deferred {
        self.keep_ids(place, length);
        if place.ticket.is_some() && place.has_waited { Deferred::Again } else { Deferred::rejected() }
    }

    /// Writes the ids that an XREAD's `$` stand for into the input. Routed anew with `$`, it would skip the entries that have come since.
    fn keep_ids(&mut self, place: &Place, length: &mut usize) {
        // One that was part of a run has none.
        if !place.waiter.request().0.is_write() && !self.input.has_replies() {
            let request = place.request();
            self.input.replace_first(std::mem::replace(length, request.encoded().len()), request.encoded());
        }
    }

    /// What becomes of a request that has left its queues without an element.
    fn end_wait(&mut self, end: End, shard: &Shard, waiter: &Waiter) -> Deferred {
        match end {
            End::TimeOver | End::Unblocked(Unblocked::AsTimeout) => {
                Reply::new(&mut self.output, self.session.proto).null_array();
            }
            End::Unblocked(Unblocked::WithError) => self.answer_unblocked(),
            // It would be routed to the same replica.
            End::Stalled if self.may_read_stale(shard, waiter) => return Deferred::Close,
            End::Rerouted | End::Stalled | End::UsersChanged | End::Stopping => return Deferred::Again,
            End::Gone => {
                self.close_if_abandoned();
                return Deferred::Close;
            }
        }
        Deferred::Answered
    }

    /// The stand-in at whose leader an XREAD goes on waiting. Routed anew, it might come to the replica that has just stopped.
    fn way_on(&mut self, place: &Place) -> Option<Arc<Shard>> {
        let is_read = !place.waiter.request().0.is_write();
        let view = self.server.context.view().filter(|_| is_read && self.session.port.standalone)?;
        let (keys, database) = (&place.waiter.awaited.keys, place.shard.keyspace.number);
        let slot = slot_of(keys.first()?);
        let is_of_one_slot = keys.iter().all(|key| slot_of(key) == slot);
        let owner = view
            .topology
            .whole(database)
            .or(view.topology.owner(database, slot).filter(|_| is_of_one_slot))?;
        self.routed_by = Some(view);
        Some(self.server.stand_ins.load().get(&owner)?.database(database).clone())
    }

    /// Whether it reads a follower at a cluster's own ports, which `replica-max-staleness` still allows.
    fn may_read_stale(&mut self, shard: &Shard, waiter: &Waiter) -> bool {
        !self.session.port.standalone
            && self.session.reads_replicas()
            && !waiter.request().0.is_write()
            && self.dispatching(|dispatch| is_fresh(&dispatch.turn, dispatch.client.session, shard))
    }

    /// Whether that replica may yet catch up, and is read for a limited time if it does not.
    fn is_bounded(&self, shard: &Shard) -> bool {
        !self.server.context.config.live().replica_max_staleness.is_zero() && !shard.has_failed()
    }

    /// Whether its user may still have what is waited for.
    fn is_admitted(&mut self, place: &Place) -> bool {
        self.session.admit_again(&self.server.context, place.waiter.request().1).is_ok()
    }

    /// Whether this node still serves what is waited for.
    fn may_stay(&self, shard: &Shard, waiter: &Waiter) -> bool {
        let Some(view) = self.server.context.view() else { return true };
        let is_here = |here: &Arc<Shard>| Arc::ptr_eq(&here.outbound, &shard.outbound);
        let is_served = match self.session.port.standalone {
            // A replica that is to go would miss the entry that pops an element for it.
            true => {
                shard.outbound.is_relayed
                    || view.keeps_copy(shard.id)
                        && self.server.shards.load().get(&shard.id).is_some_and(is_here)
            }
            false => !waiter.request().0.is_write() && self.session.reads_replicas() || view.serves(shard.id),
        };
        let owner = |key: &[u8]| view.topology.owner(shard.keyspace.number, slot_of(key));
        is_served && waiter.awaited.keys.iter().all(|key| owner(key) == Some(shard.id))
    }

    async fn end_of_wait(&self, until: Option<Instant>, shard: &Shard, waiter: &Waiter) -> End {
        let time_over = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        let rerouted = async {
            match self.server.routes.clone() {
                Some(mut routes) => {
                    // Marked first, then looked at: whatever changes from here on is noticed by one of the two.
                    routes.mark_unchanged();
                    if self.may_stay(shard, waiter) {
                        let _ = routes.changed().await;
                    }
                }
                None => std::future::pending().await,
            }
        };
        let users_changed = std::future::poll_fn(|task| {
            // Whoever changes users wakes all clients.
            self.session.client.register(task.waker());
            let is_outdated = self.session.login.is_outdated(&self.server.context.users);
            if is_outdated { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::select! {
            biased;
            how = self.unblocked() => End::Unblocked(how),
            () = self.socket.gone() => End::Gone,
            () = self.draining() => End::Stopping,
            () = rerouted => End::Rerouted,
            () = time_over => End::TimeOver,
            () = shard.stalled.notified() => End::Stalled,
            () = users_changed => End::UsersChanged,
        }
    }

    /// Answers with the element, or puts it back if the client has gone or lost the right meanwhile.
    fn take_element(&mut self, place: &Place, bytes: &[u8], index: u64) -> Deferred {
        if !self.is_admitted(place)
            || self.session.client.is_killed()
            || self.has_given_up_pop(place.has_waited)
        {
            put_back(&self.server, place, bytes);
            return Deferred::Close;
        }
        if !place.is_plain_read() {
            self.note_write(place.shard.id, index);
        }
        if place.is_overtaken {
            self.invalidate_again(place);
        }
        self.output.extend_from_slice(bytes);
        Deferred::Answered
    }

    /// Gives a place up for a connection that closes, and puts back what has just been taken out for it.
    pub(crate) async fn leave_queue(&mut self, place: &mut Place) {
        if place.answer.is_none() {
            if place.leave() {
                return;
            }
            place.answer = place.asks.recv().await;
        }
        if let Some(answer) = place.answer.take()
            && let Some(Ok(PieceReply::Applied { bytes, .. })) =
                self.await_outcome(answer, Instant::now(), 0).await
        {
            put_back(&self.server, place, &bytes);
        }
    }
}
