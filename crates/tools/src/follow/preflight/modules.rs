//! Tells beforehand of a source whose JSON or Bloom commands have another effect than here.

use slotcast_command::dialect::origin::Origin;

use crate::client::reply::{lines, part};
use crate::follow::dialect::SourceDialect;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;

/// For an import by PSYNC.
pub fn check(master: &mut Server, findings: &mut Findings) {
    let Ok(dialect) = SourceDialect::ask(&mut master.node) else { return };
    let address = &master.address;
    let mut modules =
        lines(&master.report, "module").into_iter().filter_map(|(_, line)| part::<String>(&line, "name"));
    if dialect.origin != Origin::Redis8 && modules.any(|name| name == "ReJSON" || name == "json") {
        findings.warn(
            &format!(
                "a few edits have another effect in the JSON module of {address} than in slotcast, and one that cannot be \
                 repeated exactly stops the import"
            ),
            "--by-scan copies documents instead",
        );
    }
    for (directive, value) in dialect.filters.changed() {
        findings.warn(
            &format!("{address} has {directive} {value}, but filters that are created after the cutover get the default"),
            "have your programs give BF.RESERVE all the numbers",
        );
    }
    if dialect.hides_filters {
        findings.warn(
            &format!(
                "{address} does not tell its settings for new Bloom filters, so the defaults are assumed"
            ),
            "if it has others, add --by-scan",
        );
    }
}
