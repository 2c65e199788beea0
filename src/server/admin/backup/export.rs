//! The keys of shards that this node leads, each shard as of one moment, as the entries of an RDB file.
//!
//! A thread of its own pulls the cut: at the reader's pace, and ahead of it into a [`Spool`] when writers would have to wait.

use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use bytes::Bytes;
use slotcast_config::setting::Durability;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::rdb::file::{RECORDS, put_database};
use slotcast_keyspace::snapshot::cut::Cut;
use slotcast_keyspace::snapshot::hold::{SCRIPT_PATIENCE, hold_between_scripts};
use slotcast_session::context::Context;
use slotcast_shard::Shard;
use slotcast_tracking::slots::Slots;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::server::admin::backup::spool::Spool;

/// A part ends with the chunk that makes it so long.
const PART_BYTES: usize = 512 << 10;
/// Parts that are made before the reader asks.
const PARTS_AHEAD: usize = 2;
/// Between two looks at the cut while the reader takes nothing.
const LOOK: Duration = Duration::from_millis(5);
/// A reader that takes no part for so long is taken to be gone.
pub const READER_PATIENCE: Duration = Duration::from_secs(120);
/// For the shards to confirm their leader and come to the end of an entry.
pub const CUT_PATIENCE: Duration = Duration::from_secs(10);
/// Exports of one process; a further one is refused.
static TURNS: Semaphore = Semaphore::const_new(8);

pub const MOVING: &str = "Slots or leaderships are moving: try again when CLUSTER HEALTH says good";
const CROWDED: &str = "Too many backups are under way: try again later";
const SCRIPTED: &str = "A script is half done: try again when it has ended";

/// The names and texts of libraries of functions.
pub type Libraries = Vec<(Vec<u8>, Arc<[u8]>)>;

/// The next entries, or why the file is broken off. Empty: that was all.
pub type Part = Result<Bytes, String>;

/// Which keys of a shard, or of a cluster, are meant.
#[derive(Clone)]
pub struct Share {
    /// Of database 0.
    pub slots: Slots,
    /// Databases 1 and up, each whole.
    pub has_numbered: bool,
}

/// The reading end. Dropping it ends the thread and the cut.
pub struct Export {
    parts: mpsc::Receiver<Bytes>,
    thread: Thread,
}

impl Export {
    /// Of a single node.
    pub async fn of_all(context: &Context, first: Arc<Keyspace>) -> Result<(Export, Libraries), String> {
        let (turn, now) = (TURNS.try_acquire().map_err(|_| CROWDED)?, context.clock.machine());
        let cutting = spawn_blocking(move || {
            let held = hold_between_scripts(&first, now, SCRIPT_PATIENCE).map_err(|_| SCRIPTED)?;
            Ok::<_, &str>((Cut::of_held(&first, &held, RECORDS), libraries_of(&first)))
        });
        let (cut, libraries) = cutting.await.map_err(|error| error.to_string())??;
        Ok((Export::start(context, cut, turn)?, libraries))
    }

    /// Of exactly these shares, with every write that was acknowledged before.
    pub async fn of_shares(
        context: &Context,
        shards: Vec<(Arc<Shard>, Share)>,
    ) -> Result<(Export, Libraries), String> {
        let turn = TURNS.try_acquire().map_err(|_| CROWDED)?;
        let cutting = async {
            // First for all, as nobody pulls the cut until it has the last shard.
            for (shard, _) in &shards {
                confirm(shard).await?;
            }
            let mut taken = (Cut::new(RECORDS), Libraries::new());
            for (shard, share) in shards {
                taken = add(taken, shard, share).await?;
            }
            Some(taken)
        };
        let (cut, libraries) = timeout(CUT_PATIENCE, cutting).await.ok().flatten().ok_or(MOVING)?;
        Ok((Export::start(context, cut, turn)?, libraries))
    }

