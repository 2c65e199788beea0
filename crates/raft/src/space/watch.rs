//! The task that measures a node's volume and carries the plan out.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use slotcast_net::bus::Bus;
use tokio::time::{Instant, sleep, sleep_until};

use crate::member::inside::Members;
use crate::space::budget::DiskBudget;
use crate::space::compaction::{Compaction, sizes};
use crate::space::peers::Peers;
use crate::space::plan::{Plan, Progress, Usage, plan};
use crate::storage::snapshot_file::{PART, SNAPSHOT};
use crate::wal::disk::{Disk, Volume, off_loop};
use crate::wal::flush::Condition;
use crate::wal::log::Wal;
use crate::wal::writer::UNFINISHED;
use crate::wal::{reserve, segment};

/// Between two measurements: at least, ...
const MIN_PACE: Duration = Duration::from_millis(4);
/// ... while room is being made, ...
const BUSY_PACE: Duration = Duration::from_millis(25);
/// ... while writes are counted, ...
const LIMITED_PACE: Duration = Duration::from_millis(250);
/// ... and with ample room.
const IDLE_PACE: Duration = Duration::from_secs(1);
/// A full log has so long to use one piece of the reserve before it gets the next.
const RELEASE_PACE: Duration = Duration::from_millis(250);
/// The reserve is filled up no sooner after it was last changed.
const REFILL_PACE: Duration = Duration::from_secs(2);

struct Watch {
    wal: Wal,
    snapshots: Arc<dyn Disk>,
    members: Arc<Members>,
    budget: Arc<DiskBudget>,
    peers: Peers,
    compaction: Compaction,
    /// [`Wal::written`] at the last measurement.
    written: u64,
    reserve_changed: Option<Instant>,
    was_exhausted: bool,
}

struct Measurement {
    /// The log's.
    volume: Volume,
    /// The snapshots', if that is another.
    other: Option<Volume>,
    /// Bytes that the reserve holds.
    reserved: u64,
    usage: Usage,
}

/// Runs for ever, if the disk has a size.
pub async fn watch(
    bus: Bus,
    wal: Wal,
    snapshots: Arc<dyn Disk>,
    members: Arc<Members>,
    budget: Arc<DiskBudget>,
) {
    if !matches!(off_loop(&wal.disk(), |disk| Ok(disk.volume())).await, Ok(Some(_))) {
        return;
    }
    let mut condition = wal.condition();
    let mut watch = Watch {
        peers: Peers::begin(bus.clone(), budget.clone()),
        compaction: Compaction::default(),
        written: wal.written(),
        reserve_changed: None,
        was_exhausted: false,
        wal,
        snapshots,
        members,
        budget,
    };
    loop {
        let is_full = *condition.borrow_and_update() == Condition::Full;
        let pace = watch.look(is_full).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the disk's budget is suspended");
            watch.budget.lift();
            LIMITED_PACE
        });
        watch.wal.set_cramped(watch.budget.is_cramped(Instant::now()));
        if pace < IDLE_PACE {
            sleep(MIN_PACE).await;
        }
        tokio::select! {
            () = sleep_until(bus.tick(pace)) => {}
            () = watch.budget.outdated.notified() => {}
            Ok(()) = condition.changed() => {}
        }
    }
}

