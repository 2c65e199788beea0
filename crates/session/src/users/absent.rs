//! The commands and categories of Redis and Valkey that slotcast lacks. Rules and `rename-command` may name them, to no effect, so
//! that a Redis's users move in as they are while a misspelt name is still refused.

/// Whole names in lower case.
#[rustfmt::skip] // by subject
const NAMES: &[&str] = &[
    "psync", "failover", "trimslots", "clusterscan", "client|import-source",
    "cluster|bumpepoch", "cluster|delslots", "cluster|delslotsrange", "cluster|flushslot", "cluster|flushslots", "cluster|migration",
    "cluster|saveconfig", "cluster|syncslots",
    "hotkeys", "hotkeys|get", "hotkeys|help", "hotkeys|reset", "hotkeys|start", "hotkeys|stop",
    "memory|malloc-stats", "module|load", "module|loadex", "module|unload", "script|debug", "pfdebug", "pfselftest",
    "stralgo", "post", "host:",
    "arcount", "ardel", "ardelrange", "arget", "argetrange", "argrep", "arinfo", "arinsert", "arlastitems", "arlen", "armget", "armset",
    "arnext", "arop", "arring", "arscan", "arseek", "arset",
    "vadd", "vcard", "vdim", "vemb", "vgetattr", "vinfo", "vismember", "vlinks", "vrandmember", "vrange", "vrem", "vsetattr", "vsim",
    "@array", "@cms", "@cuckoo", "@search", "@tdigest", "@timeseries", "@topk",
];

/// How the commands of the modules begin that come with Redis 8. Those of `bf.` and `json.` that slotcast has take effect; any
/// other such name is still accepted, since existing configurations may hold it.
const MODULES: &[&str] = &["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];

/// Whether this whole name in lower case is one of them.
pub fn knows(name: &str) -> bool {
    let is_word = |rest: &str| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic());
    NAMES.contains(&name) || MODULES.iter().any(|family| name.strip_prefix(family).is_some_and(is_word))
}
