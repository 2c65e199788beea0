//! How a log says that an absent key's `IFVERSION` holds, although its neighbours may have raised the slot's version.
//!
//! Only a leader or a single node knows that the key itself was left alone. It logs the request with `7-vacant-12` in place of
//! `7-absent-12`, and such a version asks only that the key is absent. Both have one length, so nothing in an entry moves.

use slotcast_wire::args::Args;

use crate::argument::is_word;

const ABSENT: &[u8; 8] = b"-absent-";
const VACANT: &[u8; 8] = b"-vacant-";

/// Where the version stands in a SET or DELEX with IFVERSION.
pub fn version_position(args: Args<'_>) -> Option<usize> {
    let options = match args.name() {
        name if is_word(name, "set") => 3,
        name if is_word(name, "delex") => 2,
        _ => return None,
    };
    (options + 1..args.len()).find(|at| is_word(args.at(at - 1), "ifversion"))
}

fn lineage_len(version: &[u8]) -> usize {
    version.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Whether a version is that of an absent key.
pub fn is_absent(version: &[u8]) -> bool {
    version[lineage_len(version)..].starts_with(ABSENT)
}

/// Whether a version was [confirmed](confirm).
pub(crate) fn is_confirmed(version: &[u8]) -> bool {
    version[lineage_len(version)..].starts_with(VACANT)
}

/// Makes an absent key's version one that holds for as long as the key is absent.
pub fn confirm(version: &mut [u8]) {
    if is_absent(version) {
        let at = lineage_len(version);
        version[at..at + VACANT.len()].copy_from_slice(VACANT);
    }
}
