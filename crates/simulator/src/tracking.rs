//! What ordinary clients do with `CLIENT TRACKING`: the server names the keys that have changed, and when the connection is
//! lost, everything in memory goes. Without a connection nothing is kept.
//!
//! Two things are in their favour here: one connection tells of all shards (most clients need one a node, and drop all when any
//! of them is lost), and a value is not kept that was overtaken while it was on its way (not all clients see to that).

use std::cell::{Cell, RefCell};

use slotcast_wire::frame::Frame;

use crate::KEYS;
use crate::caches::{Cached, Plain};
use crate::channel::{Heard, listen};
use crate::judge::{From, Read};
use crate::world::Mode;

/// See the module's documentation.
pub struct Tracking {
    plain: Plain,
    is_heard: Cell<bool>,
    /// How often each key was invalidated.
    changes: RefCell<[u64; KEYS]>,
}

impl Tracking {
    /// Hears nothing yet.
    pub fn new(plain: Plain) -> Tracking {
        Tracking { plain, is_heard: Cell::new(false), changes: RefCell::new([0; KEYS]) }
    }

    /// Listens, for ever.
    pub async fn follow(&self, nodes: &[String]) {
        let request = ["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", Mode::Tracking.prefix()];
        listen(nodes, &request, async |heard| match heard {
            Heard::Begun => self.is_heard.set(true),
            Heard::Push(push) => self.invalidate(&push),
            Heard::Lost => {
                self.is_heard.set(false);
                (0..KEYS).for_each(|key| self.drop(key));
            }
        })
        .await;
    }

    /// `invalidate`, and the keys; no keys: all.
    fn invalidate(&self, push: &[Frame]) {
        let Some(Frame::Array(keys)) = push.get(1) else {
            return (0..KEYS).for_each(|key| self.drop(key));
        };
        let names = keys.iter().filter_map(|key| std::str::from_utf8(key.as_bytes()?).ok());
        let keys = names.filter_map(|name| name.strip_prefix(Mode::Tracking.prefix())?.parse().ok());
        keys.filter(|key| *key < KEYS).for_each(|key| self.drop(key));
    }

    fn drop(&self, key: usize) {
        self.changes.borrow_mut()[key] += 1;
        self.plain.expire(key);
    }

    fn changes(&self, key: usize) -> u64 {
        self.changes.borrow()[key]
    }
}

impl Cached for Tracking {
    async fn read(&self, key: usize) -> Option<Read> {
        if let Some(value) = self.plain.kept(key) {
            return Some(Read { version: value.version, from: From::Memory });
        }
        // A read that began without a connection may have been overtaken before tracking began.
        let before = self.is_heard.get().then(|| self.changes(key));
        let (value, from) = self.plain.obtain(key).await?;
        if before == Some(self.changes(key)) {
            self.plain.keep(key, value);
        }
        let from = if from == From::Cluster && !self.is_heard.get() { From::Bypass } else { from };
        Some(Read { version: value.version, from })
    }

    async fn write(&self, key: usize, version: u32) {
        self.drop(key);
        self.plain.store(key, self.plain.value(version)).await;
    }
}
