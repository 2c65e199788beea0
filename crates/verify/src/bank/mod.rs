//! Transactions over keys of several shards, and the checks that they are atomic.
//!
//! A [`teller::Teller`] moves money between accounts, and two tokens between slots. Each transfer also appends its number to the
//! *journal* of every account that it changes. An *audit* is a transaction that reads all accounts: it must find the sum 0, and each
//! token once. The last one also reads the journals, which then show whether each transfer counts once, everywhere or nowhere, and
//! from one moment on.

mod books;
pub mod line;
pub mod teller;

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use slotcast_wire::slot::slot_of;

use crate::bank::books::Books;

/// The slots that hold accounts.
pub const BRANCHES: usize = 4;
/// One in the first shard, and one in each other shard if there are three or four.
pub const BRANCH_SLOTS: [Range<u16>; BRANCHES] = [100..200, 6000..6100, 9000..9100, 14000..14100];
/// Two in each branch, so that some transfers stay within one slot and meet the others there.
const ACCOUNTS: usize = 2 * BRANCHES;

/// A hash tag for each of [`BRANCH_SLOTS`].
pub fn tags() -> [String; BRANCHES] {
    BRANCH_SLOTS.map(|slots| {
        let mut tags = (0..u32::MAX).map(|number| number.to_string());
        tags.find(|tag| slots.contains(&slot_of(tag.as_bytes()))).unwrap_or_default()
    })
}

/// The accounts of one database, and all that their clients were told. A cheap handle.
#[derive(Clone)]
pub struct Bank {
    /// What the names of each branch's keys begin with.
    prefixes: Arc<[String; BRANCHES]>,
    /// Whether one shard holds all keys, so that a script may use any.
    is_whole: bool,
    books: Arc<Mutex<Books>>,
}

impl Bank {
    /// With keys that begin with `prefix`, and do not exist yet.
    pub fn new(prefix: &str, is_whole: bool) -> Bank {
        let prefixes = Arc::new(tags().map(|tag| format!("{prefix}{{{tag}}}:bank")));
        Bank { prefixes, is_whole, books: Arc::default() }
    }

    /// From now on acknowledged writes may be lost, and so half of a transfer. Requests must still be answered.
    pub fn excuse_losses(&self) {
        self.books().has_losses = true;
    }

    /// What was found wrong since the last call.
    pub fn take_violations(&self) -> Vec<String> {
        std::mem::take(&mut self.books().violations)
    }

    /// A violation, unless a transfer across shards, an audit and a token's move have been acknowledged. Closing the books counts too.
    pub fn lack(&self) -> Option<String> {
        let books = self.books();
        books.lack().map(|lack| format!("too little was done: no {lack:?} among {}", books.summary()))
    }

    /// How much was done, in words.
    pub fn summary(&self) -> String {
        self.books().summary()
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn key(&self, branch: usize, name: &str) -> String {
        format!("{}:{name}", self.prefixes[branch])
    }

    fn balance(&self, account: usize) -> String {
        self.key(branch_of(account), &format!("balance{account}"))
    }

    fn journal(&self, account: usize) -> String {
        self.key(branch_of(account), &format!("journal{account}"))
    }
}

fn branch_of(account: usize) -> usize {
    account / 2
}
