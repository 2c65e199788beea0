//! The shards that may be read without a lease, for the requests that a connection has received so far.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use smallvec::SmallVec;

use crate::server::script::spared::Spared;

/// Each was current at a moment since those requests have come; with its leader's time then, if this node follows.
#[derive(Clone, Default)]
pub struct Confirmed(SmallVec<(GroupId, Option<AsOf>), 1>);

/// A leader's time, and the scripts that it ran then.
pub type AsOf = (Millis, Option<Arc<Spared>>);

impl Confirmed {
    /// One more.
    pub fn add(&mut self, shard: GroupId, time: Option<AsOf>) {
        self.remove(shard);
        self.0.push((shard, time));
    }

    /// One less.
    pub fn remove(&mut self, shard: GroupId) {
        self.0.retain(|(id, _)| *id != shard);
    }

    /// None any more.
    #[inline]
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether there is none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it is among them.
    #[inline]
    pub fn has(&self, shard: GroupId) -> bool {
        self.0.iter().any(|(id, _)| *id == shard)
    }

    /// Its leader's time.
    #[inline]
    pub fn time(&self, shard: GroupId) -> Option<Millis> {
        self.as_of(shard).map(|(time, _)| *time)
    }

    /// The scripts on its leader.
    #[inline]
    pub fn spared(&self, shard: GroupId) -> Option<&Spared> {
        self.as_of(shard)?.1.as_deref()
    }

    #[inline]
    fn as_of(&self, shard: GroupId) -> Option<&AsOf> {
        self.0.iter().find(|(id, _)| *id == shard)?.1.as_ref()
    }
}
