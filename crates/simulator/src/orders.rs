//! What can be done to the caches, the cluster and the database, as lines of text: the page's buttons and the scenarios speak
//! the same language.
//!
//! ```text
//! cut stream 1-5       their connections are closed, and no new ones are made: stream, data or both
//! silence data 3       nothing gets through, and nobody is told
//! pause 4   kill 4     the application's process stands still, or ends and begins anew with empty memory
//! mend 1-5             connected again, and running
//! kill-leader 1        of the first shard: its node's process; or pause-leader
//! revive               all nodes run
//! database off         or on
//! write 4 0            cache 4 changes key 0
//! mend                 everything
//! ```

use std::ops::Range;
use std::time::Duration;

use crate::line::{Cut, Way};
use crate::{CACHES, KEYS, SHARDS};

/// See the module's documentation. Caches, keys and shards are counted from 0 here, and caches and shards from 1 in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Connections that are open in it stay as they are.
    Cut(Cut, Range<usize>),
    /// Stand still.
    Pause(Range<usize>),
    /// End, and begin anew.
    Kill(Range<usize>),
    /// These caches are well again.
    Mend(Range<usize>),
    /// SIGKILL to a shard's leader.
    KillLeader(usize),
    /// SIGSTOP to it.
    PauseLeader(usize),
    /// All nodes run.
    Revive,
    /// Whether it answers.
    Database(bool),
    /// A cache changes a key.
    Write(usize, usize),
    /// All is well again.
    MendAll,
}

impl Order {
    /// `None`: it means nothing.
    pub fn parse(text: &str) -> Option<Order> {
        let words: Vec<&str> = text.split_whitespace().collect();
        Some(match words.as_slice() {
            ["cut", what, who] => Order::Cut(cut(what, Way::Cut)?, caches(who)?),
            ["silence", what, who] => Order::Cut(cut(what, Way::Silent)?, caches(who)?),
            ["pause", who] => Order::Pause(caches(who)?),
            ["kill", who] => Order::Kill(caches(who)?),
            ["mend", who] => Order::Mend(caches(who)?),
            ["kill-leader", shard] => Order::KillLeader(counted(shard, SHARDS)?),
            ["pause-leader", shard] => Order::PauseLeader(counted(shard, SHARDS)?),
            ["revive"] => Order::Revive,
            ["database", "off"] => Order::Database(false),
            ["database", "on"] => Order::Database(true),
            ["write", cache, key] => {
                Order::Write(counted(cache, CACHES)?, key.parse().ok().filter(|key| *key < KEYS)?)
            }
            ["mend"] => Order::MendAll,
            _ => return None,
        })
    }
}

fn cut(what: &str, way: Way) -> Option<Cut> {
    match what {
        "stream" => Some(Cut { stream: way, data: Way::Open }),
        "data" => Some(Cut { stream: Way::Open, data: way }),
        "both" => Some(Cut { stream: way, data: way }),
        _ => None,
    }
}

/// `3` or `1-5`.
fn caches(who: &str) -> Option<Range<usize>> {
    let (first, last) = who.split_once('-').unwrap_or((who, who));
    let (first, last) = (counted(first, CACHES)?, counted(last, CACHES)?);
    (first <= last).then_some(first..last + 1)
}

fn counted(number: &str, most: usize) -> Option<usize> {
    number.parse().ok().filter(|number| (1..=most).contains(number)).map(|number: usize| number - 1)
}

/// Orders with a time each.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// What it is called.
    pub name: &'static str,
    /// What happens.
    pub about: &'static str,
    /// A line an order, behind the seconds since the beginning. At the end all is mended.
    script: &'static str,
}

