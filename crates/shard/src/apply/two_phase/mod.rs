//! Applying the [steps](crate::two_phase::step) of transactions across shards.

use std::collections::BTreeSet;

use slotcast_command::execute::execute;
use slotcast_command::import::IMPORTING;
use slotcast_keyspace::event::{Event, Occurrence};
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;

use crate::apply::entry::Entry;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion, RELAYED};
use crate::forwarding::fields::put_list;
use crate::forwarding::kept::MAX_SPARE;
use crate::forwarding::outcome::Told;
use crate::forwarding::tag::Tag;
use crate::log::proposal::{self, Unit};
use crate::log::request::parse_logged;
use crate::stopwatch::Stopwatch;
use crate::two_phase::holds::Hold;
use crate::two_phase::scratch::put_values;
use crate::two_phase::step::{Part, TransactionId, TwoPhaseStep};
use crate::unit::{Resolved, needs_of_all, seed_of};

/// What a transaction says of its replies, as in [`PieceReply::Applied`](crate::asker::PieceReply::Applied).
type Ends = Option<Option<Vec<usize>>>;

const UNKNOWN: &str = "an unknown step of a transaction across shards";

impl ShardMachine {
    /// Executes one.
    pub(super) fn two_phase(
        &self,
        entry: &mut Entry<'_>,
        body: &[u8],
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Ends {
        let Ok(step) = TwoPhaseStep::read(body) else {
            entry.stop_at(UNKNOWN.into());
            return None;
        };
        entry.refused = None;
        let holds = &self.shard.holds;
        let mut told = Vec::new();
        match step {
            TwoPhaseStep::Hold { id, decider, wanted, part, .. } => {
                if let Err(ends) = self.check_part(entry, (id, &part), occasion, reply) {
                    return ends;
                }
                self.fetch(&wanted, occasion, &mut told);
                let mut encoded = Vec::with_capacity(body.len());
                part.put(&mut encoded);
                let (since, extended) = (occasion.now, entry.index);
                holds.begin(
                    id,
                    Hold {
                        decider,
                        since,
                        extended,
                        has_lapsed: false,
                        slots: part.slots,
                        part: encoded.into(),
                    },
                );
            }
            TwoPhaseStep::Commit { id, participants, part } => {
                if self.is_barred(id) {
                    entry.refused = Some(0);
                    return None;
                }
                if let Err(ends) = self.check_part(entry, (id, &part), occasion, reply) {
                    return ends;
                }
                holds.record(id, participants);
                return self.execute_part(entry, (id, &part), occasion, reply);
            }
            TwoPhaseStep::Finish { id, may_be_late } => {
                let ends = self.finish(entry, id, occasion, reply);
                return ends.or_else(|| may_be_late.then(|| self.kept_replies(id, reply))?);
            }
            TwoPhaseStep::Recover(id) => self.recover(entry, id, occasion),
            TwoPhaseStep::Extend(id) => holds.extend(id, entry.index),
            TwoPhaseStep::Release(id) => holds.end(id),
            TwoPhaseStep::Abort(id) => told.push(self.abort(id, entry.index).into()),
            TwoPhaseStep::List => {
                let ids = holds.inspect(|ledger| Vec::from_iter(ledger.holds.keys().copied()));
                put_list(&mut told, &ids, TransactionId::put);
            }
            TwoPhaseStep::Forget(ids) => holds.forget(&ids),
        }
        reply.raw(&told);
        Some(Some(vec![told.len()]))
    }

    /// Whether a part may be held or committed. Once it is held, nothing can make this false.
    fn check_part(
        &self,
        entry: &mut Entry<'_>,
        (id, part): (TransactionId, &Part<'_>),
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Result<(), Ends> {
        let shard = &self.shard;
        let is_holder = shard.holds.is_holder(id);
        let is_refused = |slot: &u16| !shard.ownership.serves(*slot) || !is_holder && shard.holds.has(*slot);
        entry.refused = part.slots.iter().copied().find(is_refused);
        if entry.refused.is_some() {
            return Err(None);
        }
        let writes = |encoded| {
            let mut request = Request::default();
            parse_logged(encoded, &mut request)
                .is_some_and(|command| command.may_change(request.args(encoded)))
        };
        if shard.keyspace.import.is_active() && part.all_requests().any(writes) {
            reply.error(&IMPORTING.0);
            return Err(None);
        }
        for (key, version) in part.watched.iter().filter(|_| !is_holder) {
            let mut locked = shard.lock_for(&Needs::Slot(slot_of(key)), occasion);
            locked.execution = Execution::Replicated;
            if locked.stamp(key) != *version {
                return Err(Some(None));
            }
        }
        Ok(())
    }

    fn fetch(&self, wanted: &[&[u8]], occasion: Occasion, out: &mut Vec<u8>) {
        if !wanted.is_empty() && occasion.asker.author.is_some() {
            let mut locked = self.shard.lock_for(&needs_of(wanted.iter().copied()), occasion);
            locked.counts_uses = !occasion.asker.no_touch;
            put_values(&locked, wanted, out);
        }
    }

    /// Barred ids are kept with the tags that count no more, which are bounded and in snapshots.
    fn abort(&self, id: TransactionId, index: u64) -> bool {
        let has_committed = self.shard.holds.inspect(|ledger| ledger.records.contains_key(&id));
        if !has_committed {
            let TransactionId { life, number } = id;
            let tag =
                Tag { life, number, floor: 0, units: 0, kept: None, is_stamped: false, is_tracked: false };
            self.shard.marks.lock().admit(&tag, index);
        }
        has_committed
    }

    fn is_barred(&self, id: TransactionId) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::LateCommit) {
            return false;
        }
        self.shard.marks.lock().has((id.life, id.number))
    }

    /// Has no replies if the hold has ended before.
    fn finish(
        &self,
        entry: &mut Entry<'_>,
        id: TransactionId,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Ends {
        let encoded = self.shard.holds.inspect(|ledger| Some(ledger.holds.get(&id)?.part.clone()))?;
        let Ok(part) = Part::read(&mut &encoded[..]) else {
            entry.stop_at(UNKNOWN.into());
            return None;
        };
        // Only a forced recovery or a lost entry takes a held slot away.
        if !part.slots.iter().all(|slot| self.shard.ownership.serves(*slot)) {
            self.shard.holds.end(id);
            return None;
        }
        self.execute_part(entry, (id, &part), occasion, reply)
    }

    /// Finishes a hold, and keeps its replies as those of a relayed write are kept.
    fn recover(&self, entry: &mut Entry<'_>, id: TransactionId, occasion: Occasion) {
        let shape = self.shard.holds.inspect(|ledger| {
            let part = Part::read(&mut &ledger.holds.get(&id)?.part[..]).ok()?;
            Some((part.is_resp3, part.requests.len()))
        });
        let Some((is_resp3, count)) = shape else { return };
        let mut bytes = Vec::new();
        let reply = &mut Reply::new(&mut bytes, if is_resp3 { Proto::Resp3 } else { Proto::Resp2 });
        let occasion = Occasion { asker: Asker { author: Some(RELAYED), ..Asker::default() }, ..occasion };
        let transaction = self.finish(entry, id, occasion, reply);
        if matches!(&transaction, Some(Some(ends)) if ends.len() == count) && bytes.len() <= MAX_SPARE {
            let mut told = Vec::new();
            Told { transaction, ..Told::of(&bytes) }.put(&mut told);
            let mut kept = self.shard.kept.lock();
            kept.keep((id.life, id.number), told, entry.now);
            kept.note_sent((id.life, id.number));
        }
    }

    /// Writes the replies that this replica has kept at a recovery, if it has them.
    fn kept_replies(&self, id: TransactionId, reply: &mut Reply<'_>) -> Ends {
        let kept = self.shard.kept.lock().find((id.life, id.number))?;
        let told = Told::read(&mut &kept[..]).ok()?;
        reply.raw(told.bytes);
        told.transaction
    }

    /// An entry is skipped: the holds lapse that it would have ended.
    pub(super) fn skip_steps(&self, entry: &[u8]) {
        let Ok((.., mut units)) = proposal::decode(entry) else {
            // Of the steps that end a hold, only a commit can be so long that it comes in parts.
            return self.shard.holds.lapse(|_, hold| hold.decider == self.shard.id);
        };
        units.take_preamble();
        let ended = BTreeSet::from_iter(units.filter_map(|unit| match unit {
            Ok(Unit::TwoPhase(body)) => TwoPhaseStep::read(body).ok()?.ended(),
            _ => None,
        }));
        self.shard.holds.lapse(|id, _| ended.contains(&id));
    }

    /// Executes a part, and then ends its transaction's hold if there is one.
    fn execute_part(
        &self,
        entry: &mut Entry<'_>,
        (id, part): (TransactionId, &Part<'_>),
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Ends {
        let shard = &self.shard;
        let since =
            shard.holds.inspect(|ledger| Some(ledger.holds.get(&id).filter(|hold| !hold.has_lapsed)?.since));
        let occasion = Occasion { now: since.unwrap_or(occasion.now), ..occasion };
        let mut parsed = Vec::with_capacity(part.requests.len() + part.results.len());
        for encoded in part.all_requests() {
            let mut request = Request::default();
            let Some(command) = parse_logged(encoded, &mut request) else {
                entry.stop_at(UNKNOWN.into());
                return None;
            };
            parsed.push((command, request, encoded));
        }
        let resolved = Vec::from_iter(
            parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))),
        );
        let ends = self.execute_resolved((part, &resolved), (occasion, &mut entry.stopwatch), reply);
        if let Some(departure) = &mut entry.departure {
            let executed = |nth| Occasion { seed: seed_of(occasion.seed, nth), ..occasion };
            departure.note_each(&shard.keyspace, &Vec::from_iter(part.all_requests()), &resolved, executed);
        }
        shard.holds.end(id);
        Some(entry.note_ends(Some(ends), part.requests.len(), occasion))
    }

    fn remember_tracked(&self, part: &Part<'_>, occasion: Occasion) {
        if let Some(author) = occasion.asker.author.filter(|_| occasion.asker.tracking) {
            for key in &part.tracked {
                self.shard.observer.remember(author, key);
            }
        }
    }

    /// Executes the `resolved` requests and results of a part. Subscribers hear what the client's commands have done, in their order,
    /// and not how that was stored.
    fn execute_resolved(
        &self,
        (part, resolved): (&Part<'_>, &[Resolved<'_>]),
        (occasion, stopwatch): (Occasion, &mut Stopwatch),
        reply: &mut Reply<'_>,
    ) -> Vec<usize> {
        let shard = &self.shard;
        let (requests, results) = resolved.split_at(part.requests.len());
        let mut locked = shard.lock_for(&needs_of_all(&[], resolved, Execution::Replicated), occasion);
        locked.execution = Execution::Replicated;
        let mut notifications = part.notifications.iter().peekable();
        let mut events = Vec::new();
        let mut note_until = |locked: &mut Locked<'_>, executed: usize| {
            events.extend(locked.events.take());
            while let Some(notification) = notifications.next_if(|next| next.behind <= executed) {
                let event = Event::named(notification.class, notification.name);
                events.extend(event.map(|event| Occurrence { event, key: notification.key.into() }));
            }
        };
        let ends = shard.execute_each(&mut locked, requests, (occasion, stopwatch), reply, &mut note_until);
        note_until(&mut locked, usize::MAX);
        let mut nowhere = Vec::new();
        for (command, args) in results {
            execute(command, &mut locked, *args, &mut Reply::new(&mut nowhere, Proto::Resp2));
        }
        locked.events.replace(events.into_iter());
        // Before the effects, which may change what was read; and behind them, for what was read after that.
        self.remember_tracked(part, occasion);
        shard.conclude(&mut locked, occasion);
        self.remember_tracked(part, occasion);
        shard.remember_again(requests.iter().copied(), occasion);
        ends
    }
}

fn needs_of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Needs {
    let mut slots = smallvec::SmallVec::from_iter(keys.map(slot_of));
    slots.sort_unstable();
    slots.dedup();
    Needs::Slots(slots)
}

#[cfg(test)]
mod tests;
