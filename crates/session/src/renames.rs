//! `rename-command`, where it meets the command table.
//!
//! A request gets its command's own name back as it comes in, from a socket or from a script. Everything behind that (the logs,
//! other nodes, users' rules, statistics) knows only own names. So replicas cannot differ by their configurations, and stored data
//! does not depend on one.

use slotcast_config::renames::{Meaning, Renames};
use slotcast_wire::args::{Args, OwnedArgs};

use crate::table::find;
use crate::users::absent;

/// Whether the names fit the commands that there are. `Err`: why the node cannot start.
pub fn check(renames: &Renames) -> Result<(), String> {
    let exists = |name: &&String| find(name.as_bytes()).is_some();
    // A slip of the pen would leave a command open that was to be closed.
    let is_known = |name: &&String| exists(name) || !name.contains(['|', '@']) && absent::knows(name);
    if let Some(name) = renames.taken.iter().find(|name| !is_known(name)) {
        return Err(format!("rename-command {name}: No such command in rename-command"));
    }
    match renames.given.iter().find(exists) {
        Some(name) => Err(format!("rename-command to {name}: Target command name already exists")),
        None => Ok(()),
    }
}

/// The request under its command's own name; `None`: it has that already.
///
/// A name that means nothing any more gets a zero byte behind it. No command is called so, and the error does not show the byte.
pub fn unrenamed(renames: &Renames, args: Args<'_>) -> Option<OwnedArgs> {
    let name = match renames.meaning(args.name())? {
        Meaning::Command(name) => name.as_bytes().to_vec(),
        Meaning::Nothing => [args.name(), b"\0"].concat(),
    };
    Some(std::iter::once(&name[..]).chain(args.from(1)).collect())
}
