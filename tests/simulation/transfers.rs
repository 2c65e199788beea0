//! A [bank](slotcast_verify::bank): a plain client at each node moves money and tokens between shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rand::RngExt;
use slotcast_verify::bank::Bank;
use slotcast_verify::bank::line::{Answer, Line, Manner, Operation, Words, answers, commands};
use slotcast_verify::bank::teller::Teller;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::{Client, Silence};
use crate::connection::{self, Kind, Request};
use crate::setting::Layout;
use crate::world::World;

/// Between two requests (ms), at most. Each is several entries, so they are few, and [aimed](Transfers::expect_fault) at the faults.
const THINK: u64 = 200;
/// A transaction takes about so many round trips ...
const ROUND_TRIPS: u64 = 6;
/// ... of so many milliseconds in one rack.
const RACK: u64 = 4;
/// Longer than a node keeps a request open (ms), so that whatever it does with one is done to a client that still waits.
const PATIENCE: u64 = 12_000;
/// The number of the client at the first node.
const FIRST_CLIENT: usize = 130;

/// A run's bank, and when the next fault comes. A cheap handle.
#[derive(Clone)]
pub struct Transfers {
    pub bank: Bank,
    next_fault: Arc<AtomicU64>,
}

impl Transfers {
    /// Nothing has been sent yet.
    pub fn new(layout: Layout) -> Transfers {
        Transfers { bank: Bank::new("", layout == Layout::Undivided), next_fault: Arc::default() }
    }

    /// Has the clients begin transfers just before this time (ms), so that a fault meets them at any step.
    pub fn expect_fault(&self, at: u64) {
        self.next_fault.store(at, Ordering::Relaxed);
    }

    /// Starts a client at each node, which works until it is told to `stop`.
    pub fn start(&self, world: &World, seed: u64, stop: &Arc<AtomicBool>) -> Vec<JoinHandle<Client>> {
        let start =
            |node| world.spawn(work(self.teller(world, node, seed), self.next_fault.clone(), stop.clone()));
        (0..world.layout.nodes()).map(start).collect()
    }

    /// A new client of this node.
    pub fn teller(&self, world: &World, node: usize, seed: u64) -> Teller<Plain> {
        let client = Client::new(FIRST_CLIENT + node, seed, world.doors.clone(), world.trace.clone());
        let mut client = client.of_kind(Kind::Plain);
        let choices = client.rng.random::<u64>() ^ world.now;
        let duration = ROUND_TRIPS * (RACK + world.round_trip);
        Teller::new(&self.bank, Plain { client, node, duration }, choices)
    }
}

async fn work(mut teller: Teller<Plain>, next_fault: Arc<AtomicU64>, stop: Arc<AtomicBool>) -> Client {
    while !stop.load(Ordering::Relaxed) {
        let Plain { client, duration, .. } = &mut teller.line;
        let pause = client.rng.random_range(1..=THINK);
        let begin = client.trace.now() + client.rng.random_range(1..=*duration);
        match next_fault.load(Ordering::Relaxed).checked_sub(begin).filter(|until| *until < pause) {
            Some(until) => {
                sleep(Duration::from_millis(until + 1)).await;
                teller.transfer_across().await
            }
            None => {
                sleep(Duration::from_millis(pause)).await;
                teller.work_on_lack().await
            }
        };
    }
    teller.line.client
}

/// A client that stays with one node, whatever becomes of that.
pub struct Plain {
    client: Client,
    node: usize,
    /// Of a transaction across shards, roughly (ms).
    duration: u64,
}

impl Line for Plain {
    fn now(&self) -> u64 {
        self.client.trace.moment()
    }

    async fn send(&mut self, operations: &[Operation]) -> Vec<Answer> {
        let Plain { client, node, duration } = self;
        let manner = operations[0].manner;
        if manner == Manner::Watched && !client.is_connected_to(*node) {
            return vec![Answer::Refused; operations.len()];
        }
        client.patience = if manner == Manner::Abandoned { 0..*duration } else { PATIENCE..PATIENCE + 1 };
        let sent = client.trace.now();
        let answers = match client.exchange(*node, &Request::Commands(encoded(&commands(operations)))).await {
            Ok(replies) => answers(operations, replies, read),
            Err(Silence::Lost) => vec![Answer::Unknown; operations.len()],
            Err(Silence::Unsent) => vec![Answer::Refused; operations.len()],
        };
        for (Operation { requests, manner }, answer) in operations.iter().zip(&answers) {
            let outcome = if let Answer::Done(_) = answer { "Done".into() } else { format!("{answer:?}") };
            let shown = Vec::from_iter(requests.iter().take(2).map(|words| match &words[0][..] {
                "EVAL" => format!("EVAL {}", words[2..].join(" ")),
                _ => words.join(" "),
            }));
            client.trace.note(format!("teller at node {node} since {sent}, {manner:?} {shown:?}: {outcome}"));
        }
        answers
    }
}

fn encoded(requests: &[Words]) -> Vec<OwnedArgs> {
    requests.iter().map(|words| words.iter().collect()).collect()
}

fn read(operation: &Operation, replies: Vec<Frame>) -> Answer {
    let is_transaction = operation.manner != Manner::Pipeline;
    let requests = encoded(&operation.requests);
    let request = if is_transaction { Request::Transaction(requests) } else { Request::Commands(requests) };
    match connection::read(&request, replies) {
        connection::Answer::Replies(replies) if is_transaction && replies == [Frame::Null] => Answer::Refused,
        connection::Answer::Replies(replies) => Answer::Done(replies),
        connection::Answer::Uncertain => Answer::Unknown,
        connection::Answer::Refused | connection::Answer::Moved(_) => Answer::Refused,
    }
}
