//! `slotcast restore DIR URL`: functions, then keys, then users. It removes nothing, so it can be run again after a failure.

use std::path::Path;

use crate::cli::output::say;
use crate::cli::users::Wanted;
use crate::cli::{archive, queues, users};
use crate::client::nodes::Nodes;
use crate::client::target::Target;
use crate::import;
use crate::import::tally::Tally;

/// Does it, and prints what was restored and what was kept.
pub fn run(
    folder: &Path,
    target: Target,
    replace: bool,
    wanted: Wanted,
    is_strict: bool,
) -> Result<(), String> {
    let backup = archive::open(folder)?;
    let users = backup.users.as_deref().filter(|_| wanted != Wanted::None).map(users::read).transpose()?;
    let files = backup.check()?;
    queues::warn_of(&files);
    let mut nodes = Nodes::ask(target)?;
    let sent = import::send(&files, &mut nodes, replace, is_strict)?;
    report("keys", sent.keys);
    report("function libraries", sent.libraries);
    // Last, as they may take this client's rights away.
    if let Some(users) = users {
        let _ = nodes.refresh(); // the node that was named may have died meanwhile
        let (restored, kept) = users::restore(&nodes, &users, wanted)?;
        say(format_args!("{restored} users restored"));
        kept.iter().for_each(say);
    }
    sent.completeness(is_strict)
}

fn report(what: &str, Tally { restored, kept, expired, gone }: Tally) {
    let others = [
        (kept, "that exist were kept (--replace overwrites them)"),
        (expired, "have expired"),
        (gone, "were evicted or removed meanwhile"),
    ];
    let others =
        others.iter().filter(|(count, _)| *count > 0).map(|(count, fate)| format!("; {count} {fate}"));
    say(format_args!("{restored} {what} restored{}", String::from_iter(others)));
}
