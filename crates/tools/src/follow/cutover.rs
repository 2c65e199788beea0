//! The ways out of an import: `--finish`, also with a source that is lost, and `--abort`.
//!
//! Pings and expiry move a master's offset for ever, so the offset cannot tell that writes have stopped; its count of changes does.
//! The target needs the stream up to an offset after which that count has not moved. Later expiries it repeats by itself.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::client::connection::PATIENCE;
use crate::client::failure::Failure;
use crate::client::reply::number;
use crate::follow::history::History;
use crate::follow::progress::Progress;
use crate::follow::psync;
use crate::follow::psync::position::Point;
use crate::follow::room::shortage::Shortage;
use crate::follow::settings::{FENCE, Setting, Settings};
use crate::follow::source::{Master, Source};
use crate::follow::standing::{Id, Standing, point, shares_history};
use crate::follow::target::{ImportError, Importer, Phase, SourceStatus, State, Status};

/// A source that would still take writes must have had none for so long. Heartbeats and pollers often write once a second.
const QUIET: Duration = Duration::from_secs(2);
/// A master that has just answered INFO, and then holds a possible write for so long, is paused.
const HELD: Duration = Duration::from_secs(3);
/// Writes that go on for so long are a refusal.
const WRITES_PATIENCE: Duration = Duration::from_secs(5);
/// A target that is behind is asked so often whether it is full. That ends the wait, since the application cannot write meanwhile.
const ROOM_PATIENCE: Duration = Duration::from_secs(5);
/// A running tool sends each shard a batch every second.
const TOOL_SILENCE_MS: u64 = 1500;
/// A tool that has sent no batch for so long is gone.
const TOOL_GONE_MS: u64 = 10_000;
/// Positions that stand still for so long show that no tool is still emptying its spool.
const SETTLE: Duration = Duration::from_millis(1200);
/// A longer wait is explained.
const SILENT_WAIT: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

const IF_LOST: &str = "If the source is lost for good, --finish --source-lost keeps what has come";

/// A master at one moment.
#[derive(Clone)]
struct Mark {
    history: History,
    /// The changes since its last save, and its saves, each of which resets them.
    changes: (u64, Option<u64>),
    refuses_writes: bool,
}

impl Mark {
    fn read(source: &Source, master: &Master) -> Result<Self, String> {
        let (address, mut node) = source.connect(master, PATIENCE)?;
        let needed = Settings::ask(&mut node).number(Setting::MinReplicas);
        // One request, so that no write lies between the count and the offset.
        let report = node.attempt(&["INFO"])?;
        let read = || {
            // An importer that connects counts as a replica too.
            let replicas = number(&report, "connected_slaves")?.saturating_add(1);
            Some(Self {
                history: History::of(&report)?,
                changes: (number(&report, "rdb_changes_since_last_save")?, number(&report, "rdb_saves")),
                refuses_writes: number(&report, "min_slaves_good_slaves").is_some()
                    && needed > Some(replicas),
            })
        };
        read().ok_or(format!("{address}: its INFO tells no offset or no count of changes"))
    }

    fn has_no_writes_since(&self, earlier: &Self) -> bool {
        let is_fenced = self.refuses_writes && earlier.refuses_writes;
        self.history.id == earlier.history.id && (is_fenced || self.changes == earlier.changes)
    }

    fn is_reached_by(&self, point: &Point) -> bool {
        point.translated(&self.history).is_some_and(|point| point.offset >= self.history.offset)
    }
}

fn marks(source: &Source) -> Result<Vec<Mark>, String> {
    let read = source.masters().iter().map(|master| Mark::read(source, master));
    read.collect::<Result<_, _>>().map_err(|why| unreachable(&format!("the source: {why}")))
}

