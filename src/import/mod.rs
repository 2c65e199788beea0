//! Bringing the keys of an RDB file into servers that run (`slotcast --load FILE --to HOST:PORT`): a client that sends
//! RESTORE, to each node the keys of its slots.
//!
//! The file is read twice: first as a whole, so that a damaged one changes nothing, then a round at a time. A round is bounded in
//! bytes and goes to all nodes at once. What a node didn't take because slots have moved, or because it is gone, is sent again
//! for a while; keys that are there already stay as they are unless they are to be replaced.

mod node;
mod round;

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use slotcast_base::time::{Clock, Millis};
use slotcast_keyspace::rdb::file::{Item, Key, Reader};
use tracing::info;

use crate::import::node::Nodes;
use crate::import::round::{Round, Tally};

/// Between two lines of the log.
const PROGRESS: Duration = Duration::from_secs(2);

/// What to bring where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The file.
    pub file: PathBuf,
    /// Any node of a cluster, or a single one: `host:port`.
    pub to: String,
    /// The default user's password; empty: none is asked for.
    pub password: String,
    /// Keys that are there already get the file's value.
    pub replace: bool,
}

impl Import {
    /// Does it. An error is for people.
    pub fn run(&self) -> Result<(), String> {
        let now = Clock::System.machine();
        let (mut keys, mut last, mut libraries) = (0u64, 0, Vec::new());
        self.each(now, |item| {
            match item {
                Item::Key(key) => (keys, last) = (keys + 1, key.database.max(last)),
                Item::Functions(text) => libraries.push(text),
            }
            Ok(())
        })?;
        let mut nodes = Nodes::ask(&self.to, &self.password)?;
        if nodes.is_cluster() && last > 0 {
            return Err(format!(
                "{} has keys in database {last}, but a cluster has database 0 only",
                self.file.display()
            ));
        }
        info!(keys, "{} is whole; its keys go to {}", self.file.display(), self.to);
        libraries.iter().try_for_each(|text| nodes.load_functions(text, self.replace))?;
        let (mut round, mut tally) = (Round::default(), Tally::default());
        let (begun, mut told) = (Instant::now(), Instant::now());
        self.each(now, |item| {
            let Item::Key(key) = item else { return Ok(()) };
            if !round.takes(&key) {
                round.send(&mut nodes, &mut tally)?;
            }
            round.add(&key, self.replace);
            if told.elapsed() >= PROGRESS {
                told = Instant::now();
                info!("{} % done", tally.total() * 100 / keys.max(1));
            }
            Ok(())
        })?;
        round.send(&mut nodes, &mut tally)?;
        let Tally { restored, kept } = tally;
        info!(
            restored,
            kept,
            seconds = begun.elapsed().as_secs_f32(),
            "done; kept are keys that were there already"
        );
        Ok(())
    }

    /// Reads the file; calls `f` for each thing that is to be there.
    fn each(&self, now: Millis, mut f: impl FnMut(Item) -> Result<(), String>) -> Result<(), String> {
        let refused = |why: &dyn std::fmt::Display| format!("{}: {why}", self.file.display());
        let file = File::open(&self.file).map_err(|error| refused(&error))?;
        let is_there =
            |key: &Key| key.deadline.is_none_or(|deadline| deadline > now) && !key.value.is_spent();
        let mut reader = Reader::new(file).map_err(|why| refused(&why))?;
        loop {
            match reader.item() {
                Ok(None) => return Ok(()),
                Ok(Some(Item::Key(key))) if !is_there(&key) => {}
                Ok(Some(item)) => f(item)?,
                Err(why) => return Err(refused(&format!("byte {}: {why}", reader.position()))),
            }
        }
    }
}
