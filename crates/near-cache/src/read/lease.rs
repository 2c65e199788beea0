//! One load in the whole cluster: who is to load a key takes a short *lease* on it; who comes second waits until the stream
//! of changes says that the key, or the lease, has changed. Nobody polls.
//!
//! The lease is an ordinary key beside the one it is for, with a time to live: should its holder die, the next one takes
//! it. It only saves loads. What makes them right is the condition under which a value is written.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::Push;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::cluster::{Cluster, Kind};

/// What a lease's name ends with; it begins with the key's, so that whoever may use that may use it too.
const SUFFIX: &[u8] = b":lease";

/// Keys whose changes somebody waits for.
#[derive(Debug, Default)]
pub struct Awaited(Mutex<HashMap<Bytes, Arc<Notify>>>);

impl Awaited {
    /// Wakes who waits for one of these.
    pub fn heard(&self, push: &Push) {
        let awaited = self.0.lock();
        if awaited.is_empty() {
            return;
        }
        match push {
            Push::Keys { keys, .. } => {
                keys.iter().filter_map(|(key, _)| awaited.get(&key[..])).for_each(|one| one.notify_one());
            }
            Push::Slots { .. } => awaited.values().for_each(|one| one.notify_one()),
            Push::Heartbeat(_) => {}
        }
    }
}

/// Who is to load.
#[derive(Debug)]
pub enum Turn {
    /// This process. Dropped or not, the lease has to be [given back](Lease::end).
    Ours,
    /// Another one, and something has changed now, or its time is over.
    Theirs,
    /// Nobody can tell.
    Unknown,
}

/// A key that is to be loaded.
#[derive(Debug)]
pub struct Lease {
    name: Bytes,
    key: Bytes,
    length: Duration,
    awaited: Arc<Awaited>,
    changed: Arc<Notify>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut awaited = self.awaited.0.lock();
        for key in [&self.name, &self.key] {
            if awaited.get(key).is_some_and(|changed| Arc::ptr_eq(changed, &self.changed)) {
                awaited.remove(key);
            }
        }
    }
}

impl Lease {
    /// Begins to listen; nothing is asked yet.
    pub fn on(key: &Bytes, length: Duration, awaited: &Arc<Awaited>) -> Lease {
        let (name, changed) = (Bytes::from([key, SUFFIX].concat()), Arc::new(Notify::new()));
        awaited.0.lock().extend([(name.clone(), changed.clone()), (key.clone(), changed.clone())]);
        Lease { name, key: key.clone(), length, awaited: awaited.clone(), changed }
    }

    /// Takes the lease, or waits until there is something new.
    pub async fn turn(&self, cluster: &Cluster) -> Turn {
        let length = self.length.as_millis().max(1).to_string();
        let words = [b"SET".as_slice(), &self.name, b"", b"NX", b"PX", length.as_bytes()];
        match cluster.request(slot_of(&self.name), Kind::Write, &words).await {
            Ok((answer, _)) if answer.frame == Frame::Null => {
                let _ = timeout(self.length, self.changed.notified()).await; // or its holder is gone
                Turn::Theirs
            }
            Ok(_) => Turn::Ours,
            Err(_) => Turn::Unknown,
        }
    }

    /// Gives it back. If that fails its time ends it.
    pub async fn end(self, cluster: &Cluster) {
        let _ = cluster.request(slot_of(&self.name), Kind::Write, &[b"DEL", &self.name]).await;
    }
}
