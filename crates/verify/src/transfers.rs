//! The campaign's [bank](slotcast_verify::bank): plain clients move money between shards, at every node's standalone port.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_verify::bank::Bank;
use slotcast_verify::bank::line::{Answer, Line, Manner, Operation, answers, commands};
use slotcast_verify::bank::teller::Teller;
use slotcast_wire::frame::Frame;
use tokio::sync::RwLock;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::client::{Outcome, is_passing, outcome};
use crate::clock;
use crate::connection::Connection;
use crate::node::{Node, standalone_address};
use crate::workload::Stop;

/// Clients at each node. A fault must often meet a transaction that this node coordinates.
const TELLERS: usize = 2;
/// Between two requests of a client, at most.
const THINK: Duration = Duration::from_millis(30);
/// Longer than a node keeps a request open, so that whatever it does with one is done to a client that still waits.
const PATIENCE: Duration = Duration::from_secs(12);
/// A client that does not wait for its reply closes within this, which is about the time of a transaction.
pub const CLOSING: Duration = Duration::from_millis(4);
/// Enough for a transfer's steps at the other shards, and too short for an election.
const STALL: Duration = Duration::from_millis(200);
/// A healthy cluster has released all keys within this. It allows three attempts, since an election can cost one its whole 5 s.
const RELEASE: Duration = Duration::from_secs(15);

/// The clients of a bank.
pub struct Tellers {
    bank: Bank,
    /// Shared for each request, but for that of [`Tellers::stall`], which must not wait for the slots of others.
    turn: Rc<RwLock<()>>,
}

impl Tellers {
    pub fn of(bank: &Bank) -> Tellers {
        Tellers { bank: bank.clone(), turn: Rc::default() }
    }

    /// Starts the clients, which work until they are told to stop.
    pub fn start(&self, nodes: &[SocketAddr], seed: u64, stop: &Stop) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        for (number, node) in (1..).zip(nodes.repeat(TELLERS)) {
            let mut teller = teller(&self.bank, node, seed ^ (number << 48));
            let stop = stop.clone();
            let turn = self.turn.clone();
            tasks.push(spawn_local(async move {
                while !stop.get() {
                    sleep(teller.line.rng.random_range(Duration::ZERO..THINK)).await;
                    let _shared = turn.read().await;
                    teller.work_on_lack().await;
                }
            }));
        }
        tasks
    }

    /// Stops `leader`, and has `coordinator` begin a transfer among all accounts, which stalls at that node's shard. The caller lets the
    /// leader continue. The task ends with the transfer.
    pub async fn stall(&self, coordinator: &Node, leader: &Node, seed: u64) -> JoinHandle<bool> {
        let _alone = self.turn.write().await;
        let mut teller = teller(&self.bank, coordinator.address, seed);
        leader.signal(Signal::SIGSTOP);
        let transfer = spawn_local(async move { teller.transfer_among_all().await });
        sleep(STALL).await;
        transfer
    }
}

/// Gives the clients time for what they have not yet achieved, so that a short run on a slow machine passes too.
pub async fn make_up(bank: &Bank) {
    let began = Instant::now();
    while bank.lack().is_some() && began.elapsed() < RELEASE {
        sleep(THINK).await;
    }
}

/// Has each node write and read all accounts, and returns all that was found wrong.
pub async fn check(bank: &Bank, nodes: &[SocketAddr]) -> Vec<String> {
    let mut violations = Vec::from_iter(bank.lack());
    for (number, node) in (1..).zip(nodes) {
        let mut teller = teller(bank, *node, number);
        let began = Instant::now();
        while !teller.close_books().await {
            if began.elapsed() > RELEASE {
                violations.push(format!(
                    "keys stay held: node {number} does not write and read all accounts at the end"
                ));
                break;
            }
            sleep(THINK).await;
        }
    }
    violations.extend(bank.take_violations());
    violations
}

fn teller(bank: &Bank, node: SocketAddr, seed: u64) -> Teller<Plain> {
    let line =
        Plain { node: standalone_address(node), connection: None, rng: SmallRng::seed_from_u64(!seed) };
    Teller::new(bank, line, seed)
}

/// A client that stays with one node, whatever becomes of that.
struct Plain {
    node: SocketAddr,
    connection: Option<Connection>,
    rng: SmallRng,
}

impl Line for Plain {
    fn now(&self) -> u64 {
        clock::now()
    }

    async fn send(&mut self, operations: &[Operation]) -> Vec<Answer> {
        let manner = operations[0].manner;
        let mut connection = self.connection.take().filter(|connection| !connection.is_stale());
        if connection.is_none() && manner != Manner::Watched {
            connection = Connection::open(self.node).await.ok();
        }
        let Some(mut connection) = connection else { return vec![Answer::Refused; operations.len()] };
        let patience = match manner {
            Manner::Abandoned => self.rng.random_range(Duration::ZERO..CLOSING),
            _ => PATIENCE,
        };
        let Ok(replies) = connection.exchange(&commands(operations), patience).await else {
            return vec![Answer::Unknown; operations.len()];
        };
        self.connection = Some(connection);
        answers(operations, replies, read)
    }
}

fn read(operation: &Operation, replies: Vec<Frame>) -> Answer {
    match outcome(replies) {
        Outcome::Unknown => Answer::Unknown,
        Outcome::Refused(error) if is_expected(&error) => Answer::Refused,
        // The teller judges any other error.
        Outcome::Refused(error) => Answer::Done(vec![Frame::Error(error)]),
        Outcome::Answer(replies) if operation.manner == Manner::Pipeline => Answer::Done(replies),
        Outcome::Answer(mut replies) => match replies.pop() {
            Some(Frame::Array(replies)) => Answer::Done(replies),
            Some(Frame::Null) => Answer::Refused,
            other => Answer::Done(Vec::from_iter(other)),
        },
    }
}

/// A shard has no leader, memory or a disk is full, or a script keeps its slots because its entry cannot commit.
fn is_expected(error: &str) -> bool {
    let cause = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
    is_passing(cause) || cause.starts_with("OOM") || cause.starts_with("BUSY")
}
