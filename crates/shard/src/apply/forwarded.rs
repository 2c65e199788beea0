//! Applying a [forwarded](crate::forwarding) write batch: once, and with replies on the node that has sent it.

use std::sync::atomic::Ordering;

use slotcast_wire::reply::{Proto, Reply};

use crate::apply::machine::{Entry, ShardMachine};
use crate::asker::{Asker, PieceReply};
use crate::forwarding::outcome::{Outcome, Told, read_answer};
use crate::forwarding::tag::Tag;
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};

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
        // No connection has this id.
        let asker = Asker { author: Some(0), ..Asker::default() };
        let steps = (0..tag.units).map(|_| PieceStep::Logged).collect();
        let (_, answer) =
            self.piece(Piece { asker, proto, ..Piece::of(ReturnAddress::here().0, steps) }, entry);
        let (reached, answer) = match answer {
            PieceReply::Partly(reached, answer) => (reached, *answer),
            answer => (tag.units as usize, answer),
        };
        let messages = std::mem::take(&mut entry.messages);
        let outcome = match answer {
            PieceReply::Applied { bytes, transaction, index, refused, .. } => Outcome::Done {
                index,
                reached,
                refused,
                told: Told { transaction, messages, ..Told::of(&bytes) },
            }
            .bytes(),
            _ => Outcome::Gone.bytes(),
        };
        self.shard.kept.lock().keep(tag.id(), outcome, entry.now);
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
        reply.raw(told.bytes);
        entry.messages.extend(told.messages);
        told.transaction
    }
}
