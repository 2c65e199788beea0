//! What a single node does with its disk: it reads `dump.rdb` when it starts, and writes it as `save` says, when it is asked to,
//! and when it stops in order. In between its keys are in memory only, unless `appendonly` asks for a journal.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::chores::{self, Chore};
use slotcast_base::time::Clock;
use slotcast_cluster::directory::lock;
use slotcast_config::Config;
use slotcast_config::shutdown::AtEnd;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::journal::queue::Stage;
use slotcast_session::shared::saves::Saves;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::node::dump::{import_of, path, save, save_for_good};
use crate::node::first_keys::{self, Loaded};
use crate::node::hosted::Keyspaces;
use crate::node::hung_stop::{FORCE_PATIENCE, PATIENCE, probe};
use crate::node::journal::export;
use crate::node::journal::folder::{Folder, Standing};
use crate::node::journal::replay::replay;
use crate::node::journal::rewrite::rewrite;
use crate::node::journal::shrinking;
use crate::node::journal::writer;
use crate::node::leftovers;
use crate::node::signals::Signals;
use crate::server::{SINGLE, Server};

/// Between two looks whether it is time to save.
const LOOK: Duration = Duration::from_secs(1);
/// The stop waits so long for a rewrite of keys that have shrunk. A supervisor's patience is short, and nothing is lost without it.
const LAST_REWRITE: Duration = Duration::from_secs(10);

/// The first database, which knows the others.
pub fn first(keyspaces: &Keyspaces) -> Result<Arc<Keyspace>, String> {
    keyspaces.load().get(&SINGLE).cloned().ok_or_else(|| "there is no database yet".to_owned())
}

/// Does what may take long on a thread of its own; the process doesn't wait for it when it ends.
pub async fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let (done, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("dump".into()).spawn(move || {
        let _ = done.send(work());
    });
    thread.map_err(|error| format!("cannot start a thread: {error}"))?;
    ended.await.map_err(|_| "its thread has ended".into())
}

