//! Decides from the shards' positions whether a master's stream can be resumed, and whether another tool is following it.

use std::fmt;
use std::time::{Duration, Instant};

use crate::follow::history::History;
use crate::follow::psync::position::{Point, Position};

/// A tool that has sent no batch for so long is taken for dead.
const TAKEOVER: Duration = Duration::from_secs(3);
/// The same for a tool that has just started and can resume: the backlog may last only a second, and a mistake costs nothing.
const QUICK_TAKEOVER: Duration = Duration::from_millis(200);
/// How long a tool counts as just started.
const STARTING: Duration = Duration::from_secs(1);

/// How to go on.
#[derive(Debug, PartialEq, Eq)]
pub enum Plan {
    /// Ask for the stream from the lowest of these points, and give each shard what lies beyond its own.
    Resume(Vec<Point>),
    /// Remove what this master has brought, and copy its keys.
    Copy(Cause),
}

/// Why the keys must be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No shard has a position.
    First,
    /// Some shard has only a part of the keys.
    Interrupted,
    /// Some shard has lost its position.
    TargetLost,
    /// Some shard has writes that the master lacks.
    SourceLost,
    /// The master does not know some shard's replication id.
    OtherHistory,
    /// The master no longer has the writes that some shard needs.
    Backlog,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::First => "nothing was copied yet",
            Cause::Interrupted => "the first copy was interrupted",
            Cause::TargetLost => "the target has lost what was imported",
            Cause::SourceLost => "the source has lost writes that the target has, in a failover or a restart",
            Cause::OtherHistory => {
                "the source has restarted, has failed over twice, has freed its backlog after repl-backlog-ttl, \
                 or is another server"
            }
            Cause::Backlog => {
                "the source's backlog no longer has the missing writes (--check tells whether it has room for a larger one)"
            }
        })
    }
}

/// Where a master's stream goes on for a shard at this point. `backlog` is the lowest offset that it still can send from.
pub fn check(point: &Point, history: &History, backlog: u64) -> Result<Point, Cause> {
    match point.translated(history).filter(|start| start.reach <= history.offset) {
        Some(start) if start.offset < backlog => Err(Cause::Backlog),
        Some(start) => Ok(start),
        None if history.knows(&point.id) => Err(Cause::SourceLost),
        None => Err(Cause::OtherHistory),
    }
}

/// Checks every shard: PSYNC with the lowest position would hide that another shard has writes which the source has lost.
pub fn decide(positions: &[Option<Position>], history: &History, backlog: u64) -> Plan {
    if positions.iter().all(Option::is_none) {
        return Plan::Copy(Cause::First);
    }
    if positions.iter().flatten().any(|position| position.point.is_none()) {
        return Plan::Copy(Cause::Interrupted);
    }
    let checked = positions.iter().map(|position| {
        let point =
            position.as_ref().and_then(|position| position.point.as_ref()).ok_or(Cause::TargetLost)?;
        check(point, history, backlog)
    });
    checked.collect::<Result<_, _>>().map_or_else(Plan::Copy, Plan::Resume)
}

/// Whether a new copy would remove what may be the last one of a master's keys. A master that has restarted empty soon has some new
/// keys, and one that has restarted from an old file still knows its id.
pub fn would_lose_keys(cause: Cause, keys_before: u64, keys_now: u64) -> bool {
    let may_have_restarted = match cause {
        Cause::OtherHistory => true,
        Cause::SourceLost | Cause::Interrupted => keys_before > 0,
        Cause::First | Cause::TargetLost | Cause::Backlog => false,
    };
    may_have_restarted && keys_now <= keys_before / 2
}

/// Keeps two tools from restarting each other's copies forever. Exactness does not depend on it, only on the positions.
pub struct Standby {
    tool: u64,
    /// `None` once this tool has had a turn.
    started: Option<Instant>,
    /// The positions as last seen, and since when they are so.
    seen: Option<(Vec<Option<Position>>, Instant)>,
}

impl Standby {
    /// For the tool with this number, which starts now.
    pub fn new(tool: u64, now: Instant) -> Self {
        Self { tool, started: Some(now), seen: None }
    }

