//! Warns of a source whose JSON or Bloom commands have another effect than here. Its stream has the commands, not their results.

use crate::client::reply::{bytes, elements, lines, part, printable};
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;

/// Redis's settings for a filter that no command has reserved, with the values that slotcast always uses.
const FILTER_DEFAULTS: [(&str, f64); 3] =
    [("bf-error-rate", 0.01), ("bf-initial-size", 100.0), ("bf-expansion-factor", 2.0)];
/// The version of Redis 8.0's modules.
const REDIS_8: u32 = 80000;

/// For an import by PSYNC.
pub fn check(master: &mut Server, findings: &mut Findings) {
    for (_, line) in lines(&master.report, "module") {
        match part::<String>(&line, "name").as_deref() {
            Some("bf") => check_filter_defaults(master, findings),
            Some("ReJSON" | "json") if part(&line, "ver") < Some(REDIS_8) => findings.warn(
                &format!("the JSON module of {} may keep a document that JSON.DEL has emptied, which slotcast removes", master.address),
                "if your programs empty documents, add --by-scan",
            ),
            _ => {}
        }
    }
}

fn check_filter_defaults(master: &mut Server, findings: &mut Findings) {
    for (name, ours) in FILTER_DEFAULTS {
        let Ok(reply) = master.node.attempt(&["CONFIG", "GET", name]) else { return };
        let value = elements(&reply).get(1).and_then(|value| printable(bytes(value)).parse::<f64>().ok());
        if let Some(theirs) = value.filter(|theirs| *theirs != ours) {
            findings.warn(
                &format!("{} has {name} {theirs}, but filters that are created from now on get {ours} at the target", master.address),
                "have your programs give BF.RESERVE all the numbers",
            );
        }
    }
}
