//! Files of keys in `dir` that a node has not loaded. Each is named in the log, with the command that brings it in.
//!
//! Loading adds keys and removes none. So of several states of the same keys, a cluster node offers only one.

use std::path::{Path, PathBuf, absolute};

use slotcast_config::Config;
use slotcast_tools::client::target::Address;
use slotcast_tools::import::source::{entries, holds_append_only_files, sources_among};
use tracing::warn;

use crate::node::dump;
use crate::node::journal::folder::{Folder, Standing};

/// Files that get a line of their own; further ones are counted. `dir` is the working directory by default, which may hold anything.
const MAX_NAMED: usize = 32;

/// Where Redis, with this configuration, keeps its append-only files: the manifest, its folder, and the one file of Redis 6.
fn redis_places(config: &Config) -> [PathBuf; 3] {
    let setting = |name: &str, default: &str| {
        let value = config.matching(&[name]).pop().map(|(_, value)| value);
        value.filter(|value| !value.is_empty()).unwrap_or_else(|| default.to_owned())
    };
    let (dir, file) = (Path::new(&config.startup.dir), setting("appendfilename", "appendonly.aof"));
    let folder = dir.join(setting("appenddirname", "appendonlydir"));
    [folder.join(format!("{file}.manifest")), folder, dir.join(file)]
}

/// The append-only files that Redis would load with this configuration.
pub fn redis_log(config: &Config) -> Option<PathBuf> {
    let [manifest, folder, file] = redis_places(config);
    // In a folder that only Redis's user may enter it may be there, and loading it says why it cannot be read.
    if manifest.try_exists().unwrap_or_else(|_| folder.is_dir()) {
        Some(manifest)
    } else {
        Some(file).filter(|file| file.is_file())
    }
}

/// The command that brings a file's keys into this node.
pub fn command_for(config: &Config, path: &Path) -> String {
    let startup = &config.startup;
    let (scheme, port) = if startup.port == 0 { ("rediss://", startup.tls_port) } else { ("", startup.port) };
    if port == 0 || startup.bind.is_empty() {
        return format!(
            "slotcast --load {} --to HOST:PORT (this node needs a TCP port for that)",
            quoted(path)
        );
    }
    let address = Address { host: startup.own_host(&config.live().announce).into(), port };
    format!("slotcast --load {} --to {}", quoted(path), shell_word(&format!("{scheme}{address}")))
}

/// Logs all but those that were `named` already.
pub fn name(config: &Config, named: &[PathBuf]) {
    let (dir, is_cluster) = (Path::new(&config.startup.dir), config.startup.cluster_enabled);
    let [manifest, folder, file] = redis_places(config);
    let mut found = Vec::from_iter(config.load.clone());
    found.extend([manifest, file, dump::path(config)].into_iter().filter(|path| path.is_file()));
    let others = sources_among(entries(dir).unwrap_or_default());
    for path in others.into_iter().chain(Some(folder).filter(|folder| holds_append_only_files(folder))) {
        // A folder may have the manifests of several servers.
        let mut manifests = entries(&path).unwrap_or_default();
        manifests.retain(|file| file.extension().is_some_and(|extension| extension == "manifest"));
        found.extend(if manifests.is_empty() { vec![path] } else { manifests });
    }
    let real = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
    let mut seen: Vec<PathBuf> = named.iter().map(real).collect();
    // A single node's own, whether that or its journal was loaded.
    seen.extend((!is_cluster).then(|| real(&dump::path(config))));
    found.retain(|path| {
        let is_new = !seen.contains(&real(path));
        seen.push(real(path));
        is_new
    });
    let why = match is_cluster {
        true => "a cluster takes keys only while it runs",
        false => {
            "the node begins with other files, or with none (on top of later keys, it would bring deleted ones back)"
        }
    };
    let states = if is_cluster { states(config, &found) } else { Vec::new() };
    for path in found.iter().take(MAX_NAMED) {
        if let Some((counting, others)) = states.split_first()
            && others.iter().any(|other| real(other) == real(path))
        {
            name_superseded(path, counting);
            continue;
        }
        let command = command_for(config, path);
        warn!(
            "{} is not loaded: {why}. Unless its keys were taken over before, bring them in with: {command}",
            path.display()
        );
    }
    if found.len() > MAX_NAMED {
        warn!("{} more files of keys in {} are not loaded", found.len() - MAX_NAMED, dir.display());
    }
    name_other_mode(config, dir);
}

/// The states of one server's keys in `dir`, beginning with the one that a single node would load.
fn states(config: &Config, found: &[PathBuf]) -> Vec<PathBuf> {
    let (dump, journal) = (dump::path(config), Folder::of(&config.startup.dir));
    let mut states = Vec::from_iter(Some(dump.clone()).filter(|dump| dump.is_file()));
    let log_wins = config.live().appendonly && !journal.path().is_dir() && !dump::is_ours(&dump);
    if let Some(log) = redis_log(config) {
        states.insert(if log_wins { 0 } else { states.len() }, log);
    }
    if has_unsaved_writes(config, &journal) {
        states.insert(0, journal.path().to_owned());
    }
    let set_aside = dump.with_extension("redis-");
    let is_set_aside = |path: &&PathBuf| path.to_string_lossy().starts_with(&*set_aside.to_string_lossy());
    states.extend(found.iter().filter(is_set_aside).cloned());
    states
}

fn has_unsaved_writes(config: &Config, journal: &Folder) -> bool {
    !matches!(journal.chain(), Ok(None))
        && !matches!(journal.standing(&dump::path(config)), Ok(Standing::Same | Standing::Replaced))
}

fn name_superseded(path: &Path, counting: &Path) {
    warn!(
        "{} is not loaded: {} counts in its place. Never load both, or deleted keys come back",
        path.display(),
        counting.display()
    );
}

/// What slotcast itself has left there with the other value of `cluster-enabled`.
fn name_other_mode(config: &Config, dir: &Path) {
    let journal = Folder::of(dir);
    if config.startup.cluster_enabled && has_unsaved_writes(config, &journal) {
        warn!(
            "{} is not loaded: it is a single node's log. Copy it into an empty folder /tmp/single, start and stop \
             `slotcast --dir /tmp/single --port 0`, and bring its keys in with: {}",
            journal.path().display(),
            command_for(config, Path::new("/tmp/single/dump.rdb"))
        );
    } else if config.startup.cluster_enabled && journal.path().is_dir() && dump::path(config).is_file() {
        name_superseded(journal.path(), &dump::path(config));
    }
    if !config.startup.cluster_enabled && dir.join("wal").is_dir() {
        warn!(
            "{} is not loaded: it is a cluster node's log, and cluster-enabled is no. While no node runs there, \
             `slotcast --salvage {}` writes its keys to a file. If this node has older keys, send it FLUSHALL, or deleted \
             ones stay. Then bring the file in with: {}",
            dir.join("wal").display(),
            quoted(dir),
            command_for(config, &dir.join("salvaged.rdb"))
        );
    }
}

/// A path that can be pasted into a shell anywhere.
fn quoted(path: &Path) -> String {
    shell_word(&absolute(path).unwrap_or_else(|_| path.to_owned()).to_string_lossy())
}

fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-:".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
