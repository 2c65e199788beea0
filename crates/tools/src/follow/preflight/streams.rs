//! Tells beforehand of a source whose `stream-idmp-*` settings are unknown, or have to be repeated at the target.

use slotcast_keyspace::types::producers::Retention;

use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;
use crate::import::stream_defaults::DIRECTIVES;

/// The first Redis with those settings.
const SINCE: (u32, u32) = (8, 6);

/// For an import by PSYNC.
pub fn check(master: &mut Server, findings: &mut Findings) {
    if !master.release().is_some_and(|(product, release)| product == "Redis" && release >= SINCE) {
        return;
    }
    let Retention { duration, size } = Retention::default();
    for (name, default) in DIRECTIVES.into_iter().zip([duration, size]) {
        let Some(value) = master.setting(name) else {
            findings.warn(
                &format!(
                    "{} does not tell its settings for new streams, so the defaults are assumed",
                    master.address
                ),
                "if it has other stream-idmp-* settings, add --by-scan",
            );
            return;
        };
        if value != default {
            findings.warn(
                &format!("{} has {name} {value}, but streams that are created after the cutover get the target's value", master.address),
                "make sure that the target's nodes have the same setting",
            );
        }
    }
}