/// How to stop a source's writes.
fn stop_writes(source: &Source) -> String {
    let ignores_fence = |master| {
        source
            .connect(master, HELD)
            .is_ok_and(|(_, mut node)| Settings::ask(&mut node).number(Setting::MaxLag) == Some(0))
    };
    let max_lag = if source.masters().iter().any(ignores_fence) { " min-replicas-max-lag 10" } else { "" };
    format!(
        "stop its writers, or run `CONFIG SET min-replicas-to-write {FENCE}{max_lag}` on its masters and replicas"
    )
}

/// What `--finish` says of a source that it cannot ask.
pub fn unreachable(why: &str) -> String {
    format!("{why}. The import stays open; run --finish again when the source answers. {IF_LOST}")
}

/// A master under CLIENT PAUSE looks quiet, but acknowledges the writes that it holds when the pause ends.
pub fn check_not_paused(source: &Source) -> Result<(), String> {
    for master in source.masters() {
        if Mark::read(source, master).is_ok_and(|mark| mark.refuses_writes) {
            continue;
        }
        // Whether a master can be reached is for the cutover to judge.
        let Ok((address, mut node)) = source.connect(master, HELD) else { continue };
        // Redis's INFO shows no pause. A script is held like a write, and none has this hash.
        let (asked_at, reply) = (Instant::now(), node.attempt(&["EVALSHA", &"0".repeat(40), "0"]));
        // An earlier failure is no timeout: a proxy may hang up on a command that it forbids.
        if matches!(reply, Err(Failure::Passing(_))) && asked_at.elapsed() > HELD / 2 {
            return Err(format!(
                "{address} holds writes back, as under CLIENT PAUSE, and would acknowledge them after the cutover; \
                 {}, end the pause, and run --finish again",
                stop_writes(source)
            ));
        }
    }
    Ok(())
}

fn are_unchanged(now: &[Mark], earlier: &[Mark]) -> bool {
    now.iter().zip(earlier).all(|(now, earlier)| now.has_no_writes_since(earlier))
}

/// One run of `--finish` on an open import.
pub struct Cutover<'a> {
    /// The import's own source.
    pub source: &'a Source,
    /// The import.
    pub id: &'a Id,
    /// For the case that no other tool runs.
    pub spool_dir: &'a Path,
    /// Where it says what it waits for.
    pub progress: &'a Progress,
}