/// Makes `dir` this process's for as long as it lives: two nodes would write over each other's file.
pub fn own_directory(config: &Config) -> io::Result<()> {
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

/// Fills the databases with what they held at the end. Returns how many changes are in `dump.rdb` already.
pub async fn begin(
    config: &Arc<Config>,
    keyspaces: &Keyspaces,
    signals: &mut Signals,
) -> Result<u64, String> {
    let (config, first) = (config.clone(), first(keyspaces)?);
    tokio::select! {
        restored = apart(move || {
            let loaded = restore(&config, &first)?;
            leftovers::name(&config, &loaded.named);
            Ok(loaded.saved)
        }) => restored?,
        _ = signals.any() => Err("stopped before all keys were loaded".into()),
    }
}

/// From the journal if that counts, whatever `appendonly` says now; otherwise from [another file](first_keys).
fn restore(config: &Arc<Config>, first: &Arc<Keyspace>) -> Result<Loaded, String> {
    let (folder, dump, is_wanted) = (Folder::of(&config.startup.dir), path(config), config.live().appendonly);
    if !is_wanted && !folder.path().is_dir() {
        return first_keys::load(config, first, folder.path().is_dir());
    }
    match own_directory(config) {
        // The journal is a running node's, and this one may never write.
        Err(error) if !is_wanted && error.kind() == ErrorKind::ResourceBusy => {
            return first_keys::load(config, first, folder.path().is_dir());
        }
        owned => owned.map_err(|error| error.to_string())?,
    }
    let (name, file) = (folder.path().display(), dump.display());
    let failed = |error| format!("{name}: {error}");
    match (folder.chain().map_err(failed)?, folder.standing(&dump).map_err(failed)?) {
        (Some(_), _) if folder.is_outdated() && export::keeps_nothing(&config.live()) => {
            warn!(
                "{name} is not loaded: it ends where appendonly was turned off. The next save removes it; to load it, \
                 start with appendonly yes"
            );
            folder.abandon();
            export::outdate(&dump);
            match config.load {
                Some(_) => first_keys::load(config, first, true),
                None => first_keys::load_dump(config, first),
            }
        }
        (Some(_), Standing::Diverged) => Err(format!(
            "{file} was replaced, but {name} has writes that were never saved to it. Each may hold what the other \
             lacks: move away the one that you do not want"
        )),
        (Some(chain), standing) if standing == Standing::Ahead || standing == Standing::Same && is_wanted => {
            let (base, log) = replay(config, first, &folder, chain.clone())?;
            folder.adopt();
            let mut is_saved = standing == Standing::Same;
            if is_wanted {
                folder.resume().and_then(|()| folder.prune(base.generation)).map_err(failed)?;
                writer::start(config, &first.journal).map_err(failed)?;
                first.journal.recovered(base, log);
                first.journal.begin(*chain.end(), first.lineage.load(Ordering::Acquire));
            } else {
                // Where no save will come, only changes from here on matter: they outdate the journal.
                is_saved = retire(config, first, &folder)? || config.live().save.is_empty();
            }
            let saved = if is_saved { first.changes() } else { 0 };
            Ok(Loaded { saved, named: Vec::new() })
        }
        (chain, standing) => {
            if chain.is_some() && standing == Standing::Replaced {
                warn!("{file} was replaced since the last shutdown, and counts instead of {name}");
            }
            let loaded = first_keys::load(config, first, chain.is_some())?;
            folder.remove().map_err(failed)?;
            if is_wanted {
                rewrite(config, first)?;
            }
            Ok(loaded)
        }
    }
}

/// Moves the writes of a journal that was replayed into `dump.rdb`; whether they are there. A full disk does not stop the start.
fn retire(config: &Config, first: &Arc<Keyspace>, folder: &Folder) -> Result<bool, String> {
    let (dump, name) = (path(config), folder.path().display());
    let is_export = export::is_next(&dump, &config.live());
    if let Err(why) = save(first, &dump, Clock::System.machine()) {
        warn!("appendonly is no, but {name} stays until the next save: {why}");
        folder.abandon();
        return Ok(false);
    }
    if is_export {
        export::mark(&dump);
    }
    folder.remove().map_err(|error| format!("{name}: {error}"))?;
    info!("appendonly is no: {} has all writes of {name}, which is removed", dump.display());
    Ok(true)
}

/// Keys have changed that no file has.
fn outdate_files(config: &Config) {
    export::outdate(&path(config));
    Folder::of(&config.startup.dir).outdate();
}

/// Saves once, as SAVE and BGSAVE ask for it.
pub async fn save_now(server: &Server) -> Result<(), String> {
    let context = &server.context;
    let (first, path, now) = (first(&context.keyspaces)?, path(&context.config), context.clock.machine());
    let config = context.config.clone();
    let abandoned = Some(Folder::of(&context.config.startup.dir)).filter(Folder::is_abandoned);
    let saved = apart(move || {
        own_directory(&config).map_err(|error| error.to_string())?;
        // The file gets no key of an unfinished import. One may begin while the changes are counted, so those come first.
        let changes = first.changes();
        let saved = (!first.import.is_active()).then_some(changes);
        chores::measure(Chore::Snapshots, || save(&first, &path, now))?;
        // The next start would prefer it.
        abandoned.iter().try_for_each(Folder::remove_abandoned).map(|()| saved)
    });
    if let Some(saved) = saved.await?? {
        context.saves.cover(saved);
    }
    Ok(())
}

/// [`Keyspace::changes`]. If a slow write holds a slot, another thread waits for it: this one accepts the connections.
async fn changes(keyspaces: &Keyspaces) -> Result<u64, String> {
    let first = first(keyspaces)?;
    match first.changes_within(Duration::ZERO) {
        Some(changes) => Ok(changes),
        None => apart(move || first.changes()).await,
    }
}

/// Asks for a save whenever `save` says so, for ever.
pub async fn save_when_due(server: Arc<Server>) {
    let (context, mut switches) = (&server.context, 0);
    loop {
        tokio::time::sleep(LOOK).await;
        if let Ok(changes) = changes(&context.keyspaces).await {
            context.saves.look(changes);
            let _markers = export::MARKERS.lock().await;
            let has_files =
                export::may_be_current() || Folder::of(&context.config.startup.dir).is_abandoned();
            if has_files && context.saves.status().changes() > 0 {
                let config = context.config.clone();
                let _ = apart(move || outdate_files(&config)).await; // the next look tries again
            }
        }
        let live = Arc::clone(&context.config.live());
        let now = context.clock.now();
        // Not during a save, which may have begun before the import ended.
        let has_switched = context.saves.status().since.is_none()
            && first(&context.keyspaces)
                .is_ok_and(|first| std::mem::replace(&mut switches, first.import.switches()) != switches);
        // The next save point may be an hour away. Until then a crash would leave an empty node that takes writes.
        let relies_on_dump = !live.save.is_empty() && !server.journal.is_on();
        if context.saves.is_due(&live.save, now)
            || context.refuses_writes() && context.saves.may_retry(now)
            || has_switched && (relies_on_dump || would_reopen_import(&server).await)
        {
            context.saves.ask(now);
        }
    }
}

/// Whether a start would go back to the beginning of an import that is over.
async fn would_reopen_import(server: &Server) -> bool {
    let is_over = first(&server.context.keyspaces)
        .is_ok_and(|first| first.import.revision() > 0 && !first.import.is_active());
    let dump = path(&server.context.config);
    is_over && !server.journal.is_on() && apart(move || import_of(&dump).is_some()).await.unwrap_or(true)
}

/// How long the stop that was asked for waits for a hung disk. `None`: without a limit, since keys would be lost.
pub fn patience_at_end(server: &Server, wish: AtEnd) -> Option<Duration> {
    let live = server.context.config.live();
    let lacks_log = live.appendonly && !server.journal.has_base() || server.journal.is_spoiled();
    let must_save = wish.save.unwrap_or(!live.save.is_empty() || lacks_log);
    if must_save { wish.force.then_some(FORCE_PATIENCE) } else { Some(PATIENCE) }
}

/// Ends when no save is under way and the disk answers. The last save locks all keys, so it should not begin before.
pub async fn until_able_to_save(server: &Server) {
    let dir = server.context.config.startup.dir.clone();
    let mut able = pin!(async {
        wait_for_older(&server.context.saves).await;
        let _ = apart(move || probe(Path::new(&dir))).await;
    });
    if timeout(LOOK, &mut able).await.is_err() {
        warn!("the stop waits for the disk, to save the keys; SHUTDOWN NOSAVE stops without them");
        able.await;
    }
}

/// Saves a last time, if there is reason to; from then on nothing is answered. An error: the node had better go on.
///
/// A journal is such a reason: a release that knows none, or a backup of `dump.rdb`, is to find all writes.
pub async fn end(server: &Server, wish: AtEnd) -> Result<(), String> {
    let (context, journal) = (&server.context, &server.journal);
    let is_due =
        wish.save.unwrap_or(!context.config.live().save.is_empty() || would_reopen_import(server).await);
    let mut is_saved = false;
    let saves = wish.save.unwrap_or(is_due || journal.is_on() || context.config.live().appendonly);
    if saves {
        // That may take minutes, in which clients are still served.
        wait_for_older(&context.saves).await;
        rewrite_if_shrunk(server).await;
    }
    // SHUTDOWN NOSAVE is the way to end a script that never would.
    if wish.save != Some(false) || !server.scripts.are_any() {
        server.drain.run(&context.clients).await;
    }
    let _markers = export::MARKERS.lock().await;
    if saves {
        wait_for_older(&context.saves).await;
        info!("saving all keys before the end");
        let (first, path) = (first(&context.keyspaces)?, path(&context.config));
        let owned = own_directory(&context.config).map_err(|error| error.to_string());
        let is_export = !is_due && export::is_next(&path, &context.config.live());
        match owned.and_then(|()| save_for_good(&first, &path, context.clock.machine())) {
            Ok(()) => is_saved = true,
            Err(why) if wish.force => error!("the keys are not saved: {why}"),
            Err(why) if !is_due && journal.has_base() && !journal.is_spoiled() => {
                warn!("only the append-only log has the last writes: {why}");
            }
            Err(why) => return Err(why),
        }
        if is_saved && is_export {
            export::mark(&path);
        }
    }
    let changes = || first(&context.keyspaces).ok()?.changes_within(LOOK);
    if !is_saved && changes() != Some(context.saves.status().saved) {
        outdate_files(&context.config);
    }
    // Without yielding: this thread's other tasks would wait for the slots, which stay locked.
    journal.block_until(Stage::Synced, false);
    let folder = Folder::of(&context.config.startup.dir);
    if is_saved && (journal.is_spoiled() || folder.is_abandoned()) {
        // It lacks writes that the file has, and the next start would prefer it.
        if let Err(error) = folder.remove() {
            error!("{} lacks writes; remove it before the next start: {error}", folder.path().display());
        }
    } else if is_saved && journal.is_on_disk(journal.appended()) {
        // Without the note the next start only takes more care.
        let _ = folder.note_saved(true);
    }
    Ok(())
}

/// The next start replays the journal, though `dump.rdb` is as new, and may have room only for the keys that are left.
async fn rewrite_if_shrunk(server: &Server) {
    let context = &server.context;
    let has_shrunk = || shrinking::need(server, &context.config.live()).has_shrunk();
    if !has_shrunk() {
        return;
    }
    let rewritten = async {
        // One that is under way may do all that is needed, or may have begun before the keys shrank.
        wait_for_older(&context.rewrites).await;
        if !has_shrunk() {
            return Ok(());
        }
        info!("the keys have shrunk: rewriting the append-only log before the end");
        context.rewrites.ask(context.clock.now());
        context.rewrites.ended().await
    };
    let outcome = timeout(LAST_REWRITE, rewritten).await;
    if let Err(why) = outcome.unwrap_or_else(|_| Err("the rewrite takes too long for a stop".to_owned())) {
        warn!("the next start may need the memory of the former keys: {why}");
    }
}

/// A save under way would put an older state in the place of the last one. None begins before this thread lets others run.
async fn wait_for_older(saves: &Saves) {
    while saves.status().since.is_some() {
        let _ = saves.ended().await;
    }
}
