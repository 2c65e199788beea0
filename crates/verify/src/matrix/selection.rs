//! Which cells run: the gate's, with further ones for every pair of values, or those that are named.

use std::collections::BTreeSet;

use clap::ValueEnum;

use crate::matrix::setup::{Event, Setup, State, Way, word};
use crate::matrix::workloads::{WORKLOADS, Workload};

/// The gate's selection. It has every value at least once.
const GATE: [&str; 21] = [
    "single-stop-db-huge",
    "journal-kill-full-user",
    "journal-disk-db",
    "cluster-stop-shards-user-early",
    "cluster-reshard-shards-early",
    "cluster-kill-full",
    "cluster-import-shards-full",
    "cluster-slowdisk-shards",
    "leader-hungdisk",
    "leader-remove-db-early",
    "leader-rebuild-user-gaps",
    "follower-stop-db-user",
    "follower-upgrade-shards-sums-transfers",
    "follower-disk",
    "follower-add-shards-full",
    "follower-zone-shards",
    "relay-backup-shards-db",
    "relay-none-huge",
    "relay-kill-shards",
    "sentinel-cutoff-early",
    "sentinel-nospace",
];

/// What `pairs` runs although no pair asks for it: transactions across shards beside a bad disk take three values together.
const TRIPLES: [&str; 1] = ["follower-slowdisk-shards"];

/// Six nodes, of which half have no replica of a given shard, under partial partitions.
const SIX: [&str; 8] = [
    "cluster-oneway-shards",
    "cluster-split-shards",
    "leader-oneway-shards",
    "follower-split-shards",
    "relay-oneway",
    "relay-split-shards",
    "sentinel-oneway-shards",
    "sentinel-split",
];

/// Cells that share their nodes and their event.
#[derive(Clone)]
pub struct Run {
    pub setup: Setup,
    pub workloads: Vec<&'static Workload>,
}

impl Run {
    /// With every workload that is possible.
    fn whole(setup: Setup) -> Run {
        Run { workloads: WORKLOADS.iter().filter(|workload| (workload.suits)(&setup)).collect(), setup }
    }

    /// Reads a name such as `follower-kill-huge` or `follower-kill-huge-queues`.
    fn named(name: &str) -> Result<Run, String> {
        let mut words = name.split('-');
        let way = parse::<Way>(words.next(), name)?;
        let event = parse::<Event>(words.next(), name)?;
        let (mut states, mut workloads) = (BTreeSet::new(), BTreeSet::new());
        for word in words {
            match WORKLOADS.iter().find(|workload| workload.name == word) {
                Some(workload) => workloads.insert(workload.name),
                None => states.insert(parse::<State>(Some(word), name).map_err(|why| {
                    format!("{why}, or a workload: {}", WORKLOADS.map(|workload| workload.name).join(", "))
                })?),
            };
        }
        let setup = Setup { way, event, states: states.into_iter().collect() };
        if let Some(conflict) = setup.conflict() {
            return Err(format!("{name}: {conflict}"));
        }
        let mut run = Run::whole(setup);
        run.workloads.retain(|workload| workloads.is_empty() || workloads.contains(workload.name));
        match run.workloads.len() < workloads.len() {
            true => Err(format!("{name}: the workload is not possible there")),
            false => Ok(run),
        }
    }

    /// The values of each of its cells, one for each dimension.
    fn cells(&self) -> impl Iterator<Item = Vec<String>> {
        let state = |state: &State| format!("{}={}", word(state), self.setup.has(*state));
        let mut shared = vec![word(&self.setup.way), word(&self.setup.event)];
        shared.extend(State::value_variants().iter().map(state));
        self.workloads.iter().map(move |workload| [&shared[..], &[workload.name.to_owned()]].concat())
    }

    fn pairs(&self) -> BTreeSet<(String, String)> {
        let mut pairs = BTreeSet::new();
        for values in self.cells() {
            for (index, first) in values.iter().enumerate() {
                pairs.extend(values[index + 1..].iter().map(|second| (first.clone(), second.clone())));
            }
        }
        pairs
    }
}