    /// Whether the first shard's position is not another tool's, or that tool is silent. `silence` is the target's account of that,
    /// which counts only at the first look: after an outage of the target, the other tool needs time to come back.
    pub fn may_work(
        &mut self,
        positions: &[Option<Position>],
        silence: Duration,
        plan: &Plan,
        now: Instant,
    ) -> bool {
        let since = match self.seen.take() {
            None => now.checked_sub(silence).unwrap_or(now),
            Some((seen, since)) if seen == positions => since,
            Some(_) => now,
        };
        self.seen = Some((positions.to_vec(), since));
        let is_quick = matches!(plan, Plan::Resume(_)) && self.started.is_some_and(|at| now - at < STARTING);
        let is_taken = matches!(positions.first(), Some(Some(first)) if first.tool != self.tool);
        let may_work = !is_taken || now - since >= if is_quick { QUICK_TAKEOVER } else { TAKEOVER };
        self.started = self.started.filter(|_| !may_work);
        may_work
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPYING: Option<Position> = Some(Position { tool: 1, batch: 1, point: None });

    fn at(id: &str, offset: u64) -> Option<Position> {
        Some(Position { tool: 1, batch: 1, point: Some(Point::new(id.into(), offset, 5)) })
    }

    /// For a master that was promoted with 100 bytes of the old stream.
    fn plan(positions: &[Option<Position>]) -> Plan {
        decide(positions, &History { id: "new".into(), offset: 200, previous: Some(("old".into(), 101)) }, 50)
    }

    #[test]
    fn each_shard_resumes_from_its_own_point_under_the_new_id() {
        let points = [50, 100, 200].map(|offset| Point::new("new".into(), offset, 5));
        assert_eq!(plan(&[at("old", 50), at("old", 100), at("new", 200)]), Plan::Resume(points.into()));
    }

    #[test]
    fn a_point_behind_the_failover_goes_back_unless_a_write_lies_between() {
        let history = History { id: "new".into(), offset: 200, previous: Some(("old".into(), 101)) };
        let start = |last_write, backlog| {
            let point = Point { last_write, ..Point::new("old".into(), 300, 0) };
            check(&point, &history, backlog).map(|start| start.offset)
        };
        assert_eq!(start(10, 50), Ok(100));
        assert_eq!(start(100, 100), Ok(100));
        assert_eq!(start(101, 50), Err(Cause::SourceLost));
        assert_eq!(start(10, 101), Err(Cause::Backlog));
    }

    #[test]
    fn one_shard_that_cannot_resume_means_a_copy() {
        let point = Some(Point { slices: 1, reach: 120, last_write: 120, ..Point::new("old".into(), 90, 0) });
        for (other, cause) in [
            (COPYING, Cause::Interrupted),
            (None, Cause::TargetLost),
            (at("old", 101), Cause::SourceLost),
            (at("new", 201), Cause::SourceLost),
            (Some(Position { tool: 1, batch: 1, point }), Cause::SourceLost),
            (at("older", 70), Cause::OtherHistory),
            (at("new", 49), Cause::Backlog),
        ] {
            assert_eq!(plan(&[at("old", 60), other.clone()]), Plan::Copy(cause));
            assert_eq!(plan(&[other, at("old", 60)]), Plan::Copy(cause));
        }
        assert_eq!(plan(&[None, None]), Plan::Copy(Cause::First));
        assert_eq!(plan(&[None, COPYING]), Plan::Copy(Cause::Interrupted));
    }

    #[test]
    fn only_a_master_that_may_have_lost_its_keys_is_not_copied() {
        for cause in [Cause::OtherHistory, Cause::SourceLost, Cause::Interrupted] {
            assert_eq!([0, 7, 990].map(|now| would_lose_keys(cause, 1000, now)), [true, true, false]);
        }
        assert!(!would_lose_keys(Cause::Interrupted, 0, 0));
        assert!(!would_lose_keys(Cause::Backlog, 1000, 0), "its clients have removed them");
    }

    #[test]
    fn a_second_tool_waits_until_the_first_is_silent() {
        let start = Instant::now();
        let turns = |tool, looks: &[(u64, Option<Position>)]| {
            let mut standby = Standby::new(tool, start);
            Vec::from_iter(looks.iter().cloned().map(|(ms, position)| {
                let (positions, now) = ([position], start + Duration::from_millis(ms));
                standby.may_work(&positions, Duration::ZERO, &plan(&positions), now)
            }))
        };
        assert_eq!(turns(1, &[(0, COPYING)]), [true]);
        assert_eq!(turns(2, &[(0, COPYING), (900, COPYING), (3000, COPYING)]), [false, false, true]);
        let looks = [(0, 60), (200, 60), (300, 61), (600, 61), (3300, 62), (6300, 62)];
        let looks = looks.map(|(ms, offset)| (ms, at("new", offset)));
        assert_eq!(turns(2, &looks), [false, true, false, false, false, true]);
    }
}
