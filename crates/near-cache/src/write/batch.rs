//! Batches: the writes and removals of one request, which leave together at its end.

use std::collections::{HashMap, hash_map};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;

use crate::cache::NearCache;
use crate::error::Error;
use crate::memory::content::{Content, Stored};
use crate::scope::Scope;
use crate::write::cancellation::{AT_ONCE, remove_in_background};
use crate::write::recovering::Sent;

/// Keys in one batch; a further one is refused.
const MAX_KEYS: usize = 10_000;
/// Bytes of their names and values, likewise.
const MAX_BYTES: usize = 64 << 20;

/// Collects [`put`](NearCache::put)s and [`remove`](NearCache::remove)s, the last one per key. Until they are sent nobody reads
/// them, not even this process. Clones share them.
///
/// If the last clone is dropped before they are sent, their keys are removed in the background: nobody knows what a request
/// that failed or was cancelled has done to the source.
///
/// ```no_run
/// # use slotcast_near_cache::{cache::NearCache, content::Json, error::Error};
/// # async fn example(cache: NearCache) -> Result<(), Error> {
/// let batch = cache.batch();
/// batch.put("price:42", Json(9.99))?;
/// batch.remove("product:42")?;
/// batch.remove_by_tag(&cache.scope("shop"), "sale")?;
/// batch.send().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Batch(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cache: NearCache,
    unsent: Mutex<Unsent>,
}

#[derive(Debug, Default)]
struct Unsent {
    /// Each with the handle whose policy it is written by. No content: the key is to go.
    writes: HashMap<Bytes, (NearCache, Option<Content>)>,
    bytes: usize,
}

impl Batch {
    pub(crate) fn new(cache: &NearCache) -> Batch {
        Batch(Arc::new(Shared { cache: cache.clone(), unsent: Mutex::default() }))
    }

    /// Adds a value. Fails if it can't be encoded, or the batch is full: 10,000 keys or 64 MiB.
    pub fn put<V: Stored>(&self, key: impl AsRef<[u8]>, value: V) -> Result<(), Error> {
        self.add(&self.0.cache, key.as_ref(), Some(encoded(value)?))
    }

    /// Adds a removal.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.add(&self.0.cache, key.as_ref(), None)
    }

    /// Adds a [`Scope::clear`].
    pub fn clear(&self, scope: &Scope) -> Result<(), Error> {
        let (cache, name, word) = scope.clearing();
        self.add(cache, name, Some(encoded(word)?))
    }

    /// Adds a [`Scope::remove_by_tag`].
    pub fn remove_by_tag(&self, scope: &Scope, tag: impl AsRef<[u8]>) -> Result<(), Error> {
        self.clear(&scope.tag(tag.as_ref()))
    }

    fn add(&self, cache: &NearCache, key: &[u8], content: Option<Content>) -> Result<(), Error> {
        let size =
            |content: &Option<Content>| key.len() + content.as_ref().map_or(0, |one| one.bytes().len());
        let mut unsent = self.0.unsent.lock();
        let replaced = unsent.writes.get(key).map(|(_, content)| size(content));
        let bytes = unsent.bytes - replaced.unwrap_or(0) + size(&content);
        if bytes > MAX_BYTES || (replaced.is_none() && unsent.writes.len() >= MAX_KEYS) {
            return Err(Error::Refused("the batch is full: send it first".into()));
        }
        unsent.bytes = bytes;
        unsent.writes.insert(Bytes::copy_from_slice(key), (cache.clone(), content));
        Ok(())
    }

    /// Sends what was added, pipelined to all nodes at once, and empties the batch. It is not atomic: each write is done,
    /// deferred or refused by itself. Returns one of the errors if there are any, else [`Sent::Later`] if any write was deferred.
    ///
    /// If the future is dropped, the writes under way are deferred, and the keys of the others are removed in the background.
    pub async fn send(&self) -> Result<Sent, Error> {
        let writes = std::mem::take(&mut *self.0.unsent.lock()).writes;
        let senders = writes.len().min(AT_ONCE);
        let left = Left(Mutex::new(writes.into_iter()));
        join_all((0..senders).map(|_| left.send())).await.into_iter().reduce(worse).unwrap_or(Ok(Sent::Now))
    }
}

fn worse(one: Result<Sent, Error>, other: Result<Sent, Error>) -> Result<Sent, Error> {
    Ok(if [one?, other?].contains(&Sent::Later) { Sent::Later } else { Sent::Now })
}

/// The writes that have not begun. Dropping them removes their keys.
struct Left(Mutex<hash_map::IntoIter<Bytes, (NearCache, Option<Content>)>>);

impl Left {
    /// Sends one after the other. Each begins in the poll that takes it, so a cancellation finds it either here or under way.
    async fn send(&self) -> Result<Sent, Error> {
        let mut all = Ok(Sent::Now);
        loop {
            let Some((key, (cache, content))) = self.0.lock().next() else { return all };
            all = worse(all, cache.bring(&key, content).await);
        }
    }
}

impl Drop for Left {
    fn drop(&mut self) {
        // A scope may belong to another cache than the batch.
        let mut left: Vec<_> = self.0.get_mut().map(|(key, (cache, _))| (key, cache)).collect();
        // A check that is dropped runs in the background.
        left.iter().for_each(|(key, cache)| drop(cache.tokens().check(key)));
        while let Some((_, cache)) = left.first().cloned() {
            let own = left.extract_if(.., |(_, other)| std::ptr::eq(other.loading(), cache.loading()));
            remove_in_background(cache.loading(), own.map(|(key, _)| key), cache.clone());
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        drop(Left(Mutex::new(std::mem::take(self.unsent.get_mut()).writes.into_iter())));
    }
}

fn encoded<V: Stored>(value: V) -> Result<Content, Error> {
    Content::of(value).map_err(|reason| Error::Malformed(reason.to_string()))
}
