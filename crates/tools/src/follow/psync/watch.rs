//! Asks a source what its stream does not tell: how far ahead it is, and whether the master is still the master.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::reply::{lines, number, part};
use crate::follow::history::History;
use crate::follow::psync::state::{End, Session};

/// For a master's answer. A frozen one must not keep the tool from its successor for long.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// Between two questions for the master's offset. The lag can be understated by so much.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);
const LOCATE_PERIOD: Duration = Duration::from_secs(1);

/// A master at one moment.
pub struct Report {
    pub history: History,
    /// The lowest offset from which its backlog lets a replica resume.
    pub backlog: u64,
    /// In all databases.
    pub keys: u64,
}

/// Asks for it. A master that is still loading knows neither its keys nor its history.
pub fn report(node: &mut Connection) -> Result<Report, Failure> {
    let reply = node.attempt(&["INFO", "replication", "keyspace", "persistence"])?;
    if number(&reply, "loading") == Some(1) {
        return Err(Failure::Passing("the source is loading its keys".into()));
    }
    let unknown = || {
        Failure::Lasting("the source's INFO has no replication id. Give the import up with --abort, and begin again with --by-scan".into())
    };
    let backlog = match number(&reply, "repl_backlog_active") {
        Some(0) => u64::MAX,
        _ => number(&reply, "repl_backlog_first_byte_offset").unwrap_or(0).saturating_sub(1),
    };
    let keys =
        lines(&reply, "db").iter().filter_map(|(_, line)| part(line, "keys")).fold(0, u64::saturating_add);
    Ok(Report { history: History::of(&reply).ok_or_else(unknown)?, backlog, keys })
}

/// Dates the master's offsets, until the session ends.
pub fn sample(session: &Session) {
    while session.check().is_ok() {
        let address = session.upstream.lock().address.clone();
        let mut node = Connection::open(&address, session.source.login(), PATIENCE);
        while let (Ok(node), Ok(())) = (&mut node, session.check()) {
            let asked = Instant::now();
            let Ok(Report { history, keys, .. }) = report(node) else { break };
            match &mut *session.upstream.lock() {
                upstream if upstream.address != address => break,
                upstream if upstream.id == history.id => {
                    upstream.lag.sampled(history.offset, asked);
                    upstream.keys = keys;
                }
                _ => {}
            }
            sleep(SAMPLE_PERIOD);
        }
        sleep(SAMPLE_PERIOD);
    }
}

/// Notices a failover whose old master lives on or is frozen, and a changed slot map, until the session ends.
pub fn locate(session: &Session) {
    while session.check().is_ok() {
        let before = session.upstream.lock().address.clone();
        match session.source.locate(&session.master) {
            Ok(address) if address != before => session.upstream.lock().address = address,
            Ok(_) | Err(Failure::Passing(_)) => {}
            Err(Failure::Lasting(why)) => session.end(End::Failed(why.into())),
        }
        sleep(LOCATE_PERIOD);
    }
}
