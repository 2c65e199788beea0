//! How messages join a run. They keep the order of their requests, and follow the writes before them.
//!
//! In a database that one shard has whole, or while a run is about one slot, a message goes out when the step before it is applied. Where no later write may
//! overtake it on another node either, the log [has a copy](slotcast_shard::forwarding::messages). Otherwise messages are *postponed*
//! until their turn: another shard may be slower or a slot refused, and only their connection knows when all before them is done.

use slotcast_session::entry::Entry;
use slotcast_shard::forwarding::messages::{Copied, LoggedMessages, MessageId};
use slotcast_shard::log::mailbox::Hold;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::gather::{Gather, MAX_BYTES};
use crate::server::dispatch::routing::redirects::route_channels;
use crate::server::dispatch::run::Placement;
use crate::server::push::publisher::message_of;
use crate::server::script::caller::Postponed;
use crate::server::script::messages::Numbered;

impl Gather<'_, '_> {
    /// Whether the messages of the request at hand have to wait for its turn.
    #[inline]
    pub(super) fn postpones(&self) -> bool {
        self.pieces.len() > 1 || self.has_postponed
    }

    /// The request at hand is about this slot, or about no one slot.
    #[inline]
    pub(super) fn note_slot(&mut self, slot: Option<u16>) {
        if self.slot.take_if(|common| Some(*common) != slot).is_some() {
            self.has_postponed |= self.is_divided() && !self.pieces[0].held.is_empty();
        }
    }

    /// PUBLISH and SPUBLISH.
    pub(super) fn place_message(&mut self, entry: &'static Entry, args: Args<'_>) -> Option<()> {
        route_channels(self.turn, self.session, entry.command, args).ok()?;
        if self.at.len() > MAX_BYTES || !self.mixes() && !self.is_divided() {
            return None;
        }
        self.has_postponed |= !self.mixes();
        if let Some(messages) = self.hold_messages(None, vec![(0, args.into())]) {
            self.note(entry, Placement::Message, Some(messages));
        }
        Some(())
    }

    /// Holds the messages of a transaction that is about to be the next step of a piece. Without a piece they follow the last step,
    /// or else their request is put off, and there is nothing to hold.
    pub(super) fn hold_messages(&mut self, piece: Option<usize>, queued: Vec<Numbered>) -> Option<Postponed> {
        for message in
            queued.iter().map(|(_, request)| message_of(request.as_args())).filter(|message| message.sharded)
        {
            self.note_slot(Some(slot_of(message.channel)));
        }
        self.has_postponed |= self.slot.is_none() && self.is_divided();
        let is_inside = piece.is_some();
        let postpones = self.postpones();
        let draft = &mut self.pieces[piece.unwrap_or(0)];
        let behind = draft.logged_steps() + u32::from(is_inside);
        for (preceding, request) in &queued {
            let message = message_of(request.as_args());
            self.bytes += message.encoded_len();
            if postpones {
                self.channels.extend(message.sharded.then(|| slot_of(message.channel)));
            } else if self.turn.is_standalone() {
                let preceding = if is_inside { *preceding as u32 } else { u32::MAX };
                self.copies.push(Copied { behind, preceding, request: request.clone() });
            }
        }
        if postpones && !is_inside {
            return None;
        }
        let client = self.jobs.caller(self.turn, self.session);
        let messages =
            if postpones { Postponed::new(client, queued) } else { Postponed::until_commit(client, queued) };
        let step = draft.steps.len().checked_sub(usize::from(!is_inside));
        draft.held.push_back(Hold { step, is_inside, caller: messages.caller() });
        Some(messages)
    }

    /// Holds what the scripts of the request at hand will publish, if that has to wait for its turn.
    pub(super) fn hold_scripts_messages(&mut self) -> Option<Postponed> {
        self.has_postponed |= self.slot.is_none() && self.is_divided() && self.mixes();
        self.postpones().then(|| Postponed::new(self.jobs.caller(self.turn, self.session), Vec::new()))
    }

    /// What the log has to carry of the first piece's messages, if anything. With several shards a write may overtake a message,
    /// unless that is for its slot.
    pub(super) fn logged_messages(&mut self) -> Vec<u8> {
        let Some(first) = self.pieces.first().filter(|first| first.has_writes) else {
            return Vec::new();
        };
        let steps = self.prompt_steps.min(first.logged_steps() - 1);
        self.copies.retain(|copy| copy.behind <= steps);
        let is_needed = match self.is_whole {
            true => !self.copies.is_empty() || self.run.has_jobs && steps > 0,
            false => self.copies.iter().any(|copy| message_of(copy.request.as_args()).sharded),
        };
        if !is_needed || !self.mixes() {
            return Vec::new();
        }
        let series = self.rules.outbox.next_series(|| first.shard.stamp.seed());
        self.jobs.caller(self.turn, self.session).number_messages(series);
        let lagging = self.turn.server.publisher.lagging.lock().clone();
        let copies = self.copies.iter().map(|copy| Copied {
            behind: copy.behind,
            preceding: copy.preceding,
            request: copy.request.encoded(),
        });
        let logged = LoggedMessages {
            id: MessageId { series, nth: 0 },
            steps,
            lagging: lagging.iter().map(|node| &node.as_bytes()[..]).collect(),
            copies: copies.collect(),
        };
        logged.bytes()
    }
}
