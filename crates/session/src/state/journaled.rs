//! What a connection's replies, and its WAITAOF, wait for on a single node with `appendonly yes`.

use slotcast_keyspace::journal::queue::Journal;

/// Positions in the node's journal.
#[derive(Clone, Copy, Debug, Default)]
pub struct Journaled {
    /// A write is among the requests that are being answered.
    pub is_writing: bool,
    /// Its replies may tell of all up to here.
    pub seen: u64,
    /// Since it produced them, it has let other connections add their entries to the batch.
    pub has_yielded: bool,
    /// Its next write was held back, and the disk has caught up with that moment.
    pub has_waited: bool,
    /// Its own writes end before this.
    written: u64,
}

impl Journaled {
    /// Replies were produced.
    pub fn answered(&mut self, journal: &Journal) {
        if self.is_writing {
            self.written = journal.appended();
            self.seen = self.written;
            self.has_waited = false;
        }
        self.has_yielded = false;
    }

    /// A reply or a push may tell of any write so far.
    #[inline]
    pub fn depend_on_all(&mut self, journal: &Journal) {
        self.seen = journal.appended();
    }

    /// The position behind its last write.
    pub fn written(&self, journal: &Journal) -> u64 {
        if self.is_writing { journal.appended() } else { self.written }
    }
}
