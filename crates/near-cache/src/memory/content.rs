//! A cached value: its bytes, and what they mean to the application, decoded once and shared by all who ask.

use std::any::Any;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why something can't be encoded or decoded, or wasn't loaded.
pub type Reason = Box<dyn std::error::Error + Send + Sync>;

/// What an application keeps in the cache: bytes as they are, text, or with [`Json`] anything that serde knows. For
/// another format implement it for a type of your own.
///
/// The empty value is taken: it stands for *the source has none*.
pub trait Stored: Sized + Send + Sync + 'static {
    /// As it is kept in the cluster.
    fn encode(&self) -> Result<Bytes, Reason>;
    /// The opposite.
    fn decode(bytes: &Bytes) -> Result<Self, Reason>;
}

impl Stored for Bytes {
    fn encode(&self) -> Result<Bytes, Reason> {
        Ok(self.clone())
    }

    fn decode(bytes: &Bytes) -> Result<Self, Reason> {
        Ok(bytes.clone())
    }
}

impl Stored for String {
    fn encode(&self) -> Result<Bytes, Reason> {
        Ok(Bytes::copy_from_slice(self.as_bytes()))
    }

    fn decode(bytes: &Bytes) -> Result<Self, Reason> {
        Ok(std::str::from_utf8(bytes)?.to_owned())
    }
}

/// Kept as JSON. It is used like what is in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Stored for Json<T> {
    fn encode(&self) -> Result<Bytes, Reason> {
        Ok(serde_json::to_vec(&self.0)?.into())
    }

    fn decode(bytes: &Bytes) -> Result<Self, Reason> {
        Ok(Json(serde_json::from_slice(bytes)?))
    }
}

/// See the module's documentation. Clones share everything.
#[derive(Clone)]
pub struct Content {
    bytes: Bytes,
    /// As the type that was asked for first; who wants another decodes it each time.
    decoded: Arc<OnceLock<Arc<dyn Any + Send + Sync>>>,
}

impl Content {
    /// A value that the application has already.
    pub fn of<V: Stored>(value: V) -> Result<Content, Reason> {
        let content = Content::from(value.encode()?);
        let _ = content.decoded.set(Arc::new(value)); // nobody else has it yet
        Ok(content)
    }

    /// As it is in the cluster.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// What it means.
    pub fn decoded<V: Stored>(&self) -> Result<Arc<V>, Reason> {
        let known = self.decoded.get().filter(|known| known.is::<V>());
        if let Some(Ok(known)) = known.map(|known| known.clone().downcast()) {
            return Ok(known);
        }
        let value = Arc::new(V::decode(&self.bytes)?);
        let _ = self.decoded.set(value.clone()); // or another was faster, or wants another type
        Ok(value)
    }
}

/// Whether it means something as such a value.
pub fn is_readable<V: Stored>(content: &Content) -> bool {
    content.bytes().is_empty()
        || content.decoded.get().is_some_and(|known| known.is::<V>())
        || content.decoded::<V>().is_ok()
}

impl From<Bytes> for Content {
    fn from(bytes: Bytes) -> Self {
        Content { bytes, decoded: Arc::default() }
    }
}

impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Content {}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_decoded_once_and_by_each_who_wants_another_type() {
        let content = Content::from(Bytes::from_static(b"[1,2]"));
        let numbers = content.decoded::<Json<Vec<u8>>>().unwrap();
        assert_eq!(numbers.iter().sum::<u8>(), 3);
        assert!(Arc::ptr_eq(&numbers, &content.clone().decoded().unwrap()));
        assert_eq!(*content.decoded::<String>().unwrap(), "[1,2]");
        assert!(content.decoded::<Json<String>>().is_err());
        let own = Content::of(Json(7)).unwrap();
        assert_eq!((own.bytes().as_ref(), **own.decoded::<Json<i32>>().unwrap()), (&b"7"[..], 7));
    }
}
