//! Where a target's import stands as a whole, and which source it belongs to.
//!
//! BEGIN, END and ABORT reach the shards one by one, so a tool that is killed leaves them in different states.

use crate::client::connection::PATIENCE;
use crate::follow::by_scan::into_slotcast::ID_PREFIX;
use crate::follow::history::History;
use crate::follow::psync::position::Point;
use crate::follow::settings::{FENCE, Setting, Settings};
use crate::follow::source::{Master, Source};
use crate::follow::target::{State, Status};

/// Of an id's 64 bytes, those for the source's address. A longer one is cut and hashed.
const MAX_LABEL: usize = 45;

/// An import's id: `[scan-]RANDOM-STREAMS@SOURCE`. It is all that the target knows of the source before the first batch.
///
/// An import by scan has no position for each master, so `wN` behind RANDOM keeps the source's `min-replicas-to-write`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Id(pub String);

impl Id {
    /// For a new import from this source.
    pub fn new(source: &Source, by_scan: bool, random: u32) -> Self {
        let (prefix, streams) = if by_scan { (ID_PREFIX, 1) } else { ("", source.masters().len()) };
        let named = source.aliases().into_iter().next().unwrap_or_default();
        let replicas = if by_scan { agreed_min_replicas(source) } else { None };
        let replicas = replicas.map(|count| format!("w{count}")).unwrap_or_default();
        Self(format!("{prefix}{random:08x}{replicas}-{streams}@{}", label(&named)))
    }

    /// Whether it was begun with `--by-scan`.
    pub fn is_by_scan(&self) -> bool {
        self.0.starts_with(ID_PREFIX)
    }

    /// The source as it was named then.
    pub fn source(&self) -> &str {
        self.0.split_once('@').map_or(&self.0, |(_, label)| label)
    }

    /// How many positions each shard has once all masters have been heard.
    pub fn streams(&self) -> Option<usize> {
        self.0.split_once('@')?.0.rsplit_once('-')?.1.parse().ok()
    }

    /// The source's `min-replicas-to-write` when an import by scan began.
    pub fn min_replicas(&self) -> Option<&str> {
        Some(self.0.strip_prefix(ID_PREFIX)?.split_once('-')?.0.split_once('w')?.1)
    }

    /// Whether this is the import's source, under any of its names.
    pub fn is_from(&self, source: &Source, statuses: &[Status]) -> bool {
        source.aliases().iter().any(|alias| label(alias) == self.source())
            || source.masters().iter().any(|master| shares_history(source, master, statuses))
    }

    /// Refuses to go on with another source, whose first copy would replace the keys that have come.
    pub fn check_source(&self, source: &Source, by_scan: bool, statuses: &[Status]) -> Result<(), String> {
        if !self.is_from(source, statuses) {
            return Err(format!(
                "the target is importing from another source, {}; name that one, or give its import up with --abort",
                self.source()
            ));
        }
        let is_known = |name: &[u8]| source.masters().iter().any(|master| master.name.as_bytes() == name);
        let has_same_masters = self.streams() == Some(source.masters().len())
            && statuses.iter().flat_map(|status| &status.sources).all(|stream| is_known(&stream.name));
        match (self.is_by_scan(), by_scan) {
            (true, false) => Err("this import was begun with --by-scan; add --by-scan".into()),
            (false, true) => {
                Err("this import was begun without --by-scan; leave it out, or --abort first".into())
            }
            (false, false) if !has_same_masters => Err(
                "the source was resharded since this import began; give it up with --abort, and begin again"
                    .into(),
            ),
            _ => Ok(()),
        }
    }
}

/// `None` unless all masters tell the same, and it is not raised for the cutover yet.
fn agreed_min_replicas(source: &Source) -> Option<u64> {
    let mut values = source.masters().iter().map(|master| {
        let (_, mut node) = source.connect(master, PATIENCE).ok()?;
        Settings::ask(&mut node).number(Setting::MinReplicas)
    });
    let first = values.next()??;
    (first < FENCE && values.all(|value| value == Some(first))).then_some(first)
}

fn label(alias: &str) -> String {
    if alias.len() <= MAX_LABEL && alias.bytes().all(|byte| byte.is_ascii_graphic()) {
        return alias.into();
    }
    let hash = format!("~{:08x}", crc32c::crc32c(alias.as_bytes()));
    String::from_iter(alias.chars().filter(char::is_ascii_graphic).take(MAX_LABEL - hash.len())) + &hash
}

