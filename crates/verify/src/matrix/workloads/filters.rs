//! Bloom filters. Each client adds to one of its own, which must never deny an acknowledged item, and must count each new
//! item once.

use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::matrix::link::{Link, Outcome, elements, integer};
use crate::matrix::scene::{Case, LANES};

/// A small filter opens layers throughout a run; a large one spans many pages.
const CAPACITIES: [&str; LANES] = ["4", "20000", "20000", "4"];
const ERROR_RATE: &str = "0.0001";
/// Items in a sample of a filter's answers.
const SAMPLE: usize = 200;

pub async fn run(case: Case) {
    join_all((0..LANES).map(|lane| add(&case, lane))).await;
}

/// Each filter's count, and how many of the first items it has.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut figures) = (Link::new(&case), Vec::new());
    for key in (0..LANES).map(|lane| case.scene.key(lane, "filter")) {
        figures.push(link.insist(&key, &["BF.CARD", &key]).await.as_ref().and_then(integer).unwrap_or(-1));
        figures.push(present(&mut link, &key, 0..SAMPLE).await as i64);
    }
    figures
}

async fn add(case: &Case, lane: usize) {
    let (key, pulse) = (case.scene.key(lane, "filter"), case.pulse(format!("filter {lane}")));
    let (mut writer, mut reader) = (Link::new(case), Link::new(case).elsewhere(lane % 2));
    let (mut acknowledged, mut new, mut unknown) = (Vec::new(), 0, 0);
    for number in (0_usize..).take_while(|_| case.goes_on()) {
        let (began, item) = (Instant::now(), number.to_string());
        let insert = ["BF.INSERT", &key, "CAPACITY", CAPACITIES[lane], "ERROR", ERROR_RATE, "ITEMS", &item];
        match writer.call(&key, &insert).await {
            Outcome::Done(reply) => {
                acknowledged.push(number);
                new += ones(&reply) as i64;
                match reader.call(&key, &["BF.EXISTS", &key, &item]).await {
                    Outcome::Done(Frame::Integer(1)) => pulse.beat(began),
                    Outcome::Done(_) => case.fail(format!("{key} denies item {item}, which was just added")),
                    Outcome::Unknown | Outcome::Refused => {}
                }
            }
            Outcome::Unknown => unknown += 1,
            Outcome::Refused => {}
        }
        case.scene.think(lane).await;
    }
    let count = reader.insist(&key, &["BF.CARD", &key]).await.as_ref().and_then(integer);
    if let Some(count) = count.filter(|count| !(new..=new + unknown).contains(count)) {
        case.fail(format!(
            "{key} counts {count} items after {new} new ones and {unknown} of unknown outcome"
        ));
    }
    if present(&mut reader, &key, acknowledged.iter().copied()).await != acknowledged.len() {
        case.fail(format!("{key} denies some of its {} acknowledged items", acknowledged.len()));
    }
    // Only to notice a filter that says yes to everything: tiny layers stray far from their error rate.
    if present(&mut reader, &key, usize::MAX - SAMPLE..usize::MAX).await > SAMPLE / 4 {
        case.fail(format!("{key} has many items that nobody has added"));
    }
}

/// How many of these items the filter has.
async fn present(link: &mut Link, key: &str, items: impl Iterator<Item = usize>) -> usize {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    let words: Vec<&str> = ["BF.MEXISTS", key].into_iter().chain(items.iter().map(String::as_str)).collect();
    link.insist(key, &words).await.as_ref().map_or(0, ones)
}

fn ones(reply: &Frame) -> usize {
    elements(reply).iter().filter(|answer| **answer == Frame::Integer(1)).count()
}