    fn start(context: &Context, cut: Cut, turn: SemaphorePermit<'static>) -> Result<Export, String> {
        let startup = &context.config.startup;
        let spool =
            Spool::new((startup.durability != Durability::Memory).then(|| startup.dir.clone().into()));
        let (sender, parts) = mpsc::channel(PARTS_AHEAD);
        let thread = thread::Builder::new().name("backup".into()).spawn(move || {
            if let Err(why) = pump(Entries { cut, database: None }, spool, &sender) {
                tracing::warn!("a backup's snapshot is given up: {why}");
            }
            drop(turn);
        });
        let thread = thread.map_err(|error| format!("Cannot start a thread ({error}): try again later"))?;
        Ok(Export { parts, thread: thread.thread().clone() })
    }

    pub async fn next(&mut self) -> Part {
        let part = self.parts.recv().await;
        self.thread.unpark();
        part.ok_or_else(|| "its snapshot was given up".into())
    }
}

fn libraries_of(first: &Keyspace) -> Libraries {
    first.libraries.all().iter().map(|library| (library.name.clone().into(), library.text.clone())).collect()
}

/// Waits until a replica has applied all that was acknowledged so far. `None`: it does not lead.
async fn confirm(shard: &Shard) -> Option<()> {
    if let Some(batch) = shard.fills.unsettled() {
        shard.settle_fills(batch).await;
    }
    match shard.is_leased(tokio::time::Instant::now()) {
        true => Some(()),
        false => shard.proposer()?.group().read_barrier().await.ok(),
    }
}

/// Adds a shard between two of its entries. `None`: some of the slots are not served here.
async fn add(
    (mut cut, mut libraries): (Cut, Libraries),
    shard: Arc<Shard>,
    share: Share,
) -> Option<(Cut, Libraries)> {
    let (proposer, (done, added)) = (shard.proposer()?, oneshot::channel());
    let state = proposer.group().state();
    proposer.group().between_entries(move || {
        // A deposed leader may drop its keys to receive a snapshot.
        let leads = state.borrow().am_leader;
        if leads && share.slots.iter().all(|slot| shard.ownership.serves(slot)) {
            let is_wanted = |slot| share.slots.contains(slot);
            if share.has_numbered {
                cut.add(&shard.keyspace, is_wanted);
            } else {
                cut.add_slots(&shard.keyspace, is_wanted);
            }
            libraries.extend(libraries_of(&shard.keyspace));
            let _ = done.send((cut, libraries));
        }
    });
    added.await.ok()
}

/// A cut's chunks, each behind the number of its database.
struct Entries {
    cut: Cut,
    database: Option<u32>,
}

impl Entries {
    fn part(&mut self) -> Result<Vec<u8>, String> {
        let mut part = Vec::new();
        while part.len() < PART_BYTES
            && let Some(chunk) = self.cut.next()
        {
            let database = self.cut.database();
            if self.database.replace(database) != Some(database) {
                put_database(&mut part, database.into(), 0, 0);
            }
            part.extend_from_slice(&chunk.map_err(|lost| lost.to_string())?);
        }
        Ok(part)
    }
}

/// Runs until all is handed over, or the reader has gone.
fn pump(mut entries: Entries, mut spool: Spool, reader: &mpsc::Sender<Bytes>) -> Result<(), String> {
    let mut last_taken = Instant::now();
    while !reader.is_closed() {
        if !spool.has_room() {
            entries.cut.bound_each_wait();
        }
        let place = reader.try_reserve().ok();
        let spools = (place.is_none() || !spool.is_empty()) && spool.has_room() && entries.cut.is_urgent();
        if spools {
            spool.push(entries.part()?);
        }
        if let Some(place) = place {
            let part = match spool.is_empty() {
                true => entries.part()?,
                false => spool.pop(PART_BYTES).map_err(|error| error.to_string())?,
            };
            let is_last = part.is_empty();
            place.send(part.into());
            if is_last {
                break;
            }
            last_taken = Instant::now();
        } else if last_taken.elapsed() > READER_PATIENCE {
            return Err(format!("its reader has taken nothing for {} s", READER_PATIENCE.as_secs()));
        } else if !spools {
            thread::park_timeout(LOOK);
        }
    }
    Ok(())
}
