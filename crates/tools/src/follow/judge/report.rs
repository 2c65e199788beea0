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
use crate::follow::judge::rules::{ACROSS_SHARDS, Kind, Rules};
use crate::follow::preflight::commands::runs_scripts;
use crate::follow::source::Source;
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
    /// Sums up all shards. `source` is `None` if that is lost.
    pub fn read(source: Option<&Source>, target: &mut Importer) -> Result<Self, ImportError> {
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
            let text = describe(Kind::named(kind), refused, rules, || source.is_none_or(runs_scripts))?;
            Some(Finding { kind: kind.into(), count: refused.count, text })
        });
        Ok(Self::Judged(findings.collect()))
    }
}

/// Passes on new findings until `show` breaks, or the sender of `ended` is dropped.
pub fn watch(
    source: &Source,
    mut target: Importer,
    ended: &Receiver<()>,
    show: impl Fn(&str) -> ControlFlow<()>,
) {
    let mut next_counts = BTreeMap::new();
    let mut goes_on = true;
    while goes_on && ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
        // The follower tells of a target that does not answer.
        let Ok(Report::Judged(findings)) = Report::read(Some(source), &mut target) else { continue };
        for Finding { kind, count, text } in findings {
            let next = next_counts.entry(kind).or_insert(0);
            if count >= *next {
                *next = count.saturating_mul(REPEAT_FACTOR);
                goes_on &= show(&text).is_continue();
            }
        }
    }
}

/// `None`: the target would take these writes now. `has_scripts` tells whether the source runs any.
fn describe(
    kind: Option<Kind>,
    refused: &Refused,
    rules: Rules,
    has_scripts: impl Fn() -> bool,
) -> Option<String> {
    let need = usize::try_from(refused.need).unwrap_or(usize::MAX);
    if kind.is_some_and(|kind| !rules.refuses((kind, need))) {
        return None;
    }
    let or_hash_tags = |way: String| format!("{way}; or give such keys a common hash tag");
    let (what, remedy) = match kind {
        Some(Kind::Unsplit) if need < ACROSS_SHARDS => {
            ("commands such as MSET and DEL over several slots, with CROSSSLOT", ADD_PORT.into())
        }
        Some(Kind::Unsplit) => {
            ("commands over several slots, with CROSSSLOT", or_hash_tags(way_to_most_keys(rules).into()))
        }
        Some(Kind::Slots) => (
            "list moves, SORT patterns and transactions with a flush that span slots of database 0, with CROSSSLOT",
            or_hash_tags(way_to_whole_database(rules)),
        ),
        // The stream does not tell a script's writes from a transaction's.
        Some(Kind::Transaction) if has_scripts() => (
            "scripts over several slots of database 0, with CROSSSLOT. The source runs scripts, and these writes are theirs or \
             a transaction's",
            or_hash_tags(way_to_whole_database(rules)),
        ),
        Some(Kind::Transaction) if rules.takes_most_keys() => return None,
        Some(Kind::Transaction) => {
            ("transactions over several slots, with CROSSSLOT", or_hash_tags(way_to_most_keys(rules).into()))
        }
        Some(Kind::Database) => ("writes to databases other than 0", way_to_most_keys(rules).into()),
        Some(Kind::Mixed) => (
            "commands and transactions that use database 0 together with another",
            way_to_whole_database(rules),
        ),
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

/// How the target comes to [`Rules::takes_most_keys`].
fn way_to_most_keys(rules: Rules) -> &'static str {
    match (rules.spans_shards || !rules.is_divided, rules.has_standalone_port) {
        (true, _) => ADD_PORT,
        (false, true) => "Upgrade all of its nodes, and point the application at a standalone-port",
        (false, false) => {
            "Upgrade all of its nodes, give each a standalone-port, and point the application there"
        }
    }
}

/// How the application comes to have all of its keys in one shard.
fn way_to_whole_database(rules: Rules) -> String {
    if !rules.is_divided {
        return ADD_PORT.into();
    }
    let first =
        if rules.takes_most_keys() { String::new() } else { format!("{}. ", way_to_most_keys(rules)) };
    format!(
        "{first}Give that part of the application a numbered database in place of database 0, such as /1 at the end of its URL, \
         best at the source already, since keys keep their database. Or send the target `CLUSTER ARRANGE SHARDS 1` after --finish"
    )
}
