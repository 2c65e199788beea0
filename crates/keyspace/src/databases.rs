//! What there is of each of a shard's databases (SELECT) but the first: made when it is first used.
//!
//! The first is what everything else knows, and it holds the others. So whoever selects none pays nothing for them.

use std::sync::{Arc, OnceLock};

/// Databases that a node may have (`databases` takes no greater number). One that was used takes a megabyte.
pub const MAX_DATABASES: usize = 1024;

/// What there is of each database but the first.
pub struct Databases<T>(OnceLock<Box<[OnceLock<Arc<T>>]>>);

impl<T> Default for Databases<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> Databases<T> {
    /// That of database `number`, made now if it was not there.
    pub fn open(&self, number: u32, make: impl FnOnce() -> T) -> &Arc<T> {
        let places = self.0.get_or_init(|| (0..MAX_DATABASES).map(|_| OnceLock::new()).collect());
        places[number as usize % MAX_DATABASES].get_or_init(|| Arc::new(make()))
    }

    /// Those that are there, in order.
    pub fn opened(&self) -> impl Iterator<Item = &Arc<T>> {
        self.0.get().into_iter().flatten().filter_map(OnceLock::get)
    }
}
