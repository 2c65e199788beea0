//! The commands that the source has run and the target lacks. Its statistics are all that shows the application's reads.

use std::collections::BTreeSet;

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::PATIENCE;
use crate::client::reply::{bytes, elements, lines, part};
use crate::follow::source::Source;
use crate::follow::target::Importer;

/// The tool sends it itself, so it must not count even where the source does not mark it as an administrator's.
const OWN_COMMAND: &str = "psync";

/// What a master's INFO shows it to have run since its statistics were reset.
pub fn used(report: &OwnedFrame) -> impl Iterator<Item = String> + use<> {
    let counts = lines(report, "cmdstat_").into_iter();
    let succeeded = counts.filter(|(_, line)| part::<u64>(line, "calls") > part(line, "failed_calls"));
    succeeded.map(|(name, _)| name.to_lowercase())
}

/// Whether the source has run a script or a function that may write. One that does not tell may have.
pub fn runs_scripts(source: &Source) -> bool {
    source.masters().iter().any(|master| {
        let Ok((_, mut node)) = source.connect(master, PATIENCE) else { return true };
        let Ok(report) = node.attempt(&["INFO", "commandstats"]) else { return true };
        used(&report).any(|name| ["eval", "evalsha", "fcall"].contains(&name.as_str()))
    })
}

/// By an entry of COMMAND INFO.
fn is_for_administrators(entry: &OwnedFrame) -> bool {
    elements(entry).get(2).is_some_and(|flags| elements(flags).iter().any(|flag| bytes(flag) == b"admin"))
}

/// A cause and a remedy, if the target lacks any. Administrators' commands are left out, since replicas and Sentinels send them too.
pub fn lacking(source: &Source, target: &mut Importer) -> Option<String> {
    let mut names = BTreeSet::new();
    for master in source.masters() {
        let Ok((_, mut node)) = source.connect(master, PATIENCE) else { continue };
        let Ok(report) = node.attempt(&["INFO", "commandstats"]) else { continue };
        let used = Vec::from_iter(used(&report).filter(|name| name != OWN_COMMAND));
        if used.is_empty() {
            continue;
        }
        let words = Vec::from_iter(["COMMAND", "INFO"].into_iter().chain(used.iter().map(String::as_str)));
        let Ok(ours) = target.command(&words) else { continue };
        let theirs = node.attempt(&words).unwrap_or(OwnedFrame::Null);
        for (at, (name, ours)) in used.iter().zip(elements(&ours)).enumerate() {
            if elements(ours).is_empty() && !elements(&theirs).get(at).is_some_and(is_for_administrators) {
                names.insert(name.to_uppercase().replace('|', " "));
            }
        }
    }
    let names = Vec::from_iter(names).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "the source has run {names}, which the target lacks; a write among them stops the import. Take them out of \
             the application, then run `CONFIG RESETSTAT` on the source's masters"
        )
    })
}
