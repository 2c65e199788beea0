//! Sorted set commands on members by name, from the ends, or at random; those on ranges are in `sorted_set_range`, those on
//! several keys in `sorted_set_algebra`.
//!
//! [`pop`] is what the blocking forms call once there is something to take.

pub(crate) mod geo;
mod geohash;
pub(crate) mod sorted_set_algebra;
pub(crate) mod sorted_set_range;

use slotcast_base::version;
use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::{Locked, WrongType};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::list::End;
use slotcast_keyspace::types::sorted_set::SortedSet;
use slotcast_wire::args::Args;
use slotcast_wire::number::{parse_f64, write_double_shortest};
use slotcast_wire::reply::{Proto, Reply};
use smallvec::SmallVec;

use crate::argument::{integer, is_word, natural};
use crate::error::{CommandError, Outcome};
use crate::iteration::draw::{check_count, distinct, draw, repeats};
use crate::iteration::old_zscan;
use crate::iteration::scan_options::{Own, ScanOptions, cursor, write_cursor};
use crate::list::pop_options;
use crate::reply_limit::check;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("zadd", -4, zadd).event(Class::SortedSet, "zadd").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW UPDATE")]).docs("sorted-set", "1.2.0", "O(log(N)) for each item added, where N is the number of elements in the sorted set.", "Add one or more members to a sorted set, or update its score if it already exists."),
    Command::write("zincrby", 4, zincrby).event(Class::SortedSet, "zincr").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW ACCESS UPDATE")]).docs("sorted-set", "1.2.0", "O(log(N)) where N is the number of elements in the sorted set.", "Increment the score of a member in a sorted set."),
    Command::write("zrem", -3, zrem).event(Class::SortedSet, "zrem").flags(Flags::FAST).keys(&[one_key("RW DELETE")]).docs("sorted-set", "1.2.0", "O(M*log(N)) with N being the number of elements in the sorted set and M the number of elements to be removed.", "Remove one or more members from a sorted set."),
    Command::read("zscore", 3, zscore).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "1.2.0", "O(1)", "Get the score associated with the given member in a sorted set."),
    Command::read("zmscore", -3, zmscore).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "6.2.0", "O(N) where N is the number of members being requested.", "Get the score associated with the given members in a sorted set."),
    Command::read("zcard", 2, zcard).flags(Flags::FAST).keys(&[one_key("RO")]).docs("sorted-set", "1.2.0", "O(1)", "Get the number of members in a sorted set."),
    Command::read("zrank", -3, zrank).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.0.0", "O(log(N))", "Determine the index of a member in a sorted set."),
    Command::read("zrevrank", -3, zrevrank).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.0.0", "O(log(N))", "Determine the index of a member in a sorted set, with scores ordered from high to low."),
    Command::write("zpopmin", -2, zpopmin).event(Class::SortedSet, "zpopmin").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs("sorted-set", "5.0.0", "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number of elements popped.", "Remove and return members with the lowest scores in a sorted set."),
    Command::write("zpopmax", -2, zpopmax).event(Class::SortedSet, "zpopmax").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs("sorted-set", "5.0.0", "O(log(N)*M) with N being the number of elements in the sorted set, and M being the number of elements popped.", "Remove and return members with the highest scores in a sorted set."),
    Command::write("zmpop", -4, zmpop).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RW ACCESS DELETE", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "7.0.0", "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.", "Remove and return members with scores in a sorted set."),
    Command::read("zrandmember", -2, zrandmember).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output"]).docs("sorted-set", "6.2.0", "O(N) where N is the number of elements returned", "Get one or multiple random elements from a sorted set."),
    Command::read("zscan", -3, zscan).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output"]).docs("sorted-set", "2.8.0", "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.", "Incrementally iterate sorted sets elements and associated scores."),
];

/// Members of a set that Redis keeps in its compact encoding, and that [`SortedSet::Small`] holds at most.
const SMALL: usize = 128;

/// A score. -0 is 0.
pub fn score(arg: &[u8]) -> Result<f64, CommandError> {
    parse_f64(arg).map(|score| score + 0.0).ok_or(CommandError::NOT_FLOAT)
}

