//! The entries of the request, transaction or script that this thread is executing.
//!
//! They reach the journal in one piece, before the unit's locks are released. So a crash leaves all of a unit or none, and units that
//! share a key are in the order of their execution. They are the thread's, not a lock's, since a unit may span databases.

use std::cell::RefCell;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_lua::libraries::Libraries;

use crate::journal::entry::Entry;
use crate::journal::last_writes::WriteSet;
use crate::journal::queue::{Journal, Stage};

/// A buffer that has grown beyond this is given back.
const KEEP_BYTES: usize = 1 << 20;
/// A long script's entries go to the journal in parts of this size; then a crash can leave it half done.
const MAX_GATHERED: usize = 256 << 20;

/// What has been noted.
#[derive(Default)]
pub struct Unit {
    entries: Vec<u8>,
    keys: WriteSet,
    /// The node's functions, if it has changed them.
    functions: Option<Arc<Libraries>>,
    /// A script is running that takes and releases locks call by call.
    is_open: bool,
}

thread_local! {
    static UNIT: RefCell<Unit> = RefCell::default();
}

/// Adds an entry that may change any key.
pub fn note(entry: &Entry<'_>) {
    UNIT.with_borrow_mut(|unit| {
        entry.put(&mut unit.entries);
        unit.keys.add_all();
    });
}

/// Adds an entry that only the readers of these keys have to wait for.
pub fn note_for<'k>(entry: &Entry<'_>, keys: impl IntoIterator<Item = &'k [u8]>) {
    UNIT.with_borrow_mut(|unit| {
        entry.put(&mut unit.entries);
        for key in keys {
            unit.keys.add(key);
        }
    });
}

/// Notes a change of the functions. All databases share them, so no slot's lock orders two such changes: the journal gets their
/// state as of the unit's end instead of the request.
pub fn note_functions(libraries: &Arc<Libraries>) {
    UNIT.with_borrow_mut(|unit| unit.functions = Some(libraries.clone()));
}

/// Ends the unit, unless it is [`Open`].
pub fn commit(journal: &Journal) {
    UNIT.with_borrow_mut(|unit| {
        if !unit.is_open {
            unit.hand_over(journal);
        }
    });
}

/// Takes the entries of a script that goes on on another thread.
pub fn suspend() -> Unit {
    UNIT.take()
}

impl Unit {
    fn hand_over(&mut self, journal: &Journal) {
        /// Held from reading the functions to appending them, so that the journal's last state of them is the newest.
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = self.functions.take().map(|libraries| {
            let turn = TURN.lock();
            let libraries = libraries.all();
            Entry::Functions(libraries.iter().map(|library| &*library.text).collect()).put(&mut self.entries);
            turn
        });
        journal.append(&self.entries, &self.keys);
        self.keys.clear();
        self.entries.clear();
        self.entries.shrink_to(KEEP_BYTES);
    }
}

/// The unit of a script that has reserved its databases. It ends when this is dropped, which has to be before they are released.
pub struct Open<'a>(&'a Journal);

impl<'a> Open<'a> {
    /// Goes on with what [`suspend`] has taken.
    pub fn resume(journal: &'a Journal, unit: Unit) -> Self {
        UNIT.set(Unit { is_open: true, ..unit });
        Self(journal)
    }

    /// Keeps the entries in memory bounded. Blocks; to be called with no slot locked.
    pub fn spill(&self) {
        UNIT.with_borrow_mut(|unit| {
            if unit.entries.len() > MAX_GATHERED {
                unit.hand_over(self.0);
                self.0.block_until(Stage::Written, true);
            }
        });
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        UNIT.take().hand_over(self.0);
    }
}
