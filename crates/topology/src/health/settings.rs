//! The settings and users in which nodes differ from each other, or from their own configuration.
//!
//! None of this makes a cluster degraded: every rolling change passes through it, and waits for `good` before the next node.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Shape;
use crate::memory_settings::{MemorySettings, exceeds};

/// Users that a report lists. All others share one digest.
pub const MAX_USERS: usize = 128;
/// Users that a sentence names.
pub const MAX_NAMED: usize = 8;

/// What a node reports of its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Values by directive.
    pub plain: BTreeMap<String, String>,
    /// Digests of the values that are never shown.
    pub hidden: BTreeMap<String, String>,
    /// `maxmemory` and its policy.
    pub memory: MemorySettings,
    /// A digest of all users; `None`: it has not caught up with their changes.
    pub all_users: Option<String>,
    /// Digests of the first [`MAX_USERS`], by name.
    pub users: BTreeMap<String, String>,
    /// The revision of the accounts at which it last read its configured users, and their digest.
    pub users_file: Option<(u64, String)>,
    /// Fingerprints of the cluster secret in use, and of the one that is still accepted.
    pub secrets: [u64; 2],
    /// What only it can tell, in sentences.
    pub remarks: Vec<String>,
    /// Since version 8: its `cluster-shards` and `cluster-copies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shape: Option<Shape>,
}

/// Each node's name and report.
type Nodes<'a> = [(String, &'a Settings)];

/// The directives that should be equal on these nodes, and are not.
pub fn differences(nodes: &Nodes<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let limits = nodes.iter().map(|(_, settings)| settings.memory.running.bytes);
    if limits.clone().max().zip(limits.min()).is_some_and(|(most, least)| exceeds(most, least)) {
        let limits = shown(nodes, "maxmemory", |settings| Some(size(settings.memory.running.bytes)));
        found.extend(limits.map(|limits| limits + " The smallest limit holds for that node's shards."));
    }
    for name in names(nodes, |settings| &settings.plain) {
        found.extend(shown(nodes, name, |settings| settings.plain.get(name).cloned()));
    }
    for name in names(nodes, |settings| &settings.hidden) {
        found.extend(unshown(nodes, name, |settings| settings.hidden.get(name)));
    }
    found
}

/// The same for `durability`, among the nodes of the primary region. A follower acknowledges by its own setting.
pub fn durabilities(nodes: &[(String, Option<&str>)]) -> Option<String> {
    let mut by_setting: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, setting) in nodes {
        if let Some(setting) = setting {
            by_setting.entry(setting).or_default().push(name);
        }
    }
    let all =
        Vec::from_iter(by_setting.iter().map(|(setting, names)| format!("{} ({setting})", names.join(", "))));
    (all.len() > 1)
        .then(|| format!("Nodes differ in durability: {}. Only the weakest holds.", all.join("; ")))
}

/// What there is to say of these nodes.
pub fn drift(nodes: &Nodes<'_>) -> Vec<String> {
    let mut found = differences(nodes);
    found.extend(unshown(nodes, "cluster-secret", |settings| Some(settings.secrets[0])));
    found.extend(users(nodes));
    let mut remarks: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, settings) in nodes {
        settings.remarks.iter().for_each(|remark| remarks.entry(remark).or_default().push(node));
    }
    found.extend(remarks.iter().map(|(remark, nodes)| format!("Settings of {}: {remark}", nodes.join(", "))));
    found
}

/// A limit as a file would have it.
pub fn size(bytes: u64) -> String {
    match bytes {
        u64::MAX => "0".to_owned(),
        _ if bytes.is_multiple_of(1 << 20) => format!("{}mb", bytes >> 20),
        _ => bytes.to_string(),
    }
}

fn users(nodes: &Nodes<'_>) -> Option<String> {
    let differs = |name: &&String| {
        // A list that was cut short says nothing of the names behind its end.
        let covers = |users: &BTreeMap<String, String>| {
            users.len() < MAX_USERS || users.keys().next_back() >= Some(*name)
        };
        groups(nodes, |node| (node.all_users.is_some() && covers(&node.users)).then(|| node.users.get(*name)))
            .len()
            > 1
    };
    let differing = names(nodes, |settings| &settings.users).into_iter().filter(differs).take(MAX_NAMED);
    let named = Vec::from_iter(
        differing.map(|name| if name == "default" { "default or its requirepass" } else { name }),
    );
    let what = if named.is_empty() { "users".to_owned() } else { format!("users ({})", named.join(", ")) };
    unshown(nodes, &what, |settings| settings.all_users.as_ref())
}

fn names<'a>(nodes: &Nodes<'a>, of: fn(&Settings) -> &BTreeMap<String, String>) -> BTreeSet<&'a String> {
    nodes.iter().flat_map(|(_, settings)| of(settings).keys()).collect()
}

/// Each value with the nodes that have it, in the order of the nodes: that of the values could tell something of a secret.
fn groups<'a, T: PartialEq>(
    nodes: &Nodes<'a>,
    value: impl Fn(&'a Settings) -> Option<T>,
) -> Vec<(T, String)> {
    let mut groups: Vec<(T, String)> = Vec::new();
    for (node, value) in nodes.iter().filter_map(|(node, settings)| Some((node, value(settings)?))) {
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, nodes)) => nodes.extend([", ", node]),
            None => groups.push((value, node.clone())),
        }
    }
    groups
}

fn shown(nodes: &Nodes<'_>, name: &str, value: impl Fn(&Settings) -> Option<String>) -> Option<String> {
    let part = |(value, nodes): (String, String)| {
        format!("{nodes} ({})", if value.is_empty() { "empty" } else { &value })
    };
    let parts = Vec::from_iter(groups(nodes, value).into_iter().map(part));
    (parts.len() > 1).then(|| format!("Nodes differ in {name}: {}.", parts.join("; ")))
}

fn unshown<'a, T: PartialEq>(
    nodes: &Nodes<'a>,
    name: &str,
    value: impl Fn(&'a Settings) -> Option<T>,
) -> Option<String> {
    let parts = Vec::from_iter(groups(nodes, value).into_iter().map(|(_, nodes)| nodes));
    (parts.len() > 1).then(|| format!("Nodes differ in {name}: {}.", parts.join(" against ")))
}
