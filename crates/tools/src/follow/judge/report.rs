//! Reads the counts of refusals from the target, and words those that its present settings have not cured.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use indicatif::HumanCount;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::refusals::{Refusals, Refused};
use slotcast_wire::request::Limits;

use crate::client::reply::printable;
use crate::follow::judge::rules::{Kind, Rules};
use crate::follow::target::{ImportError, Importer};

/// Between two readings while following.
const PERIOD: Duration = Duration::from_secs(1);
/// A kind is reported again when its count has grown by this factor.
const REPEAT_FACTOR: u64 = 10;

const ADD_PORT: &str = "Restart its nodes one by one with a standalone-port, and point the application there";

/// What the target knows of the followed writes.
pub enum Report {
    /// Nothing, with the cause and the remedy.
    Unjudged(&'static str),
    /// It would refuse these.
    Judged(Vec<Finding>),
}

/// The writes of one kind.
pub struct Finding {
    kind: Vec<u8>,
    count: u64,
    /// With the count, an example and the remedy.
    pub text: String,
}

impl Report {
    /// Sums up all shards.
    pub fn read(target: &mut Importer) -> Result<Self, ImportError> {
        if target.dialect() != Dialect::Slotcast {
            return Ok(Self::Unjudged(
                "the target is too old or hides its version; upgrade all of its nodes, or give its user +info",
            ));
        }
        let Some(rules) = Rules::ask(target)? else {
            return Ok(Self::Unjudged("the target does not tell its settings; give its user +config|get"));
        };
        let mut all = Refusals::default();
        for status in target.statuses()? {
            all.merge(&status.refusals);
        }
        let findings = all.iter().filter_map(|(kind, refused)| {
            let text = describe(Kind::named(kind), refused, rules)?;
            Some(Finding { kind: kind.into(), count: refused.count, text })
        });
        Ok(Self::Judged(findings.collect()))
    }
}

/// Passes on new findings until `show` breaks, or the sender of `ended` is dropped.
pub fn watch(mut target: Importer, ended: &Receiver<()>, show: impl Fn(&str) -> ControlFlow<()>) {
    let mut next_counts = BTreeMap::new();
    let mut goes_on = true;
    while goes_on && ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
        // The follower tells of a target that does not answer.
        let Ok(Report::Judged(findings)) = Report::read(&mut target) else { continue };
        for Finding { kind, count, text } in findings {
            let next = next_counts.entry(kind).or_insert(0);
            if count >= *next {
                *next = count.saturating_mul(REPEAT_FACTOR);
                goes_on &= show(&text).is_continue();
            }
        }
    }
}

/// `None`: the target would take these writes now.
fn describe(kind: Option<Kind>, refused: &Refused, rules: Rules) -> Option<String> {
    let or_hash_tags = || format!("{}; or give such keys a common hash tag", way_to_any_keys(rules));
    let (what, remedy) = match kind {
        Some(Kind::Slots | Kind::Transaction | Kind::Database) if rules.takes_any_keys() => return None,
        Some(Kind::Unsplit) if rules.has_standalone_port => return None,
        Some(Kind::Arguments) if rules.takes_many_arguments => return None,
        Some(Kind::Length) if refused.need <= rules.max_bulk as u64 => return None,
        Some(Kind::Unsplit) => {
            ("commands such as MSET and DEL over several slots, with CROSSSLOT", ADD_PORT.into())
        }
        Some(Kind::Slots) => ("commands over several slots, with CROSSSLOT", or_hash_tags()),
        Some(Kind::Transaction) => {
            ("transactions and scripts over several slots, with CROSSSLOT", or_hash_tags())
        }
        Some(Kind::Database) => ("writes to databases other than 0", way_to_any_keys(rules).into()),
        Some(Kind::Length) => (
            "requests and strings that are too long",
            format!(
                "Run `CONFIG SET proto-max-bulk-len {}mb` on all its nodes, and put that into their configuration",
                refused.need.div_ceil(1 << 20)
            ),
        ),
        Some(Kind::Arguments) => (
            "requests with too many arguments",
            format!("Upgrade it, or have the application send at most {} in one", Limits::DEFAULT.max_args),
        ),
        Some(Kind::Command) => ("commands that it lacks", "Take them out of the application".into()),
        None => ("some writes", "Run the release of slotcast that has followed them to learn why".into()),
    };
    let count = HumanCount(refused.count);
    let example = printable(&refused.example);
    Some(format!(
        "after the cutover, the target will refuse {what}: {count} so far, such as {example}. {remedy}"
    ))
}

fn way_to_any_keys(rules: Rules) -> &'static str {
    match (rules.is_divided, rules.has_standalone_port) {
        (false, _) => ADD_PORT,
        (true, true) => {
            "Send it `CLUSTER ARRANGE SHARDS 1` after --finish (or after --abort, and begin again), and point the \
             application at a standalone-port"
        }
        (true, false) => {
            "Restart its nodes one by one with a standalone-port, send it `CLUSTER ARRANGE SHARDS 1` after --finish (or \
             after --abort, and begin again), and point the application at that port"
        }
    }
}
