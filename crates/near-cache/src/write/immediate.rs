//! Writes that are never deferred, and are repeated only if they have certainly done nothing: `set`, `del` and write-behind.

use bytes::Bytes;
use slotcast_wire::frame::Frame;
use tokio::time::timeout_at;

use crate::error::Error;
use crate::memory::content::Content;
use crate::net::cluster::Outcome;
use crate::read::fetching::Fetching;
use crate::read::loading::Loading;
use crate::write::cancellation::{Cleanup, WriteGuard};
use crate::write::fence::{FencedWrite, too_late};
use crate::write::recovery::digest;
use crate::write::turns::{Class, Turn};

/// Writes in its turn. Gives whether a `del` has found its key.
pub async fn write_now(
    loading: &Loading,
    fenced: FencedWrite<'_>,
    class: Class,
    content: Option<&Content>,
    send: impl Future<Output = Outcome>,
) -> Result<bool, Error> {
    let guard = WriteGuard { loading, key: fenced.key, cleanup: Cleanup::Forget };
    let Fetching { l1, recovery, demand, .. } = &*loading.fetching;
    demand.note_access();
    let (key, made) = (Bytes::copy_from_slice(fenced.key), loading.fetching.now());
    let mut ticket = loading.recovering.turns.ticket(&key, class);
    let sent = content.filter(|_| class == Class::Set).map(|content| digest(content.bytes()));
    if let Some(sent) = sent {
        recovery.lock().begin_set(l1, &key, sent);
    }
    let outcome = match timeout_at(fenced.until, ticket.turn()).await {
        Ok(Turn::Running) => Box::pin(send).await.map(Some),
        Ok(Turn::Overwritten) => Ok(None),
        _ => Err(too_late()),
    };
    if let Ok(Some(answer)) = &outcome {
        // Under one lock: a deferred write keeps older replies out until the stamp does.
        let mut recovery = recovery.lock();
        recovery.supersede(&key, made);
        loading.recovering.wrote_locked(&mut recovery, &key, content, answer);
        drop(recovery);
        ticket.supersede(Some(Turn::Overwritten));
    }
    if !matches!(outcome, Err(Error::Uncertain(_))) {
        if let Some(sent) = sent {
            recovery.lock().end_set(&key, sent);
        }
        guard.finish();
    }
    let has_removed = outcome?.is_some_and(|(answer, _)| matches!(answer.frame, Frame::Integer(1..)));
    Ok(ticket.follows_value().unwrap_or(has_removed))
}
