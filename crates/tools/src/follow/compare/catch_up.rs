//! Waits until the target's import, if it has one, has passed what the source has acknowledged.

use std::time::{Duration, Instant};

use crate::client::failure::Failure;
use crate::follow::by_scan::into_redis::IntoRedis;
use crate::follow::by_scan::into_slotcast::{ID_PREFIX, IntoSlotcast, failure};
use crate::follow::by_scan::sink::{Sink, Standing, await_round};
use crate::follow::history::History;
use crate::follow::keys::feed::Feed;
use crate::follow::keys::side::Side;
use crate::follow::psync::position::Point;
use crate::follow::target::{ImportError, Importer, State};

/// An import that has sent nothing for so long has no running tool, and is not waited for.
const SILENCE: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The least time between two looks at a key, in which one that is being written shows that.
const MIN_WAIT: Duration = Duration::from_millis(100);
/// How long the import may follow another history than the source's: it needs a moment to notice a failover.
const HISTORY_PATIENCE: Duration = Duration::from_secs(30);

/// How the target gets, or got, its keys.
pub enum Import {
    None,
    Psync(Box<Importer>),
    /// With the state in which it was found silent.
    Scan(Box<dyn Sink>, Option<Standing>),
}

impl Import {
    pub fn of(target: &Side) -> Result<Self, Failure> {
        if !target.is_slotcast() {
            return Ok(Self::Scan(Box::new(IntoRedis::new(target)), None));
        }
        let mut importer = match Importer::connect(target.nodes.target.clone()) {
            Err(ImportError::Unsupported(_)) => return Ok(Self::None),
            importer => importer.map_err(failure)?,
        };
        Ok(match importer.status(0).map_err(failure)? {
            status if status.state == State::None => Self::None,
            status if status.id.starts_with(ID_PREFIX) => {
                Self::Scan(Box::new(IntoSlotcast::new(importer)), None)
            }
            _ => Self::Psync(Box::new(importer)),
        })
    }

    /// Returns false if the import is open but does not advance. The feed is polled meanwhile.
    pub fn catch_up(&mut self, source: &mut Side, feed: &mut Feed) -> Result<bool, Failure> {
        let started = Instant::now();
        let has_passed = match self {
            Self::None => true,
            Self::Psync(importer) => await_offsets(importer, source, feed)?,
            Self::Scan(sink, silent) => {
                if *silent != Some(sink.standing()?) {
                    *silent = match await_round(&mut **sink, feed.origin, SILENCE, || feed.poll(source))? {
                        Some(_) => None,
                        None => Some(sink.standing()?),
                    };
                }
                !matches!(silent, Some(Standing::Open(_)))
            }
        };
        std::thread::sleep(MIN_WAIT.saturating_sub(started.elapsed()));
        Ok(has_passed)
    }
}

fn histories(source: &mut Side) -> Result<Vec<History>, Failure> {
    Ok(source.ask_masters(0, &["INFO", "replication"])?.iter().filter_map(History::of).collect())
}

fn await_offsets(importer: &mut Importer, source: &mut Side, feed: &mut Feed) -> Result<bool, Failure> {
    let (mut goals, started, mut known_at) = (histories(source)?, Instant::now(), Instant::now());
    loop {
        let statuses = importer.statuses().map_err(failure)?;
        if statuses.iter().any(|status| status.state != State::Open) {
            return Ok(statuses.iter().all(|status| status.state != State::Broken));
        }
        let sources = || statuses.iter().flat_map(|status| &status.sources);
        let points = Vec::from_iter(sources().map(|source| Point::of(&source.position)));
        let goal_of = |point: &Point| goals.iter().find(|goal| goal.id == point.id).map(|goal| goal.offset);
        let has_passed = |point: &Point| goal_of(point).is_some_and(|offset| point.offset >= offset);
        if points.iter().all(|point| point.as_ref().is_some_and(has_passed))
            && goals.iter().all(|goal| points.iter().flatten().any(|point| point.id == goal.id))
        {
            return Ok(true);
        }
        let silent = sources().map(|source| Duration::from_millis(source.silent_ms)).min();
        if silent.unwrap_or_else(|| started.elapsed()) > SILENCE {
            return Ok(false);
        }
        if points.iter().flatten().all(|point| goal_of(point).is_some()) {
            known_at = Instant::now();
        } else if known_at.elapsed() > HISTORY_PATIENCE {
            return Err(Failure::Lasting(
                "the running import follows another source; name the same one".into(),
            ));
        } else {
            // A master takes a new id when it is promoted, and with its first replica.
            goals = histories(source)?;
        }
        feed.poll(source)?;
        std::thread::sleep(LOOK_INTERVAL);
    }
}
