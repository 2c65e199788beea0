//! A cluster of three or four nodes in virtual time, with everything going wrong that a seed says; then what must hold.
//!
//! One seed is one run: formation; at times a prelude ([`setting`]);
//! [`story::CHAOS`] of clients at work while [`faults`] happen; healing, and bounded time
//! to be in good health; rest; a loss of all power; the checks ([`invariants`], a file each); and where acknowledged writes may
//! be lost with the power, that ([`outage`]). A third of the seeds
//! keep their logs in memory, the others on disks of their [`machines`]. Each run has a process of its own, since some of
//! tokio's randomness counts what the process has done before.
//!
//! `SIMULATION_SEED=n cargo test --test simulation one_seed -- --nocapture` shows seed n, event by event;
//! `SIMULATION_SEEDS=1000` runs so many; `SIMULATION_FROM=n` from there on. A third as many runs with early [`fills`] come on top, and
//! as many in which nodes are [`given_up`], and in which a larger cluster fails in [part](partial). Others have any [`scale`],
//! a [`coordinator`] that dies or loses a link, or a slot that is [`frozen`] when a link breaks.
//! `SIMULATION_LOG=debug` adds the nodes' logs, and openraft's.

mod absence;
mod bad_disks;
mod client;
mod connection;
mod coordinator;
mod door;
mod entropy;
mod faults;
mod fills;
mod frozen;
mod full;
mod given_up;
mod invariants;
mod machines;
mod near;
mod node;
mod outage;
mod partial;
mod put_back;
mod runs;
mod scale;
mod setting;
mod story;
mod tally;
mod trace;
mod transfers;
mod wire;
mod workload;
mod world;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::runs::{Broken, Run, number, run, run_all};
use crate::setting::{
    BROKEN_LINK_SEEDS, COORDINATOR_SEEDS, FILL_SEEDS, FROZEN_SEEDS, GIVEN_UP_SEEDS, PARTIAL_SEEDS,
    SCALE_SEEDS,
};
use crate::trace::Trace;
use crate::wire::Lie;

/// Seeds run if nothing else is said: two of each durability.
const SEEDS: u64 = 6;
/// These have failed once, among them: a member that came back when its life was over; a follower with
/// neither log nor snapshot; three in which power was lost once more on the way back; one in which most copies were taken for
/// over, because the new leader had purged what they asked it for; one whose last writes came back in a snapshot only; two whose deposed
/// leader was never told; one with many writes of unknown outcome; one whose clock lacked a short outage; one whose refused removals
/// of expired keys were repeated without a pause; one whose replicas differed in size at the memory limit; one that replaced a
/// node in a full cache; one whose script outwaited full disks; one whose follower put its clock back behind a hung disk; four in which a
/// node that joined judged the cluster before it had met it; one whose smallest node had the largest tables.
/// A seed keeps its setting, but the order of its events changes with the server.
const ONCE_FAILED: [u64; 31] = [
    526, 1773, 388, 439, 1270, 10, 592, 76, 206, 401, 638, 19, 415, 1010, 1_000_103, 1_000_109, 279, 52, 172,
    181, 223, 232, 475, 124, 179, 271, 2_000_016, 2_000_018, 2_000_081, 2_000_116, 79,
];
/// Always these, for one shard and for nodes that lack a copy, both with logs on disks.
const LAYOUTS: [u64; 2] = [11, 13];
/// Always this one, in which a leader's disk is full. The first seeds have slow and hung ones.
const FULL_DISK: u64 = 7;
/// Those that are run twice, to see that they replay: one of each durability. The second has a full cache under the adaptive
/// policy, whose memory of evicted keys depends on the keys' hashes.
const REPLAYED: [u64; 4] = [3, 49, 5, GIVEN_UP_SEEDS + 1];
/// A broken rule is noticed within so many seeds.
const NOTICED_WITHIN: u64 = 100;
/// A millisecond that takes so long never ends.
const STUCK: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(5);

