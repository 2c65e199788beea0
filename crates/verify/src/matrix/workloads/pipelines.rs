//! Long pipelines that are written whole before any reply is read. Replies come in order, each read sees the write before
//! it, and a pipeline that is cut short has done exactly what it has answered.

use std::time::{Duration, Instant};

use slotcast_wire::frame::Frame;
use tokio::time::sleep;

use crate::connection::{ask, request};
use crate::matrix::ledger::Tally;
use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, HANG, LANES, number, value};
use crate::matrix::setup::{State, Way};
use crate::node::standalone_address;

/// Steps of a pipeline, the bytes of each step's value, and the pause behind the pipeline.
const SMALL: (usize, usize, Duration) = (250, 24, Duration::from_millis(100));
/// 12 MB each way are more than the sockets' buffers hold.
const HUGE: (usize, usize, Duration) = (120, 100_000, Duration::from_millis(1_500));
/// The burst reads one value so often, and that has so many bytes.
const READS: (usize, usize) = (320, 1 << 20);
/// On a full node it sets a bit in so many bitmaps, at an offset that makes each 4 MB long.
const BITMAPS: (usize, &str) = (100, "32000000");

pub async fn run(case: Case) {
    let (steps, bytes, pause) = if case.scene.setup.has(State::Huge) { HUGE } else { SMALL };
    // A cluster client sends each node a pipeline of its own.
    let lanes = if case.scene.setup.way == Way::Cluster { 1 } else { LANES };
    let keys: Vec<_> =
        (0..lanes).map(|lane| ["piped", "piped-page"].map(|name| case.scene.key(lane, name))).collect();
    let (mut link, pulse) = (Link::new(&case), case.pulse("the pipeline".into()));
    let mut tallies: [Tally; LANES] = Default::default();
    let mut is_page_certain = true;
    while case.goes_on() {
        let began = Instant::now();
        let step = |step: usize| {
            let ([counter, page], value) = (&keys[step % lanes], value(step as u64, bytes));
            [&["INCR", counter][..], &["GET", counter], &["SET", page, &value], &["GET", page]].map(request)
        };
        let outcomes = link.pipeline(&keys[0][0], &(0..steps).flat_map(step).collect::<Vec<_>>()).await;
        // A write of unknown outcome may overwrite any later one.
        is_page_certain &= !outcomes.contains(&Outcome::Unknown);
        for (step, outcomes) in outcomes.chunks(4).enumerate() {
            let ([counter, page], tally) = (&keys[step % lanes], &mut tallies[step % lanes]);
            case.check(counter, tally.incremented(&outcomes[0]).and(tally.read(&outcomes[1])));
            if let [Outcome::Done(_), Outcome::Done(read)] = &outcomes[2..] {
                let read = read.as_bytes().and_then(number);
                if read.is_none() || is_page_certain && read != Some(step as u64) {
                    case.fail(format!("{page} is read as {read:?} right behind the write of {step}"));
                }
            }
        }
        match outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done(_))) {
            true => pulse.beat(began),
            false => case.scene.think(0).await,
        }
        let rested = Instant::now() + pause;
        while case.goes_on() && Instant::now() < rested && Instant::now() > case.scene.rush.get() {
            sleep(pause / 50).await;
        }
    }
    for ([counter, _], tally) in keys.iter().zip(&mut tallies) {
        if let Some(last) = link.insist(counter, &["GET", counter]).await {
            case.check(counter, tally.read(&Outcome::Done(last)));
        }
    }
}

/// Short pipelines that ask for much memory. The run checks the nodes' peaks.
pub async fn burst(case: Case) {
    let key = case.scene.tagged(0, "burst");
    if case.scene.setup.has(State::Huge) {
        let (mut link, (reads, bytes)) = (Link::new(&case), READS);
        link.insist(&key, &["SET", &key, &value(1, bytes)]).await;
        // Only the client's own node may hold the replies. Its buffer doubles as it grows.
        case.scene.buffered.borrow_mut()[link.node()] += 2 * reads * bytes;
        let mut requests = vec![request(&["GET", &key]); reads];
        requests.insert(0, request(&["SET", &format!("{key}:seen"), "1"]));
        let is_wrong = |outcome: &&Outcome| match outcome {
            Outcome::Done(Frame::Bulk(read)) => read.len() < bytes || number(read) != Some(1),
            other => **other != Outcome::Refused,
        };
        let wrong = link.send(&requests).await[1..].iter().filter(is_wrong).count();
        if wrong > 0 {
            case.fail(format!("{wrong} of {reads} reads behind a write do not give the value"));
        }
        link.insist(&key, &["DEL", &key]).await;
    }
    if case.scene.setup.has(State::Full) {
        let (mut link, (bitmaps, offset)) = (Link::new(&case).expecting(&["OOM"]), BITMAPS);
        let names: Vec<String> = (0..bitmaps).map(|number| format!("{key}:{number}")).collect();
        link.insist(&key, &["EXISTS", &key]).await;
        link.send(&names.iter().map(|name| request(&["SETBIT", name, offset, "1"])).collect::<Vec<_>>())
            .await;
        let delete: Vec<&str> = ["DEL"].into_iter().chain(names.iter().map(String::as_str)).collect();
        link.insist(&key, &delete).await;
        // A replica that lags may still have room, and lose it with the last bitmaps. A read at its standalone port brings it up to date.
        for node in case.scene.nodes.iter().filter(|_| case.scene.setup.has(State::Shards)) {
            ask(standalone_address(*node), &["EXISTS", &key], HANG).await;
        }
        // A leader without a replica of that shard learns of the room with the next report.
        for key in (1..LANES).map(|lane| case.scene.tagged(lane, "room")) {
            link.insist(&key, &["SET", &key, "1"]).await;
        }
    }
}
