//! Which slots a request needs: read off its keys, for the locks and for the router.

use slotcast_keyspace::locked::Needs;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::keys::sort_options::SortOptions;
use crate::spec::{Command, Find, Flags, NoKeys};

/// The slots of a request. One slot if all keys share it; several are ascending and distinct. Without keys: all slots
/// for a write (FLUSHALL), none for a read (it walks by itself, or looks at no key).
#[inline]
pub fn needs(command: &Command, args: Args<'_>) -> Result<Needs, NoKeys> {
    if let Some(position) = only_key(command) {
        return args.get(position).map(|key| Needs::Slot(slot_of(key))).ok_or(NoKeys);
    }
    several(command, args)
}

/// The position of a command's key, if it always has exactly one.
#[inline]
pub fn only_key(command: &Command) -> Option<usize> {
    match command.keys {
        [spec] if matches!(spec.find, Find::Range { last: 0, .. }) => Some(spec.begin),
        _ => None,
    }
}

/// Where a command's first key is, if it has one: good enough for fetching memory ahead, and for nothing else.
#[inline]
pub fn likely_key(command: &Command) -> Option<usize> {
    let spec = command.keys.first()?;
    match spec.find {
        Find::Range { .. } => Some(spec.begin),
        Find::Number { first, .. } => Some(spec.begin + first),
        _ => None,
    }
}

/// All keys that a request can come to; `None`: its arguments do not tell, as for a script, SORT or a command without keys.
pub fn named_keys<'a>(command: &Command, args: Args<'a>) -> Option<impl Iterator<Item = &'a [u8]> + use<'a>> {
    let is_open =
        command.runs_scripts() || command.keys.iter().any(|spec| matches!(spec.find, Find::ByContent));
    let positions = command.key_positions(args).ok().filter(|positions| !is_open && !positions.is_empty())?;
    Some(positions.into_iter().map(move |position| args.at(position as usize)))
}

fn several(command: &Command, args: Args<'_>) -> Result<Needs, NoKeys> {
    let positions = command.key_positions(args)?;
    if reaches_beyond(command, args) {
        return Ok(Needs::Everything);
    }
    let mut slots: SmallVec<u16, 8> = positions.iter().map(|at| slot_of(args.at(*at as usize))).collect();
    slots.sort_unstable();
    slots.dedup();
    if command.runs_scripts() {
        return Ok(Needs::AtLeast(slots));
    }
    Ok(match slots[..] {
        [] if !command.keys.is_empty() && !command.flags.has(Flags::NO_MANDATORY_KEYS) => return Err(NoKeys),
        [] if command.is_write() => Needs::Everything,
        [] => Needs::Nothing,
        [slot] => Needs::Slot(slot),
        _ => Needs::Slots(slots),
    })
}

/// Whether it comes to keys in slots that its arguments don't name. Only a whole database holds them all.
pub fn reaches_beyond(command: &Command, args: Args<'_>) -> bool {
    command.keys.iter().any(|spec| matches!(spec.find, Find::ByContent))
        && SortOptions::parse(args, true).is_ok_and(|options| options.reaches_beyond(args.at(1)).is_some())
}

/// Whether it reads keys by a pattern, in whichever slots.
pub fn reads_by_pattern(command: &Command, args: Args<'_>) -> bool {
    let has_pattern =
        |options: SortOptions<'_>| options.by.iter().chain(&options.get).any(|name| name.contains(&b'*'));
    command.keys.iter().any(|spec| matches!(spec.find, Find::ByContent))
        && SortOptions::parse(args, true).is_ok_and(has_pattern)
}

/// What requests need together (MULTI). A walk beside others needs all slots: it would lock some while others are
/// held.
pub fn union_of(all: impl IntoIterator<Item = Needs>) -> Needs {
    let mut all = all.into_iter().peekable();
    let first = all.next().unwrap_or(Needs::Nothing);
    if all.peek().is_none() {
        return first;
    }
    let (mut slots, mut walks) = (SmallVec::<u16, 8>::new(), false);
    for needs in std::iter::once(first).chain(all) {
        match needs {
            Needs::Slot(slot) if slots.last() == Some(&slot) => {}
            Needs::Slot(slot) => slots.push(slot),
            Needs::Slots(more) => slots.extend(more),
            Needs::Nothing => walks = true,
            Needs::AtLeast(_) | Needs::Everything => return Needs::Everything,
        }
    }
    slots.sort_unstable();
    slots.dedup();
    match slots[..] {
        [] => Needs::Nothing,
        _ if walks => Needs::Everything,
        [slot] => Needs::Slot(slot),
        _ => Needs::Slots(slots),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::rows;

    fn of(line: &str) -> String {
        let args: OwnedArgs = line.split(' ').collect();
        let name = args.as_args().name();
        let command = rows().find(|row| row.name.as_bytes() == name).unwrap();
        format!("{:?}", needs(command.for_args(args.as_args()).unwrap(), args.as_args()))
    }

    #[test]
    fn slots_follow_from_the_keys() {
        assert_eq!(of("get foo"), "Ok(Slot(12182))");
        assert_eq!(of("mget foo {foo}1 foo"), "Ok(Slot(12182))");
        assert_eq!(of("mset foo v bar v"), "Ok(Slots([5061, 12182]))");
        assert_eq!(of("rename foo bar"), "Ok(Slots([5061, 12182]))");
        assert_eq!(of("object encoding foo"), "Ok(Slot(12182))");
        assert_eq!(of("scan 0"), "Ok(Nothing)");
        assert_eq!(of("flushall"), "Ok(Everything)");
        assert_eq!(of("sort foo get # store {foo}2"), "Ok(Slot(12182))");
        assert_eq!(of("sort foo store bar"), "Ok(Slots([5061, 12182]))");
        assert_eq!(of("sort foo get {foo}*"), "Ok(Slot(12182))");
        assert_eq!(of("sort_ro foo get *"), "Ok(Everything)");
    }

    #[test]
    fn what_stores_nothing_changes_nothing() {
        for (request, may_change) in [
            ("sort foo", false),
            ("sort foo get store", false),
            ("sort foo alpha STORE bar", true),
            ("georadius foo 1 2 3 km", false),
            ("georadius foo 1 2 3 km storedist bar", true),
            ("get foo", false),
            ("set foo store", true),
            ("lmpop 1 foo left", true),
        ] {
            let args: OwnedArgs = request.split(' ').collect();
            let command = rows().find(|row| row.name.as_bytes() == args.as_args().name()).unwrap();
            assert_eq!(command.may_change(args.as_args()), may_change, "{request}");
        }
    }

    #[test]
    fn a_union_holds_both() {
        let text = |one, other| format!("{:?}", union_of([one, other]));
        let many = |slots: &[u16]| Needs::Slots(SmallVec::from(slots));
        assert_eq!(text(Needs::Slot(3), Needs::Slot(3)), "Slot(3)");
        assert_eq!(text(many(&[3, 9]), Needs::Slot(5)), "Slots([3, 5, 9])");
        assert_eq!(text(Needs::Nothing, Needs::Slot(5)), "Everything");
        assert_eq!(text(Needs::Nothing, Needs::Nothing), "Nothing");
        assert_eq!(text(Needs::Slot(5), Needs::Everything), "Everything");
    }
}
