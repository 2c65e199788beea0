//! The replica's side of PSYNC: copies a master's socket into the spools, acknowledges, and reconnects. It never waits for the target.
//!
//! One thread both reads and writes, with a short read timeout, because a TLS connection cannot be split.

use std::convert::Infallible;
use std::io::{ErrorKind, Read};
use std::time::{Duration, Instant};

use slotcast_wire::args::OwnedArgs;

use crate::client::connection::Connection;
use crate::client::reply::printable;
use crate::client::server_error::ServerError;
use crate::client::target::Address;
use crate::client::transfer::Transfer;
use crate::follow::psync::position::{Point, parse_offset};
use crate::follow::psync::resume::{Cause, check, would_lose_keys};
use crate::follow::psync::spool::{Spool, unusable};
use crate::follow::psync::state::{End, Import, Session, TICK, pause};
use crate::follow::psync::watch::{PATIENCE, Report, report};

/// A link is dead after so long without a byte, as by Redis's `repl-timeout`. Masters ping every 10 s.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Between ACKs of the same offset. A master may miss the one that should start its stream.
const ACK_PERIOD: Duration = Duration::from_millis(200);
/// Bytes of a line of the handshake, at most.
const MAX_LINE: usize = 4096;
const READ_BYTES: usize = 64 << 10;
/// A read of fewer bytes is followed by a pause, or each write of the source would cost several system calls.
const FEW_BYTES: usize = 4096;
const GATHER: Duration = Duration::from_millis(1);

/// Receives from this point on, or without one a file first, until the session ends.
pub fn receive(import: &Import<'_>, session: &Session, from: Option<Point>) -> Result<Infallible, End> {
    let (mut open, mut received) = match from {
        Some(point) => (None, point),
        None => {
            let mut link = Link::open(import, session)?;
            let received = link.receive_file()?;
            (Some(link), received)
        }
    };
    let mut worked = Instant::now();
    loop {
        let link = open.take().map_or_else(|| resume(import, session, &mut received), Ok);
        let Err(end) = link.and_then(|mut link| {
            session.upstream.lock().trouble = None;
            link.receive_stream(&mut received).inspect_err(|_| worked = Instant::now())
        });
        session.check()?;
        let End::Again(why) = end else { return Err(end) };
        session.upstream.lock().trouble = Some(why.clone());
        pause(worked, &why)?;
    }
}

/// Goes on behind what was received, so the backlog need not hold what is still in the spool.
fn resume<'a>(import: &'a Import<'a>, session: &'a Session, received: &mut Point) -> Result<Link<'a>, End> {
    let mut link = Link::open(import, session)?;
    let Report { history, backlog, keys } = report(&mut link.node)?;
    if let Err(cause) = check(received, &history, backlog) {
        let keys_before = session.upstream.lock().keys;
        // The link cannot tell writes from pings. The next session can, and resumes if the shards are within the backlog.
        let is_behind = cause == Cause::SourceLost;
        let needs_spool = is_behind && session.outbox.committed().is_none_or(|offset| offset < backlog);
        if needs_spool || would_lose_keys(cause, keys_before, keys) {
            session.wait_for(|| session.drain().then_some(()))?;
        }
        session.end(if is_behind {
            link.broken("it has failed over or restarted")
        } else {
            End::Again(cause.to_string())
        });
    }
    session.check()?;
    let answer = link.psync(&history.id, &(received.offset + 1).to_string())?;
    match answer.strip_prefix("+CONTINUE").map(str::trim) {
        Some(id) if id.is_empty() || id == history.id => {}
        Some(_) => return Err(link.broken("it has failed over meanwhile")),
        None => return Err(End::Refused),
    }
    if received.id != history.id {
        import.progress.note(format_args!("{} is the master now, and continues the stream", link.address));
    }
    session.upstream.lock().id.clone_from(&history.id);
    received.id = history.id;
    Ok(link)
}

/// One connection as a replica.
struct Link<'a> {
    import: &'a Import<'a>,
    session: &'a Session,
    address: Address,
    node: Connection,
    heard: Instant,
    was_full: bool,
}

impl<'a> Link<'a> {
    fn open(import: &'a Import<'a>, session: &'a Session) -> Result<Self, End> {
        let (address, node) = session.source.connect(&session.master, PATIENCE)?;
        session.upstream.lock().address = address.clone();
        Ok(Self { import, session, address, node, heard: Instant::now(), was_full: false })
    }

    fn broken(&self, why: impl std::fmt::Display) -> End {
        End::Again(format!("the source {}: {why}", self.address))
    }

    fn refusal(&self, line: &str) -> End {
        let error = ServerError::parse(line.trim_start_matches('-'));
        if error.kind.is_passing() {
            return self.broken(error);
        }
        End::Failed(format!(
            "the source {} refuses a replica: {error}. Its user needs +psync +replconf; if PSYNC is forbidden, \
             give up with --abort and use --by-scan",
            self.address
        ))
    }

    fn send(&mut self, words: &[&str]) -> Result<(), End> {
        self.node.send(words.iter().collect::<OwnedArgs>().encoded()).map_err(|why| self.broken(why))
    }

