//! A [bank](slotcast_verify::bank) whose accounts share the lanes' slots with the other workloads' keys. With several shards in
//! database 0 its transactions span shards. In a numbered database beside that, its scripts use any keys too.

use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_verify::bank::Bank;
use slotcast_verify::bank::line::{Answer, Line, Manner, Operation, answers, commands};
use slotcast_verify::bank::teller::{NO_TOKEN, Teller};
use slotcast_wire::frame::Frame;
use tokio::time::sleep;

use crate::clock;
use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, GLANCE, HANG, PREFIX};
use crate::matrix::setup::Event;
use crate::transfers::CLOSING;

/// Each at another node.
const CLIENTS: usize = 3;
/// A lane whose values are never huge.
const PACE: usize = 1;
/// The steps in which clients that do not wait for their replies vary their time.
const CLOSING_STEPS: u32 = 5;

/// The database of the accounts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Database {
    /// That of the other workloads.
    Shared,
    /// Database 1, while the others use database 0 of several shards.
    Numbered,
}

pub async fn run(case: Case, database: Database) {
    let bank = bank(&case, database);
    if case.scene.has_old_nodes.get() {
        is_refused_whole(&case, &bank).await;
    }
    join_all((0..CLIENTS).map(|client| work(&case, &bank, database, client))).await;
    let mut teller = teller(&case, &bank, database, 0);
    insist(&case, async || teller.close_books().await.then_some(())).await;
    for violation in bank.take_violations() {
        case.fail(violation);
    }
}

/// The lengths of the journals.
pub async fn audit(case: Case, database: Database) -> Vec<i64> {
    let bank = bank(&case, database);
    // A backup has one moment of each shard, and so may have half of a transfer between two.
    if case.scene.setup.event == Event::Backup && !is_whole(&case, database) {
        return Vec::new();
    }
    let mut teller = teller(&case, &bank, database, 0);
    let lengths = insist(&case, async || teller.inspect().await).await;
    lengths.and_then(|lengths| lengths.inspect_err(|why| case.fail(why)).ok()).unwrap_or_default()
}

fn is_whole(case: &Case, database: Database) -> bool {
    database == Database::Numbered || case.scene.setup.mixes_slots()
}

/// The keys have the same names in either database, so one that strays is noticed.
fn bank(case: &Case, database: Database) -> Bank {
    Bank::new(PREFIX, is_whole(case, database))
}

/// Before an upgrade. The books show at the end that these requests have had no effect.
async fn is_refused_whole(case: &Case, bank: &Bank) {
    let mut teller = teller(case, bank, Database::Shared, 0);
    if !is_whole(case, Database::Shared) && (teller.audit().await || teller.close_books().await) {
        case.fail("a transaction spans shards before all nodes are upgraded");
    }
}

async fn work(case: &Case, bank: &Bank, database: Database, client: usize) {
    let pulse = case.pulse(format!("teller {client}"));
    let mut teller = teller(case, bank, database, client);
    while case.goes_on() {
        let began = Instant::now();
        if teller.work().await || case.scene.has_old_nodes.get() {
            pulse.beat(began);
        }
        case.scene.think(PACE).await;
    }
}

async fn insist<T>(case: &Case, mut attempt: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    while began.elapsed() < HANG && !case.has_hung() {
        if let Some(done) = attempt().await {
            return Some(done);
        }
        sleep(GLANCE).await;
    }
    case.hangs("keys stay held: no transaction over all accounts is served");
    None
}

fn teller(case: &Case, bank: &Bank, database: Database, client: usize) -> Teller<Counter> {
    let mut link = Link::new(case).elsewhere(client).expecting(&[NO_TOKEN]).spanning_shards();
    if database == Database::Numbered {
        link = link.greeting(&["SELECT", "1"]);
    }
    Teller::new(bank, Counter { link, abandoned: 0 }, case.scene.draw())
}

/// A teller's link.
struct Counter {
    link: Link,
    abandoned: u32,
}

impl Counter {
    fn time_to_close(&mut self) -> Duration {
        self.abandoned += 1;
        CLOSING * (self.abandoned % CLOSING_STEPS) / CLOSING_STEPS
    }
}

impl Line for Counter {
    fn now(&self) -> u64 {
        clock::now()
    }

    async fn send(&mut self, operations: &[Operation]) -> Vec<Answer> {
        let manner = operations[0].manner;
        // A link opens a connection only when it is asked to.
        if manner != Manner::Watched && !self.link.connect("").await {
            return vec![Answer::Refused; operations.len()];
        }
        if manner == Manner::Abandoned {
            let after = self.time_to_close();
            self.link.abandon(&commands(operations), after).await;
            return vec![Answer::Unknown; operations.len()];
        }
        answers(operations, self.link.send(&commands(operations)).await, read)
    }
}

/// The teller judges the errors in a reply of EXEC.
fn read(operation: &Operation, mut outcomes: Vec<Outcome>) -> Answer {
    if operation.manner != Manner::Pipeline {
        return match outcomes.pop() {
            Some(Outcome::Done(Frame::Array(replies))) => Answer::Done(replies),
            Some(Outcome::Done(Frame::Null) | Outcome::Refused) => Answer::Refused,
            Some(Outcome::Done(other)) => Answer::Done(vec![other]),
            Some(Outcome::Unknown) | None => Answer::Unknown,
        };
    }
    let mut replies = Vec::new();
    for outcome in outcomes {
        match outcome {
            Outcome::Done(reply) => replies.push(reply),
            Outcome::Refused => return Answer::Refused,
            Outcome::Unknown => return Answer::Unknown,
        }
    }
    Answer::Done(replies)
}