/// Changes a sorted set, as [`Locked::edit`] does.
fn edit<R>(
    keys: &mut Locked<'_>,
    key: &[u8],
    change: impl FnOnce(&mut SortedSet) -> (bool, R),
) -> Result<R, WrongType> {
    let rules = keys.rules;
    keys.edit(key, |set: &mut SortedSet| {
        if rules < version::INCREMENTAL_ZSCAN && old_zscan::is_large(set) {
            set.enlarge();
        }
        change(set)
    })
}

/// ZADD's options.
#[derive(Default)]
pub struct AddOptions {
    /// NX: only new members.
    pub new: bool,
    /// XX: only members that are there.
    pub old: bool,
    /// GT: only to a higher score.
    up: bool,
    /// LT: only to a lower score.
    down: bool,
    /// CH: count changed members too.
    pub changed: bool,
    /// INCR: add to the score.
    increment: bool,
}

impl AddOptions {
    /// Reads them, and checks that they fit each other and what follows.
    fn parse(args: Args<'_>) -> Result<(AddOptions, Args<'_>), CommandError> {
        let mut options = AddOptions::default();
        let mut begin = 0;
        while let Some(word) = args.get(begin) {
            let option = match word {
                _ if is_word(word, "nx") => &mut options.new,
                _ if is_word(word, "xx") => &mut options.old,
                _ if is_word(word, "gt") => &mut options.up,
                _ if is_word(word, "lt") => &mut options.down,
                _ if is_word(word, "ch") => &mut options.changed,
                _ if is_word(word, "incr") => &mut options.increment,
                _ => break,
            };
            *option = true;
            begin += 1;
        }
        let pairs = args.from(begin);
        let AddOptions { new, old, up, down, increment, .. } = options;
        let error = match () {
            () if pairs.is_empty() || pairs.len() % 2 == 1 => return Err(CommandError::SYNTAX),
            () if new && old => "ERR XX and NX options at the same time are not compatible",
            () if new && (up || down) || up && down => {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            () if increment && pairs.len() > 2 => "ERR INCR option supports a single increment-element pair",
            () => return Ok((options, pairs)),
        };
        Err(CommandError::text(error))
    }

    /// What becomes of a member with this score; `None`: it stays as it is.
    fn apply(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(old) = old else { return Ok((!self.old).then_some(given)) };
        if self.new {
            return Ok(None);
        }
        let score = if self.increment { old + given } else { given };
        if score.is_nan() {
            return Err(CommandError::text("ERR resulting score is not a number (NaN)"));
        }
        let refused = self.up && score <= old || self.down && score >= old;
        Ok((!refused).then_some(score))
    }

    /// Whether a member's score so far has a part in that.
    fn needs_old_score(&self) -> bool {
        self.new || self.old || self.up || self.down || self.increment
    }
}

fn zadd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (options, pairs) = AddOptions::parse(args.from(2))?;
    if options.increment {
        keys.events.call_changes(Some(Event::new(Class::SortedSet, "zincr")));
    }
    add(keys, args.at(1), &options, &entries(pairs)?, reply)
}

fn zincrby(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = AddOptions { increment: true, ..AddOptions::default() };
    add(keys, args.at(1), &options, &entries(args.from(2))?, reply)
}

type Entries<'a> = SmallVec<(f64, &'a [u8]), 4>;

