//! `slotcast backup --check DIR`: reads a backup as a restore would, without a server.

use std::collections::BTreeMap;
use std::path::Path;

use crate::cli::output::say;
use crate::cli::{archive, queues, users};
use crate::import::checked::{Checked, libraries};

/// Does it, and prints what the backup holds.
pub fn run(folder: &Path) -> Result<(), String> {
    let backup = archive::open(folder)?;
    let users = backup.users.as_deref().map(users::read).transpose()?.unwrap_or_default().len();
    let files = backup.check()?;
    queues::warn_of(&files);
    let sum = |count: fn(&Checked) -> u64| files.iter().map(count).sum::<u64>();
    let (keys, libraries) = (sum(Checked::keys), libraries(&files).len());
    say(format_args!(
        "{} is whole: {keys} keys, {libraries} function libraries and {users} users",
        folder.display()
    ));
    let mut databases = BTreeMap::<u64, u64>::new();
    for (number, keys) in files.iter().flat_map(|file| &file.databases) {
        *databases.entry(*number).or_default() += keys;
    }
    databases.iter().for_each(|(number, keys)| say(format_args!("database {number}: {keys} keys")));
    if let expired @ 1.. = sum(|file| file.expired) {
        say(format_args!("{expired} further keys have expired"));
    }
    say(match backup.is_point_in_time() {
        Some(true) => "each shard is from one moment",
        Some(false) => "it is not from one moment: a write to several keys may be there in part",
        None => "it has no backup.json, so nothing tells whether a file is missing",
    });
    Ok(())
}
