//! Writers that write behind through a cache of either language, and the Rust cache's worker. All share one set of queues.

use std::cell::RefCell;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use slotcast_near_cache::write_behind::{Portion, WriteBehind};
use slotcast_verify::writes::Fate;
use tokio::time::sleep;

use crate::caches::Watch;
use crate::clock;
use crate::source::Source;
use crate::workload::Stop;

/// The name of the queues.
pub const QUEUES: &str = "behind";
/// Between two writes of a writer.
const PACE: Duration = Duration::from_millis(100);
/// A key is written so often in a row, to test the order, and then never again, so that no later write hides its loss.
const REWRITES: usize = 2;

/// Writes keys that start with `prefix`, until told to stop. `put` sends one write and says what became of it.
pub async fn write(
    prefix: Vec<u8>,
    put: impl AsyncFn(&[u8], u32) -> Fate,
    source: Rc<RefCell<Source>>,
    watch: Watch,
    stop: Stop,
) {
    for count in (0..).take_while(|_| !stop.get()) {
        sleep(PACE).await;
        let _writing = watch.writers().read().await;
        let key = [&prefix[..], (count / REWRITES).to_string().as_bytes()].concat();
        let number = source.borrow_mut().begin(&key);
        let fate = put(&key, number).await;
        source.borrow_mut().end(&key, fate);
    }
}

/// Writes through the Rust cache. A number's digits are also its JSON, which Node's workers read.
pub async fn put(queues: &WriteBehind, key: &[u8], number: u32) -> Fate {
    match queues.put(key, number.to_string()).await {
        Ok(()) => Fate::Acknowledged(clock::now()),
        Err(error) if error.is_certain() => Fate::Never,
        Err(_) => Fate::Unknown,
    }
}

/// Runs the Rust cache's worker; returns why it ended.
pub async fn work(queues: WriteBehind, source: Rc<RefCell<Source>>) -> String {
    let store = |batch: Portion<String>| {
        let batch =
            batch.into_iter().map(|(key, value)| (key.to_vec(), value.and_then(|text| text.parse().ok())));
        ready(source.borrow_mut().store(batch).then_some(()).ok_or("the source is down"))
    };
    format!("the Rust cache's worker has ended: {}", queues.run(store).await)
}
