//! Sorted set commands that combine several keys, which may hold sets too (their members have the score 1).

use std::collections::{HashMap, HashSet};

use slotcast_base::version;
use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::set::Set;
use slotcast_keyspace::types::sorted_set::SortedSet;
use slotcast_keyspace::types::value::Typed;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_f64;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::set::set_algebra::{intersection_limit, is_pooled};
use crate::sorted_set::write_entries;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("zunion", -3, zunion).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "6.2.0", "O(N)+O(M*log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.", "Add multiple sorted sets."),
    Command::read("zinter", -3, zinter).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "6.2.0", "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.", "Intersect multiple sorted sets."),
    Command::read("zdiff", -3, zdiff).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "6.2.0", "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.", "Subtract multiple sorted sets."),
    Command::write("zunionstore", -4, zunionstore).event(Class::SortedSet, "zunionstore").flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS)).keys(&[one_key("OW UPDATE"), KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "2.0.0", "O(N)+O(M log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.", "Add multiple sorted sets and store the resulting sorted set in a new key."),
    Command::write("zinterstore", -4, zinterstore).event(Class::SortedSet, "zinterstore").flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS)).keys(&[one_key("OW UPDATE"), KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "2.0.0", "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.", "Intersect multiple sorted sets and store the resulting sorted set in a new key."),
    Command::write("zdiffstore", -4, zdiffstore).event(Class::SortedSet, "zdiffstore").flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS)).keys(&[one_key("OW UPDATE"), KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "6.2.0", "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.", "Subtract multiple sorted sets and store the resulting sorted set in a new key."),
    Command::read("zintercard", -3, zintercard).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("sorted-set", "7.0.0", "O(N*K) worst case with N being the smallest input sorted set, K being the number of input sorted sets.", "Intersect multiple sorted sets and return the cardinality of the result."),
];

/// How keys are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Combine {
    Union,
    Inter,
    Diff,
}

