//! Freeing much memory without holding anybody up.

use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

/// What may wait to be freed; what comes when that many wait is freed where it is.
const MAX_WAITING: usize = 1024;

/// Drops `rubbish` on a thread for that; here and now if there is no thread to be had or too much waits for it.
pub fn discard(rubbish: impl Send + 'static) {
    static FREEING: OnceLock<SyncSender<Box<dyn Send>>> = OnceLock::new();
    let freeing = FREEING.get_or_init(|| {
        let (sender, waiting) = sync_channel::<Box<dyn Send>>(MAX_WAITING);
        let free = move || waiting.into_iter().for_each(drop);
        let _ = std::thread::Builder::new().name("discard".into()).spawn(free);
        sender
    });
    let _ = freeing.try_send(Box::new(rubbish));
}
