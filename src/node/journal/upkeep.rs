//! Rewrites a single node's journal when BGREWRITEAOF, its growth or a loss of keys asks for it, and follows `CONFIG SET appendonly`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use slotcast_base::chores::{self, Chore};
use slotcast_base::shrinkage::Settling;
use slotcast_base::time::Millis;
use slotcast_base::timed_io::TimedIo;
use slotcast_config::setting::Live;
use slotcast_event_loop::spawn_boxed;
use slotcast_keyspace::journal::queue::{HUNG_SECONDS, Sizes};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::node::dump;
use crate::node::journal::export;
use crate::node::journal::folder::Folder;
use crate::node::journal::rewrite::rewrite;
use crate::node::journal::shrinking;
use crate::node::single::{apart, first, own_directory};
use crate::server::{Server, awaited_stage};

/// Between two looks whether anything is due.
const LOOK: Duration = Duration::from_secs(1);
/// What has failed is not tried again earlier than so many milliseconds, unless a client asks.
const RETRY: Millis = 5_000;

/// Follows CONFIG SET from this call on, and keeps the journal in a task of its own.
pub fn start(server: &Arc<Server>) {
    let was_stopped = Arc::new(AtomicBool::new(false));
    let (watching, stopping) = (server.clone(), was_stopped.clone());
    server.context.config.on_change(move |live| {
        stopping.fetch_or(stop_if_failing(&watching, live), SeqCst);
        if live.appendonly && !watching.journal.is_on() {
            watching.context.rewrites.ask(watching.context.clock.now());
        }
    });
    spawn_boxed(watch_lag(server.clone(), was_stopped.clone()));
    spawn_boxed(keep(server.clone(), was_stopped));
}

/// Keeps the journal's time. It is a task of its own, because [`keep`] waits for the disk.
async fn watch_lag(server: Arc<Server>, was_stopped: Arc<AtomicBool>) {
    let mut was_hung = false;
    loop {
        sleep(Duration::from_secs(1)).await;
        server.journal.note_second();
        was_stopped.fetch_or(stop_if_failing(&server, &server.context.config.live()), SeqCst);
        let is_hung = server.journal.lags(awaited_stage(&server.context.config.live()), HUNG_SECONDS);
        match (was_hung, is_hung) {
            (false, true) => {
                warn!("the append-only log is {HUNG_SECONDS} s behind: writes wait for the disk")
            }
            (true, false) => info!("writes no longer wait for the append-only log"),
            _ => {}
        }
        was_hung = is_hung;
    }
}

async fn keep(server: Arc<Server>, was_stopped: Arc<AtomicBool>) {
    let (context, journal, mut not_before) = (&server.context, &server.journal, 0);
    let mut settling = Settling::default();
    loop {
        let is_asked = timeout(LOOK, context.rewrites.asked()).await.is_ok();
        if was_stopped.swap(false, SeqCst) | stop_if_failing(&server, &context.config.live()) {
            // A rewrite that was under way may have turned it on again.
            journal.turn_off();
            // Only once: each attempt fills the disk.
            if let Err(why) = save(&server).await {
                warn!("the append-only log is off, and its files stay until the next save: {why}");
            }
        }
        let (live, now) = (Arc::clone(&context.config.live()), context.clock.now());
        let is_due = || !journal.is_on() || journal.is_spoiled() || has_grown(journal.sizes(), &live);
        let done = if is_asked {
            let rewritten = if live.appendonly { rewrite_now(&server).await } else { Ok(()) };
            context.rewrites.end(rewritten.clone(), context.clock.now());
            rewritten.map_err(|why| format!("the append-only log is not rewritten: {why}"))
        } else if now < not_before {
            continue;
        } else if !live.appendonly && journal.is_on() {
            turn_off(&server).await.map_err(|why| format!("the append-only log is still there: {why}"))
        } else {
            if live.appendonly && is_due() {
                context.rewrites.ask(now);
            } else if settling.is_due(shrinking::need(&server, &live), now) {
                settling.note_attempt();
                context.rewrites.ask(now);
            }
            continue;
        };
        if let Err(why) = done {
            warn!("{why}");
            not_before = context.clock.now() + RETRY;
        }
    }
}

/// As Redis decides it.
fn has_grown(Sizes { base, log, .. }: Sizes, live: &Live) -> bool {
    let percent = u64::from(live.auto_aof_rewrite_percentage);
    percent > 0 && base + log > live.auto_aof_rewrite_min_size && log * 100 / base.max(1) >= percent
}

async fn rewrite_now(server: &Server) -> Result<(), String> {
    let (config, first) = (server.context.config.clone(), first(&server.context.keyspaces)?);
    let owner = config.clone();
    apart(move || own_directory(&owner)).await?.map_err(|error| error.to_string())?;
    if Folder::of(&config.startup.dir).is_abandoned() {
        save(server)
            .await
            .map_err(|why| format!("the last log makes way only when the keys are saved: {why}"))?;
    }
    apart(move || chores::measure(Chore::Snapshots, || rewrite(&config, &first))).await??;
    info!("the append-only log is rewritten");
    Ok(())
}

/// A journal that nobody wants must not refuse or hold up writes. Whether it was stopped.
fn stop_if_failing(server: &Server, live: &Live) -> bool {
    /// CONFIG SET holds its lock meanwhile. A slower disk gets the marker after the reply.
    static MARKING: TimedIo = TimedIo::new(Duration::from_millis(100));
    let journal = &server.journal;
    let stops =
        !live.appendonly && (journal.failure().is_some() || journal.lags(awaited_stage(live), HUNG_SECONDS));
    if stops {
        server.journal.turn_off();
        let folder = Folder::of(&server.context.config.startup.dir);
        folder.abandon();
        let _ = MARKING.run(move || {
            folder.outdate();
            Ok(())
        });
    }
    stops
}

/// Brings the journal's writes into `dump.rdb`.
async fn save(server: &Server) -> Result<(), String> {
    let context = &server.context;
    let is_export = loop {
        let config = context.config.clone();
        let is_export = apart(move || export::is_next(&dump::path(&config), &config.live())).await?;
        if context.saves.ask(context.clock.now()) {
            break is_export;
        }
        // One that is under way may have begun before the last write that was promised.
        let _ = context.saves.ended().await;
    };
    context.saves.ended().await?;
    if is_export {
        let dump = dump::path(&context.config);
        let _markers = export::MARKERS.lock().await;
        apart(move || export::mark(&dump)).await?;
    }
    Ok(())
}

/// A journal that works goes on until `dump.rdb` has its writes.
async fn turn_off(server: &Server) -> Result<(), String> {
    let context = &server.context;
    save(server).await?;
    if context.config.live().appendonly {
        return Ok(());
    }
    let folder = Folder::of(&context.config.startup.dir);
    // First, so that CONFIG SET from now on begins a new one.
    server.journal.turn_off();
    folder.abandon();
    apart(move || folder.remove_abandoned()).await??;
    info!("all keys are saved, and the append-only log is removed");
    Ok(())
}
