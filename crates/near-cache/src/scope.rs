//! Keys that can be dropped together, however many there are: tags, and all of a cache.
//!
//! A scope is a key of its own in the cluster, which holds a word. The keys in the scope carry the word in their names, so
//! another word makes all of them others: that is one write, every process hears of it like of any change, and what is
//! being loaded meanwhile is kept under a name that nobody asks for any more. What has the old names expires.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use crate::cache::NearCache;
use crate::error::Error;
use crate::policy::Policy;
use crate::read::loading::Load;
use crate::write::recovering::Sent;

/// A word is good for so long; then everything in the scope is loaded anew.
const TTL: Duration = Duration::from_secs(365 * 86_400);

/// See the module's documentation.
///
/// ```no_run
/// # use slotcast_near_cache::{cache::NearCache, error::Error};
/// # async fn example(cache: NearCache) -> Result<(), Error> {
/// let brand = cache.scope("brand:7");
/// let load = async |_| Ok::<_, Error>(Some("a chair".to_owned()));
/// let product = cache.get_or_load(brand.key("product:42").await?, load).await?;
/// let sale = cache.scope(brand.key("sale").await?); // within the brand: it goes with it, and alone
/// brand.clear().await?; // all processes load all of it anew
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Scope {
    cache: NearCache,
    name: Bytes,
}

fn word() -> String {
    format!("{:016x}", rand::rng().random::<u64>())
}

impl Scope {
    pub(crate) fn new(cache: &NearCache, policy: &Policy, name: &[u8]) -> Scope {
        // While the cluster is away the word that is known here is as good as any.
        let policy = Policy { ttl: TTL, stale_for: TTL, jitter: 0.0, refresh_at: 1.0, ..policy.clone() };
        Scope { cache: cache.with_own(policy), name: Bytes::copy_from_slice(name) }
    }

    /// A key's present name.
    pub async fn key(&self, key: impl AsRef<[u8]>) -> Result<Bytes, Error> {
        let new = async |load: Load| {
            load.set_made_up();
            Ok::<_, Infallible>(Some(word()))
        };
        let word = self.cache.get_or_load(&self.name, new).await?;
        let word = word.as_ref().map_or(&[][..], |word| word.as_bytes());
        self.cache.tokens().note(word, &self.name);
        // Behind the key: it stays in its slot if that hangs on a hash tag, and within what a user may use.
        Ok([key.as_ref(), b"@", word].concat().into())
    }

    /// The present name of a key that also goes with each of these tags. All who use the key must name the same, in any order.
    ///
    /// ```no_run
    /// # use slotcast_near_cache::{cache::NearCache, error::Error};
    /// # async fn example(cache: NearCache) -> Result<(), Error> {
    /// let shop = cache.scope("shop");
    /// cache.put(shop.tagged("product:42", ["brand:7", "sale"]).await?, "a chair".to_owned()).await?;
    /// shop.remove_by_tag("sale").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn tagged(
        &self,
        key: impl AsRef<[u8]>,
        tags: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Bytes, Error> {
        let tags: BTreeSet<Vec<u8>> = tags.into_iter().map(|tag| tag.as_ref().to_vec()).collect();
        let mut key = self.key(key).await?;
        for tag in tags {
            key = self.tag(&tag).key(key).await?;
        }
        Ok(key)
    }

    /// Drops all that is [tagged](Scope::tagged) so. Now or later, like [`NearCache::put`].
    pub async fn remove_by_tag(&self, tag: impl AsRef<[u8]>) -> Result<Sent, Error> {
        self.tag(tag.as_ref()).clear().await
    }

    /// Its name doesn't carry this scope's word: who is cut off may not know that, and would clear a tag that nobody uses.
    pub(crate) fn tag(&self, tag: &[u8]) -> Scope {
        Scope { cache: self.cache.clone(), name: [&self.name[..], b":tag:", tag].concat().into() }
    }

    /// Drops all there is in it. Now or later, like [`NearCache::put`].
    pub async fn clear(&self) -> Result<Sent, Error> {
        let (cache, name, word) = self.clearing();
        cache.put(name, word).await
    }

    /// The write that clears it: through which handle, the key, and a new word.
    pub(crate) fn clearing(&self) -> (&NearCache, &Bytes, String) {
        (&self.cache, &self.name, word())
    }
}
