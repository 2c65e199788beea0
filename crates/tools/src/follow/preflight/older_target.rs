//! A target of format version 6 gives some JSON writes another effect than Redis does, so it cannot replay them.

use slotcast_base::version;

use crate::client::reply::{lines, part};
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;

/// Ordinary uses of these differ, and silently. Other commands differ only for unusual paths and numbers.
const DIFFERING: [&str; 2] = ["json.merge", "json.mset"];
const REMEDY: &str = "upgrade all nodes of the target first, or add --by-scan";

/// For a new import by PSYNC.
pub fn check(masters: &[Server], leader: &mut Server, findings: &mut Findings) {
    if !masters.iter().any(has_json) {
        return;
    }
    let Some(version) = leader.format_version().filter(|version| *version < version::REDIS_JSON) else {
        return;
    };
    let cause =
        format!("a target of version {version} gives some JSON writes another effect than the source");
    let has_run = |name: &&str| {
        masters.iter().any(|master| {
            lines(&master.report, "cmdstat_").iter().any(|(run, _)| run.eq_ignore_ascii_case(name))
        })
    };
    match DIFFERING.into_iter().find(has_run) {
        Some(name) => findings.refuse(&format!("{cause}, which has run {}", name.to_uppercase()), REMEDY),
        None => findings.warn(&cause, &format!("if your programs edit documents, {REMEDY}")),
    }
}

fn has_json(master: &Server) -> bool {
    let modules = lines(&master.report, "module");
    modules.iter().any(|(_, line)| matches!(part::<String>(line, "name").as_deref(), Some("ReJSON" | "json")))
}