fn parse<T: ValueEnum>(given: Option<&str>, name: &str) -> Result<T, String> {
    let given = given.unwrap_or_default();
    T::from_str(given, false).map_err(|_| {
        let words: Vec<String> = T::value_variants().iter().map(word).collect();
        format!("{name}: `{given}` should be one of {}", words.join(", "))
    })
}

/// The runs that the words behind `--matrix` stand for.
pub fn select(names: &[String]) -> Result<Vec<Run>, String> {
    match names {
        [] => GATE.into_iter().map(Run::named).collect(),
        [only] if only == "pairs" => {
            GATE.into_iter().chain(TRIPLES).map(Run::named).collect::<Result<_, _>>().map(with_every_pair)
        }
        [only] if only == "six" => SIX.into_iter().map(Run::named).collect(),
        names => names.iter().map(|name| Run::named(name)).collect(),
    }
}

/// Greedy: the next run is the one that covers most of the pairs that are left. Among equals it is one whose states have
/// been chosen least often, so that the runs that only add a way and an event still differ in their states.
fn with_every_pair(mut chosen: Vec<Run>) -> Vec<Run> {
    let whole = Setup::all().into_iter().map(Run::whole);
    let mut candidates: Vec<_> = whole.map(|run| (run.pairs(), run)).collect();
    let mut covered: BTreeSet<_> = chosen.iter().flat_map(Run::pairs).collect();
    loop {
        candidates.retain_mut(|(pairs, _)| {
            pairs.retain(|pair| !covered.contains(pair));
            !pairs.is_empty()
        });
        let repeats =
            |run: &Run| chosen.iter().filter(|other| other.setup.states == run.setup.states).count();
        let best = candidates.iter().min_by_key(|(pairs, run)| (usize::MAX - pairs.len(), repeats(run)));
        let Some((pairs, run)) = best.cloned() else { return chosen };
        chosen.push(run);
        covered = pairs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn possible() -> Vec<Run> {
        Setup::all().into_iter().map(Run::whole).collect()
    }

    #[test]
    fn the_gate_has_every_value() {
        let values = |runs: &[Run]| runs.iter().flat_map(Run::cells).flatten().collect::<BTreeSet<_>>();
        let all = values(&possible());
        assert_eq!(all.len(), 7 + 16 + 2 * 7 + WORKLOADS.len());
        assert_eq!(values(&select(&[]).unwrap()), all);
    }

    #[test]
    fn pairs_cover_every_possible_pair() {
        let runs = select(&["pairs".into()]).unwrap();
        let cells: Vec<Vec<String>> = runs.iter().flat_map(Run::cells).collect();
        let wanted: BTreeSet<_> = possible().iter().flat_map(Run::pairs).collect();
        assert!(wanted.contains(&("relay".into(), "cutoff".into())));
        assert!(wanted.contains(&("db=true".into(), "walks".into())));
        for (first, second) in &wanted {
            assert!(
                cells.iter().any(|cell| cell.contains(first) && cell.contains(second)),
                "{first} {second}"
            );
        }
        let has_slow_transfers = |cell: &Vec<String>| {
            ["slowdisk", "shards=true", "db=false", "transfers"]
                .iter()
                .all(|value| cell.iter().any(|own| own == value))
        };
        assert!(cells.iter().any(has_slow_transfers));
        assert!(runs.len() <= 90, "{} runs take too long", runs.len());
    }

    #[test]
    fn names_are_read_back_and_wrong_ones_explained() {
        for setup in Setup::all() {
            assert_eq!(Run::named(&setup.to_string()).unwrap().setup, setup);
        }
        assert_eq!(Run::named("relay-kill-queues-huge").unwrap().workloads.len(), 1);
        let error = |name| Run::named(name).err().unwrap();
        assert!(error("leader").contains("none, kill"));
        assert!(error("leader-kill-tiny").contains("counters"));
        assert!(error("cluster-kill-db").contains("databases"));
        assert!(error("relay-hungdisk-walks").contains("not possible"));
    }
}