#[test]
fn one_seed() {
    let lie = std::env::var("SIMULATION_LIE").ok();
    let lie = lie.and_then(|name| Lie::ALL.iter().find(|(known, ..)| *known == name)).map(|(_, lie, _)| *lie);
    let shown = std::env::var("SIMULATION_QUIET").is_err() && number("SIMULATION_SEED").is_some();
    let seed = number("SIMULATION_SEED").unwrap_or(1);
    if let Ok(level) = std::env::var("SIMULATION_LOG") {
        let level: tracing::Level = level.parse().expect("a log level");
        tracing_subscriber::fmt().with_max_level(level).without_time().with_ansi(false).init();
    }
    let trace = Trace::new(shown);
    let telling = std::thread::spawn({
        let trace = trace.clone();
        move || story::tell(seed, lie, &trace)
    });
    let (mut now, mut since) = (0, Instant::now());
    while !telling.is_finished() {
        std::thread::sleep(LOOK);
        if now != trace.now() {
            (now, since) = (trace.now(), Instant::now());
        }
        assert!(since.elapsed() < STUCK, "seed {seed}: this millisecond does not end\n{}", trace.tail());
    }
    match telling.join() {
        Ok(Ok(summary)) => println!("{summary}"),
        Ok(Err(failure)) => panic!("seed {seed}:\n{failure}"),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

#[test]
fn what_must_hold_holds_for_every_seed() {
    let first = number("SIMULATION_FROM").unwrap_or(1);
    let asked = number("SIMULATION_SEEDS");
    let seeds = first..first + asked.unwrap_or(SEEDS);
    let third = (first.div_ceil(3).max(1)..).take(asked.unwrap_or(SEEDS).div_ceil(3) as usize);
    let special = third.flat_map(|seed| [FILL_SEEDS + seed, GIVEN_UP_SEEDS + seed, PARTIAL_SEEDS + seed]);
    let seeds: BTreeSet<u64> = seeds.chain(special).chain(LAYOUTS).chain([FULL_DISK]).collect();
    let is_tested_beside = |seed: &u64| asked.is_none() && REPLAYED.contains(seed);
    let seeds: Vec<u64> = seeds.into_iter().filter(|seed| !is_tested_beside(seed)).collect();
    assert_all_pass(&seeds);
}

#[test]
fn seeds_that_once_failed_hold() {
    assert_all_pass(&ONCE_FAILED);
}

#[test]
fn ten_nodes_lose_a_zone_grow_and_shrink() {
    assert_all_pass(&[SCALE_SEEDS + 10_002]);
}

#[test]
fn a_dead_coordinators_keys_are_free_within_two_seconds() {
    assert_all_pass(&[1, 2, 3, 4].map(|case| COORDINATOR_SEEDS + case));
}

#[test]
fn a_broken_link_between_two_leaders_keeps_no_keys_held() {
    assert_all_pass(&[1, 2, 3, 4].map(|case| BROKEN_LINK_SEEDS + case));
}

#[test]
fn a_broken_link_between_two_leaders_keeps_no_slot_frozen() {
    assert_all_pass(&[1, 2, 3].map(|case| FROZEN_SEEDS + case));
}

#[test]
#[ignore = "takes minutes"]
fn a_hundred_nodes_lose_a_zone_grow_and_shrink() {
    assert_all_pass(&[100, 30, 3].map(|nodes| SCALE_SEEDS + nodes * 1000 + 2));
}

fn assert_all_pass(seeds: &[u64]) {
    let failed: Vec<Run> = run_all(seeds, Broken::Nothing).into_iter().filter(|run| !run.passed).collect();
    let tell = |run: &Run| format!("SIMULATION_SEED={} fails:\n{}\n", run.seed, run.output);
    assert!(failed.is_empty(), "{}", failed.iter().map(tell).collect::<String>());
}

#[test]
fn a_seed_replays_exactly() {
    let hashes = REPLAYED.map(|seed| {
        let [once, again] = [seed; 2].map(|seed| run(seed, Broken::Nothing));
        assert!(once.passed, "{}", once.output);
        assert_eq!(once.hash(), again.hash());
        once.hash().to_owned()
    });
    assert_eq!(BTreeSet::from(hashes).len(), REPLAYED.len());
}

/// What the wire to the clients falsifies ([`wire`]).
#[test]
fn lies_are_noticed() {
    assert!(Lie::ALL.iter().all(|(name, _, words)| is_noticed(Broken::Wire(name), words)));
}

/// Rules of the server's own code. With `--features broken` only: `scripts/verify --prove`.
#[test]
#[cfg(feature = "broken")]
fn broken_rules_of_the_server_are_noticed() {
    let rules = slotcast_base::broken::ALL.iter();
    let words = |name| match name {
        "fence-removed" => "a request of a frozen node",
        "closed-client-kept" => "a request of a closed client",
        "ignore-holds" | "release-without-asking" | "late-commit" | "record-forgotten" => {
            invariants::atomic::WORDS
        }
        "no-recovery" => "keys stay held",
        _ => "",
    };
    assert_eq!(rules.filter(|(name, _)| !is_noticed(Broken::Server(name), words(*name))).count(), 0);
}

/// Whether some seed fails and says these words, although it passes when nothing is broken.
fn is_noticed(broken: Broken, words: &str) -> bool {
    let shows = |tried: &Run| {
        !tried.passed && tried.output.contains(words) && run(tried.seed, Broken::Nothing).passed
    };
    let before = match broken {
        Broken::Server(name) if name.starts_with("fill-") => FILL_SEEDS,
        Broken::Server("fence-removed" | "closed-client-kept") => GIVEN_UP_SEEDS,
        _ => 0,
    };
    let noticed = (1..=NOTICED_WITHIN).map(|seed| run(before + seed, broken)).find(shows);
    match &noticed {
        Some(run) => println!("{broken:?} is noticed with seed {}: {}", run.seed, run.violation()),
        None => println!("{broken:?} is not noticed within {NOTICED_WITHIN} seeds"),
    }
    noticed.is_some()
}
