//! `slotcast backup URL DIR`: one RDB file from each master of a cluster, or one of a single node or a standalone port, and the users.

use std::io::Write;
use std::path::Path;

use indicatif::HumanBytes;
use slotcast_keyspace::rdb::dialect::Dialect;
use tracing::warn;

use crate::cli::archive::{Draft, USERS};
use crate::cli::output::say;
use crate::cli::sync::Answer;
use crate::cli::{scan, sync, users};
use crate::client::failure::Failure;
use crate::client::memory::Memory;
use crate::client::nodes::{Nodes, RETRY_FOR};
use crate::client::reply::field;
use crate::client::target::{Address, Target};
use crate::import::checked::{Checked, libraries};
use crate::import::progress;

/// Does it, and prints what the folder holds.
pub fn run(target: Target, folder: &Path, with_users: bool, dialect: Dialect) -> Result<(), String> {
    if target.database != 0 {
        return Err("a backup has all databases, so its URL names none".into());
    }
    let mut nodes = Nodes::ask(target)?;
    let users = if with_users { users::fetch(&nodes)? } else { Vec::new() };
    let mut draft = Draft::begin(folder)?;
    if nodes.masters().iter().chain(&nodes.members()).any(|node| is_importing(&nodes, node)) {
        warn!("an import is under way: this backup has only what has come from its source so far");
    }
    let scanned = fetch_keys(&mut nodes, &mut draft)?;
    let mut files = draft.check()?;
    let is_by_slot = files.iter().any(|file| file.is_before_format_6);
    let torn = scanned.or(is_by_slot.then(|| "A node of an earlier release has sent it slot by slot".into()));
    if dialect == Dialect::Valkey {
        draft.rewrite_for_valkey()?;
        files = draft.check()?;
    }
    if with_users {
        let (mut file, path) = draft.create(USERS)?;
        let text: Vec<u8> = users.iter().flat_map(|line| line.iter().chain(b"\n")).copied().collect();
        file.write_all(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let size = HumanBytes(draft.finish(nodes.target.address.to_string(), &files, torn.is_none())?);
    if let Some(why) = torn {
        warn!("this backup is not from one moment: a write to several keys may be there in part. {why}");
    }
    let (keys, libraries, users) =
        (files.iter().map(Checked::keys).sum::<u64>(), libraries(&files).len(), users.len());
    say(format_args!(
        "{keys} keys, {libraries} function libraries and {users} users are in {} ({size})",
        folder.display()
    ));
    Ok(())
}

/// Returns why the keys were scanned, if they were.
fn fetch_keys(nodes: &mut Nodes, draft: &mut Draft) -> Result<Option<String>, String> {
    for master in nodes.masters() {
        // Even a SYNC for the file alone leaves a Redis with a backlog.
        let Ok(report) = nodes.command_at(&master, &["INFO"]) else { continue };
        let memory = Memory::of(&report);
        let Some(overflow) = memory.overflow(&master.to_string()) else { continue };
        let why = format!("{}; {}", overflow.cause, overflow.remedy);
        // A scan is not from one moment. Only a loss of keys is worth that, since the remedy cannot undo it.
        if overflow.is_prohibitive && memory.evictable > 0 && !nodes.is_cluster() {
            match scan_instead(nodes, draft) {
                Ok(()) => return Ok(Some(format!("SYNC was not sent, because {why}"))),
                Err(error) => warn!("a scan would need no backlog, but has failed: {error}"),
            }
        }
        warn!("{why}");
    }
    match fetch(nodes, draft) {
        Ok(Answer::File) => Ok(None),
        // A proxy may hang up on SYNC instead of refusing it.
        Ok(Answer::Refusal(why)) | Err(Failure::Passing(why)) if !nodes.is_cluster() => {
            scan_instead(nodes, draft)?;
            Ok(Some(format!("The keys were scanned one by one, as SYNC gave no file: {why}")))
        }
        Ok(Answer::Refusal(why)) => Err(why.into()),
        Err(failure) => Err(failure.into()),
    }
}

fn scan_instead(nodes: &Nodes, draft: &mut Draft) -> Result<(), String> {
    draft.clear();
    let ((file, _), address) = (draft.create("keys-1.rdb")?, nodes.entry());
    scan::fetch(nodes, file).map_err(|error| format!("{address}: {error}"))
}

/// Begins again after a failover or a move.
fn fetch(nodes: &mut Nodes, draft: &mut Draft) -> Result<Answer, Failure> {
    let mut has_warned = false;
    nodes.retrying(|nodes| {
        draft.clear();
        let answer = attempt(nodes, draft);
        if let Err(Failure::Passing(why)) = &answer
            && !std::mem::replace(&mut has_warned, true)
        {
            warn!("{why}; trying again for {} s", RETRY_FOR.as_secs());
        }
        answer
    })
}

/// Asks all masters at the same time, so that their files are from about the same moment.
fn attempt(nodes: &Nodes, draft: &mut Draft) -> Result<Answer, Failure> {
    if nodes.slots().contains(&None) {
        return Err(Failure::Passing("not all slots are served".into()));
    }
    let masters = nodes.masters();
    let bar = &progress::bytes("fetching", masters.iter().filter_map(|master| estimate(nodes, master)).sum());
    let files = (1..=masters.len()).map(|number| draft.create(&format!("keys-{number}.rdb")));
    let files = files.collect::<Result<Vec<_>, _>>().map_err(Failure::lasting)?;
    let (target, slots) = (&nodes.target, nodes.slots());
    let answers: Result<Vec<_>, _> = std::thread::scope(|scope| {
        let threads = masters.iter().zip(files).map(|(master, (mut file, _))| {
            let fetch = move || sync::fetch((master, target), slots, &mut file, bar);
            std::thread::Builder::new().spawn_scoped(scope, fetch)
        });
        let ended = |thread: std::thread::ScopedJoinHandle<'_, _>| thread.join().ok();
        let lost = || Err(Failure::Lasting("a thread for a node's file has failed".into()));
        Vec::from_iter(threads)
            .into_iter()
            .map(|thread| thread.ok().and_then(ended).unwrap_or_else(lost))
            .collect()
    });
    Ok(answers?.into_iter().find(|answer| matches!(answer, Answer::Refusal(_))).unwrap_or(Answer::File))
}

fn is_importing(nodes: &Nodes, node: &Address) -> bool {
    nodes.command_at(node, &["INFO", "import"]).is_ok_and(|report| field(&report, "import_idle_ms").is_some())
}

/// Roughly the bytes of a master's file, for the progress bar.
fn estimate(nodes: &Nodes, master: &Address) -> Option<u64> {
    field(&nodes.command_at(master, &["INFO", "memory"]).ok()?, "used_memory_dataset")?.parse().ok()
}
