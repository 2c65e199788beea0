//! The parts of the console's state that name keys: hot keys, large keys and the slow log. Each goes through the [`Viewer`].

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use slotcast_session::sampling::large::{LargeKey, sort_largest_first};
use slotcast_session::sampling::name::KeyName;
use slotcast_session::sampling::traffic::{HotKey, sort_busiest_first};

use crate::server::console::report::{MAX_SLOW, Report};
use crate::server::console::viewer::{Viewer, text};

/// Rows in a table of keys.
const ROWS: usize = 10;

/// A key may get requests at several nodes: at their standalone ports, and as a read of a replica.
pub fn hot<'r>(reports: impl Iterator<Item = &'r Report>, viewer: &Viewer<'_>) -> Value {
    let mut sums = BTreeMap::<&KeyName, (f64, f64)>::new();
    for key in reports.flat_map(|report| &report.hot) {
        let (reads, writes) = sums.entry(&key.name).or_default();
        (*reads, *writes) = (*reads + key.reads, *writes + key.writes);
    }
    let hot = |(name, (reads, writes)): (&KeyName, _)| HotKey { name: name.clone(), reads, writes };
    let mut keys: Vec<HotKey> = sums.into_iter().map(hot).collect();
    sort_busiest_first(&mut keys);
    table(keys.iter().map(|key| (&key.name, json!({ "reads": key.reads, "writes": key.writes }))), viewer)
}

/// With how far the nodes have come until each has looked at all its keys once.
pub fn large<'r>(reports: impl Iterator<Item = &'r Report> + Clone, viewer: &Viewer<'_>) -> Value {
    let surveys = reports.map(|report| &report.large);
    let mut keys: Vec<LargeKey> = surveys.clone().flat_map(|survey| survey.keys.clone()).collect();
    sort_largest_first(&mut keys);
    keys.dedup_by(|a, b| a.name == b.name);
    let row = |key: &LargeKey| json!({ "type": key.kind, "bytes": key.bytes, "length": key.length });
    let mut table = table(keys.iter().map(|key| (&key.name, row(key))), viewer);
    let percents = surveys.map(|survey| if survey.passes > 0 { 100 } else { survey.percent });
    table["percent"] = percents.min().unwrap_or(0).into();
    table
}

/// The first rows whose keys the viewer may read, and whether others would stand among them.
fn table<'k>(rows: impl Iterator<Item = (&'k KeyName, Value)>, viewer: &Viewer<'_>) -> Value {
    let (mut shown, mut is_withheld) = (Vec::new(), false);
    for (name, mut row) in rows {
        if shown.len() == ROWS {
            break;
        }
        if !viewer.sight.sees_sampled(name) {
            is_withheld = true;
            continue;
        }
        row["key"] = text(&name.shown()).into();
        row["slot"] = name.slot.into();
        row["db"] = name.database.into();
        shown.push(row);
    }
    json!({ "rows": shown, "withheld": is_withheld })
}

/// The newest entries of all nodes, each of which comes with its address.
pub fn slow_log<'r>(reports: impl Iterator<Item = (String, &'r Report)>, viewer: &Viewer<'_>) -> Value {
    let of_node =
        |(node, report): (String, &'r Report)| report.slow.iter().map(move |slow| (node.clone(), slow));
    let mut entries: Vec<_> = reports.flat_map(of_node).collect();
    entries.sort_by_key(|(_, slow)| Reverse(slow.at));
    let rows = entries.into_iter().take(MAX_SLOW).map(|(node, slow)| {
        let (words, is_withheld) = viewer.request(&slow.args);
        json!({
            "at": slow.at, "micros": slow.micros, "node": node, "words": words, "withheld": is_withheld,
            "client": slow.address, "name": text(slow.name.as_bytes()),
        })
    });
    rows.collect()
}
