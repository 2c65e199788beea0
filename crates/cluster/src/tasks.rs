//! Tasks that end with their owner.

use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;

/// A few of the cluster's tasks. None is polled again once this is dropped.
#[derive(Default)]
pub struct Tasks(Vec<AbortHandle>);

impl Tasks {
    /// Starts another.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let (task, handle) = abortable(Box::pin(task));
        spawn(Class::Control, task.map(drop));
        self.0.push(handle);
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}
