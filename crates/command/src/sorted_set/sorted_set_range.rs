//! Sorted set commands on ranges of ranks, scores or names: all are a range of ranks in the end.

use std::ops::Range;

use slotcast_base::version;
use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::sorted_set::SortedSet;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word, positions};
use crate::error::{CommandError, Outcome};
use crate::sorted_set::{SMALL, edit, write_entries};
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("zrange", -4, zrange).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "1.2.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.", "Return a range of members in a sorted set."),
    Command::write("zrangestore", -5, zrangestore).event(Class::SortedSet, "zrangestore").flags(Flags::DENYOOM).keys(&[one_key("OW UPDATE"), KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: 0, step: 1 } }]).docs("sorted-set", "6.2.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements stored into the destination key.", "Store a range of members from sorted set into another key."),
    Command::read("zrevrange", -4, zrevrange).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "1.2.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.", "Return a range of members in a sorted set, by index, with scores ordered from high to low.").deprecated("6.2.0", "`ZRANGE` with the `REV` argument"),
    Command::read("zrangebyscore", -4, zrangebyscore).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "1.0.5", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).", "Return a range of members in a sorted set, by score.").deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument"),
    Command::read("zrevrangebyscore", -4, zrevrangebyscore).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.2.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).", "Return a range of members in a sorted set, by score, with scores ordered from high to low.").deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments"),
    Command::read("zrangebylex", -4, zrangebylex).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.8.9", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).", "Return a range of members in a sorted set, by lexicographical range.").deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument"),
    Command::read("zrevrangebylex", -4, zrevrangebylex).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.8.9", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).", "Return a range of members in a sorted set, by lexicographical range, ordered from higher to lower strings.").deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments"),
    Command::read("zcount", 4, zcount).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.0.0", "O(log(N)) with N being the number of elements in the sorted set.", "Count the members in a sorted set with scores within the given values."),
    Command::read("zlexcount", 4, zlexcount).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("sorted-set", "2.8.9", "O(log(N)) with N being the number of elements in the sorted set.", "Count the number of members in a sorted set between a given lexicographical range."),
    Command::write("zremrangebyrank", 4, zremrangebyrank).event(Class::SortedSet, "zremrangebyrank").keys(&[one_key("RW DELETE")]).docs("sorted-set", "2.0.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.", "Remove all members in a sorted set within the given indexes."),
    Command::write("zremrangebyscore", 4, zremrangebyscore).event(Class::SortedSet, "zremrangebyscore").keys(&[one_key("RW DELETE")]).docs("sorted-set", "1.2.0", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.", "Remove all members in a sorted set within the given scores."),
    Command::write("zremrangebylex", 4, zremrangebylex).event(Class::SortedSet, "zremrangebylex").keys(&[one_key("RW DELETE")]).docs("sorted-set", "2.8.9", "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements removed by the operation.", "Remove all members in a sorted set between the given lexicographical range."),
];

/// What a range's ends are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// An end of a range of names.
#[derive(Clone, Copy, Debug)]
enum Edge<'a> {
    /// `-`
    First,
    /// `+`
    Last,
    /// `[name`, or `(name`, which is not part of the range.
    Name(&'a [u8], bool),
}

/// A range as a request names it.
#[derive(Clone, Copy, Debug)]
enum Bounds<'a> {
    Ranks(i64, i64),
    /// Two scores, and whether each is part of the range.
    Scores((f64, bool), (f64, bool)),
    Names(Edge<'a>, Edge<'a>),
}

impl<'a> Bounds<'a> {
    /// Reads the lower and the upper end.
    fn parse(by: By, low: &'a [u8], high: &'a [u8]) -> Result<Self, CommandError> {
        Ok(match by {
            By::Rank => Bounds::Ranks(integer(low)?, integer(high)?),
            By::Score => Bounds::Scores(score_edge(low)?, score_edge(high)?),
            By::Name => Bounds::Names(name_edge(low)?, name_edge(high)?),
        })
    }

    /// The ranks in it; `reversed`: ranks are counted from the highest score.
    fn ranks(&self, set: &SortedSet, reversed: bool, rules: u16) -> Range<usize> {
        let len = set.len();
        let (from, to) = match *self {
            Bounds::Ranks(first, last) => {
                let Range { start, end } = positions(first, last, len);
                return if reversed { len - end..len - start } else { start..end };
            }
            Bounds::Scores((low, with_low), (high, with_high)) => (
                set.count_scores(|score| score < low || !with_low && score == low),
                set.count_scores(|score| score < high || with_high && score == high),
            ),
            Bounds::Names(low, high) => {
                (count_before(set, low, false, rules), count_before(set, high, true, rules))
            }
        };
        from.min(to)..to
    }
}

