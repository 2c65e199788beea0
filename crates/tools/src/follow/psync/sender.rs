//! Sends a session's batches to their shards, each on condition that the shard still has the position of the one before.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::follow::psync::outbox::Chunk;
use crate::follow::psync::position::Position;
use crate::follow::psync::state::{End, Import, Session, pause};
use crate::follow::target::{Batch, ImportError, Importer, Phase, Progress};

/// Serves some shards, given with their stored positions, until the session ends.
pub fn send(
    import: &Import<'_>,
    session: &Session,
    mut target: Importer,
    mut stored: BTreeMap<usize, Vec<u8>>,
) -> Result<Infallible, End> {
    let shards = Vec::from_iter(stored.keys().copied());
    loop {
        let taken = session.outbox.take(&shards).ok_or(End::Over)?;
        apply(
            import,
            session,
            &mut target,
            (taken.shard, stored.entry(taken.shard).or_default()),
            &taken.chunk,
        )?;
        session.outbox.confirm(taken);
    }
}

/// Applies one batch, and updates `stored`. It outlasts an outage of the target, during which the spool keeps the stream.
pub fn apply(
    import: &Import<'_>,
    session: &Session,
    target: &mut Importer,
    (shard, stored): (usize, &mut Vec<u8>),
    Chunk { requests, point, .. }: &Chunk,
) -> Result<(), End> {
    let new =
        Position { tool: import.tool, batch: import.batches.fetch_add(1, Relaxed), point: point.clone() }
            .encode(&session.former_settings);
    let (source, since) = (session.master.name.as_bytes(), Instant::now());
    loop {
        let batch = Batch {
            id: import.id,
            source,
            expected: stored,
            new: &new,
            progress: progress(session),
            requests,
        };
        match target.apply(shard, &batch) {
            Ok(position) if position == new => break,
            Ok(position) if Position::decode(&position).is_some_and(|other| other.tool != import.tool) => {
                return Err(End::Again("another run of the tool has written to the target".into()));
            }
            Ok(_) => return Err(End::Again("the target has lost batches, or has applied a late one".into())),
            Err(ImportError::Unreachable(why)) => {
                session.check()?;
                import.progress.note(format_args!("still trying to reach the target: {why}"));
                pause(since, &why.to_string())?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    *stored = new;
    Ok(())
}

/// What the tool and the target show of a session. The total also tells a later session how many keys the master had.
pub fn progress(session: &Session) -> Progress {
    let (done, keys) = (session.copied.load(Relaxed), session.upstream.lock().keys);
    match session.lag() {
        Some(lag) => {
            Progress { phase: Phase::Following, done: keys, total: keys, lag_ms: lag.as_millis() as u64 }
        }
        None => Progress { phase: Phase::Copying, done, total: session.keys.max(done), lag_ms: 0 },
    }
}
