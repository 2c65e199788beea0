//! SORT and SORT_RO: the elements of a list, a set or a sorted set in another order, or what keys named after them hold.
//!
//! Elements of equal weight come in the order of their bytes, and what is equal even so stays as it was: so every copy
//! stores the same list.

use std::cmp::Ordering;
use std::ops::Range;

use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::hash::Hash;
use slotcast_keyspace::types::list::{End, List};
use slotcast_keyspace::types::set::Set;
use slotcast_keyspace::types::value::{Typed, Value};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_f64;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::keys::sort_options::SortOptions;
use crate::reply_limit::{MAX_REPLY, check};
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// What BY and GET name.
const NAMED_BY_ELEMENTS: KeySpec = KeySpec { flags: "RO ACCESS", begin: 0, find: Find::ByContent };
const SOURCE: KeySpec = one_key("RO ACCESS");
const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";
const CATEGORIES: &[&str] = &["@set", "@sortedset", "@list", "@dangerous"];

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("sort", -2, sort)
        .event(Class::List, "sortstore")
        .flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS))
        .keys(&[SOURCE, NAMED_BY_ELEMENTS, KeySpec { flags: "OW UPDATE", begin: 0, find: Find::SortStore }])
        .categories(CATEGORIES)
        .docs(
            "generic",
            "1.0.0",
            COMPLEXITY,
            "Sorts the elements in a list, a set, or a sorted set, optionally storing the result.",
        ),
    Command::read("sort_ro", -2, sort_ro)
        .flags(Flags::MOVABLEKEYS)
        .keys(&[SOURCE, NAMED_BY_ELEMENTS])
        .categories(CATEGORIES)
        .docs(
            "generic",
            "7.0.0",
            COMPLEXITY,
            "Returns the sorted elements of a list, a set, or a sorted set.",
        ),
];

/// What an element takes beside its bytes, about.
const ELEMENT: usize = 16;

fn sort(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = SortOptions::parse(args, true)?;
    let Some(target) = options.store else { return answer(keys, args.at(1), &options, reply) };
    let (mut list, mut bytes) = (List::default(), 0);
    for element in sorted(keys, args.at(1), &options)? {
        for value in values(keys, &options, element) {
            let value = value.unwrap_or_default();
            bytes += value.len() + ELEMENT;
            if bytes > MAX_REPLY {
                return Err(CommandError::REPLY_TOO_LONG);
            }
            list.push(End::Right, &value);
        }
    }
    reply.integer(list.len() as i64);
    keys.put(args.at(target), list, Deadline::Never);
    Ok(())
}

fn sort_ro(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    answer(keys, args.at(1), &SortOptions::parse(args, false)?, reply)
}

fn answer(keys: &Locked<'_>, key: &[u8], options: &SortOptions<'_>, reply: &mut Reply<'_>) -> Outcome {
    let elements = sorted(keys, key, options)?;
    let start = reply.mark();
    reply.array(elements.len() * options.get.len().max(1));
    for element in elements {
        for value in values(keys, options, element) {
            match value {
                Some(value) => reply.bulk(&value),
                None => reply.null(),
            }
            check(reply, start)?;
        }
    }
    Ok(())
}

/// What is returned for an element: itself, or what GET names.
fn values<'a>(
    keys: &'a Locked<'_>,
    options: &SortOptions<'a>,
    element: Element<'a>,
) -> impl Iterator<Item = Option<Element<'a>>> {
    let itself = options.get.is_empty().then_some(Some(element));
    itself.into_iter().chain(options.get.iter().map(move |pattern| named(keys, pattern, element)))
}

/// The string that a pattern names for an element.
fn named<'a>(keys: &'a Locked<'_>, pattern: &[u8], element: Element<'a>) -> Option<Element<'a>> {
    if pattern == b"#" {
        return Some(element);
    }
    match name(pattern, &element)? {
        (key, Some(field)) => keys.get::<Hash>(&key).ok()??.get(field, keys.now()),
        (key, None) => keys.string(&key).ok()?.map(Element::from),
    }
}

/// A key and perhaps a field: the element takes the place of the pattern's first `*`, and behind `->` stands a field.
fn name<'p>(pattern: &'p [u8], element: &[u8]) -> Option<(Vec<u8>, Option<&'p [u8]>)> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (before, behind) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = behind.windows(2).position(|two| two == b"->").filter(|at| at + 2 < behind.len());
    Some((
        [before, element, &behind[..arrow.unwrap_or(behind.len())]].concat(),
        arrow.map(|at| &behind[at + 2..]),
    ))
}

/// The keys that a request reads for BY. `keys` needs to hold only the one that is sorted.
pub fn read_for_by<'a>(keys: &Locked<'_>, args: Args<'a>) -> Option<impl Iterator<Item = Vec<u8>> + use<'a>> {
    let by = SortOptions::parse(args, true).ok()?.by.filter(|by| by.contains(&b'*'))?;
    let value = keys.collection(keys.live(args.at(1))?)?;
    let all = elements(value, 0..value.collection()?.1.len()).ok()?;
    Some(names(vec![by], all.into_iter().map(|element| Box::from(&*element)).collect()))
}

/// The keys that it reads for GET. `keys` needs to hold those for BY too.
pub fn read_for_get<'a>(
    keys: &Locked<'_>,
    args: Args<'a>,
) -> Option<impl Iterator<Item = Vec<u8>> + use<'a>> {
    let options = SortOptions::parse(args, true).ok().filter(|options| !options.get.is_empty())?;
    let chosen =
        sorted(keys, args.at(1), &options).ok()?.into_iter().map(|element| Box::from(&*element)).collect();
    Some(names(options.get, chosen))
}

