//! Fetches an RDB file from a node by SYNC, as `redis-cli --rdb` does.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use indicatif::ProgressBar;
use slotcast_wire::args::OwnedArgs;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::nodes::{SlotMap, slot_map};
use crate::client::reply::printable;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Target};
use crate::client::transfer::Transfer;

/// Bytes of the line before the file, at most.
const MAX_LINE: u64 = 4096;
/// For further bytes. A shard may have to finish another snapshot first.
const PATIENCE: Duration = Duration::from_secs(60);

/// How a server has answered SYNC.
pub enum Answer {
    /// With the file, which is written.
    File,
    /// With this error, which will not pass.
    Refusal(ServerError),
}

/// Writes the keys that a master serves by `slots`, or all keys if that is empty. The bar advances by bytes.
pub fn fetch(
    (address, target): (&Address, &Target),
    slots: &SlotMap,
    file: &mut File,
    bar: &ProgressBar,
) -> Result<Answer, Failure> {
    let passing = |why: ServerError| Failure::Passing(why.about(address));
    let mut node = Connection::open(address, target, PATIENCE).map_err(passing)?;
    // Otherwise Redis would collect its writes for a replica. One that does not know the option sends the file all the same.
    let _ = node.command(&["REPLCONF", "rdb-only", "1"]);
    // In one write, so that the node answers both by the same topology: no slot may be in two files, or in none.
    let requests = [&["CLUSTER", "SLOTS"][..], &["SYNC"]].map(|words| words.iter().collect::<OwnedArgs>());
    if slots.is_empty() {
        node.send(requests[1].encoded()).map_err(passing)?;
    } else {
        node.send(&[requests[0].encoded(), requests[1].encoded()].concat()).map_err(passing)?;
        if slot_map(&node.result().map_err(passing)?, address) != *slots {
            return Err(passing("slots or leaderships are moving".into()));
        }
    }
    let mut from = BufReader::with_capacity(1 << 20, node);
    let mut line = first_line(&mut from).map_err(passing)?;
    // Redis takes SYNC only alone.
    if ServerError::parse(line.trim_start_matches('-')).kind == ErrorKind::PendingOutput {
        line = from
            .get_mut()
            .send(requests[1].encoded())
            .and_then(|()| first_line(&mut from))
            .map_err(passing)?;
    }
    let error = ServerError::parse(line.trim_start_matches('-'));
    // A replica without a master may have the last copy of its keys, which it drops when that master returns empty.
    let is_worth_waiting = match error.kind {
        ErrorKind::NoMasterLink => false,
        ErrorKind::TryLater => true,
        kind => kind.is_passing(),
    };
    let mut transfer = match Transfer::announced(&line) {
        Some(transfer) => transfer,
        None if is_worth_waiting => return Err(passing(error)),
        None => return Ok(Answer::Refusal(error.about("SYNC").about(address))),
    };
    let unwritten = |error| Failure::lasting(format!("the backup cannot be written: {error}"));
    loop {
        let chunk = from.fill_buf().map_err(|error| passing(error.into()))?;
        let length = chunk.len();
        if length == 0 {
            return Err(passing("it has broken its file off".into()));
        }
        bar.inc(length as u64);
        if transfer.feed(chunk, |bytes| file.write_all(bytes)).map_err(unwritten)?.is_some() {
            return Ok(Answer::File);
        }
        from.consume(length);
    }
}

/// The line that stands before the file, or an error reply. Redis sends empty ones while it saves.
fn first_line(from: &mut impl BufRead) -> Result<String, ServerError> {
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        if from.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)? == 0 {
            return Err("it has closed the connection".into());
        }
    }
    Ok(printable(line.trim_ascii()))
}
