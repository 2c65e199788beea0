//! Sends a session's batches to their shards, each on condition that the shard still has the position of the one before.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::client::server_error::ServerError;
use crate::follow::psync::outbox::Chunk;
use crate::follow::psync::position::{Point, Position};
use crate::follow::psync::state::{End, Import, Session, pause};
use crate::follow::room::shortage::{FULL_PAUSE, Shortage};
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

/// Applies one batch, and updates `stored`. It outlasts a target that is unreachable or full, while the spools take what comes.
pub fn apply(
    import: &Import<'_>,
    session: &Session,
    target: &mut Importer,
    (shard, stored): (usize, &mut Vec<u8>),
    Chunk { requests, point, .. }: &Chunk,
) -> Result<(), End> {
    let mut sender = Sender { import, session, target, shard, stored };
    let new = sender.new_position(point.clone());
    let mut shortage = None;
    while let Answer::Full(refusal) = sender.offer(&new, requests)? {
        // Only a shortage that was examined between two refusals is told: the operator may just have ended it.
        if let Some(shortage) = shortage.take() {
            import.full.tell(shortage, import.progress);
        }
        sender.spare_the_source(&refusal)?;
        if import.full.on_refusal(Instant::now()) {
            shortage = Some(Shortage::behind(&refusal, sender.target));
        }
        // Without a heartbeat, another run would take over and begin the first copy anew.
        let heartbeat = sender.new_position(Point::of(sender.stored));
        if let Answer::Position = sender.offer(&heartbeat, &[])?
            && *sender.stored != heartbeat
        {
            // An attempt whose outcome was unknown may have been applied.
            break;
        }
        std::thread::sleep(FULL_PAUSE);
        session.check()?;
    }
    match Position::decode(stored) {
        _ if *stored == new => Ok(()),
        Some(other) if other.tool != import.tool => {
            Err(End::Again("another run of the tool has written to the target".into()))
        }
        _ => Err(End::Again("the target has lost batches, or has applied a late one".into())),
    }
}

/// How a shard has answered a batch.
enum Answer {
    /// With its position, which is the batch's unless something else has moved it.
    Position,
    /// It has no room, and has applied nothing.
    Full(ServerError),
}

/// A session's way to one shard.
struct Sender<'a> {
    import: &'a Import<'a>,
    session: &'a Session,
    target: &'a mut Importer,
    shard: usize,
    /// The position that the shard has last answered with.
    stored: &'a mut Vec<u8>,
}

impl Sender<'_> {
    fn new_position(&self, point: Option<Point>) -> Vec<u8> {
        Position { tool: self.import.tool, batch: self.import.batches.fetch_add(1, Relaxed), point }
            .encode(&self.session.former_settings)
    }

    /// Sends a batch until the shard answers.
    fn offer(&mut self, new: &[u8], requests: &[u8]) -> Result<Answer, End> {
        let since = Instant::now();
        loop {
            let batch = Batch {
                id: self.import.id,
                source: self.session.master.name.as_bytes(),
                expected: self.stored,
                new,
                progress: progress(self.session),
                requests,
            };
            match self.target.apply(self.shard, &batch) {
                Ok(position) => {
                    *self.stored = position;
                    return Ok(Answer::Position);
                }
                Err(ImportError::Full(refusal)) => return Ok(Answer::Full(refusal)),
                Err(ImportError::Unreachable(why)) => {
                    self.session.check()?;
                    self.import.progress.note(format_args!("still trying to reach the target: {why}"));
                    pause(since, &why.to_string())?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Ends the wait for room when a spool is full too. The master would have to keep its fork, or buffer its writes.
    fn spare_the_source(&mut self, refusal: &ServerError) -> Result<(), End> {
        if !self.session.file.is_full() && !self.session.stream.is_full() {
            return Ok(());
        }
        Err(End::Failed(format!(
            "{}, and run this again. The spool in {} is full too, so waiting would cost the source memory",
            Shortage::behind(refusal, self.target).advice,
            self.import.spool_dir.display()
        )))
    }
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