/// Each pattern's key for each element, as far as a reply could hold that many nulls.
fn names(patterns: Vec<&[u8]>, elements: Vec<Box<[u8]>>) -> impl Iterator<Item = Vec<u8>> {
    let of_element = move |element: Box<[u8]>| {
        Vec::from_iter(patterns.iter().filter_map(|pattern| Some(name(pattern, &element)?.0)))
    };
    elements.into_iter().flat_map(of_element).take(MAX_REPLY / b"_\r\n".len())
}

/// The elements to return, in their order.
fn sorted<'a>(
    keys: &'a Locked<'_>,
    key: &[u8],
    options: &SortOptions<'a>,
) -> Result<Vec<Element<'a>>, CommandError> {
    if let Some(option) = options.reaches_beyond(key).filter(|_| !keys.holds_everything()) {
        return Err(CommandError(
            format!("ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.").into(),
        ));
    }
    let Some(record) = keys.find(key) else { return Ok(Vec::new()) };
    let value = keys.collection(record).ok_or(CommandError::WRONG_TYPE)?;
    let first = usize::try_from(options.offset).unwrap_or(0);
    let wanted = first..first.saturating_add(usize::try_from(options.count).unwrap_or(usize::MAX));
    let len = value.collection().map_or(0, |(_, collection)| collection.len());
    let wanted = wanted.start.min(len)..wanted.end.min(len);
    let weights = options.by.filter(|by| by.contains(&b'*'));
    let is_set = Set::of(value).is_some();
    // A set has no order that Redis would store.
    let is_stored_set = is_set && options.store.is_some();
    if options.by.is_some() && weights.is_none() && !is_stored_set {
        if is_set || !options.descending {
            return elements(value, wanted);
        }
        return Ok(elements(value, len - wanted.end..len - wanted.start)?.into_iter().rev().collect());
    }
    let all = elements(value, 0..len)?;
    let turned = |order: Ordering| if options.descending { order.reverse() } else { order };
    let weigh = |element| weights.map_or(Some(element), |by| named(keys, by, element));
    if options.alpha || options.by.is_some() && weights.is_none() {
        // Of equal weights the earlier element comes first.
        let weighed = all.iter().enumerate().map(|(at, element)| (weigh(*element), at)).collect();
        let chosen = choose(weighed, wanted, |(one, a), (other, b)| turned(one.cmp(other)).then(a.cmp(b)));
        return Ok(chosen.map(|(_, at)| all[at]).collect());
    }
    let weighed =
        all.into_iter().map(|element| Some((weigh(element).as_deref().map_or(Some(0.0), number)?, element)));
    let chosen = choose(weighed.collect::<Option<_>>().ok_or(NO_NUMBER)?, wanted, |(one, a), (other, b)| {
        turned(one.partial_cmp(other).unwrap_or(Ordering::Equal).then_with(|| a.cmp(b)))
    });
    Ok(chosen.map(|(_, element)| element).collect())
}

/// Whether the result of a request with BY and ALPHA depends on the order of equal weights, which Redis leaves to its C library and
/// to a set's encoding.
pub(crate) fn depends_on_ties(keys: &Locked<'_>, args: Args<'_>) -> bool {
    let Ok(options) = SortOptions::parse(args, true) else { return false };
    let Some(by) = options.by.filter(|by| options.alpha && by.contains(&b'*')) else { return false };
    let first = usize::try_from(options.offset).unwrap_or(0);
    let end = first.saturating_add(usize::try_from(options.count).unwrap_or(usize::MAX));
    let options = SortOptions { offset: 0, count: -1, ..options };
    let all = sorted(keys, args.at(1), &options).unwrap_or_default();
    let stored = |element| values(keys, &options, element).map(Option::unwrap_or_default);
    let mut start = 0;
    all.chunk_by(|one, next| named(keys, by, *one) == named(keys, by, *next)).any(|tie| {
        let is_wanted = start.max(first) < end.min(start + tie.len());
        start += tie.len();
        is_wanted && tie.windows(2).any(|pair| stored(pair[0]).ne(stored(pair[1])))
    })
}

/// The elements at some positions of a value's own order.
fn elements(value: &Value, positions: Range<usize>) -> Result<Vec<Element<'_>>, CommandError> {
    match value {
        Value::List(list) => Ok(list.range(positions).collect()),
        Value::Set(set) => Ok(set.iter_from(positions.start).take(positions.len()).collect()),
        Value::SortedSet(set) => Ok(set.range(positions).map(|(member, _)| member).collect()),
        _ => Err(CommandError::WRONG_TYPE),
    }
}

/// What stands at some positions of an order. The rest is not sorted.
fn choose<T>(
    mut all: Vec<T>,
    wanted: Range<usize>,
    compare: impl Fn(&T, &T) -> Ordering,
) -> impl Iterator<Item = T> {
    if wanted.end < all.len() {
        all.select_nth_unstable_by(wanted.end, &compare);
        all.truncate(wanted.end);
    }
    if (1..all.len()).contains(&wanted.start) {
        all.select_nth_unstable_by(wanted.start, &compare);
    }
    all[wanted.start..].sort_unstable_by(compare);
    all.into_iter().skip(wanted.start)
}

const NO_NUMBER: CommandError = CommandError::text("ERR One or more scores can't be converted into double");

/// A weight, as `strtod` reads it: nothing is 0, blanks may stand in front.
fn number(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { parse_f64(text.trim_ascii_start()) }
}
