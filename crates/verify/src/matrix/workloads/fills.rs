//! Cache-aside: keys with a TTL are filled, overwritten and deleted, and read at another node. No read finds an older value, or one that
//! was found missing. A value may be gone only from a full cache, or after a failure if it was an early fill that nobody had read.

use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, LANES, number};
use crate::matrix::setup::State;

/// Keys that a client fills before it reads any: a read would have them replicated.
const KEYS: u64 = 4;

pub async fn run(case: Case) {
    join_all((0..LANES).map(|lane| cache(&case, lane))).await;
}

async fn cache(case: &Case, lane: usize) {
    let (scene, pulse) = (&case.scene, case.pulse(format!("cache {lane}")));
    let (mut writer, mut reader) = (Link::new(case), Link::new(case).elsewhere(lane % 2));
    for round in (0u64..).take_while(|_| case.goes_on()) {
        let (began, mut filled) = (Instant::now(), Vec::new());
        for nth in 0..KEYS {
            // A write of unknown outcome may land at any time, so no key is used again.
            let (key, last) = (scene.key(lane, &format!("cached:{round}:{nth}")), nth % 2);
            let mut is_known = true;
            for version in 0..=last {
                let set = writer.call(&key, &["SET", &key, &scene.value(lane, version), "EX", "86400"]).await;
                is_known &= matches!(set, Outcome::Done(_));
            }
            filled.extend(is_known.then_some((key, last)));
            scene.think(lane).await;
        }
        for (key, version) in filled.into_iter().rev() {
            let Outcome::Done(read) = reader.call(&key, &["GET", &key]).await else { continue };
            let evicts = scene.setup.has(State::Full);
            let may_be_lost =
                scene.setup.has(State::Early) && scene.has_failure() && !scene.is_calm_since(began);
            let found = read.as_bytes().and_then(number);
            if found != Some(version) && !(read == Frame::Null && (evicts || may_be_lost)) {
                case.fail(format!("{key} has version {found:?} instead of {version}"));
            }
            let Outcome::Done(deleted) = writer.call(&key, &["GETDEL", &key]).await else { continue };
            if deleted != read && !(deleted == Frame::Null && evicts) {
                case.fail(format!("{key} has changed since it was read with version {found:?}"));
            }
            pulse.beat(began);
        }
    }
}
