//! One load in the whole cluster: who is to load a key takes a short *lease* on it; who comes second waits until the stream
//! of changes says that the key, or the lease, has changed. Only who hears no stream of the key polls.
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
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::cluster::{Cluster, Kind};

/// What a lease's name ends with; it begins with the key's, so that whoever may use that may use it too.
const SUFFIX: &[u8] = b":lease";

/// Who would not hear that the key has changed asks again so soon.
const POLL: Duration = Duration::from_millis(50);

/// Keys whose changes somebody waits for. One key may have several loads: a change of it begins another.
#[derive(Debug, Default)]
pub struct Awaited(Mutex<HashMap<Bytes, Vec<Arc<Notify>>>>);

impl Awaited {
    /// Wakes who waits for one of these.
    pub fn heard(&self, push: &Push) {
        let awaited = self.0.lock();
        if awaited.is_empty() {
            return;
        }
        match push {
            Push::Keys { keys, .. } => {
                let waiting = keys.iter().filter_map(|(key, _)| awaited.get(&key[..]));
                waiting.flatten().for_each(|one| one.notify_one());
            }
            Push::Slots { .. } => awaited.values().flatten().for_each(|one| one.notify_one()),
            Push::Heartbeat(_) => {}
        }
    }

    /// Wakes all: a stream has begun without telling what came before.
    pub fn missed(&self) {
        self.0.lock().values().flatten().for_each(|one| one.notify_one());
    }
}

/// Who is to load.
#[derive(Debug)]
pub enum Turn {
    /// This process.
    Ours,
    /// Another one, and something has changed now, or its time is over.
    Theirs,
    /// Nobody can tell.
    Unknown,
}

/// A key that is to be loaded. Dropped before it has [ended](Lease::end), it gives the lease back in the background.
#[derive(Debug)]
pub struct Lease {
    name: Bytes,
    key: Bytes,
    length: Duration,
    /// The lease's value: after its time it may be another's.
    token: String,
    /// Where it may be ours.
    held_in: Option<Arc<Cluster>>,
    awaited: Arc<Awaited>,
    changed: Arc<Notify>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let (Some(cluster), Ok(runtime)) = (self.held_in.take(), Handle::try_current()) {
            let (name, token) = (self.name.clone(), self.token.clone());
            runtime.spawn(async move { give_back(&cluster, &name, &token).await });
        }
        let mut awaited = self.awaited.0.lock();
        for key in [&self.name, &self.key] {
            let Some(waiting) = awaited.get_mut(key) else { continue };
            waiting.retain(|changed| !Arc::ptr_eq(changed, &self.changed));
            if waiting.is_empty() {
                awaited.remove(key);
            }
        }
    }
}

impl Lease {
    /// Begins to listen; nothing is asked yet.
    pub fn on(key: &Bytes, length: Duration, awaited: &Arc<Awaited>) -> Lease {
        let (name, changed) = (Bytes::from([key, SUFFIX].concat()), Arc::new(Notify::new()));
        for key in [&name, key] {
            awaited.0.lock().entry(key.clone()).or_default().push(changed.clone());
        }
        let token = format!("{:x}", rand::random::<u128>());
        Lease { name, key: key.clone(), length, token, held_in: None, awaited: awaited.clone(), changed }
    }

    /// Takes the lease, or waits until there is something new. `is_heard`: a stream tells of the key's changes.
    pub async fn turn(&mut self, cluster: &Arc<Cluster>, is_heard: bool) -> Turn {
        let length = self.length.as_millis().max(1).to_string();
        let words = [b"SET".as_slice(), &self.name, self.token.as_bytes(), b"NX", b"PX", length.as_bytes()];
        self.held_in = Some(cluster.clone());
        match cluster.request(slot_of(&self.name), Kind::Write, &words).await {
            Ok((answer, _)) if answer.frame == Frame::Null => {
                self.held_in = None;
                let patience = if is_heard { self.length } else { self.length.min(POLL) };
                let _ = timeout(patience, self.changed.notified()).await; // or its holder is gone
                Turn::Theirs
            }
            Ok(_) => Turn::Ours,
            Err(error) => {
                self.held_in.take_if(|_| error.is_certain());
                Turn::Unknown
            }
        }
    }

    /// Gives it back. If that fails its time ends it.
    pub async fn end(mut self) {
        if let Some(cluster) = &self.held_in {
            give_back(cluster, &self.name, &self.token).await;
        }
        self.held_in = None;
    }
}

async fn give_back(cluster: &Cluster, name: &[u8], token: &str) {
    let _ = cluster.request(slot_of(name), Kind::Write, &[b"DELEX", name, b"IFEQ", token.as_bytes()]).await;
}