    /// The handshake, up to the master's answer. It names no listening port, so Sentinel never promotes the tool.
    fn psync(&mut self, id: &str, offset: &str) -> Result<String, End> {
        self.node.set_patience(TICK).map_err(|why| self.broken(why))?;
        // Valkey sends expiring hash fields only to a replica of this version. Redis answers with an error.
        self.send(&["REPLCONF", "version", "9.0.0"])?;
        self.line()?;
        self.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        self.ask(&["PSYNC", id, offset])
    }

    fn ask(&mut self, words: &[&str]) -> Result<String, End> {
        self.send(words)?;
        let line = self.line()?;
        if line.starts_with('+') { Ok(line) } else { Err(self.refusal(&line)) }
    }

    /// The next line, and no byte behind it. A master sends empty ones while it saves.
    fn line(&mut self) -> Result<String, End> {
        let mut line = Vec::new();
        while line.len() < MAX_LINE {
            match *self.read(&mut [0])? {
                [b'\n'] if !line.is_empty() => return Ok(printable(&line)),
                [b'\r' | b'\n'] => {}
                ref bytes => line.extend_from_slice(bytes),
            }
        }
        Err(self.refusal("its answer is not the Redis protocol"))
    }

    /// What arrives within a tick.
    fn read<'b>(&mut self, buffer: &'b mut [u8]) -> Result<&'b [u8], End> {
        self.session.check()?;
        if self.session.upstream.lock().address != self.address {
            return Err(self.broken("it is no longer the master"));
        }
        let is_pause = |kind| matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted);
        match self.node.read(buffer) {
            Ok(0) => Err(self.broken("it has closed the connection")),
            Ok(count) => {
                self.heard = Instant::now();
                Ok(&buffer[..count])
            }
            Err(error) if is_pause(error.kind()) && self.heard.elapsed() < MAX_SILENCE => Ok(&[]),
            Err(error) => Err(self.broken(ServerError::from(error))),
        }
    }

    /// The same if the spool has room. Otherwise the master has to keep its bytes.
    fn read_for<'b>(&mut self, spool: &Spool, buffer: &'b mut [u8]) -> Result<&'b [u8], End> {
        if !spool.is_full() {
            return self.read(buffer);
        }
        if !std::mem::replace(&mut self.was_full, true) {
            self.import.progress.note(format_args!(
                "warning: the spool in {} is full, so {} has to buffer its writes and may drop the link. Make room there; \
                 a new run with another --spool-dir may have to copy again",
                self.import.spool_dir.display(),
                self.address
            ));
        }
        std::thread::sleep(TICK);
        self.session.check().map(|()| &[][..])
    }

    fn append(&self, spool: &Spool, bytes: &[u8]) -> Result<(), End> {
        spool.append(bytes).map_err(|error| End::Failed(unusable(self.import.spool_dir, &error)))
    }

    /// Asks for a full resync, and returns how far the stream has come with the file's last bytes.
    fn receive_file(&mut self) -> Result<Point, End> {
        let (session, Report { history, keys, .. }) = (self.session, report(&mut self.node)?);
        // The copy may have waited long for its turn.
        let is_replaced = session.upstream.lock().id != history.id;
        if is_replaced && would_lose_keys(Cause::SourceLost, session.keys, keys) {
            return Err(self.broken("it has restarted or failed over meanwhile"));
        }
        let answer = self.psync("?", "-1")?;
        let origin = answer.strip_prefix("+FULLRESYNC ").and_then(|rest| {
            let (id, offset) = rest.split_once(' ')?;
            Some(Point::new(id.into(), parse_offset(offset)?, 0))
        });
        let mut received = origin.ok_or_else(|| self.refusal(&answer))?;
        session.upstream.lock().id.clone_from(&received.id);
        let header = self.line()?;
        let mut transfer = Transfer::announced(&header).ok_or_else(|| self.refusal(&header))?;
        let _ = session.origin.set(received.clone());
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let chunk = self.read_for(&session.file, &mut buffer)?;
            if let Some(behind) = transfer.feed(chunk, |bytes| self.append(&session.file, bytes))? {
                session.file.close();
                self.keep(behind, &mut received)?;
                return Ok(received);
            }
        }
    }

    fn keep(&self, bytes: &[u8], received: &mut Point) -> Result<(), End> {
        received.offset += bytes.len() as u64;
        received.reach = received.reach.max(received.offset);
        received.last_write = received.reach;
        self.session.upstream.lock().lag.saw(received.offset, self.heard);
        self.append(&self.session.stream, bytes)
    }

    /// Acknowledges only what all shards have committed, for WAIT counts the tool as a replica. Each advance is reported at once,
    /// which also answers GETACK.
    fn receive_stream(&mut self, received: &mut Point) -> Result<Infallible, End> {
        let (mut buffer, mut acknowledged) = (vec![0; READ_BYTES], None::<(u64, Instant)>);
        loop {
            let committed = self.session.outbox.committed().unwrap_or(0);
            if acknowledged.is_none_or(|(offset, at)| offset < committed || at.elapsed() >= ACK_PERIOD) {
                self.send(&["REPLCONF", "ACK", &committed.to_string()])?;
                acknowledged = Some((committed, Instant::now()));
            }
            let chunk = self.read_for(&self.session.stream, &mut buffer)?;
            if !chunk.is_empty() {
                self.keep(chunk, received)?;
                if chunk.len() < FEW_BYTES {
                    std::thread::sleep(GATHER);
                }
            }
        }
    }
}