/// How many members come before an edge; `upper`: one that it names is before it, if it is part of the range.
///
/// Names are in order only among equal scores. Where there are others, Redis leaves open what the range is. Every replica
/// must find the same, whatever form its set has: so a small set is walked from the first member on, and a large one is bisected
/// by ranks.
fn count_before(set: &SortedSet, edge: Edge<'_>, upper: bool, rules: u16) -> usize {
    let Edge::Name(name, included) = edge else {
        return if matches!(edge, Edge::First) { 0 } else { set.len() };
    };
    let is_before = |member: &[u8]| member < name || included == upper && member == name;
    let score_at = |rank: usize| set.range(rank..rank + 1).next().map(|(_, score)| score);
    if score_at(0) == score_at(set.len().saturating_sub(1)) {
        set.count_members(is_before)
    } else if set.len() <= SMALL || rules < version::LEX_RANGE_BISECTION {
        set.iter().take_while(|(member, _)| is_before(member)).count()
    } else {
        let (mut low, mut high) = (0, set.len());
        while low < high {
            let middle = low.midpoint(high);
            match set.range(middle..middle + 1).any(|(member, _)| is_before(&member)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }
}

/// A score as strtod takes it: with spaces before it, and nothing is 0.
fn score_edge(arg: &[u8]) -> Result<(f64, bool), CommandError> {
    let (text, included) = arg.strip_prefix(b"(").map_or((arg, true), |text| (text, false));
    let text = std::str::from_utf8(text).unwrap_or("?").trim_start_matches([' ', '\t', '\n', '\r']);
    let score =
        if text.is_empty() { Some(0.0) } else { text.parse().ok().filter(|score: &f64| !score.is_nan()) };
    Ok((score.ok_or(CommandError::text("ERR min or max is not a float"))?, included))
}

fn name_edge(arg: &[u8]) -> Result<Edge<'_>, CommandError> {
    match arg {
        b"-" => Ok(Edge::First),
        b"+" => Ok(Edge::Last),
        [b'[', name @ ..] => Ok(Edge::Name(name, true)),
        [b'(', name @ ..] => Ok(Edge::Name(name, false)),
        _ => Err(CommandError::text("ERR min or max not valid string range item")),
    }
}

/// What a request of the ZRANGE family asks for.
struct Query<'a> {
    bounds: Bounds<'a>,
    reversed: bool,
    with_scores: bool,
    /// LIMIT: what to pass over, and how many then (negative: all).
    limit: (i64, i64),
}

/// What a command's name has settled already.
#[derive(Clone, Copy, Default)]
struct Settled {
    by: Option<By>,
    reversed: Option<bool>,
    stored: bool,
}

impl<'a> Query<'a> {
    /// Reads the ends of the range and the options behind them.
    fn parse(args: Args<'a>, settled: Settled) -> Result<Self, CommandError> {
        let Settled { mut by, mut reversed, stored } = settled;
        let (mut with_scores, mut limit) = (false, (0, -1));
        let mut at = 2;
        while let Some(word) = args.get(at) {
            if !stored && is_word(word, "withscores") {
                with_scores = true;
            } else if is_word(word, "limit") && args.len() > at + 2 {
                limit = (integer(args.at(at + 1))?, integer(args.at(at + 2))?);
                at += 2;
            } else if settled.reversed.is_none() && is_word(word, "rev") {
                reversed = Some(true);
            } else if by.is_none() && is_word(word, "bylex") {
                by = Some(By::Name);
            } else if by.is_none() && is_word(word, "byscore") {
                by = Some(By::Score);
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        let (by, reversed) = (by.unwrap_or(By::Rank), reversed.unwrap_or(false));
        if limit.1 != -1 && by == By::Rank {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(CommandError::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        if by == By::Rank {
            limit = (0, -1);
        }
        let (low, high) = if reversed && by != By::Rank { (1, 0) } else { (0, 1) };
        let bounds = Bounds::parse(by, args.at(low), args.at(high))?;
        Ok(Query { bounds, reversed, with_scores, limit })
    }

    /// The ranks it selects.
    fn ranks(&self, set: &SortedSet, rules: u16) -> Range<usize> {
        let Range { start, end } = self.bounds.ranks(set, self.reversed, rules);
        let found = end - start;
        let passed = usize::try_from(self.limit.0).unwrap_or(usize::MAX).min(found);
        let left = usize::try_from(self.limit.1).unwrap_or(usize::MAX).min(found - passed);
        if self.reversed { end - passed - left..end - passed } else { start + passed..start + passed + left }
    }
}

fn show(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, settled: Settled) -> Outcome {
    let query = Query::parse(args.from(2), settled)?;
    let Some(set) = keys.get::<SortedSet>(args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let ranks = query.ranks(set, keys.rules);
    let (count, entries) = (ranks.len(), set.range(ranks));
    if query.reversed {
        write_entries(entries.rev(), count, query.with_scores, reply)
    } else {
        write_entries(entries, count, query.with_scores, reply)
    }
}

fn settled(by: By, reversed: bool) -> Settled {
    Settled { by: Some(by), reversed: Some(reversed), stored: false }
}

fn zrange(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Settled::default())
}

fn zrevrange(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, settled(By::Rank, true))
}

fn zrangebyscore(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, settled(By::Score, false))
}

fn zrevrangebyscore(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, settled(By::Score, true))
}

fn zrangebylex(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, settled(By::Name, false))
}