impl Watch {
    /// Measures, decides and acts; the time until the next look.
    async fn look(&mut self, is_full: bool) -> io::Result<Duration> {
        let written = self.wal.written();
        let snapshots = self.snapshots.clone();
        let mut measured = off_loop(&self.wal.disk(), move |log| measure(log, &*snapshots)).await?;
        let now = Instant::now();
        let members = Vec::from_iter(self.members.read().values().cloned());
        if measured.other.is_none() {
            measured.usage.members = members.iter().map(|member| sizes(member)).collect();
        }
        measured.usage.wanted = self.budget.wanted();
        let progress = self.compaction.observe(measured.usage.log, now);
        let plan = plan(&measured.usage, progress);

        let grown = written.saturating_sub(std::mem::replace(&mut self.written, written));
        self.budget
            .set_volume(measured.volume.size.saturating_add(measured.other.map_or(0, |other| other.size)));
        self.budget.follow(plan, grown, &self.peers.outvoted(&members, now), now);
        if plan.refuses_growth {
            self.peers.announce(now);
        }
        self.log_change(&measured, now);
        self.wal.resize(reserve::sizes_within(plan.capacity));
        if let Err(error) = self.adjust_reserve(&measured, &plan, is_full, now).await {
            tracing::debug!(%error, "the disk's reserve stays as it is");
        }
        self.compaction.follow(plan.compaction.is_some(), members, now);
        Ok(if plan.compaction.is_some() && progress != Progress::Stuck {
            BUSY_PACE
        } else if is_full || self.budget.is_limited() {
            LIMITED_PACE
        } else {
            IDLE_PACE
        })
    }

    /// Gives up only what is needed at once: whatever else fills the volume would take the rest.
    async fn adjust_reserve(
        &mut self,
        measured: &Measurement,
        plan: &Plan,
        is_full: bool,
        now: Instant,
    ) -> io::Result<()> {
        let Volume { size, free, .. } = measured.volume;
        let has_rested = |pace: Duration| self.reserve_changed.is_none_or(|changed| changed + pace <= now);
        let missing = match plan.compaction.map(|needed| needed + reserve::STEP) {
            Some(needed) if needed > free => needed - free,
            _ => u64::from(is_full && has_rested(RELEASE_PACE)),
        };
        if missing > 0 {
            self.reserve_changed = Some(now);
            off_loop(&self.wal.disk(), move |disk| reserve::release(disk, missing)).await?;
        } else if !is_full
            && (plan.room > 0 || plan.compaction.is_none() && measured.usage.unfinished == 0)
            && measured.reserved < reserve::size(size)
            && has_rested(REFILL_PACE)
        {
            self.reserve_changed = Some(now);
            off_loop(&self.wal.disk(), move |disk| reserve::fill(disk, size)).await?;
        }
        Ok(())
    }

    fn log_change(&mut self, measured: &Measurement, now: Instant) {
        let is_exhausted = self.budget.is_exhausted(now);
        if is_exhausted && !self.was_exhausted {
            tracing::warn!(
                "the volume below dir is short of room ({} MB free of {} MB): this node refuses writes that add data. Remove \
                 keys or other files, or enlarge the volume",
                measured.volume.free >> 20,
                measured.volume.size >> 20
            );
        } else if self.was_exhausted && !is_exhausted {
            tracing::info!("the volume below dir has room: this node takes writes that add data again");
        }
        self.was_exhausted = is_exhausted;
    }
}

/// Blocking.
fn measure(log: &dyn Disk, snapshots: &dyn Disk) -> io::Result<Measurement> {
    let other = snapshots.volume();
    let mut files = log.allocated()?;
    let snapshot_files = snapshots.allocated()?;
    // After the files: one that is removed meanwhile must not pass for room that others have taken.
    let volume = log.volume().ok_or(io::ErrorKind::Unsupported)?;
    let other = other.filter(|other| other.device != volume.device);
    if other.is_none() {
        files.extend(snapshot_files);
    }
    let sum = |counts: fn(&str) -> bool| -> u64 {
        files.iter().filter(|(name, _)| counts(name)).map(|(_, bytes)| bytes).sum()
    };
    let usage = Usage {
        available: volume.free + sum(reserve::is_releasable),
        reserve: reserve::size(volume.size),
        log: sum(|name| segment::number(name).is_some()),
        unfinished: sum(|name| name.ends_with(PART)),
        files: sum(is_own),
        ..Usage::default()
    };
    Ok(Measurement { volume, other, reserved: sum(reserve::is_piece), usage })
}

fn is_own(name: &str) -> bool {
    segment::number(name).is_some()
        || [UNFINISHED, PART, SNAPSHOT].iter().any(|ending| name.ends_with(ending))
}
