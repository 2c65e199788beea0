//! MONITOR: the connections that are shown every request as it begins. Costs a look at one flag a turn while there are none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::server::push::outbox::Outbox;

/// See the module's documentation.
#[derive(Default)]
pub struct Monitors {
    outboxes: Mutex<Vec<Arc<Outbox>>>,
    some: AtomicBool,
}

impl Monitors {
    /// Whether anybody looks on.
    #[inline]
    pub fn look_on(&self) -> bool {
        self.some.load(Relaxed)
    }

    /// Shows a connection all requests from now on.
    pub fn add(&self, outbox: &Arc<Outbox>) {
        self.change(outbox.client().id, Some(outbox.clone()));
    }

    /// It is shown no more.
    pub fn remove(&self, id: u64) {
        if self.look_on() {
            self.change(id, None);
        }
    }

    /// Shows a line to all. One that doesn't read is closed, like a subscriber with more than `limit` bytes waiting.
    pub fn show(&self, line: &[u8], limit: u64) {
        for outbox in &*self.outboxes.lock() {
            // Closing it is all there is to do.
            let _ = outbox.deliver_line(line, limit);
        }
    }

    fn change(&self, id: u64, outbox: Option<Arc<Outbox>>) {
        let mut outboxes = self.outboxes.lock();
        outboxes.retain(|outbox| outbox.client().id != id);
        outboxes.extend(outbox);
        self.some.store(!outboxes.is_empty(), Relaxed);
    }
}
