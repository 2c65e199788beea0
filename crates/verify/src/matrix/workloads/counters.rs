//! Plain reads and writes. Each client has a counter and a value of its own, so it knows what every reply must be. A
//! restricted user also tries keys that are not its own.

use std::collections::BTreeSet;
use std::time::Instant;

use futures::future::join_all;

use crate::matrix::ledger::Tally;
use crate::matrix::link::{Link, Outcome, integer};
use crate::matrix::scene::{Case, LANES, number};
use crate::matrix::setup::State;

pub async fn run(case: Case) {
    tokio::join!(join_all((0..LANES).map(|lane| count(&case, lane))), overwrite(&case), trespass(&case));
}

/// The counters.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut counts) = (Link::new(&case), Vec::new());
    for key in (0..LANES).map(|lane| case.scene.key(lane, "counter")) {
        counts.push(link.insist(&key, &["GET", &key]).await.as_ref().and_then(integer).unwrap_or(-1));
    }
    counts
}

/// Reads at another node than it writes: reads are linearizable on every node.
async fn count(case: &Case, lane: usize) {
    let (key, pulse) = (case.scene.key(lane, "counter"), case.pulse(format!("counter {lane}")));
    let (mut writer, mut reader) = (Link::new(case), Link::new(case).elsewhere(lane % 2));
    let mut tally = Tally::default();
    while case.goes_on() {
        let began = Instant::now();
        let written = writer.call(&key, &["INCR", &key]).await;
        case.check(&key, tally.incremented(&written));
        let read = reader.call(&key, &["GET", &key]).await;
        case.check(&key, tally.read(&read));
        if let (Outcome::Done(_), Outcome::Done(_)) = (written, read) {
            pulse.beat(began);
        }
        case.scene.think(lane).await;
    }
    if let Some(last) = reader.insist(&key, &["GET", &key]).await {
        case.check(&key, tally.read(&Outcome::Done(last)));
    }
}

async fn overwrite(case: &Case) {
    let (key, pulse) = (case.scene.key(0, "page"), case.pulse("the writer of a value".into()));
    let mut link = Link::new(case);
    // The last version that was acknowledged or read, and those of unknown outcome.
    let (mut current, mut open) = (None, BTreeSet::new());
    for version in (1..).take_while(|_| case.goes_on()) {
        let began = Instant::now();
        match link.call(&key, &["SET", &key, &case.scene.value(0, version)]).await {
            Outcome::Done(_) => current = Some(version),
            Outcome::Unknown => open.extend([version]),
            Outcome::Refused => {}
        }
        case.scene.think(0).await;
        let Outcome::Done(reply) = link.call(&key, &["GET", &key]).await else { continue };
        let read = reply.as_bytes().and_then(number);
        if read != current && !read.is_some_and(|read| open.remove(&read)) {
            case.fail(format!("{key} has version {read:?} instead of {current:?}"));
        }
        current = read;
        if read == Some(version) {
            pulse.beat(began);
        }
    }
}

async fn trespass(case: &Case) {
    let own = case.scene.tagged(0, "own");
    let foreign = format!("foreign:{own}");
    let mut link = Link::new(case).expecting(&["NOPERM", "ERR The user executing", "ERR ACL failure"]);
    let script = "return redis.call('SET', ARGV[1], 1)";
    while case.goes_on() && case.scene.setup.has(State::User) {
        for words in [&["SET", &foreign, "1"][..], &["GET", &foreign], &["EVAL", script, "1", &own, &foreign]]
        {
            if let Outcome::Done(_) = link.call(&own, words).await {
                case.fail(format!("{} may use {foreign}, which its user may not", words[0]));
            }
            case.scene.think(0).await;
        }
    }
}
