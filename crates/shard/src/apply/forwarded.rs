//! Applying a [forwarded](crate::forwarding) write batch: once, and with replies on the node that has sent it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use slotcast_keyspace::locked::Needs;
use slotcast_tracking::origin::Cause;
use slotcast_wire::reply::{Proto, Reply};
use tokio::time::Instant;

use crate::apply::delivery::Delivery;
use crate::apply::entry::Entry;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion, PieceReply, RELAYED};
use crate::forwarding::kept::MAX_SPARE;
use crate::forwarding::messages::LoggedMessages;
use crate::forwarding::outcome::NEXT_SCRIPT;
use crate::forwarding::outcome::{Basis, Outcome, Told, read_answer};
use crate::forwarding::span::Span;
use crate::forwarding::tag::Tag;
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::unit::{Resolved, is_affordable};

/// A follower delivers logged messages only if it was current within this time, which outlasts a failover. So a replay delivers none.
const CURRENT_WITHIN: Duration = Duration::from_secs(5);

impl ShardMachine {
    /// Executes the units behind a tag, unless they have counted before.
    pub(super) fn tagged<'a>(&self, entry: &mut Entry<'a>, tag: Tag, messages: &'a [u8]) {
        if !self.shard.marks.lock().admit(&tag, entry.index) {
            // The scripts behind it have run as if it counted.
            if entry.is_conditional {
                entry.is_void = true;
                self.shard.last_fulfilled.store(0, Ordering::Release);
            }
            for _ in (0..tag.units).take_while(|_| entry.units.next(&self.shard.keyspace).is_some()) {
                entry.seed = entry.seed.wrapping_add(1);
            }
            return;
        }
        entry.left = Some(tag.units);
        if !messages.is_empty() && (entry.here || self.was_current_lately()) {
            entry.delivery =
                LoggedMessages::read(messages).ok().map(|logged| Box::new(Delivery::new(logged)));
        }
        if let Some(proto) = tag.kept {
            self.keep_replies(entry, tag, proto);
        } else if let Some(mut piece) = self.shard.outbound.take(&tag) {
            if tag.units == 0 {
                // It is withdrawn or sent back, with the messages in front of its first write.
                piece.reply.held.clear();
            }
            piece.reply.note_start();
            let answer = self.piece(piece, entry);
            entry.answers.push(answer);
        }
        let mut nowhere = Vec::new();
        while entry.left.is_some_and(|left| left > 0) && !entry.units.is_done() {
            nowhere.clear();
            self.step(entry, Asker::default(), &mut Reply::new(&mut nowhere, Proto::Resp2));
        }
        (entry.left, entry.refused) = (None, None);
        entry.delivery = None;
    }

    fn was_current_lately(&self) -> bool {
        self.shard
            .proposer()
            .is_some_and(|proposer| proposer.group().is_within(CURRENT_WITHIN, Instant::now()))
    }

    /// Executes a batch's next logged step, behind the messages that precede it.
    #[inline]
    pub(super) fn step(
        &self,
        entry: &mut Entry<'_>,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        if let Some(delivery) = &mut entry.delivery {
            delivery.begin_step(|id, request, lagging| {
                self.shard.observer.deliver(entry.here, id, request, lagging)
            });
        }
        let transaction = self.unit(entry, asker, reply);
        if entry.refused.is_some() {
            entry.delivery = None;
        }
        transaction
    }

    fn keep_replies(&self, entry: &mut Entry<'_>, tag: Tag, proto: Proto) {
        self.shard.kept.lock().release(&tag);
        entry.lacks_replies = false;
        let asker = Asker { author: Some(RELAYED), stamped: tag.is_stamped, ..Asker::default() };
        let steps = (0..tag.units).map(|_| PieceStep::Logged).collect();
        let first_change = tag.is_tracked.then(|| self.shard.observer.count_of(entry.index));
        entry.read = tag.is_tracked.then(Vec::new);
        let mut piece = Piece { asker, proto, ..Piece::of(ReturnAddress::here().0, steps) };
        if let Some(trailing) = entry.trailing.take() {
            piece.append(*trailing);
        }
        let count = piece.steps.len();
        let (_, answer) = self.piece(piece, entry);
        if let Some(first) = first_change {
            self.shard.observer.caused(entry.index, first, Cause::Batch(tag.life, tag.number));
        }
        // Other batches of this entry may have changed its keys behind it.
        let basis = entry.read.take().map(|read| Basis {
            lineage: self.shard.history.lineage(),
            index: entry.index.saturating_sub(1),
            read,
        });
        let (reached, answer) = match answer {
            PieceReply::Partly(reached, answer) => (reached, *answer),
            answer => (count, answer),
        };
        let messages = std::mem::take(&mut entry.messages);
        let outcome = match answer {
            PieceReply::Applied { bytes, .. }
                if !entry.here && (entry.lacks_replies || bytes.len() > MAX_SPARE) =>
            {
                return;
            }
            PieceReply::Applied { mut bytes, transaction, index, refused, .. } => {
                if transaction.is_some() {
                    Span { lineage: self.shard.history.lineage(), first: index, last: index }.put(&mut bytes);
                }
                let told = Told { transaction, messages, ..Told::of(&bytes) };
                let outcome = Outcome::Done { index, reached, refused, told }.bytes();
                basis.map(|basis| basis.around(&outcome)).unwrap_or(outcome)
            }
            _ => Outcome::Gone.bytes(),
        };
        let mut kept = self.shard.kept.lock();
        kept.keep(tag.id(), outcome, entry.now);
        if !entry.here {
            kept.note_sent(tag.id());
        }
    }

    /// Whether a request behind a tag is a read whose reply is not worth making here. Senders of version 5 have put those into the log.
    #[cold]
    pub(super) fn skips_read(
        &self,
        (command, args): Resolved<'_>,
        (database, needs): (u32, &Needs),
        occasion: Occasion,
    ) -> bool {
        let locked = self.shard.database(database).lock(needs, occasion.now);
        !command.runs_scripts()
            && (occasion.asker.author.is_none() || !is_affordable(&locked, (command, args), occasion, 0))
    }

    /// Executes a script's effects, if it has any, and writes the replies that its leader has found.
    pub(super) fn answer<'a>(
        &self,
        entry: &mut Entry<'a>,
        body: &'a [u8],
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        let Ok((has_effects, told, took)) = read_answer(body) else {
            entry.stop_at("an unknown form of a script's replies".into());
            return None;
        };
        entry.stopwatch.add(took);
        entry.refused = None;
        if has_effects {
            self.unit(entry, asker, reply);
        }
        if let Some(delivery) = &mut entry.delivery {
            delivery.add(&told.messages);
        }
        let author = asker.author?;
        if entry.refused.is_none() {
            entry.messages.extend(told.messages);
        }
        if author == RELAYED {
            entry.messages.push(NEXT_SCRIPT);
        }
        if let Some(read) = &mut entry.read {
            read.push(told.read.clone());
        }
        if entry.refused.is_some() {
            return None;
        }
        for key in told.read.iter().filter(|_| asker.tracking) {
            self.shard.observer.remember(author, key);
        }
        if author == RELAYED && asker.stamped && told.transaction.is_none() {
            // The log does not name the script's keys, so the stamp promises them no time to live.
            reply.raw(&self.shard.stamp_of(entry.index, 0));
        }
        reply.raw(told.bytes);
        told.transaction
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_base::log_clock::LogTime;
    use slotcast_base::version::NEWEST;
    use slotcast_raft::machine::Machine;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::apply::machine::tests::{machine, text};
    use crate::forwarding::messages::{Copied, MessageId, Series};
    use crate::log::piece::Pieces;
    use crate::log::proposal::{begin, put_request, put_tag_with_messages};

    #[test]
    fn neither_a_replay_nor_a_repeat_delivers_a_logged_message() {
        let entry = |number| {
            let id = MessageId { series: Series { publisher: 1, batch: number }, nth: 0 };
            let copies = vec![Copied { behind: 1, preceding: u32::MAX, request: &b"message"[..] }];
            let messages = LoggedMessages { id, steps: 1, lagging: Vec::new(), copies }.bytes();
            let tag =
                Tag { life: 7, number, floor: 0, units: 2, kept: None, is_stamped: false, is_tracked: false };
            let mut bytes = Vec::new();
            begin(NEWEST, LogTime(1), 1, &mut bytes);
            put_tag_with_messages(&tag, &messages, &mut bytes);
            for _ in 0..tag.units {
                put_request(OwnedArgs::from_iter(["INCR", "n"]).encoded(), &mut bytes);
            }
            bytes
        };
        let (mut machine, shard, told) = machine();
        machine.replay(1, 1, &[&entry(1)]).unwrap();
        machine.apply(2, 1, &entry(2).into(), None).unwrap();
        for index in [3, 4] {
            machine.apply(index, 1, &entry(3).into(), Some(Arc::new(Pieces::default()))).unwrap();
        }
        assert_eq!(text(&shard, "n").as_deref(), Some("6"));
        assert_eq!(Vec::from_iter(told.1.lock().iter().map(|id| id.series.batch)), [3]);
    }
}
