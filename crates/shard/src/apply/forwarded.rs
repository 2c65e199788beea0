//! Applying a [forwarded](crate::forwarding) write batch: once, and with replies on the node that has sent it.

use std::sync::atomic::Ordering;

use slotcast_keyspace::locked::Needs;
use slotcast_wire::reply::{Proto, Reply};

use crate::apply::entry::Entry;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion, PieceReply, RELAYED};
use crate::forwarding::kept::MAX_SPARE;
use crate::forwarding::outcome::{Outcome, Told, read_answer};
use crate::forwarding::span::Span;
use crate::forwarding::tag::Tag;
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::unit::{Resolved, is_affordable};

impl ShardMachine {
    /// Executes the units behind a tag, unless they have counted before.
    pub(super) fn tagged(&self, entry: &mut Entry<'_>, tag: Tag) {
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
        if let Some(proto) = tag.kept {
            self.keep_replies(entry, tag, proto);
        } else if let Some(piece) = self.shard.outbound.take(&tag) {
            let answer = self.piece(piece, entry);
            entry.answers.push(answer);
        }
        let mut nowhere = Vec::new();
        while entry.left.is_some_and(|left| left > 0) && !entry.units.is_done() {
            nowhere.clear();
            self.unit(entry, Asker::default(), &mut Reply::new(&mut nowhere, Proto::Resp2));
        }
        (entry.left, entry.refused) = (None, None);
    }

    fn keep_replies(&self, entry: &mut Entry<'_>, tag: Tag, proto: Proto) {
        self.shard.kept.lock().release(&tag);
        entry.lacks_replies = false;
        let asker = Asker { author: Some(RELAYED), stamped: tag.is_stamped, ..Asker::default() };
        let steps = (0..tag.units).map(|_| PieceStep::Logged).collect();
        let (_, answer) =
            self.piece(Piece { asker, proto, ..Piece::of(ReturnAddress::here().0, steps) }, entry);
        let (reached, answer) = match answer {
            PieceReply::Partly(reached, answer) => (reached, *answer),
            answer => (tag.units as usize, answer),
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
                Outcome::Done {
                    index,
                    reached,
                    refused,
                    told: Told { transaction, messages, ..Told::of(&bytes) },
                }
                .bytes()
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
        let author = asker.author.filter(|_| entry.refused.is_none())?;
        told.read.iter().for_each(|key| self.shard.observer.remember(author, key));
        if author == RELAYED && asker.stamped && told.transaction.is_none() {
            // The log does not name the script's keys, so the stamp promises them no time to live.
            reply.raw(&self.shard.stamp_of(entry.index, 0));
        }
        reply.raw(told.bytes);
        entry.messages.extend(told.messages);
        told.transaction
    }
}
