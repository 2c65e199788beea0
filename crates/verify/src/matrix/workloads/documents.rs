//! JSON documents. Each client edits one of its own, so it knows what every reply and the final text must be. Small and large
//! documents are stored differently, and a script edits a copy, so the lanes cover all four combinations.

use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::matrix::ledger::Tally;
use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, LANES};

/// Matches two numbers, which one command increments together.
const COUNTS: &str = "$..count";
const SCRIPT: &str = "return redis.call('JSON.ARRAPPEND', KEYS[1], '.log', 'true')";
/// Objects that make a document large.
const ROWS: usize = 400;

pub async fn run(case: Case) {
    join_all((0..LANES).map(|lane| edit(&case, lane))).await;
}

/// Each document's count and the length of its log.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut figures) = (Link::new(&case), Vec::new());
    for lane in 0..LANES {
        figures.extend(read_whole(&case, &mut link, lane).await.unwrap_or([-1; 2]));
    }
    figures
}

async fn edit(case: &Case, lane: usize) {
    let (key, pulse) = (case.scene.key(lane, "document"), case.pulse(format!("document {lane}")));
    let (mut writer, mut reader) = (Link::new(case), Link::new(case).elsewhere(lane % 2));
    let (mut count, mut length) = (Tally::default(), Tally::default());
    let append =
        if lane < LANES / 2 { ["JSON.ARRAPPEND", &key, ".log", "true"] } else { ["EVAL", SCRIPT, "1", &key] };
    writer.insist(&key, &["JSON.SET", &key, "$", &text(&body(case, lane), 0, 0), "NX"]).await;
    while case.goes_on() {
        let began = Instant::now();
        let incremented = writer.call(&key, &["JSON.NUMINCRBY", &key, COUNTS, "1"]).await;
        case.check(&key, agreed_count(&incremented).and_then(|outcome| count.incremented(&outcome)));
        let read = reader.call(&key, &["JSON.GET", &key, COUNTS]).await;
        case.check(&key, agreed_count(&read).and_then(|outcome| count.read(&outcome)));
        case.scene.think(lane).await;
        let appended = writer.call(&key, &append).await;
        case.check(&key, length.incremented(&appended));
        if let (Outcome::Done(_), Outcome::Done(_), Outcome::Done(_)) = (incremented, read, appended) {
            pulse.beat(began);
        }
        case.scene.think(lane).await;
    }
    if let Some(last) = read_whole(case, &mut reader, lane).await {
        for (mut tally, figure) in [count, length].into_iter().zip(last) {
            case.check(&key, tally.read(&Outcome::Done(Frame::Integer(figure))));
        }
    }
}

/// The count and the log's length; zeros without the key. `None`: the cell has failed.
async fn read_whole(case: &Case, link: &mut Link, lane: usize) -> Option<[i64; 2]> {
    let key = case.scene.key(lane, "document");
    let reply = link.insist(&key, &["JSON.GET", &key]).await?;
    let Some(found) = reply.as_bytes().map(String::from_utf8_lossy) else { return Some([0; 2]) };
    let figures = figures(&found, &body(case, lane));
    if figures.is_none() {
        case.fail(format!("{key} has a text that no edits explain: {found:.200}"));
    }
    figures
}

/// The members that no edit touches.
fn body(case: &Case, lane: usize) -> String {
    let row = |id| format!(r#"{{"id":{id},"name":"row {id} é","price":{id}.5,"tags":[null,{{}}]}}"#);
    let rows: Vec<String> = (0..if lane % 2 == 1 { ROWS } else { 1 }).map(row).collect();
    format!(r#""page":"{}","rows":[{}]"#, case.scene.value(lane, 1), rows.join(","))
}

fn text(body: &str, count: i64, length: usize) -> String {
    let log = vec!["true"; length].join(",");
    format!(r#"{{"count":{count},"inner":{{"count":{count}}},"log":[{log}],{body}}}"#)
}

/// What an intact [`text`] was made of.
fn figures(found: &str, body: &str) -> Option<[i64; 2]> {
    let count = found.split([':', ',']).nth(1)?.parse().ok()?;
    let length = found.matches("true").count();
    (found == text(body, count, length)).then_some([count, length as i64])
}

/// Turns the reply `[7,7]` into the integer that a [`Tally`] takes.
fn agreed_count(outcome: &Outcome) -> Result<Outcome, String> {
    let Outcome::Done(reply) = outcome else { return Ok(outcome.clone()) };
    let found = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
    match found.split(['[', ',']).nth(1).and_then(|first| first.parse().ok()) {
        Some(count) if found == format!("[{count},{count}]") => Ok(Outcome::Done(Frame::Integer(count))),
        _ => Err(format!("has `{found}` instead of two equal counts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_document_has_figures() {
        let body = r#""page":"a""#;
        let intact = text(body, 7, 2);
        assert_eq!(figures(&intact, body), Some([7, 2]));
        assert_eq!(figures(&intact.replacen('7', "8", 1), body), None);
        assert_eq!(figures(&text(r#""page":"b""#, 7, 2), body), None);
    }
}