/// Scores, each with its member behind it.
fn entries(pairs: Args<'_>) -> Result<Entries<'_>, CommandError> {
    (0..pairs.len()).step_by(2).map(|at| Ok((score(pairs.at(at))?, pairs.at(at + 1)))).collect()
}

/// Adds members with their scores as the options say, and replies how many.
pub fn add(
    keys: &mut Locked<'_>,
    key: &[u8],
    options: &AddOptions,
    entries: &[(f64, &[u8])],
    reply: &mut Reply<'_>,
) -> Outcome {
    let rules = keys.rules;
    let (added, updated, last) = edit(keys, key, |set: &mut SortedSet| {
        let (mut added, mut updated, mut last) = (0, 0, None);
        for &(given, member) in entries {
            let old = if options.needs_old_score() { set.score(member) } else { None };
            last = match options.apply(old, given) {
                Ok(score) => score,
                Err(error) => return (false, Err(error)),
            };
            if let Some(score) = last {
                if rules < version::INCREMENTAL_ZSCAN {
                    old_zscan::before_setting(set, member, score);
                }
                let old = set.set(member, score);
                added += i64::from(old.is_none());
                updated += i64::from(old.is_some_and(|old| old != score));
            }
        }
        (added + updated > 0, Ok((added, updated, last)))
    })??;
    match last {
        Some(score) if options.increment => reply.double(score),
        None if options.increment => reply.null(),
        _ => reply.integer(if options.changed { added + updated } else { added }),
    }
    Ok(())
}

fn zrem(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let removed = edit(keys, args.at(1), |set: &mut SortedSet| {
        let removed = args.from(2).iter().filter(|member| set.remove(member).is_some()).count();
        (removed > 0, removed)
    })?;
    reply.integer(removed as i64);
    Ok(())
}

fn write_score(score: Option<f64>, reply: &mut Reply<'_>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

fn zscore(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    write_score(set.and_then(|set| set.score(args.at(2))), reply);
    Ok(())
}

fn zmscore(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        write_score(set.and_then(|set| set.score(member)), reply);
    }
    Ok(())
}

fn zcard(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<SortedSet>(args.at(1))?.map_or(0, SortedSet::len) as i64);
    Ok(())
}

fn zrank(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write_rank(keys, args, reply, false)
}

fn zrevrank(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write_rank(keys, args, reply, true)
}

/// Answers with a member's rank; `reversed`: counted from the highest score.
fn write_rank(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, reversed: bool) -> Outcome {
    let with_score = args.len() > 3;
    if args.len() > 4 {
        return Err(CommandError::arity(if reversed { "zrevrank" } else { "zrank" }));
    }
    if with_score && !is_word(args.at(3), "withscore") {
        return Err(CommandError::SYNTAX);
    }
    let set = keys.get::<SortedSet>(args.at(1))?;
    let found = set.and_then(|set| {
        let rank = set.rank(args.at(2))?;
        Some((if reversed { set.len() - 1 - rank } else { rank }, set.score(args.at(2))?))
    });
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.integer(rank as i64);
            reply.double(score);
        }
        Some((rank, _)) => reply.integer(rank as i64),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

