//! What a single node does with its disk: it reads `dump.rdb` when it starts, and writes it as `save` says, when it is asked to,
//! and when it stops in order. In between its keys are in memory only.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::time::Clock;
use slotcast_cluster::directory::lock;
use slotcast_config::Config;
use slotcast_keyspace::Keyspace;
use slotcast_session::shared::saves::Saves;
use tokio::sync::oneshot;
use tracing::{error, info, warn};

use crate::node::dump::{load, save, save_for_good};
use crate::node::hosted::Keyspaces;
use crate::node::signals::Signals;
use crate::server::{SINGLE, Server};

/// Between two looks whether it is time to save.
const LOOK: Duration = Duration::from_secs(1);

/// The first database, which knows the others.
fn first(keyspaces: &Keyspaces) -> Result<Arc<Keyspace>, String> {
    keyspaces.load().get(&SINGLE).cloned().ok_or_else(|| "there is no database yet".to_owned())
}

fn path(config: &Config) -> PathBuf {
    Path::new(&config.startup.dir).join(&config.startup.dbfilename)
}

/// Does what may take long on a thread of its own; the process doesn't wait for it when it ends.
async fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let (done, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("dump".into()).spawn(move || {
        let _ = done.send(work());
    });
    thread.map_err(|error| format!("cannot start a thread: {error}"))?;
    ended.await.map_err(|_| "its thread has ended".into())
}

/// Makes `dir` this process's for as long as it lives: two nodes would write over each other's file.
fn own_directory(config: &Config) -> io::Result<()> {
    static OWNED: Mutex<Option<File>> = Mutex::new(None);
    let mut owned = OWNED.lock();
    if owned.is_none() {
        let dir = &config.startup.dir;
        let why = |error: io::Error| io::Error::new(error.kind(), format!("{dir}: {error}"));
        *owned = Some(lock(Path::new(dir)).map_err(why)?);
    }
    Ok(())
}

/// Owns the directory from the start if keys are saved there by themselves; otherwise the first save does. Where there is no such
/// directory, and none can be made, the node goes on, as it may never save.
pub fn prepare(config: &Config) -> Result<(), String> {
    if config.live().save.is_empty() {
        return Ok(());
    }
    match own_directory(config) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => Err(error.to_string()),
        Err(error) => {
            warn!("no keys can be saved: {error}");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

/// Fills the databases with what they held at the last save or, the first time, with the file of `--load`. Returns how many
/// changes are saved already.
pub async fn begin(config: &Config, keyspaces: &Keyspaces, signals: &mut Signals) -> Result<u64, String> {
    let kept = path(config);
    let is_there = kept.try_exists().map_err(|error| format!("{}: {error}", kept.display()))?;
    let file = match &config.load {
        Some(wanted) if is_there => {
            let (wanted, kept) = (wanted.display(), kept.display());
            warn!("{wanted} is not loaded, as {kept} is there already: remove that to begin with the other");
            None
        }
        wanted => wanted.clone(),
    };
    if file.is_none() && !is_there {
        return Ok(0);
    }
    let (is_kept, file) = (file.is_none(), file.unwrap_or(kept));
    let (first, count) = (first(keyspaces)?, config.startup.databases);
    let filled = first.clone();
    let loading = apart(move || load(&filled, count, &file, Clock::System.machine()));
    tokio::select! {
        loaded = loading => loaded??,
        () = signals.any() => return Err("stopped before all keys were loaded".into()),
    }
    Ok(if is_kept { first.changes() } else { 0 })
}

/// Saves once, as SAVE and BGSAVE ask for it.
pub async fn save_now(server: &Server) -> Result<(), String> {
    let context = &server.context;
    let (first, path, now) = (first(&context.keyspaces)?, path(&context.config), context.clock.machine());
    own_directory(&context.config).map_err(|error| error.to_string())?;
    let saved = first.changes();
    apart(move || save(&first, &path, now)).await??;
    context.saves.cover(saved);
    Ok(())
}

/// Asks for a save whenever `save` says so, for ever.
pub async fn save_when_due(server: Arc<Server>) {
    let context = &server.context;
    loop {
        tokio::time::sleep(LOOK).await;
        if let Ok(first) = first(&context.keyspaces) {
            context.saves.look(first.changes());
        }
        let (live, now) = (context.config.live(), context.clock.now());
        if context.saves.is_due(&live.save, now) {
            context.saves.ask(now);
        }
    }
}

/// Saves a last time, if there is reason to; from then on nothing is answered. An error: the node had better go on.
pub async fn end(server: &Server) -> Result<(), String> {
    let context = &server.context;
    let wish = context.saves.status().at_end;
    if !wish.save.unwrap_or(!context.config.live().save.is_empty()) {
        return Ok(());
    }
    wait_for_older(&context.saves).await;
    info!("saving all keys before the end");
    let (first, path) = (first(&context.keyspaces)?, path(&context.config));
    let owned = own_directory(&context.config).map_err(|error| error.to_string());
    match owned.and_then(|()| save_for_good(&first, &path, context.clock.machine())) {
        Err(why) if wish.force => {
            error!("the keys are not saved: {why}");
            Ok(())
        }
        result => result,
    }
}

/// A save under way would put an older state in the place of the last one. None begins before this thread lets others run.
async fn wait_for_older(saves: &Saves) {
    while saves.status().since.is_some() {
        let _ = saves.ended().await;
    }
}
