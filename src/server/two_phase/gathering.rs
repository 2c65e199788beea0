//! Which keys are *gathered*: copied to the coordinator, whose [scratch keyspace](slotcast_shard::two_phase::scratch) executes all
//! requests that name one. They are the keys of the requests over several slots that cannot be split, and then those of every request
//! that shares a key with these, since it must see their effects and they its.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_command::needs::{needs, reads_by_pattern};
use slotcast_command::spec::Command;
use slotcast_command::vacancy::version_position;
use slotcast_keyspace::locked::Needs;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

/// The keys that a request names.
pub fn keys_of<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    command.key_positions(args).unwrap_or_default().into_iter().map(move |at| args.at(at as usize))
}

/// Whether a command over several slots is split. One whose parts can fail by themselves is gathered, so that it fails whole.
pub fn is_split(command: &Command) -> bool {
    command.splits && command.validates.is_none()
}

/// The gathered keys of requests that execute as one. `None`: a request needs more of such a key than its value, or keys beside it
/// that it does not name.
pub fn gathered_keys<'a>(requests: &[Resolved<'a>]) -> Option<BTreeSet<&'a [u8]>> {
    let spans = |(command, args): &&Resolved<'a>| {
        !is_split(command) && matches!(needs(command, *args), Ok(Needs::Slots(_)))
    };
    let mut due =
        Vec::from_iter(requests.iter().filter(spans).flat_map(|(command, args)| keys_of(command, *args)));
    let mut gathered = BTreeSet::new();
    if due.is_empty() {
        return Some(gathered);
    }
    // The keys that execute together: those of a request, or of one slot of a request that is split.
    let mut groups = BTreeMap::<(usize, u16), Vec<&[u8]>>::new();
    let mut groups_of = BTreeMap::<&[u8], Vec<(usize, u16)>>::new();
    for (nth, (command, args)) in requests.iter().enumerate() {
        for key in keys_of(command, *args) {
            let group = (nth, if is_split(command) { slot_of(key) } else { 0 });
            groups.entry(group).or_default().push(key);
            groups_of.entry(key).or_default().push(group);
        }
    }
    while let Some(key) = due.pop() {
        gathered.insert(key);
        for group in groups_of.remove(key).unwrap_or_default() {
            due.extend(groups.remove(&group).unwrap_or_default());
        }
    }
    let slots = BTreeSet::from_iter(gathered.iter().map(|key| slot_of(key)));
    let is_impossible = |(command, args): &Resolved<'a>| {
        let needs_version = command.name == "version" || version_position(*args).is_some();
        needs_version && keys_of(command, *args).any(|key| gathered.contains(key))
            || reads_by_pattern(command, *args)
                && keys_of(command, *args).any(|key| slots.contains(&slot_of(key)))
    };
    (!requests.iter().any(is_impossible)).then_some(gathered)
}

#[cfg(test)]
mod tests {
    use slotcast_command::table::row_of;
    use slotcast_wire::args::OwnedArgs;

    use super::*;

    fn gathered(lines: &str) -> Option<String> {
        let owned = Vec::from_iter(lines.split("; ").map(|line| OwnedArgs::from_iter(line.split(' '))));
        let requests =
            Vec::from_iter(owned.iter().map(|args| (row_of(args.as_args()).unwrap(), args.as_args())));
        let keys = gathered_keys(&requests)?;
        Some(Vec::from_iter(keys.into_iter().map(String::from_utf8_lossy)).join(" "))
    }

    #[test]
    fn keys_are_gathered_with_all_that_execute_together_with_them() {
        for (requests, expected) in [
            ("MSET a 1 b 2; SORT a BY {a}*; VERSION a", Some("")),
            ("RENAME a b; LPUSH {a}log x; VERSION {a}other", Some("a b")),
            ("SMOVE {a}1 {a}2 x; DEL a {a}1 c; RENAME a b", Some("a b {a}1 {a}2")),
            ("SORT a BY nosort GET # STORE b", Some("a b")),
            ("SORT a GET {a}* STORE b", None),
            ("RENAME {a}1 b; SORT a BY {a}*", None),
            ("RENAME a b; SET b 1 IFVERSION 1-1", None),
        ] {
            assert_eq!(gathered(requests).as_deref(), expected, "{requests}");
        }
    }
}
