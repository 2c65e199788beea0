//! The rows against facts about Redis: arity, flags, keys, categories and tips of every command are what Redis says.
//! `tests/facts/commands.tsv` holds them; `tests/facts/derive` asks a redis-server 7.0.15 for further ones.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_command::spec::{Find, KeySpec};
use slotcast_session::entry::Entry;
use slotcast_session::introspection::categories::{categories, legacy_range};
use slotcast_session::introspection::modules;
use slotcast_session::table;

/// Where a row differs on purpose: the command, the column, our value.
const ON_PURPOSE: &[(&str, &str, &str)] = &[
    // Redis describes these with two specifications, of which one says that it is incomplete.
    ("migrate", "keys", "RW access delete: 3 range 0 1"),
    // Since 7.2 they take WITHSCORE.
    ("zrank", "arity", "-3"),
    ("zrevrank", "arity", "-3"),
    // Since 7.2 a script may call it.
    ("wait", "flags", "-"),
];

/// What Redis doesn't have.
const OWN: &[&str] = &[
    "client|reads",
    "waitaof",
    "client|stamp",
    "cluster|abandon",
    "cluster|arrange",
    "cluster|promote",
    "cluster|recover",
    "cluster|health",
    "cluster|skipentry",
    "import",
    "import|abort",
    "import|apply",
    "import|begin",
    "import|end",
    "import|help",
    "import|shards",
    "import|status",
    "invalidations",
    "invalidations|ack",
    "invalidations|caches",
    "invalidations|confirm",
    "invalidations|help",
    "invalidations|identify",
    "invalidations|prefixes",
    "invalidations|status",
    "invalidations|subscribe",
    "invalidations|unsubscribe",
    "keystats",
    "keystats|help",
    "keystats|hot",
    "keystats|large",
    "version",
];

const COLUMNS: [&str; 8] = ["arity", "flags", "first", "last", "step", "categories", "tips", "keys"];

fn every_entry() -> Vec<&'static Entry> {
    table::entries().iter().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands)).collect()
}

fn listed<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let mut words: Vec<&str> = words.into_iter().collect();
    words.sort_unstable();
    if words.is_empty() { "-".to_owned() } else { words.join(",") }
}

fn key_spec(spec: &KeySpec) -> String {
    let (kind, rest) = spec.flags.split_once(' ').unwrap_or((spec.flags, ""));
    let flags = [kind, &rest.to_lowercase()].join(" ");
    let find = match spec.find {
        Find::SortStore | Find::ByContent => return format!("{flags}: unknown"),
        Find::Range { last, step } => format!("range {last} {step}"),
        Find::Streams => "range -1 1 behind STREAMS".to_owned(),
        Find::OrBehind(_) => "range 0 1".to_owned(),
        Find::Behind(option) => format!("range 0 1 behind {option}"),
        Find::Number { first, step } => format!("keynum 0 {first} {step}"),
    };
    format!("{}: {} {find}", flags.trim_end(), spec.begin)
}

fn values(entry: &Entry) -> [String; 8] {
    let command = entry.command;
    let (first, last, step) = legacy_range(command.keys);
    let keys: Vec<String> = command.keys.iter().map(key_spec).collect();
    [
        command.arity.to_string(),
        listed(command.flags.names()),
        first.to_string(),
        last.to_string(),
        step.to_string(),
        listed(categories(command)),
        listed(command.tips.iter().copied()),
        if keys.is_empty() { "-".to_owned() } else { keys.join("; ") },
    ]
}

#[test]
fn rows_say_what_redis_says() {
    let facts: BTreeMap<&str, Vec<&str>> = include_str!("../../../../tests/facts/commands.tsv")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('\t'))
        .map(|(name, values)| (name, values.split('\t').collect()))
        .collect();
    let mut findings = Vec::new();
    let mut unknown = Vec::new();
    // The servers that the facts come from have no modules.
    let has_facts =
        |entry: &&Entry| !OWN.contains(&entry.name) && modules::name_of(entry.command.group).is_none();
    for entry in every_entry().into_iter().filter(has_facts) {
        let Some(facts) = facts.get(entry.name) else {
            unknown.push(format!("'{}'", entry.name));
            continue;
        };
        for ((column, ours), redis) in COLUMNS.iter().zip(values(entry)).zip(facts) {
            let on_purpose = ON_PURPOSE.contains(&(entry.name, *column, ours.as_str()));
            if ours != *redis && !on_purpose {
                findings.push(format!("{} {column}: {ours} here, {redis} in Redis", entry.name));
            }
        }
    }
    if !unknown.is_empty() {
        findings.push(format!("no facts: run tests/facts/derive PORT {}", unknown.join(" ")));
    }
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

#[test]
fn names_are_unique_and_rows_documented() {
    let mut names = BTreeSet::new();
    for entry in every_entry() {
        assert!(names.insert(entry.name), "{} is there twice", entry.name);
        assert!(!entry.command.summary.is_empty(), "{}: no summary", entry.name);
        assert!(entry.command.summary.ends_with('.'), "{}: the summary is no sentence", entry.name);
        assert!(!entry.command.group.is_empty() && !entry.command.since.is_empty(), "{}", entry.name);
    }
}