impl Cutover<'_> {
    /// Ends the import once the source is quiet and every shard has all of it, unless `approve` then fails.
    pub fn finish(
        &self,
        importer: &mut Importer,
        approve: impl FnOnce(&mut Importer) -> Result<(), String>,
    ) -> Result<(), String> {
        let (stop, target) = (AtomicBool::new(false), importer.target().clone());
        let follow = || psync::follow(self.source, &target, &self.id.0, self.spool_dir, self.progress, &stop);
        thread::scope(|scope| {
            let mut follower = None::<thread::ScopedJoinHandle<'_, Result<(), String>>>;
            let reached = self.wait(importer, |is_needed| {
                if let Some(ended) = follower.take_if(|thread| thread.is_finished()) {
                    return ended.join().map_err(|_| "the thread that follows the source has failed")?;
                }
                if is_needed && follower.is_none() {
                    self.progress.note("no other `slotcast follow` runs, so this one fetches the rest");
                    let started = thread::Builder::new().spawn_scoped(scope, follow);
                    follower = Some(started.map_err(|error| format!("no thread can be started: {error}"))?);
                }
                Ok(())
            });
            stop.store(true, Ordering::Relaxed);
            let reached = reached?;
            approve(importer)?;
            self.end(importer, &reached)
        })
    }

    /// Returns the marks that all shards have reached. `follow` is told in each round whether this process must fetch the rest.
    fn wait(
        &self,
        importer: &mut Importer,
        mut follow: impl FnMut(bool) -> Result<(), String>,
    ) -> Result<Vec<Mark>, String> {
        let (mut goal, began) = (marks(self.source)?, Instant::now());
        let (mut quiet_at, mut has_seen_writes, mut has_explained) = (began + QUIET, false, false);
        let mut room_check_at = began + ROOM_PATIENCE;
        loop {
            let (asked_at, now) = (Instant::now(), marks(self.source)?);
            let is_fenced = now.iter().all(|mark| mark.refuses_writes);
            if !are_unchanged(&now, &goal) {
                // One change may be only a save.
                if has_seen_writes && began.elapsed() > WRITES_PATIENCE && !is_fenced {
                    return Err(format!(
                        "the source still takes writes; {}, then run --finish again",
                        stop_writes(self.source)
                    ));
                }
                if !std::mem::replace(&mut has_seen_writes, true) {
                    self.progress.note("waiting: the source still takes writes");
                }
                (goal, quiet_at) = (now, Instant::now() + QUIET);
            }
            let statuses = importer.statuses()?;
            match Standing::of(&statuses) {
                Standing::Open(id) if id == *self.id => {}
                Standing::Ending(id) | Standing::Ended(id) if id == *self.id => return Ok(goal),
                other => return Err(other.advice()),
            }
            if is_fenced || asked_at >= quiet_at {
                let Some(is_unattended) = self.lag(&statuses, &goal)? else { return Ok(goal) };
                follow(is_unattended)?;
                if began.elapsed() > SILENT_WAIT && !std::mem::replace(&mut has_explained, true) {
                    self.progress.note("waiting: the target does not have everything yet");
                }
                if asked_at >= room_check_at {
                    if let Some(shortage) = Shortage::find(importer, &self.id.0)? {
                        return Err(format!("{}, and run --finish again", shortage.advice));
                    }
                    room_check_at = Instant::now() + ROOM_PATIENCE;
                }
            }
            thread::sleep((began.elapsed() / 8).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
        }
    }

    /// `None` if no shard is behind; otherwise whether one of those gets no batches.
    fn lag(&self, statuses: &[Status], goal: &[Mark]) -> Result<Option<bool>, String> {
        let mut lag = None;
        for (master, mark) in self.source.masters().iter().zip(goal) {
            for status in statuses {
                let point = point(status, master);
                if point.as_ref().is_some_and(|point| mark.is_reached_by(point)) {
                    continue;
                }
                // Following it would replace the target's keys, which may be the better ones.
                if point.is_some_and(|point| point.translated(&mark.history).is_none()) {
                    return Err(format!(
                        "the target has writes that the source no longer knows, as after a restart or a failover; \
                         `slotcast follow SOURCE URL` copies it again. {IF_LOST}"
                    ));
                }
                let stream = status.source(master.name.as_bytes());
                lag = lag.max(Some(stream.is_none_or(|stream| stream.silent_ms > TOOL_SILENCE_MS)));
            }
        }
        Ok(lag)
    }

    fn end(&self, importer: &mut Importer, reached: &[Mark]) -> Result<(), String> {
        end(importer, self.id)?;
        let Ok(now) = marks(self.source) else { return Ok(()) };
        if !are_unchanged(&now, reached) {
            return Err(format!(
                "the import has ended, but the source took a write just then, which the target may lack; {}, \
                 and find the keys with --verify",
                stop_writes(self.source)
            ));
        }
        if !now.iter().all(|mark| mark.refuses_writes) {
            self.progress
                .note("warning: the source does not refuse writes, and no further one reaches the target");
        }
        Ok(())
    }
}

/// Ends the import in the shards where it is still open.
pub fn end(importer: &mut Importer, id: &Id) -> Result<(), String> {
    importer.end(&id.0).map_err(|error| match error {
        ImportError::Broken(_) => error.into(),
        _ => format!("{error}. Some shards may still refuse writes; run --finish again"),
    })
}

