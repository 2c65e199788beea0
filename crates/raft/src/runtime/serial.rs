//! Lets the groups of a node use several cores, while no two tasks of one member run at once.
//!
//! openraft's tasks share the log, the vote and the lease with the member's driver and inbox, which judge by several of these
//! together. So each poll of any of them holds the member's lock.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::stage::Stage;
use slotcast_event_loop::{spawn_boxed, spawn_joined};
use tokio::task::JoinHandle;

tokio::task_local! {
    /// Of the member whose task is being polled: openraft does not say for whom it spawns.
    static CURRENT: Serial;
}

/// One member's lock, and the class of openraft's tasks for it.
#[derive(Clone)]
pub struct Serial(Arc<Mutex<Stage>>, Class);

impl Serial {
    /// For a new member.
    pub fn new(class: Class, stage: Stage) -> Serial {
        Serial(Arc::new(Mutex::new(stage)), class)
    }

    /// Makes a future one of the member's. It must not poll another such future.
    pub async fn run<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(CURRENT.scope(self.clone(), future));
        poll_fn(|context| self.0.lock().measure(|| future.as_mut().poll(context))).await
    }
}

/// Starts one of openraft's tasks, for the member whose task asks.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    match CURRENT.try_with(Serial::clone) {
        // Boxed, or each wrapper would hold room for it once more.
        Ok(serial) => spawn_joined(serial.1, serial.run(Box::pin(future))),
        Err(_) => spawn_boxed(future),
    }
}