fn zrevrangebylex(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, settled(By::Name, true))
}

fn zrangestore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let query = Query::parse(args.from(3), Settled { stored: true, ..Settled::default() })?;
    let mut result = SortedSet::default();
    if let Some(set) = keys.get::<SortedSet>(args.at(2))? {
        set.range(query.ranks(set, keys.rules)).for_each(|(member, score)| _ = result.set(&member, score));
    }
    reply.integer(result.len() as i64);
    keys.put(args.at(1), result, Deadline::Never);
    Ok(())
}

fn count(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> Outcome {
    let bounds = Bounds::parse(by, args.at(2), args.at(3))?;
    let set = keys.get::<SortedSet>(args.at(1))?;
    reply.integer(set.map_or(0, |set| bounds.ranks(set, false, keys.rules).len()) as i64);
    Ok(())
}

fn zcount(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    count(keys, args, reply, By::Score)
}

fn zlexcount(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    count(keys, args, reply, By::Name)
}

fn remove(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> Outcome {
    let bounds = Bounds::parse(by, args.at(2), args.at(3))?;
    let rules = keys.rules;
    let removed = edit(keys, args.at(1), |set: &mut SortedSet| {
        let ranks = bounds.ranks(set, false, rules);
        set.remove_ranks(ranks.clone());
        (!ranks.is_empty(), ranks.len())
    })?;
    reply.integer(removed as i64);
    Ok(())
}

fn zremrangebyrank(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    remove(keys, args, reply, By::Rank)
}

fn zremrangebyscore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    remove(keys, args, reply, By::Score)
}

fn zremrangebylex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    remove(keys, args, reply, By::Name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A copy that was filled by a snapshot has other blocks than one that has executed every write.
    #[test]
    fn a_range_of_names_is_the_same_in_every_form_of_a_set() {
        let members = (0..1000u32).map(|n| (n * 7919 % 1000, f64::from(n / 100)));
        let members: Vec<_> = members.map(|(name, score)| (format!("{name:03}"), score)).collect();
        let fill = |members: &mut dyn Iterator<Item = &(String, f64)>| {
            let mut set = SortedSet::Large(Box::default());
            members.for_each(|(member, score)| _ = set.set(member.as_bytes(), *score));
            set
        };
        let (forward, backward) = (fill(&mut members.iter()), fill(&mut members.iter().rev()));
        for name in (0..1000).step_by(7).map(|name| format!("[{name:03}")) {
            for (low, high) in [(&name[..], "+"), ("-", &name[..]), ("[100", &name[..])] {
                let bounds = Bounds::parse(By::Name, low.as_bytes(), high.as_bytes()).unwrap();
                for rules in [3, 5] {
                    let [one, other] = [&forward, &backward].map(|set| bounds.ranks(set, false, rules));
                    assert_eq!(one, other, "{low} {high}");
                }
            }
        }
    }

    #[test]
    fn names_that_rise_with_their_scores_are_found_by_bisection() {
        let mut set = SortedSet::default();
        (0..1000u32).for_each(|n| _ = set.set(format!("{n:03}").as_bytes(), n.into()));
        let bounds = Bounds::parse(By::Name, b"(100", b"[900").unwrap();
        assert_eq!(bounds.ranks(&set, false, 5), 101..901);
    }
}
