//! What a write leaves behind when its future is dropped. The source may have changed by then, so no older value may stay.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use tokio::runtime::Handle;

use crate::error::Error;
use crate::failure::Doing;
use crate::read::loading::Loading;
use crate::write::recovering::Write;
use crate::write::turns::Class;

/// Writes of many keys that are under way at once. Each is remembered meanwhile, and more would push other deferred writes out.
pub const AT_ONCE: usize = 512;

/// What is to be done about a key if its write ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The write's outcome is known.
    Nothing,
    /// Drop the local entry.
    Forget,
    /// Remove the key, unless the write was deferred.
    RemoveUnlessDeferred,
    /// Remove the key.
    Remove,
}

/// Lives as long as a write. Afterwards no read joins a load that began before.
pub struct WriteGuard<'a> {
    pub loading: &'a Loading,
    pub key: &'a [u8],
    pub cleanup: Cleanup,
}

impl WriteGuard<'_> {
    /// The write has come to its end.
    pub fn finish(mut self) {
        self.cleanup = Cleanup::Nothing;
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let Self { loading, key, cleanup } = *self;
        match cleanup {
            Cleanup::Nothing => {}
            Cleanup::Forget => loading.fetching.doubt(key),
            Cleanup::RemoveUnlessDeferred | Cleanup::Remove => {
                let key = Bytes::copy_from_slice(key);
                if !loading.recovering.defer_removal(&key, cleanup == Cleanup::Remove) {
                    remove_in_background(loading, [key], ());
                }
            }
        }
        loading.flights.part(key);
    }
}

/// Removes keys, except those that this process writes again first. `owner` is kept until then.
pub fn remove_in_background(
    loading: &Loading,
    keys: impl IntoIterator<Item = Bytes>,
    owner: impl Send + 'static,
) {
    let recovering = Arc::clone(&loading.recovering);
    let reserve = |key: Bytes| {
        loading.fetching.doubt(&key);
        loading.flights.part(&key);
        (recovering.turns.ticket(&key, Class::Cleanup), key)
    };
    let removals: Vec<_> = keys.into_iter().map(reserve).collect();
    if removals.is_empty() {
        return;
    }
    let reporter = loading.fetching.recovery.lock().events.reporter.clone();
    let Ok(runtime) = Handle::try_current() else {
        let error = Error::Unserved("a write or a batch was dropped outside of a runtime".into());
        return reporter.report(Doing::Writing, None, error);
    };
    runtime.spawn(async move {
        let (recovering, reporter, _owner) = (&recovering, &reporter, owner);
        let removing = stream::iter(removals).for_each_concurrent(AT_ONCE, |(ticket, key)| async move {
            let write = Write { content: None, lifetime: Duration::ZERO, begun: None };
            if !ticket.is_superseded()
                && let Err(error) = recovering.bring_in_turn(&key, write, Some(ticket)).await
            {
                reporter.report(Doing::Writing, Some(&key), error);
            }
        });
        removing.await;
    });
}
