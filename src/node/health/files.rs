//! The `health` thread: checks the files that a node needs. A hung disk stops only this thread, and that is a finding too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, faccessat};
use slotcast_base::platform;
use slotcast_cluster::standing::Inspector;
use slotcast_session::context::Context;
use slotcast_topology::health::impact::Impact;
use tokio::time::Instant;

use crate::node::health::restart::RestartCheck;
use crate::node::journal::folder::Folder;
use crate::server::Server;
use crate::server::admin::health::connections::lacks_descriptors;
use crate::server::admin::health::findings::Findings;
use crate::server::admin::health::readings::FileReading;

/// Between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Between two readings of the configuration, the users and the TLS files, while they load.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

/// The state between two checks.
struct FileCheck {
    inspector: Option<Inspector>,
    restart: RestartCheck,
    restart_due: Instant,
    /// The paths that have existed. A single node makes its folders only when it first needs them.
    seen: BTreeSet<PathBuf>,
}

/// Starts the thread, which runs until the process ends. A single node has no `inspector`.
pub fn start(server: &Server, inspector: Option<Inspector>) -> Result<(), String> {
    let context = server.context.clone();
    let readings = server.readings.clone();
    let mut check = FileCheck {
        inspector,
        restart: RestartCheck::new(),
        restart_due: Instant::now(),
        seen: BTreeSet::new(),
    };
    let run = move || {
        loop {
            // Without a descriptor every file would seem unreadable.
            if !lacks_descriptors() {
                let now = Instant::now();
                let last = FileReading::clone(&readings.files.load());
                readings.files.store(Arc::new(FileReading { busy_since: Some(now), ..last }));
                readings.files.store(Arc::new(check.run(&context, now)));
            }
            std::thread::sleep(INTERVAL);
        }
    };
    let thread = std::thread::Builder::new().name("health".into()).spawn(run);
    thread.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

impl FileCheck {
    fn run(&mut self, context: &Context, now: Instant) -> FileReading {
        let startup = &context.config.startup;
        let mut findings = Findings::default();
        let needed = needed_paths(context);
        self.seen.retain(|seen| needed.iter().any(|(path, _)| path == seen));
        if let Some(trouble) = needed.iter().find_map(|(path, rights)| self.check_path(path, *rights)) {
            findings.trouble(Impact::Restart, trouble);
        }
        if now >= self.restart_due || self.restart.trouble().is_some() {
            self.restart.run(&context.config);
            self.restart_due = now + RESTART_INTERVAL;
        }
        if let Some(trouble) = self.restart.trouble() {
            // The files may be meant for the next release, and a rolling upgrade waits for `good`.
            findings.warn(Impact::Restart, trouble);
        }
        if !startup.unixsocket.is_empty() && !startup.own_file(&startup.unixsocket).exists() {
            findings.trouble(
                Impact::NoConnections,
                "has lost the file of its unixsocket. Start it again to make a new one.",
            );
        }
        if let Some(aside) = self.inspector.as_ref().and_then(Inspector::aside) {
            findings
                .remarks
                .push(format!("has set files aside in {aside}. Remove them once you need nothing of them."));
        }
        let keeps_keys = !needed.is_empty() && context.keeps_nothing().is_none();
        let room = if keeps_keys { statvfs(Path::new(&startup.dir)).ok() } else { None };
        let free = room.map(|room| platform::free_bytes(&room));
        FileReading { busy_since: None, free, findings }
    }

    fn check_path(&mut self, path: &Path, rights: AccessFlags) -> Option<String> {
        let shown = path.display();
        match faccessat(AT_FDCWD, path, rights, AtFlags::AT_EACCESS) {
            Ok(()) => {
                self.seen.insert(path.to_owned());
                None
            }
            Err(Errno::ENOENT) if !self.seen.contains(path) => None,
            Err(Errno::ENOENT) => Some(format!(
                "has lost {shown}, and would start again without what was there. See to its dir."
            )),
            Err(error) => {
                Some(format!("cannot use {shown} ({}), which a restart needs. See to its dir.", error.desc()))
            }
        }
    }
}

/// What the node keeps at and below `dir`, outermost first, with the rights that it needs there.
fn needed_paths(context: &Context) -> Vec<(PathBuf, AccessFlags)> {
    let startup = &context.config.startup;
    let live = context.config.live();
    let dir = Path::new(&startup.dir);
    let folder = AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK;
    let mut paths = Vec::new();
    if startup.cluster_enabled || live.appendonly || !live.save.is_empty() {
        paths.push((dir.to_owned(), folder));
    }
    if live.appendonly {
        paths.push((Folder::of(dir).path().to_owned(), folder));
    }
    if startup.cluster_enabled {
        paths.push((dir.join("node-id"), AccessFlags::R_OK));
        if context.keeps_nothing().is_none() {
            paths.extend([(dir.join("wal"), folder), (dir.join("snapshots"), folder)]);
        }
    }
    paths
}