/// Takes up to `count` members with the lowest scores ([`End::Left`]) or the highest; none if the key is absent.
pub fn pop(
    keys: &mut Locked<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<(Vec<u8>, f64)>, CommandError> {
    let name = if end == End::Left { "zpopmin" } else { "zpopmax" };
    keys.events.call_changes(Some(Event::new(Class::SortedSet, name)));
    Ok(edit(keys, key, |set: &mut SortedSet| {
        let len = set.len();
        let count = count.min(len);
        let owned = |(member, score): (Element<'_>, f64)| (member.to_vec(), score);
        let popped: Vec<(Vec<u8>, f64)> = match end {
            End::Left => set.range(0..count).map(owned).collect(),
            End::Right => set.range(len - count..len).rev().map(owned).collect(),
        };
        set.remove_ranks(if end == End::Left { 0..count } else { len - count..len });
        (count > 0, popped)
    })?)
}

fn pop_from_one(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    if args.len() > 3 {
        return Err(CommandError::SYNTAX);
    }
    let count = args.get(2).map(natural).transpose()?;
    let popped = pop(keys, args.at(1), end, count.unwrap_or(1))?;
    let paired = reply.proto() == Proto::Resp3 && count.is_some();
    reply.array(if paired { popped.len() } else { 2 * popped.len() });
    write_popped(&popped, paired, reply);
    Ok(())
}

fn write_popped(popped: &[(Vec<u8>, f64)], paired: bool, reply: &mut Reply<'_>) {
    for (member, score) in popped {
        if paired {
            reply.array(2);
        }
        reply.bulk(member);
        reply.double(*score);
    }
}

fn zpopmin(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_from_one(keys, args, reply, End::Left)
}

fn zpopmax(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_from_one(keys, args, reply, End::Right)
}

/// ZMPOP.
pub fn zmpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (names, end, count) = pop_options(args.from(1), "min", "max")?;
    for name in names.iter() {
        if keys.get::<SortedSet>(name)?.is_some() {
            let popped = pop(keys, name, end, count)?;
            reply.array(2);
            reply.bulk(name);
            reply.array(popped.len());
            write_popped(&popped, true, reply);
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// Writes entries with their scores if wanted: in RESP3 as pairs.
pub fn write_entries<'k>(
    entries: impl Iterator<Item = (Element<'k>, f64)>,
    count: usize,
    with_scores: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let start = reply.mark();
    let paired = with_scores && reply.proto() == Proto::Resp3;
    reply.array(if with_scores && !paired { 2 * count } else { count });
    for (member, score) in entries {
        if paired {
            reply.array(2);
        }
        reply.bulk(&member);
        if with_scores {
            reply.double(score);
        }
        check(reply, start)?;
    }
    Ok(())
}

fn zrandmember(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let at = |set: &SortedSet| set.range(draw_one(keys, set)).next().map(|(member, _)| member.to_vec());
    let Some(count) = args.get(2) else {
        match keys.get::<SortedSet>(args.at(1))?.and_then(at) {
            Some(member) => reply.bulk(&member),
            None => reply.null(),
        }
        return Ok(());
    };
    let count = integer(count)?;
    let with_scores = args.len() > 3;
    if args.len() > 4 || with_scores && !is_word(args.at(3), "withscores") {
        return Err(CommandError::SYNTAX);
    }
    check_count(count, with_scores)?;
    let Some(set) = keys.get::<SortedSet>(args.at(1))?.filter(|_| count != 0) else {
        reply.array(0);
        return Ok(());
    };
    let entry = |rank: usize| set.range(rank..rank + 1).next();
    if count < 0 {
        let count = repeats(count)?;
        let drawn = (0..count).filter_map(|_| entry(draw(keys, set.len())));
        return write_entries(drawn, count, with_scores, reply);
    }
    let drawn = distinct(keys, set.len(), count as usize);
    write_entries(drawn.iter().filter_map(|rank| entry(*rank)), drawn.len(), with_scores, reply)
}

fn draw_one(keys: &Locked<'_>, set: &SortedSet) -> std::ops::Range<usize> {
    let rank = draw(keys, set.len());
    rank..rank + 1
}

/// Members have no lasting position, since scores change; so the order is that of a hash of their names. A small
/// set is shown at once, as Redis does it.
fn zscan(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let cursor = cursor(args.at(2))?;
    let Some(set) = keys.get::<SortedSet>(args.at(1))? else {
        write_cursor(reply, 0);
        reply.array(0);
        return Ok(());
    };
    let options = ScanOptions::parse(
        args.from(3),
        (keys.rules >= version::ZSCAN_NOSCORES).then_some(Own::NoScores),
        keys.rules,
    )?;
    let (mut shown, mut found, mut text) = (Vec::new(), 0, Vec::new());
    let mut list = Reply::new(&mut shown, reply.proto());
    let mut show = |member: &[u8], score: f64| {
        if !options.wants(member) {
            return;
        }
        list.bulk(member);
        found += 1;
        if options.with_values {
            text.clear();
            write_double_shortest(&mut text, score);
            list.bulk(&text);
            found += 1;
        }
    };
    let next = match set {
        _ if keys.rules < version::INCREMENTAL_ZSCAN && old_zscan::is_large(set) => {
            old_zscan::scan(set, cursor, options.count, show)
        }
        // By its length, not its form: a set that has shrunk is small again on a replica that was restored from a snapshot.
        SortedSet::Large(ranking) if set.len() > SMALL => ranking.scan(cursor, options.count, show),
        _ => {
            set.iter().for_each(|(member, score)| show(&member, score));
            None
        }
    };
    write_cursor(reply, next.unwrap_or(0));
    reply.array(found);
    reply.raw(&shown);
    Ok(())
}