/// Ends an open import with what has come, and returns a warning. `source` is what answers at its address now, if anything does.
pub fn finish_without_source(
    importer: &mut Importer,
    id: &Id,
    source: Option<&Source>,
) -> Result<&'static str, String> {
    let earlier = importer.statuses()?;
    if source
        .is_some_and(|source| source.masters().iter().all(|master| shares_history(source, master, &earlier)))
    {
        return Err(
            "the source is not lost: it answers and has its keys; run --finish without --source-lost".into(),
        );
    }
    // Room that comes only at the end of the pause would leave the tool no time to use it.
    refuse_while_full(importer, id, &earlier)?;
    thread::sleep(SETTLE);
    let statuses = importer.statuses()?;
    let is_copied = |stream: &SourceStatus| match id.is_by_scan() {
        true => stream.progress.phase == Phase::Following,
        false => Point::of(&stream.position).is_some(),
    };
    let streams = id.streams().unwrap_or(1);
    if statuses
        .iter()
        .any(|status| status.sources.iter().filter(|stream| is_copied(stream)).count() < streams)
    {
        return Err("the first copy is not whole, so the target lacks keys. Save what has come with \
                    `slotcast backup`, and give the import up with --abort"
            .into());
    }
    let reached = last_writes(&statuses);
    if reached != last_writes(&earlier) {
        return Err("writes of the source still arrive; run this again when they have stopped".into());
    }
    refuse_while_full(importer, id, &statuses)?;
    end(importer, id)?;
    let positions = statuses.iter().flat_map(|status| &status.sources).map(|stream| &stream.position);
    let is_within_write =
        positions.filter_map(|position| Point::of(position)).any(|point| point.reach > point.offset);
    Ok(match BTreeSet::from_iter(reached).len() > streams {
        _ if is_within_write => {
            "the source's last writes are missing, and a large write or transaction is there in part, perhaps in keys \
             that match *:slotcast-partial:*"
        }
        true => {
            "the source's last writes may be missing, and one to keys of several shards may be there in part"
        }
        false => "the source's last writes may be missing",
    })
}

/// The positions of a tool that waits for room stand still, and its spool has the only copy of the last writes.
fn refuse_while_full(importer: &mut Importer, id: &Id, statuses: &[Status]) -> Result<(), String> {
    let has_tool =
        statuses.iter().flat_map(|status| &status.sources).any(|stream| stream.silent_ms < TOOL_GONE_MS);
    if has_tool
        && !id.is_by_scan()
        && let Some(shortage) = Shortage::find(importer, &id.0)?
    {
        return Err(format!(
            "{}, and run this again: the running `slotcast follow` may hold further writes. To give those up, stop it and wait {} s",
            shortage.advice,
            TOOL_GONE_MS / 1000
        ));
    }
    Ok(())
}

/// Each shard's last write of each master, with the slices applied of it. A surviving master's pings and messages do not count.
fn last_writes(statuses: &[Status]) -> Vec<(&[u8], (u64, u64))> {
    let streams = statuses.iter().flat_map(|status| &status.sources);
    let points = streams.filter_map(|stream| Some((&stream.name[..], Point::of(&stream.position)?)));
    points.map(|(name, point)| (name, (point.last_write, point.slices))).collect()
}

/// Gives the import up, without asking the source, and says what is left. Keys that clients may have written to are never removed.
pub fn abort(importer: &mut Importer) -> Result<&'static str, String> {
    let statuses = importer.statuses()?;
    if let ended @ (Standing::Ending(_) | Standing::Ended(_)) = Standing::of(&statuses) {
        return Err(format!("nothing was removed: {}", ended.advice()));
    }
    let mut ids = BTreeSet::new();
    // In the order of END, so that the first shard decides a race with --finish.
    for (shard, status) in statuses.iter().enumerate() {
        if matches!(status.state, State::Open | State::Broken) {
            importer.abort(shard, &status.id).map_err(|error| format!("{error}; run --abort again"))?;
            ids.insert(&status.id);
        }
    }
    Ok(if ids.is_empty() {
        "the target has no import, so nothing was removed"
    } else if statuses.iter().any(|status| status.state == State::Ended && ids.contains(&status.id)) {
        "the import was aborted, and the target takes writes. The shards where it had ended keep their keys; \
         run FLUSHALL on each master before you begin again"
    } else {
        "the import was aborted: the target is empty, and takes writes"
    })
}
