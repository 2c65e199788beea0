//! Transactions and scripts that move money between two accounts. Every one of them sees the sum 0, and counts itself in a
//! counter of its client, which shows one that is lost or doubled.

use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::connection::request;
use crate::matrix::ledger::Tally;
use crate::matrix::link::{Link, Outcome, elements, integer};
use crate::matrix::scene::{Case, LANES};
use crate::matrix::setup::Way;

/// Answers as the transactions do: both balances, the memo's OK, and the counter.
const TRANSFER: &str = "return {redis.call('DECRBY', KEYS[1], 7), redis.call('INCRBY', KEYS[2], 7), \
                        redis.call('SET', KEYS[3], ARGV[1]), redis.call('INCR', KEYS[4])}";
/// The SHA-1 of its argument. `SCRIPT LOAD` would tell it too, but would also load the script everywhere.
const DIGEST: &str = "return redis.sha1hex(ARGV[1])";
/// Clients, each of which uses all lanes in turn.
const CLIENTS: usize = 3;

pub async fn run(case: Case) {
    join_all((0..CLIENTS).map(|client| transfer(&case, client))).await;
}

/// The money that has moved in each lane, which its clients' counters must explain.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut moved) = (Link::new(&case), Vec::new());
    for lane in 0..LANES {
        let counters = (0..CLIENTS).map(|client| format!("transfers:{client}"));
        let names = ["from".to_owned(), "to".to_owned()].into_iter().chain(counters);
        let keys: Vec<String> = names.map(|name| case.scene.key(lane, &name)).collect();
        let read: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        let reply = link.insist(&keys[0], &read).await.unwrap_or(Frame::Null);
        match &elements(&reply).iter().filter_map(integer).collect::<Vec<_>>()[..] {
            [from, to, counts @ ..] if from + to == 0 && *to == 7 * counts.iter().sum::<i64>() => {
                moved.push(*to)
            }
            torn => case.fail(format!("the balances and counters {torn:?} are not of one moment")),
        }
    }
    moved
}

struct Teller<'a> {
    case: &'a Case,
    link: Link,
    sha: String,
    /// The connection on which EVAL has last succeeded. There EVALSHA must, as on one Redis.
    loaded_on: Option<u64>,
}

async fn transfer(case: &Case, client: usize) {
    let pulses: Vec<_> =
        (0..LANES).map(|lane| case.pulse(format!("client {client} in lane {lane}"))).collect();
    let keys =
        |lane| ["from", "to", "memo", &format!("transfers:{client}")].map(|name| case.scene.key(lane, name));
    let (mut link, [any, ..]) = (Link::new(case), keys(0));
    let Some(sha) = link.insist(&any, &["EVAL", DIGEST, "1", &any, TRANSFER]).await else { return };
    let sha = String::from_utf8_lossy(sha.as_bytes().unwrap_or_default()).into_owned();
    let mut teller = Teller { case, link, sha, loaded_on: None };
    let mut tallies: [Tally; LANES] = Default::default();
    for round in (client..).take_while(|_| case.goes_on()) {
        let (began, lane) = (Instant::now(), round % LANES);
        let keys = keys(lane);
        let counted = match teller.transfer(round % 5, &keys, &case.scene.value(lane, round as u64)).await {
            // A watched key has changed.
            Outcome::Done(Frame::Null) => Outcome::Refused,
            Outcome::Done(reply) => {
                let [from, to, _, count] = elements(&reply) else {
                    return case.fail(format!("a transfer is answered with {reply:?}"));
                };
                case.check(&keys[0], balanced(from, to));
                pulses[lane].beat(began);
                Outcome::Done(count.clone())
            }
            other => other,
        };
        case.check(&keys[3], tallies[lane].incremented(&counted));
        case.scene.think(lane).await;
    }
    for (lane, tally) in tallies.iter_mut().enumerate() {
        let [from, to, _, count] = keys(lane);
        let Some(reply) = teller.link.insist(&from, &["MGET", &from, &to, &count]).await else { return };
        let [balance, other, counted] = elements(&reply) else { return case.fail("MGET lacks values") };
        case.check(&from, balanced(balance, other));
        case.check(&count, tally.read(&Outcome::Done(counted.clone())));
    }
}

fn balanced(from: &Frame, to: &Frame) -> Result<(), String> {
    match (integer(from), integer(to)) {
        (Some(from), Some(to)) if from + to == 0 => Ok(()),
        (from, to) => Err(format!("the balances {from:?} and {to:?} do not add up to 0")),
    }
}

impl Teller<'_> {
    /// One transfer, in one of five forms.
    async fn transfer(&mut self, form: usize, keys: &[String; 4], memo: &str) -> Outcome {
        let [from, to, note, count] = keys;
        if !self.link.connect(from).await {
            return Outcome::Refused;
        }
        let mut steps = [
            request(&["DECRBY", from, "7"]),
            request(&["INCRBY", to, "7"]),
            request(&["SET", note, memo]),
            request(&["INCR", count]),
        ];
        // A cluster client has to load a script on each node, and again when slots have moved.
        let is_loaded =
            self.loaded_on == Some(self.link.opened()) && self.case.scene.setup.way != Way::Cluster;
        let (verb, script) = if is_loaded { ("EVALSHA", &self.sha[..]) } else { ("EVAL", TRANSFER) };
        let script = [request(&[verb, script, "4", from, to, note, count, memo])];
        let outcome = match form {
            0 | 1 => return self.link.transaction(&steps).await,
            2 => {
                // Writes back what it has read, so a missed change breaks the sum.
                let read = self.link.send(&[request(&["WATCH", from]), request(&["GET", from])]).await;
                let [Outcome::Done(_), Outcome::Done(balance)] = &read[..] else {
                    self.link.send(&[request(&["UNWATCH"])]).await;
                    return Outcome::Refused;
                };
                steps[0] = request(&["SET", from, &(integer(balance).unwrap_or(0) - 7).to_string()]);
                let written = Frame::Integer(integer(balance).unwrap_or(0) - 7);
                return match self.link.transaction(&steps).await {
                    Outcome::Done(Frame::Array(mut replies)) if !replies.is_empty() => {
                        replies[0] = written;
                        Outcome::Done(Frame::Array(replies))
                    }
                    other => other,
                };
            }
            3 => self.link.send(&script).await.remove(0),
            _ => match self.link.transaction(&script).await {
                Outcome::Done(Frame::Array(mut replies)) if replies.len() == 1 => {
                    Outcome::Done(replies.remove(0))
                }
                other => other,
            },
        };
        if let Outcome::Done(Frame::Array(_)) = outcome {
            self.loaded_on = Some(self.link.opened());
        }
        outcome
    }
}
