//! The state of one log entry while it is applied: its remaining units, its clock and seed, and the replies so far.

use slotcast_base::time::Millis;
use slotcast_base::version::FIRST;
use slotcast_raft::machine::TooNew;

use crate::apply::delivery::Delivery;
use crate::apply::lookahead::Lookahead;
use crate::asker::{Asker, Occasion, PieceReply};
use crate::forwarding::trailing::TrailingReads;
use crate::log::mailbox::ReturnAddress;
use crate::migration::departure::Departure;
use crate::stopwatch::Stopwatch;

/// What one entry executes with.
pub(crate) struct Entry<'a> {
    pub index: u64,
    pub rules: u16,
    pub units: Lookahead<'a>,
    pub now: Millis,
    pub seed: u64,
    /// This node has proposed it.
    pub here: bool,
    /// See [`Occasion::repeated`].
    pub repeated: Option<u64>,
    /// Notes what happens to slots that are about to leave.
    pub departure: Option<&'a mut Departure>,
    /// The slot for which the last unit was refused.
    pub refused: Option<u16>,
    /// Its condition has failed: nothing behind that is executed.
    pub is_void: bool,
    /// It has a condition.
    pub is_conditional: bool,
    /// Behind a tag: how many of its units are still to come.
    pub left: Option<u32>,
    /// Behind a tag: a reply was not made, since it would have been a long spare one.
    pub lacks_replies: bool,
    /// What the forwarded script that was answered last publishes.
    pub messages: Vec<&'a [u8]>,
    /// Behind a [tracked](crate::forwarding::tag::Tag::is_tracked) tag: the keys that each of its jobs has read.
    pub read: Option<Vec<Vec<&'a [u8]>>>,
    /// Behind a tag: the batch's messages, if this replica delivers them.
    pub delivery: Option<Box<Delivery<'a>>>,
    /// At a tag that this node has proposed: what its sender reads behind the batch.
    pub trailing: Option<Box<TrailingReads>>,
    /// Takes the replies to a script's writes, which nobody reads.
    pub unread: Vec<u8>,
    /// Whom to answer when all of it is applied, and what.
    pub answers: Vec<(ReturnAddress, PieceReply)>,
    /// What in it this version does not understand; nothing behind that is executed.
    pub unknown: Option<TooNew>,
    /// Runs while a piece of this node's connections executes.
    pub stopwatch: Stopwatch,
}

impl<'a> Entry<'a> {
    /// One that another node has proposed; its index, rules, time and seed are still to be set.
    pub fn new(units: Lookahead<'a>) -> Self {
        let (repeated, departure, refused, unknown) = (None, None, None, None);
        Entry {
            index: 0,
            rules: FIRST,
            units,
            now: 0,
            seed: 0,
            here: false,
            repeated,
            departure,
            refused,
            is_void: false,
            is_conditional: false,
            left: None,
            lacks_replies: false,
            messages: Vec::new(),
            read: None,
            delivery: None,
            trailing: None,
            unread: Vec::new(),
            answers: Vec::new(),
            unknown,
            stopwatch: Stopwatch::default(),
        }
    }

    #[cold]
    pub fn stop_at(&mut self, what: String) {
        self.unknown = Some(TooNew(what));
        self.units.stop();
    }

    /// Passes on where the replies of a transaction with so many requests end.
    pub(super) fn note_ends(
        &mut self,
        ends: Option<Vec<usize>>,
        requests: usize,
        occasion: Occasion,
    ) -> Option<Vec<usize>> {
        self.lacks_replies |= occasion.is_spare() && ends.as_ref().is_some_and(|ends| ends.len() < requests);
        ends
    }

    /// Of its next unit.
    pub fn occasion(&mut self, asker: Asker) -> Occasion<'static> {
        self.seed = self.seed.wrapping_add(1);
        self.left = self.left.map(|left| left.saturating_sub(1));
        let Entry { now, seed, rules, here, repeated, .. } = *self;
        Occasion { now, seed, asker, permit: &[], index: Some(self.index), rules, here, repeated }
    }
}
