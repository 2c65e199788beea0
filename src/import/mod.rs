//! Reading Redis's files ([`source`], [`load`]), and bringing their keys into servers that run ([`Import`]): a client that sends
//! RESTORE, to each node the keys of its slots.
//!
//! All files are checked before the first key is sent. Keys then go a round at a time; a round is bounded in bytes and goes to all nodes
//! at once. What a node didn't take because slots have moved, or because it is gone, is sent again for a while; keys that are there
//! already stay as they are unless they are to be replaced.

mod aof;
pub mod checked;
pub mod load;
pub mod progress;
pub mod round;
pub mod source;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use slotcast_base::time::Clock;
use slotcast_keyspace::rdb::payload::dump_libraries;
use tracing::info;

use crate::client::nodes::Nodes;
use crate::client::target::Target;
use crate::import::checked::Checked;
use crate::import::round::{Outgoing, Round, Tally};
use crate::import::source::Source;

/// Between two lines of the log, where no progress bar is shown.
const PROGRESS: Duration = Duration::from_secs(2);

/// What to bring where.
pub struct Import {
    /// The files.
    pub sources: Vec<Source>,
    /// Any node of a cluster, or a single one. If it names a database, the keys of database 0 go there.
    pub target: Target,
    /// Keys and libraries that are there already get the files' values.
    pub replace: bool,
}

impl Import {
    /// Does it; returns what became of the keys, and of the libraries of functions. An error is for people.
    pub fn run(&self) -> Result<(Tally, Tally), String> {
        let checked = self.check()?;
        let mut nodes = Nodes::ask(self.target.clone())?;
        if nodes.is_cluster() && self.target.database > 0 {
            return Err(format!(
                "the URL names database {}, but a cluster has database 0 only",
                self.target.database
            ));
        }
        for Checked { path, keys, last_database, .. } in &checked {
            let further = format!("{} has keys in database {last_database}", path.display());
            match last_database {
                0 => {}
                _ if nodes.is_cluster() => {
                    return Err(format!("{further}, but a cluster has database 0 only"));
                }
                _ if self.target.database > 0 => return Err(format!("{further}, so the URL can name none")),
                _ => {}
            }
            // Before anything changes: a server may have fewer databases, and a standalone port only one.
            if !nodes.is_cluster() {
                let selected =
                    nodes.node(&self.target.address)?.select(self.target.database.max(*last_database));
                selected.map_err(|error| format!("{}: {error}", self.target.address))?;
            }
            info!(keys, "{} is whole; its keys go to {}", path.display(), self.target.address);
        }
        let begun = Instant::now();
        let libraries = self.send_libraries(&checked, &mut nodes)?;
        let keys = self.send_keys(&checked, &mut nodes)?;
        let (Tally { restored, kept }, seconds) = (keys, begun.elapsed().as_secs_f32());
        info!(restored, kept, seconds, "done; kept are keys that were there already");
        Ok((keys, libraries))
    }

    fn check(&self) -> Result<Vec<Checked>, String> {
        let (now, bar) = (
            Clock::System.machine(),
            progress::bytes("checking", self.sources.iter().map(Source::bytes).sum()),
        );
        let check = |source| {
            let before = bar.position();
            Checked::read(source, now, &|bytes| bar.set_position(before + bytes))
        };
        self.sources.iter().map(check).collect()
    }

    /// Each master needs each library, and each file of a cluster's backup has them all.
    fn send_libraries(&self, checked: &[Checked], nodes: &mut Nodes) -> Result<Tally, String> {
        let mut tally = Tally::default();
        for text in BTreeSet::from_iter(checked.iter().flat_map(|checked| &checked.libraries)) {
            // FUNCTION LOAD refuses some libraries that an earlier release has accepted, and written to a backup.
            let dump = dump_libraries([&text[..]].into_iter());
            let words: [&[u8]; 4] =
                [b"FUNCTION", b"RESTORE", &dump, if self.replace { b"REPLACE" } else { b"APPEND" }];
            let (masters, mut is_new) = (nodes.masters(), false);
            if masters.is_empty() {
                return Err(format!("{}: its cluster serves no slots yet", self.target.address));
            }
            for master in masters {
                match nodes.node(&master).and_then(|node| node.command(&words)) {
                    Ok(_) => is_new = true,
                    Err(error) if error.contains("already exists") => {}
                    Err(error) => return Err(format!("{master}: {error}")),
                }
            }
            *(if is_new { &mut tally.restored } else { &mut tally.kept }) += 1;
        }
        Ok(tally)
    }

    fn send_keys(&self, checked: &[Checked], nodes: &mut Nodes) -> Result<Tally, String> {
        let total = checked.iter().map(|checked| checked.keys).sum();
        let (bar, mut told) = (progress::keys("sending", total), Instant::now());
        let (mut round, mut tally) = (Round::default(), Tally::default());
        let take = &mut |mut key: Outgoing<'_>| {
            key.database += self.target.database;
            if !round.takes(&key) {
                round.send(nodes, &mut tally)?;
                bar.set_position(tally.total());
                if bar.is_hidden() && told.elapsed() >= PROGRESS {
                    told = Instant::now();
                    info!("{} % done", tally.total() * 100 / total.max(1));
                }
            }
            round.add(key, self.replace);
            Ok(())
        };
        checked.iter().try_for_each(|checked| checked.each(take))?;
        round.send(nodes, &mut tally)?;
        Ok(tally)
    }
}