/// All there are.
pub const SCENARIOS: [Scenario; 9] = [
    Scenario {
        name: "cut-stream",
        about: "Half of the caches lose their streams for four seconds; the cluster still answers them.",
        script: "1 cut stream 1-5
                 5 mend",
    },
    Scenario {
        name: "flaky-streams",
        about: "All streams break four times, for a moment each.",
        script: "1.0 cut stream 1-10
                 1.2 mend 1-10
                 2.0 cut stream 1-10
                 2.2 mend 1-10
                 3.0 cut stream 1-10
                 3.2 mend 1-10
                 4.0 cut stream 1-10
                 4.2 mend",
    },
    Scenario {
        name: "short-and-long",
        about: "All streams break three times for half a second; then half of them for four seconds.",
        script: "1.0 cut stream 1-10
                 1.5 mend 1-10
                 3.0 cut stream 1-10
                 3.5 mend 1-10
                 5.0 cut stream 1-10
                 5.5 mend 1-10
                 7.5 cut stream 1-5
                 11.5 mend",
    },
    Scenario {
        name: "silent-stream",
        about: "Packets to half of the caches' streams are lost for five seconds, and nobody is told.",
        script: "1 silence stream 1-5
                 6 mend",
    },
    Scenario {
        name: "kill-leader",
        about: "The first shard's leader is killed, and is back four seconds later.",
        script: "1 kill-leader 1
                 5 mend",
    },
    Scenario {
        name: "pause-leader",
        about: "The second shard's leader stands still for four seconds.",
        script: "1 pause-leader 2
                 5 mend",
    },
    Scenario {
        name: "pause-caches",
        about: "Three applications stand still for three seconds, and go on as if nothing had happened.",
        script: "1 pause 1-3
                 4 mend",
    },
    Scenario {
        name: "epic10",
        about: "Ten caches, six writes of one key, while three can't reach the cluster and three have no stream. Then it is \
                the other way round, and two of them write again.",
        script: "1.0 cut data 1-3
                 1.0 cut stream 4-6
                 1.2 write 1 0
                 1.4 write 4 0
                 1.6 write 2 0
                 1.8 write 5 0
                 2.0 write 3 0
                 2.2 write 6 0
                 5.0 mend 1-6
                 5.0 cut stream 1-3
                 5.0 cut data 4-6
                 5.2 write 4 0
                 5.4 write 6 0
                 7.5 mend",
    },
    Scenario {
        name: "database-away",
        about: "The database is away for longer than values live.",
        script: "1 database off
                 14 mend",
    },
];

impl Scenario {
    /// The one of that name.
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Each order with its time, in their order.
    pub fn steps(&self) -> impl Iterator<Item = (Duration, &'static str, Order)> {
        self.script.lines().filter_map(|line| {
            let (at, text) = line.trim().split_once(' ')?;
            Some((Duration::from_secs_f64(at.parse().ok()?), text, Order::parse(text)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_read_and_nonsense_is_refused() {
        let stream = Cut { stream: Way::Cut, data: Way::Open };
        assert_eq!(Order::parse("cut stream 1-5"), Some(Order::Cut(stream, 0..5)));
        assert_eq!(Order::parse("mend 10"), Some(Order::Mend(9..10)));
        assert_eq!(Order::parse("write 4 0"), Some(Order::Write(3, 0)));
        for nonsense in
            ["", "cut", "cut all 1", "mend 0", "mend 11", "pause 5-2", "kill-leader 4", "write 1 999"]
        {
            assert_eq!(Order::parse(nonsense), None, "{nonsense}");
        }
    }

    #[test]
    fn every_line_of_a_scenario_means_something_and_the_last_mends_all() {
        for scenario in SCENARIOS {
            let steps: Vec<_> = scenario.steps().collect();
            assert_eq!(steps.len(), scenario.script.lines().count(), "{}", scenario.name);
            assert!(steps.is_sorted_by_key(|(at, ..)| *at), "{}", scenario.name);
            assert_eq!(steps.last().map(|(.., order)| order), Some(&Order::MendAll), "{}", scenario.name);
        }
    }
}
