//! `slotcast restore DIR URL`: functions, then keys, then users. It removes nothing, so it can be run again after a failure.

use std::path::Path;

use crate::client::target::Target;
use crate::import::Import;
use crate::import::round::Tally;
use crate::tools::output::say;
use crate::tools::users::Wanted;
use crate::tools::{archive, users};

/// Does it, and prints what was restored and what was kept.
pub fn run(folder: &Path, target: Target, replace: bool, wanted: Wanted) -> Result<(), String> {
    let (sources, file) = archive::open(folder)?;
    let users = file.filter(|_| wanted != Wanted::None).map(|file| users::read(&file)).transpose()?;
    let import = Import { sources, target, replace };
    let (keys, libraries) = import.run()?;
    report("keys", keys);
    report("function libraries", libraries);
    // Last, as they may take this client's rights away.
    if let Some(users) = users {
        let (restored, kept) = users::restore(&import.target, &users, wanted)?;
        say(format_args!("{restored} users restored"));
        kept.iter().for_each(say);
    }
    Ok(())
}

fn report(what: &str, Tally { restored, kept }: Tally) {
    match kept {
        0 => say(format_args!("{restored} {what} restored")),
        _ => say(format_args!(
            "{restored} {what} restored; {kept} that exist were kept (--replace overwrites them)"
        )),
    }
}
