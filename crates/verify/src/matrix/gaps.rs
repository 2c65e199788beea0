//! The state `gaps`: a client keeps the nodes defragmenting, and checks the keys that they move.

use std::time::Duration;

use slotcast_wire::frame::Frame;
use tokio::time::sleep;

use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, value};

/// `active-defrag-ignore-bytes`: less than the gaps of one round.
pub const IGNORED: &str = "512kb";
/// Keys that a round writes, and the bytes of each. Several of them share one of the allocator's slabs.
const KEYS: u64 = 640;
const BYTES: usize = 2200;
/// One in so many is not deleted.
const KEPT_PART: u64 = 8;
/// The nodes' time to move those.
const PAUSE: Duration = Duration::from_millis(500);

/// Works until the run ends.
pub async fn open(case: Case) {
    let mut link = Link::new(&case);
    for number in (0..).take_while(|_| case.goes_on()) {
        round(&case, &mut link, number).await;
    }
}

/// Each round has keys of its own: a value that is overwritten stays in its slab, and a deletion may take effect late.
async fn round(case: &Case, link: &mut Link, round: u64) {
    let key = |number: u64| case.scene.tagged(0, &format!("gap:{round}:{number}"));
    let all = Vec::from_iter((0..KEYS).map(|number| (number, key(number), value(number, BYTES))));
    let (kept, deleted): (Vec<_>, Vec<_>) = all.iter().partition(|(number, ..)| number % KEPT_PART == 0);
    let kept_keys = Vec::from_iter(kept.iter().map(|(_, key, _)| key.as_str()));
    let mut set = vec!["MSET"];
    set.extend(all.iter().flat_map(|(_, key, value)| [key.as_str(), value.as_str()]));
    let mut delete = vec!["DEL"];
    delete.extend(deleted.iter().map(|(_, key, _)| key.as_str()));
    let any = key(0);

    let is_written = matches!(link.call(&any, &set).await, Outcome::Done(_));
    link.call(&any, &delete).await;
    sleep(PAUSE).await;
    if is_written && let Outcome::Done(reply) = link.call(&any, &[&["MGET"], &kept_keys[..]].concat()).await {
        let values = kept.iter().map(|(.., value)| Some(value.as_bytes()));
        if !matches!(reply, Frame::Array(found) if found.iter().map(Frame::as_bytes).eq(values.clone())) {
            case.fail("a key between gaps has lost its value");
        }
    }
    link.call(&any, &[&["DEL"], &kept_keys[..]].concat()).await;
}
