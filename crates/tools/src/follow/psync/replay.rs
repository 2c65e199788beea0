//! Reads a session's spools, while they fill, into its outbox: the file's keys, then the stream's commands.

use std::convert::Infallible;
use std::io::Read;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::follow::psync::batcher::{Batcher, Pending};
use crate::follow::psync::framing::Framing;
use crate::follow::psync::position::Point;
use crate::follow::psync::spool::unusable;
use crate::follow::psync::state::{End, Import, Session, TICK};
use crate::follow::rewrite::Rewriter;
use crate::follow::rewrite::file::copy_file;

const READ_BYTES: usize = 64 << 10;
/// Room for a command beyond that of the usual buffer is taken by one master at a time.
const BUFFER_BYTES: usize = 256 << 10;
/// The pause after catching up, so that a busy source does not cost the target a log entry for each write.
const LINGER: Duration = Duration::from_millis(4);

/// Replaces what the master has brought before by the keys of its file, and returns the file's point in the stream.
pub fn copy(
    import: &Import<'_>,
    session: &Session,
    rewriter: &Rewriter,
    pending: &mut Pending<'_>,
) -> Result<Point, End> {
    // The target keeps its keys until the master is really sending others.
    let origin = session.wait_for(|| session.origin.get())?;
    rewriter
        .clear(&mut |shard, database, encoded| pending.copy(shard, database, encoded))
        .map_err(End::Failed)?;
    pending.flush(|_| None).map_err(End::Failed)?;
    let emit = &mut |shard, database, encoded: &[u8]| pending.copy(shard, database, encoded);
    copy_file(rewriter, &session.file, import.spool_dir, &session.copied, emit).map_err(End::Failed)?;
    Ok(origin.clone())
}

/// Feeds the batcher until the session ends.
pub fn follow(import: &Import<'_>, session: &Session, mut batcher: Batcher<'_>) -> Result<Infallible, End> {
    let mut framing = Framing::default();
    let (mut buffer, mut chunk) = (Vec::with_capacity(BUFFER_BYTES), vec![0; READ_BYTES]);
    let mut permit = None;
    batcher.flush().map_err(End::Failed)?;
    while !session.stream.is_spent() {
        session.check()?;
        let read = if session.stream.has_bytes(TICK) { (&session.stream).read(&mut chunk) } else { Ok(0) };
        let count = read.map_err(|error| End::Failed(unusable(import.spool_dir, &error)))?;
        // After the read: a new master's bytes must not be stored under the old one's id.
        batcher.rename(&session.upstream.lock().id);
        if buffer.len() + count > buffer.capacity() {
            if permit.is_none() {
                permit = Some(session.wait_for(|| import.large_commands.try_take())?);
            }
            // In one step where the length is announced, because growing copies.
            let length = framing.announced();
            if buffer.try_reserve(length.saturating_sub(buffer.len()) + BUFFER_BYTES).is_err() {
                return Err(End::Failed(format!(
                    "there is no memory for a command of {length} bytes from the source"
                )));
            }
        }
        buffer.extend_from_slice(&chunk[..count]);
        let parsed = framing.parse(&buffer, |command, length| match command {
            Some(args) => batcher.command(args, length),
            None => {
                batcher.advance(length);
                Ok(())
            }
        });
        let used = parsed.map_err(End::Failed)?;
        buffer.drain(..used);
        if used > 0 && permit.is_some() {
            buffer.shrink_to(BUFFER_BYTES);
            framing = Framing::default();
            permit = None;
        }
        batcher.flush().map_err(End::Failed)?;
        batcher.warnings.drain(..).for_each(|warning| import.progress.note(warning));
        if (1..READ_BYTES).contains(&count) {
            std::thread::sleep(LINGER);
        }
    }
    drop((buffer, permit));
    session.is_replayed.store(true, SeqCst);
    session.wait_for(|| None)
}
