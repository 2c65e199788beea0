//! On a leader: the turns that have come for another node's blocked requests, until that node has heard of them.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A ticket gets no further turn before its node has answered the last, which bounds them.
#[derive(Default)]
pub struct Turns {
    state: Mutex<State>,
    news: Notify,
}

#[derive(Default)]
struct State {
    /// How many came before `unheard`.
    earlier: u64,
    unheard: VecDeque<u64>,
    /// So many updates are being executed. Their answers will carry the turns, so the poll need not end.
    updates: usize,
}

impl Turns {
    /// A ticket's turn has come.
    pub fn give(&self, ticket: u64) {
        let mut state = self.state.lock();
        state.unheard.push_back(ticket);
        if state.updates == 0 {
            self.news.notify_waiters();
        }
    }

    /// Forgets so many of all turns; how many came before the others, and those.
    pub fn after(&self, heard: u64) -> (u64, Vec<u64>) {
        let mut state = self.state.lock();
        while state.earlier < heard && state.unheard.pop_front().is_some() {
            state.earlier += 1;
        }
        (state.earlier, state.unheard.iter().copied().collect())
    }

    /// Executes an update. The caller has to answer it with the turns as they are afterwards.
    pub fn during(&self, update: impl FnOnce()) {
        self.state.lock().updates += 1;
        update();
        self.state.lock().updates -= 1;
    }

    /// Waits until there are more than `heard`.
    pub async fn until_more_than(&self, heard: u64) {
        let news = self.news.notified();
        if self.after(heard).1.is_empty() {
            news.await;
        }
    }
}
