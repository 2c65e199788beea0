//! Wakes a blocked `XREADGROUP … CLAIM` when a pending entry has been idle for long enough, which no change of a key announces.

use std::sync::{Arc, Weak};
use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_command::needs::needs;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Shard;
use crate::blocking::waiters::{RECHECK_MS, Waiter};

/// Runs until the waiter is dropped. `alarm` has the log's time at which it can claim an entry.
pub(super) async fn run(shard: Arc<Shard>, waiter: Weak<Waiter>, mut alarm: watch::Receiver<Option<Millis>>) {
    loop {
        let Ok(Some(due)) = alarm.wait_for(Option::is_some).await.map(|due| *due) else { return };
        let sleep = Duration::from_millis(due.saturating_sub(shard.stamp.now()).clamp(1, RECHECK_MS));
        let is_changed = timeout(sleep, alarm.changed()).await.is_ok();
        let Some(waiter) = waiter.upgrade() else { return };
        if !is_changed {
            let _head = shard.await_slots(&waiter).await;
            ring(&shard, &waiter);
        }
    }
}

/// Has the waiter's queues served if its time has come, and sets its alarm anew.
fn ring(shard: &Shard, waiter: &Waiter) {
    let (command, args) = waiter.request();
    let Ok(needs) = needs(command, args) else { return };
    let locked = shard.lock(&needs, shard.stamp.now());
    let keys = &waiter.awaited.keys;
    match keys.iter().filter_map(|key| waiter.awaited.claims_at(&locked, key)).min() {
        Some(due) if due <= locked.now() => {
            waiter.set_alarm(None);
            shard.waiters.look_for(&locked, waiter);
        }
        due => waiter.set_alarm(due),
    }
    drop(locked);
    shard.attend();
}
