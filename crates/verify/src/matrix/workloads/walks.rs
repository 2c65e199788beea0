//! Walks over keys that nobody changes, by SCAN, by KEYS and in a script, and a script that clears a prefix. Each spans
//! all keys or is refused; none gives a part as the whole. At a cluster's port the leaders' walks together span all keys,
//! unless a shard or a slot changes hands meanwhile.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_wire::frame::Frame;
use tokio::time::sleep;

use crate::connection::request;
use crate::matrix::link::{Link, Outcome, elements, words};
use crate::matrix::scene::{Case, PREFIX};
use crate::matrix::setup::{State, Way};
use crate::slots::{self, Lead};

/// Keys that are walked, and keys that the script clears. Each set has some in every shard.
const KEYS: (usize, usize) = (48, 16);
/// Between two rounds: a walk visits every slot, and one in a script holds them all.
const PAUSE: Duration = Duration::from_millis(300);
const LIST: &str = "return redis.call('KEYS', ARGV[1])";
const CLEAR: &str =
    "for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end return 1";

pub async fn run(case: Case) {
    let (pulse, pattern) = (case.pulse("the walker".into()), format!("{PREFIX}walk:*"));
    let keys: BTreeSet<String> = (0..KEYS.0).map(|number| format!("{PREFIX}walk:{number}")).collect();
    join_all(keys.iter().map(async |key| Link::new(&case).insist(key, &["SET", key, "1"]).await)).await;
    if case.has_hung() {
        return;
    }
    let mut link = Link::new(&case);
    let is_divided = case.scene.setup.has(State::Shards) && !case.scene.setup.has(State::Db);
    let mut scripts =
        Link::new(&case).expecting(if is_divided { &["CLUSTER ARRANGE SHARDS 1"] } else { &[] });
    for round in (0..).take_while(|_| case.goes_on()) {
        let began = Instant::now();
        let walks = if case.scene.setup.way == Way::Cluster {
            let before = leaders_at_rest(&case, began).await;
            let walks = each_leader(&mut link, &keys, &pattern).await.unwrap_or_default();
            // A cluster client misses a shard whose leader changes while it goes from node to node.
            if before.is_some() && before == leaders_at_rest(&case, began).await {
                judge(&case, "SCAN at every leader", &walks[0], &keys);
                judge(&case, "KEYS at every leader", &walks[1], &keys);
            }
            walks
        } else {
            let walks = [scan(&mut link, "", &pattern).await, list(&mut link, "", &["KEYS", &pattern]).await];
            let scripted = list(&mut scripts, "", &["EVAL", LIST, "0", &pattern]).await;
            judge(&case, "SCAN", &walks[0], &keys);
            judge(&case, "KEYS", &walks[1], &keys);
            judge(&case, "KEYS in a script", &scripted, &keys);
            walks
        };
        if walks.iter().all(|walk| walk.as_ref() == Some(&keys)) {
            pulse.beat(began);
        }
        if case.scene.setup.way != Way::Cluster {
            clear(&case, &mut link, &mut scripts, round).await;
        }
        sleep(PAUSE).await;
    }
}

/// How many of the walked keys exist.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut found) = (Link::new(&case), 0);
    for key in (0..KEYS.0).map(|number| format!("{PREFIX}walk:{number}")) {
        found += i64::from(link.insist(&key, &["EXISTS", &key]).await == Some(Frame::Integer(1)));
    }
    vec![found]
}

fn judge(case: &Case, how: &str, walk: &Option<BTreeSet<String>>, keys: &BTreeSet<String>) {
    if let Some(walk) = walk.as_ref().filter(|walk| *walk != keys) {
        case.fail(format!("{how} gives {} keys instead of the {}", walk.len(), keys.len()));
    }
}

/// The leaders, if no event has been under way from `since` on and all nodes name the same. A busy machine can cause an
/// election without an event.
async fn leaders_at_rest(case: &Case, since: Instant) -> Option<Vec<Lead>> {
    let scene = &case.scene;
    if !scene.is_calm_since(since) {
        return None;
    }
    let members = (0..scene.nodes.len()).filter(|node| !scene.avoided.borrow().contains(node));
    let mut views = join_all(members.map(|node| slots::leads(scene.nodes[node]))).await;
    views.dedup();
    views.pop().filter(|_| views.is_empty() && scene.is_calm_since(since))?
}

/// What SCAN and KEYS give at the nodes that lead some of `keys`. `None`: a step has failed.
async fn each_leader(
    link: &mut Link,
    keys: &BTreeSet<String>,
    pattern: &str,
) -> Option<[Option<BTreeSet<String>>; 2]> {
    let (mut scanned, mut listed, mut visited) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for key in keys {
        // A shard's former master lists it for a while, which may end between the two.
        if scanned.contains(key) && listed.contains(key) {
            continue;
        }
        // Follows the redirect, if the key is elsewhere by now.
        link.insist(key, &["EXISTS", key]).await?;
        if visited.insert(link.node()) {
            scanned.extend(scan(link, key, pattern).await?);
            listed.extend(list(link, key, &["KEYS", pattern]).await?);
        }
    }
    Some([Some(scanned), Some(listed)])
}

/// A whole SCAN at the node of `key`. `None`: a step has failed.
async fn scan(link: &mut Link, key: &str, pattern: &str) -> Option<BTreeSet<String>> {
    let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
    loop {
        let step = link.call(key, &["SCAN", &cursor, "MATCH", pattern, "COUNT", "32"]).await;
        let Outcome::Done(reply) = step else { return None };
        found.extend(words(elements(&reply).get(1)?));
        cursor = words(&reply).into_iter().next()?;
        if cursor == "0" {
            return Some(found);
        }
    }
}

async fn list(link: &mut Link, key: &str, request: &[&str]) -> Option<BTreeSet<String>> {
    let Outcome::Done(reply) = link.call(key, request).await else { return None };
    Some(words(&reply).into_iter().collect())
}

async fn clear(case: &Case, link: &mut Link, scripts: &mut Link, round: u64) {
    let keys: Vec<String> = (0..KEYS.1).map(|number| format!("{PREFIX}clear:{round}:{number}")).collect();
    let writes: Vec<_> = keys.iter().map(|key| request(&["SET", key, "1"])).collect();
    // A write of unknown outcome may come after the script.
    let is_settled = !link.pipeline("", &writes).await.contains(&Outcome::Unknown);
    let cleared = scripts.call("", &["EVAL", CLEAR, "0", &format!("{PREFIX}clear:{round}:*")]).await;
    let delete: Vec<&str> = ["DEL"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    if let (Outcome::Done(_), Outcome::Done(Frame::Integer(left @ 1..))) =
        (cleared, link.call("", &delete).await)
        && is_settled
    {
        case.fail(format!("a script that clears a prefix succeeds and leaves {left} of {} keys", keys.len()));
    }
}
