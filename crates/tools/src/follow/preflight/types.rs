//! Finds the source's keys of types that slotcast lacks. It scans only where INFO cannot rule them out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use slotcast_wire::args::OwnedArgs;

use crate::client::connection::Connection;
use crate::client::reply::{bytes, elements, field, lines, part, printable};
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::{Server, sum};

/// What TYPE calls the types that can be imported.
pub const TYPES: &[&str] = &["string", "list", "set", "zset", "hash", "stream", "ReJSON-RL", "MBbloom--"];
/// The histograms of Redis 8's `INFO keysizes` that count keys of those types.
const HISTOGRAMS: &[&str] = &["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];
/// Modules that have no other types. `bf` has: Cuckoo filters and sketches in Redis, and another Bloom filter in Valkey.
const COVERED_MODULES: &[&str] = &["lua", "ReJSON", "json"];
/// Keys that one SCAN asks for; the source's clients wait meanwhile.
const PAGE: &str = "1000";
/// Types that are reported.
const MAX_TYPES: usize = 32;
const MAX_SHOWN_BYTES: usize = 100;

/// The keys of one type.
struct Keys {
    count: u64,
    example: String,
    databases: BTreeSet<u64>,
}

type Foreign = BTreeMap<String, Keys>;

/// Gives up at the deadline, with a warning.
pub fn check(master: &mut Server, deadline: Option<Instant>, findings: &mut Findings) {
    if !can_have_other_types(master) {
        return;
    }
    let (address, mut found, mut databases) = (master.address.clone(), Foreign::new(), master.databases());
    databases.retain(|database, keys| counted_keys(master, *database) != *keys);
    let scanned =
        databases.into_keys().try_for_each(|database| scan(&mut master.node, database, deadline, &mut found));
    if let Err(why) = scanned {
        let cause = format!("not all keys of {address} were checked for types that slotcast lacks ({why})");
        findings.warn(
            &cause,
            "such a key would stop the copy. --check reads them all, and needs +scan +type +select, and %R~* unless the user has all keys",
        );
    }
    for (name, Keys { count, example, databases }) in found {
        let databases = Vec::from_iter(databases.iter().map(u64::to_string)).join(", ");
        let cause = format!(
            "{address} has keys of the type {name}, which slotcast lacks ({count} found, such as {example})"
        );
        findings.refuse(
            &cause,
            &format!("move them to another server, or delete them if no program needs them. To list them, continue \
                 `SCAN 0 TYPE {name}` in database {databases} until its cursor is 0"),
        );
    }
}

fn can_have_other_types(master: &Server) -> bool {
    let mut modules =
        lines(&master.report, "module").into_iter().filter_map(|(_, line)| part::<String>(&line, "name"));
    modules.any(|name| !COVERED_MODULES.contains(&&*name))
        || match master.release() {
            // Arrays and path hashes need no module.
            Some(("Redis", version)) => version >= (8, 8),
            Some(("Valkey", version)) => version >= (9, 2),
            _ => false,
        }
}

fn counted_keys(master: &Server, database: u64) -> u64 {
    let histograms =
        HISTOGRAMS.iter().filter_map(|name| field(&master.report, &format!("db{database}_distrib_{name}")));
    sum(histograms.map(|bins| sum(bins.split(',').filter_map(|bin| bin.split_once('=')?.1.parse().ok()))))
}

fn scan(
    node: &mut Connection,
    database: u64,
    deadline: Option<Instant>,
    found: &mut Foreign,
) -> Result<(), String> {
    node.select(database)?;
    let mut cursor = "0".to_owned();
    while deadline.is_none_or(|deadline| Instant::now() < deadline) {
        let page = node.attempt(&["SCAN", &cursor, "COUNT", PAGE])?;
        let [next, keys] = elements(&page) else { return Err("an unknown reply to SCAN".into()) };
        let mut requests = Vec::new();
        for key in elements(keys) {
            requests.extend_from_slice(OwnedArgs::from_iter([b"TYPE", bytes(key)]).encoded());
        }
        node.send(&requests)?;
        for key in elements(keys).iter().map(bytes) {
            let name = match node.result() {
                Err(why) if why.kind.is_passing() => continue,
                reply => printable(bytes(&reply?)),
            };
            if name != "none" && !TYPES.contains(&&*name) && found.len() < MAX_TYPES {
                let example =
                    format!("`{}` in database {database}", printable(&key[..key.len().min(MAX_SHOWN_BYTES)]));
                let of_type =
                    found.entry(name).or_insert(Keys { count: 0, example, databases: BTreeSet::new() });
                of_type.count += 1;
                of_type.databases.insert(database);
            }
        }
        cursor = printable(bytes(next));
        if cursor == "0" {
            return Ok(());
        }
    }
    Err("there are too many".into())
}