/// What a key brings.
#[derive(Clone, Copy)]
enum Source<'k> {
    Nothing,
    Set(&'k Set),
    Sorted(&'k SortedSet),
}

impl<'k> Source<'k> {
    fn find(keys: &'k Locked<'_>, key: &[u8]) -> Result<Self, CommandError> {
        let Some(record) = keys.find(key) else { return Ok(Source::Nothing) };
        let value = keys.collection(record).ok_or(CommandError::WRONG_TYPE)?;
        let set = Set::of(value).map(Source::Set);
        set.or_else(|| SortedSet::of(value).map(Source::Sorted)).ok_or(CommandError::WRONG_TYPE)
    }

    fn len(self) -> usize {
        match self {
            Source::Nothing => 0,
            Source::Set(set) => set.len(),
            Source::Sorted(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Nothing => None,
            Source::Set(set) => set.contains(member).then_some(1.0),
            Source::Sorted(set) => set.score(member),
        }
    }

    fn entries(self) -> Box<dyn Iterator<Item = (Element<'k>, f64)> + 'k> {
        match self {
            Source::Nothing => Box::new(std::iter::empty()),
            Source::Set(set) => Box::new(set.iter().map(|member| (member, 1.0))),
            Source::Sorted(set) => Box::new(set.iter()),
        }
    }
}

/// What becomes of several scores of one member.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum, with every score taken for 1.
    Count,
}

impl Aggregate {
    fn weighed(self, score: f64, weight: f64) -> f64 {
        // Adding zero makes 0 of -0.
        0.0 + if matches!(self, Aggregate::Count) { weight } else { score * weight }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number(one + other),
            Aggregate::Min => one.min(other),
            Aggregate::Max => one.max(other),
        }
    }
}

/// What is no number counts as 0, as in Redis.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

/// A request from its number of keys on.
struct Query<'k> {
    /// With their weights.
    sources: Vec<(Source<'k>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    rules: u16,
}

/// The keys of a request and what is behind them.
fn sources<'k, 'a>(
    keys: &'k Locked<'_>,
    args: Args<'a>,
    command: &str,
) -> Result<(Vec<(Source<'k>, f64)>, Args<'a>), CommandError> {
    let count = integer(args.at(0))?;
    if count < 1 {
        return Err(CommandError(
            format!("ERR at least 1 input key is needed for '{command}' command").into(),
        ));
    }
    let rest = args.from(1);
    let count =
        usize::try_from(count).ok().filter(|count| *count <= rest.len()).ok_or(CommandError::SYNTAX)?;
    let sources = rest.to(count).iter().map(|key| Ok((Source::find(keys, key)?, 1.0)));
    Ok((sources.collect::<Result<_, CommandError>>()?, rest.from(count)))
}

impl<'k> Query<'k> {
    fn parse(
        keys: &'k Locked<'_>,
        args: Args<'_>,
        how: Combine,
        command: &str,
    ) -> Result<Self, CommandError> {
        let (mut sources, options) = sources(keys, args, command)?;
        let (mut aggregate, mut with_scores) = (Aggregate::Sum, false);
        let (weighted, stored) = (how != Combine::Diff, command.ends_with("store"));
        let mut at = 0;
        while let Some(word) = options.get(at) {
            let left = options.len() - at - 1;
            if weighted && is_word(word, "weights") && left >= sources.len() {
                for (_, weight) in &mut sources {
                    at += 1;
                    let error = CommandError::text("ERR weight value is not a float");
                    *weight = parse_f64(options.at(at)).ok_or(error)?;
                }
            } else if weighted && is_word(word, "aggregate") && left >= 1 {
                at += 1;
                aggregate = match options.at(at) {
                    word if is_word(word, "sum") => Aggregate::Sum,
                    word if is_word(word, "min") => Aggregate::Min,
                    word if is_word(word, "max") => Aggregate::Max,
                    word if is_word(word, "count") && keys.rules >= version::AGGREGATE_COUNT => {
                        Aggregate::Count
                    }
                    _ => return Err(CommandError::SYNTAX),
                };
            } else if !stored && is_word(word, "withscores") {
                with_scores = true;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        Ok(Query { sources, aggregate, with_scores, rules: keys.rules })
    }

    fn combine(mut self, how: Combine) -> SortedSet {
        let mut result = SortedSet::default();
        match how {
            Combine::Union => {
                self.sources.sort_by_key(|(source, _)| source.len());
                let mut scores: HashMap<Element<'_>, f64> = HashMap::new();
                for (source, weight) in self.sources {
                    for (member, score) in source.entries() {
                        let score = number(self.aggregate.weighed(score, weight));
                        let merged = scores.entry(member);
                        merged.and_modify(|old| *old = self.aggregate.of(*old, score)).or_insert(score);
                    }
                }
                scores.into_iter().for_each(|(member, score)| _ = result.set(&member, score));
            }
            Combine::Inter => {
                self.sources.sort_by_key(|(source, _)| source.len());
                let Some(((smallest, weight), others)) = self.sources.split_first() else { return result };
                for (member, score) in smallest.entries() {
                    let first = number(self.aggregate.weighed(score, *weight));
                    let score = others.iter().try_fold(first, |sum, (other, weight)| {
                        let score = self.aggregate.weighed(other.score(&member)?, *weight);
                        // Here Redis lets what is no number spoil the whole sum, and MIN and MAX pass over it.
                        Some(self.aggregate.of(
                            sum,
                            if self.rules >= version::ZINTER_NAN_SCORES { score } else { number(score) },
                        ))
                    });
                    score.map(|score| result.set(&member, score));
                }
            }
            Combine::Diff => {
                let Some(((first, _), others)) = self.sources.split_first() else { return result };
                let sources = others.iter().map(|(other, _)| *other);
                let (pooled, large): (Vec<_>, Vec<_>) =
                    sources.partition(|other| is_pooled(other.len(), first.len(), others.len()));
                let pool: HashSet<Element<'_>> =
                    pooled.into_iter().flat_map(Source::entries).map(|(member, _)| member).collect();
                let elsewhere = |member: &[u8]| {
                    pool.contains(member) || large.iter().any(|other| other.score(member).is_some())
                };
                let left = first.entries().filter(|(member, _)| !elsewhere(member));
                left.for_each(|(member, score)| _ = result.set(&member, score));
            }
        }
        result
    }
}

fn show(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, how: Combine, command: &str) -> Outcome {
    let query = Query::parse(keys, args.from(1), how, command)?;
    let with_scores = query.with_scores;
    let result = query.combine(how);
    write_entries(result.iter(), result.len(), with_scores, reply)
}

fn store(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    how: Combine,
    command: &str,
) -> Outcome {
    let result = Query::parse(keys, args.from(2), how, command)?.combine(how);
    reply.integer(result.len() as i64);
    keys.put(args.at(1), result, Deadline::Never);
    Ok(())
}

fn zunion(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Union, "zunion")
}

fn zinter(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Inter, "zinter")
}

fn zdiff(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Diff, "zdiff")
}

fn zunionstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Union, "zunionstore")
}

fn zinterstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Inter, "zinterstore")
}

fn zdiffstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Diff, "zdiffstore")
}

fn zintercard(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut sources, options) = sources(keys, args.from(1), "zintercard")?;
    let limit = intersection_limit(options)?;
    sources.sort_by_key(|(source, _)| source.len());
    let count = sources.split_first().map_or(0, |((smallest, _), others)| {
        let everywhere =
            |(member, _): &(Element<'_>, f64)| others.iter().all(|(other, _)| other.score(member).is_some());
        smallest.entries().filter(everywhere).take(limit).count()
    });
    reply.integer(count as i64);
    Ok(())
}
