//! `slotcast backup URL DIR`: one RDB file from each master of a cluster, or one of a single node, and the users.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use slotcast_base::time::Clock;
use tracing::warn;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::nodes::Nodes;
use crate::client::reply::field;
use crate::client::target::{Address, Target};
use crate::import::checked::Checked;
use crate::import::progress;
use crate::import::source::Source;
use crate::tools::archive::{Draft, USERS};
use crate::tools::output::say;
use crate::tools::sync::Failure;
use crate::tools::{scan, sync, users};

/// How long after its first failure a cluster's backup is begun again, for a failover or a move to end.
const RETRY_FOR: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);

/// Does it, and prints what the folder holds.
pub fn run(target: Target, folder: &Path, with_users: bool) -> Result<(), String> {
    if target.database != 0 {
        return Err("a backup has all databases, so its URL names none".into());
    }
    let mut nodes = Nodes::ask(target)?;
    let users = if with_users { users::fetch(&nodes)? } else { Vec::new() };
    let mut draft = Draft::begin(folder)?;
    let files = if nodes.is_cluster() {
        cluster(&mut nodes, &mut draft)?
    } else {
        vec![single(&nodes.target, &mut draft)?]
    };
    let (keys, libraries) = verify(&files)?;
    if with_users {
        let (mut file, path) = draft.create(USERS)?;
        let text: Vec<u8> = users.iter().flat_map(|line| line.iter().chain(b"\n")).copied().collect();
        file.write_all(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let (size, users) = (HumanBytes(draft.finish(nodes.target.address.to_string())?), users.len());
    say(format_args!(
        "{keys} keys, {libraries} function libraries and {users} users are in {} ({size})",
        folder.display()
    ));
    Ok(())
}

fn single(target: &Target, draft: &mut Draft) -> Result<PathBuf, String> {
    let (file, path) = draft.create("keys-1.rdb")?;
    let fetched =
        Connection::open(&target.address, target, PATIENCE).and_then(|mut node| scan::fetch(&mut node, file));
    fetched.map(|()| path).map_err(|error| format!("{}: {error}", target.address))
}

fn cluster(nodes: &mut Nodes, draft: &mut Draft) -> Result<Vec<PathBuf>, String> {
    let mut first_failure: Option<Instant> = None;
    loop {
        match attempt(nodes, draft) {
            Ok(files) => return Ok(files),
            Err(Failure::Lasting(why)) => return Err(why),
            Err(Failure::Passing(why)) => match first_failure {
                Some(since) if since.elapsed() > RETRY_FOR => return Err(why),
                Some(_) => {}
                None => {
                    warn!("{why}; trying again for {} s", RETRY_FOR.as_secs());
                    first_failure = Some(Instant::now());
                }
            },
        }
        draft.clear();
        std::thread::sleep(PAUSE);
        let _ = nodes.refresh(); // or what is known is tried again
    }
}

/// Asks all masters at the same time, so that their files are from about the same moment.
fn attempt(nodes: &Nodes, draft: &mut Draft) -> Result<Vec<PathBuf>, Failure> {
    if nodes.slots().contains(&None) {
        return Err(Failure::Passing("not all slots are served".into()));
    }
    let masters = nodes.masters();
    let bar = &progress::bytes("fetching", masters.iter().filter_map(|master| estimate(nodes, master)).sum());
    let files = (1..=masters.len()).map(|number| draft.create(&format!("keys-{number}.rdb")));
    let files = files.collect::<Result<Vec<_>, _>>().map_err(Failure::Lasting)?;
    let (target, slots) = (&nodes.target, nodes.slots());
    std::thread::scope(|scope| {
        let threads = masters.iter().zip(files).map(|(master, (mut file, path))| {
            let fetch = move || sync::fetch((master, target), slots, &mut file, bar).map(|()| path);
            std::thread::Builder::new().spawn_scoped(scope, fetch)
        });
        let ended = |thread: std::thread::ScopedJoinHandle<'_, _>| thread.join().ok();
        let lost = || Err(Failure::Lasting("a thread for a node's file has failed".into()));
        Vec::from_iter(threads)
            .into_iter()
            .map(|thread| thread.ok().and_then(ended).unwrap_or_else(lost))
            .collect()
    })
}

/// Roughly the bytes of a master's file, for the progress bar.
fn estimate(nodes: &Nodes, master: &Address) -> Option<u64> {
    let report = Connection::open(master, &nodes.target, PATIENCE).ok()?.command(&["INFO", "memory"]).ok()?;
    field(&report, "used_memory_dataset")?.parse().ok()
}

/// Reads the files as a restore would; returns how many keys and libraries they have.
fn verify(files: &[PathBuf]) -> Result<(u64, usize), String> {
    let sources: Vec<Source> = files.iter().map(|file| Source::file(file)).collect();
    let bar = progress::bytes("checking", sources.iter().map(Source::bytes).sum());
    let (mut keys, mut libraries) = (0, BTreeSet::new());
    for source in &sources {
        let before = bar.position();
        let checked =
            Checked::read(source, Clock::System.machine(), &|bytes| bar.set_position(before + bytes))?;
        keys += checked.keys;
        libraries.extend(checked.libraries);
    }
    Ok((keys, libraries.len()))
}