/// How far a shard has followed a master; `None` until its first copy is whole.
pub fn point(status: &Status, master: &Master) -> Option<Point> {
    Point::of(&status.source(master.name.as_bytes())?.position)
}

/// Whether this master answers, and has all the writes that the shards have under its name.
pub fn shares_history(source: &Source, master: &Master, statuses: &[Status]) -> bool {
    let points = Vec::from_iter(statuses.iter().filter_map(|status| point(status, master)));
    let history =
        || History::of(&source.connect(master, PATIENCE).ok()?.1.attempt(&["INFO", "replication"]).ok()?);
    !points.is_empty()
        && history().is_some_and(|history| {
            points.iter().all(|point| history.contains(&point.id, point.last_write.min(point.offset)))
        })
}

/// The state of all shards together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// No import has begun, or it was aborted.
    Idle,
    /// Open in some shards, and nothing has come yet.
    Beginning(Id),
    /// Open in all.
    Open(Id),
    /// A request has failed, with this error.
    Broken(String),
    /// Some shards have dropped their keys.
    Aborting,
    /// Some shards take writes again, and all others can.
    Ending(Id),
    /// All do.
    Ended(Id),
}

impl Standing {
    /// From the status of each shard.
    pub fn of(statuses: &[Status]) -> Self {
        let first = |state| statuses.iter().find(|status| status.state == state);
        let Some(active) = first(State::Broken).or(first(State::Open)) else {
            return first(State::Ended).map_or(Self::Idle, |ended| Self::Ended(Id(ended.id.clone())));
        };
        let id = Id(active.id.clone());
        let own = || statuses.iter().filter(|status| status.id == active.id && status.state != State::None);
        let has_ended = own().any(|status| status.state == State::Ended);
        if active.state == State::Broken {
            Self::Broken(active.error.clone())
        } else if own().count() == statuses.len() {
            if has_ended { Self::Ending(id) } else { Self::Open(id) }
        } else if !has_ended && own().all(|status| status.sources.is_empty()) {
            Self::Beginning(id)
        } else {
            Self::Aborting
        }
    }

    /// The state and the next step, for a command that does not fit it.
    pub fn advice(&self) -> String {
        match self {
            Self::Idle => "the target has no import; `slotcast follow SOURCE URL` begins one".into(),
            Self::Beginning(id) | Self::Open(id) => {
                format!(
                    "the import from {} is not complete; `slotcast follow SOURCE URL` resumes it",
                    id.source()
                )
            }
            Self::Broken(why) => {
                format!("the import is broken: {why}. Give it up with --abort, and begin again")
            }
            Self::Aborting => "the import was aborted in some shards only; run --abort again".into(),
            Self::Ending(_) => {
                "the import has ended in some shards, which take writes; run --finish again".into()
            }
            Self::Ended(id) => format!(
                "the import from {} has ended, and its keys are the target's own now; only FLUSHALL at each of its masters removes them",
                id.source()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::follow::target::{Progress, SourceStatus};

    fn shard(state: State, id: &str, streams: usize) -> Status {
        let stream =
            SourceStatus { name: vec![], position: vec![], progress: Progress::default(), silent_ms: 0 };
        Status {
            state,
            id: id.into(),
            error: String::new(),
            sources: vec![stream; streams],
            refusals: Default::default(),
        }
    }

    #[test]
    fn an_earlier_import_does_not_count_as_a_half_done_end() {
        let beside_open = |other, streams| Standing::of(&[other, shard(State::Open, "new", streams)]);
        let id = || Id("new".into());
        assert_eq!(beside_open(shard(State::Ended, "old", 1), 0), Standing::Beginning(id()));
        assert_eq!(beside_open(shard(State::Ended, "new", 1), 1), Standing::Ending(id()));
        assert_eq!(beside_open(shard(State::None, "", 0), 1), Standing::Aborting);
        assert_eq!(beside_open(shard(State::Open, "new", 0), 1), Standing::Open(id()));
    }

    #[test]
    fn an_end_that_cannot_be_completed_can_be_aborted() {
        let statuses = [shard(State::Ended, "a", 1), shard(State::None, "", 0), shard(State::Open, "a", 1)];
        assert_eq!(Standing::of(&statuses), Standing::Aborting);
    }

    #[test]
    fn long_addresses_fit_and_stay_apart() {
        let [one, other] = [1, 2].map(|port| label(&format!("{}:{port}", "é-long".repeat(20))));
        let id = Id(format!("{ID_PREFIX}01234567-256@{one}"));
        assert!(one != other && id.0.len() <= 64);
        assert_eq!((id.streams(), id.source()), (Some(256), &one[..]));
    }
}
