//! Reading Redis's files ([`source`], [`load`]), and bringing their keys into servers that run ([`Import`]): a client that sends
//! RESTORE, to each node the keys of its slots.
//!
//! All files are checked before the first key is sent. Keys then go a round at a time; a round is bounded in bytes and goes to all nodes
//! at once. What a node didn't take because slots have moved, or because it is gone, is sent again for a while; keys that are there
//! already stay as they are unless they are to be replaced. At the end the keys are counted that are still there.

pub mod aof;
pub mod checked;
pub mod filter_defaults;
pub mod load;
pub mod progress;
pub mod propagated;
mod recount;
mod round;
mod sender;
pub mod source;
pub mod stream_defaults;
pub mod tally;

use std::time::{Duration, Instant};

use slotcast_keyspace::rdb::payload::dump_libraries;
use tracing::{info, warn};

use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::client::server_error::ErrorKind;
use crate::client::target::Target;
use crate::import::checked::{Checked, each_key, libraries};
use crate::import::recount::recount;
use crate::import::sender::Sender;
use crate::import::source::Source;
use crate::import::tally::Tally;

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
    /// Keys that are gone by the end are a failure.
    pub is_strict: bool,
}

/// An import that has come to the end of its files.
pub struct Report {
    /// What became of the keys that were not refused.
    pub keys: Tally,
    /// What became of the libraries of functions.
    pub libraries: Tally,
    refusals: Vec<String>,
    /// Whether the target has told which keys it still has.
    is_recounted: bool,
}

impl Report {
    /// An error that names the refused keys, if there are any. With `is_strict`, keys that may be gone are one too.
    pub fn completeness(&self, is_strict: bool) -> Result<(), String> {
        if !self.refusals.is_empty() {
            return Err(format!("{} keys were refused:\n{}", self.refusals.len(), self.refusals.join("\n")));
        }
        match self.keys.gone {
            1.. if is_strict => Err(format!(
                "--strict: {} keys were evicted or removed; raise the target's maxmemory, and run this again",
                self.keys.gone
            )),
            _ if is_strict && !self.is_recounted => {
                Err("--strict: it is not known whether the target has kept every key".into())
            }
            _ => Ok(()),
        }
    }
}

impl Import {
    /// Does it; returns what became of the keys, and of the libraries of functions. An error is for people.
    pub fn run(&self) -> Result<(Tally, Tally), String> {
        let files = Checked::all(&self.sources)?;
        let report = send(&files, &mut Nodes::ask(self.target.clone())?, self.replace, self.is_strict)?;
        report.completeness(self.is_strict).map(|()| (report.keys, report.libraries))
    }
}

/// The same for files that are checked already.
pub fn send(files: &[Checked], nodes: &mut Nodes, replace: bool, is_strict: bool) -> Result<Report, String> {
    reach_databases(files, nodes)?;
    for file in files {
        info!(keys = file.keys(), "{} is whole; its keys go to {}", file.path.display(), nodes.entry());
    }
    let begun = Instant::now();
    let libraries = send_libraries(files, nodes, replace)?;
    let report = Report { libraries, ..send_keys(files, nodes, replace, is_strict)? };
    let (Tally { restored, kept, expired, gone }, seconds) = (report.keys, begun.elapsed().as_secs_f32());
    info!(restored, kept, expired, gone, seconds, "done; kept are keys that were there already");
    if gone > 0 {
        warn!(
            "{gone} keys were sent but are gone: evicted because maxmemory is too low for them, or removed by a client"
        );
    }
    Ok(report)
}

/// Makes sure, before anything changes, that the servers have all databases that are needed.
fn reach_databases(files: &[Checked], nodes: &mut Nodes) -> Result<(), String> {
    let named = nodes.target.database;
    let further =
        files.iter().filter(|file| file.last_database() > 0).max_by_key(|file| file.last_database());
    let last = further.map_or(named, Checked::last_database);
    let need = match further {
        Some(file) => format!("{} has keys in database {last}", file.path.display()),
        None if named > 0 => format!("the URL names database {named}"),
        None => return Ok(()),
    };
    if further.is_some() && named > 0 {
        return Err(format!("{need}, so the URL can name none"));
    }
    if nodes.is_cluster() && !nodes.use_standalone_ports() {
        return Err(format!(
            "{need}, but a cluster has other databases only at a standalone-port: name that port"
        ));
    }
    let selected = nodes.at_slot(last, 0, |_| Ok(()));
    selected.map_err(|why| format!("{need}, but {}: {}", nodes.entry(), String::from(why)))
}

/// Each master needs each library.
fn send_libraries(files: &[Checked], nodes: &mut Nodes, replace: bool) -> Result<Tally, String> {
    let mut tally = Tally::default();
    for text in libraries(files) {
        // FUNCTION LOAD refuses some libraries that an earlier release has accepted, and written to a backup.
        let dump = dump_libraries([&text[..]].into_iter());
        let words: [&[u8]; 4] =
            [b"FUNCTION", b"RESTORE", &dump, if replace { b"REPLACE" } else { b"APPEND" }];
        let mut is_new = false;
        nodes.retrying(|nodes| {
            let masters = nodes.masters();
            if masters.is_empty() {
                return Err(Failure::passing(format!("{}: its cluster serves no slots yet", nodes.entry())));
            }
            for master in masters {
                match nodes.node(&master).map_err(Failure::Passing).and_then(|node| node.attempt(&words)) {
                    Ok(_) => is_new = true,
                    Err(Failure::Lasting(why)) if why.kind == ErrorKind::Exists => {}
                    Err(Failure::Lasting(why)) => return Err(Failure::Lasting(why.about(&master))),
                    Err(Failure::Passing(why)) => {
                        nodes.forget(&master);
                        return Err(Failure::Passing(why.about(&master)));
                    }
                }
            }
            Ok(())
        })?;
        *(if is_new { &mut tally.restored } else { &mut tally.kept }) += 1;
    }
    Ok(tally)
}

/// The report counts no libraries.
fn send_keys(files: &[Checked], nodes: &mut Nodes, replace: bool, is_strict: bool) -> Result<Report, String> {
    let (total, database) = (files.iter().map(Checked::keys).sum(), nodes.target.database);
    let (bar, mut told) = (progress::keys("sending", total), Instant::now());
    let mut sender = Sender::new(nodes, replace);
    each_key(files, database, &mut |position, key| {
        bar.set_position(position as u64);
        if told.elapsed() >= PROGRESS {
            told = Instant::now();
            if bar.is_hidden() {
                info!("{} % done", position as u64 * 100 / total.max(1));
            }
        }
        sender.send(position, key)
    })?;
    sender.flush()?;
    drop(bar);
    let Sender { mut tally, present, refusals, .. } = sender;
    tally.expired += files.iter().map(|file| file.expired).sum::<u64>();
    let mut is_recounted = true;
    if tally.restored > 0 || is_strict {
        match recount(nodes, files, database, &present, tally, is_strict) {
            Ok(counted) => tally = counted,
            Err(why) => {
                is_recounted = false;
                warn!("the keys are counted as they were sent, and some may have been evicted since: {why}")
            }
        }
    }
    Ok(Report { keys: tally, libraries: Tally::default(), refusals, is_recounted })
}
