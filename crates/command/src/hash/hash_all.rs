//! Hash commands on all fields: reading them, walking them, drawing from them.

use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::hash::Hash;
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::iteration::draw::{check_count, distinct, draw, repeats, shuffled};
use crate::iteration::scan_options::{Own, ScanOptions, cursor, positions, write_cursor};
use crate::reply_limit::check;
use crate::spec::{Command, Flags, KeySpec, one_key};

const READ: &[KeySpec] = &[one_key("RO ACCESS")];
const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const VARIES: &[&str] = &["nondeterministic_output"];
const PER_FIELD: &str = "O(N) where N is the size of the hash.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("hlen", 2, hlen).flags(Flags::FAST).keys(&[one_key("RO")]).docs(
        "hash",
        "2.0.0",
        "O(1)",
        "Returns the number of fields in a hash.",
    ),
    Command::read("hgetall", 2, hgetall).keys(READ).tips(UNORDERED).docs(
        "hash",
        "2.0.0",
        PER_FIELD,
        "Returns all fields and values in a hash.",
    ),
    Command::read("hkeys", 2, hkeys).keys(READ).tips(UNORDERED).docs(
        "hash",
        "2.0.0",
        PER_FIELD,
        "Returns all fields in a hash.",
    ),
    Command::read("hvals", 2, hvals).keys(READ).tips(UNORDERED).docs(
        "hash",
        "2.0.0",
        PER_FIELD,
        "Returns all values in a hash.",
    ),
    Command::read("hscan", -3, hscan).keys(READ).tips(VARIES).docs(
        "hash",
        "2.8.0",
        "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
        "Iterates over fields and values of a hash.",
    ),
    Command::read("hrandfield", -2, hrandfield).keys(READ).tips(VARIES).docs(
        "hash",
        "6.2.0",
        "O(N) where N is the number of fields returned",
        "Returns one or more random fields from a hash.",
    ),
];

fn hlen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<Hash>(args.at(1))?.map_or(0, |hash| hash.count(keys.now())) as i64);
    Ok(())
}

fn hgetall(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let hash = keys.get::<Hash>(args.at(1))?;
    reply.map(hash.map_or(0, |hash| hash.count(keys.now())));
    for (field, value) in hash.iter().flat_map(|hash| hash.iter(keys.now())) {
        reply.bulk(&field);
        reply.bulk(&value);
    }
    Ok(())
}

fn hkeys(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let hash = keys.get::<Hash>(args.at(1))?;
    reply.array(hash.map_or(0, |hash| hash.count(keys.now())));
    hash.iter().flat_map(|hash| hash.iter(keys.now())).for_each(|(field, _)| reply.bulk(&field));
    Ok(())
}

fn hvals(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let hash = keys.get::<Hash>(args.at(1))?;
    reply.array(hash.map_or(0, |hash| hash.count(keys.now())));
    hash.iter().flat_map(|hash| hash.iter(keys.now())).for_each(|(_, value)| reply.bulk(&value));
    Ok(())
}

fn hscan(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let cursor = cursor(args.at(2))?;
    let Some(hash) = keys.get::<Hash>(args.at(1))? else {
        write_cursor(reply, 0);
        reply.array(0);
        return Ok(());
    };
    let options = ScanOptions::parse(
        args.from(3),
        (keys.rules >= version::HSCAN_NOVALUES).then_some(Own::NoValues),
        keys.rules,
    )?;
    let positions = positions(cursor, hash.len(), options.count);
    write_cursor(reply, positions.start as u64);
    let (mark, mut found) = (reply.mark(), 0);
    for (field, value) in positions.filter_map(|position| hash.at(position, keys.now())) {
        if options.wants(&field) {
            reply.bulk(&field);
            if options.with_values {
                reply.bulk(&value);
            }
            found += 1 + usize::from(options.with_values);
        }
    }
    reply.array_at(mark, found);
    Ok(())
}

fn hrandfield(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Some(count) = args.get(2) else {
        let fields = keys.get::<Hash>(args.at(1))?.map(|hash| Present::new(hash, keys));
        match fields.as_ref().and_then(|fields| fields.at(fields.draw(keys))) {
            Some((field, _)) => reply.bulk(&field),
            None => reply.null(),
        }
        return Ok(());
    };
    let count = integer(count)?;
    let with_values = args.len() > 3;
    if args.len() > 4 || with_values && !is_word(args.at(3), "withvalues") {
        return Err(CommandError::SYNTAX);
    }
    check_count(count, with_values)?;
    let Some(hash) = keys.get::<Hash>(args.at(1))?.filter(|_| count != 0) else {
        reply.array(0);
        return Ok(());
    };
    let fields = Present::new(hash, keys);
    if count < 0 {
        let positions = (0..repeats(count)?).map(|_| fields.draw(keys));
        write_fields(&fields, positions, with_values, reply)
    } else {
        write_fields(&fields, fields.distinct(keys, count as usize).into_iter(), with_values, reply)
    }
}

/// Fields past their deadline are drawn and passed over, as long as at least one field in so many is there.
const MAX_DRAWS: usize = 16;

/// The fields that are there at a moment, to draw from.
struct Present<'a> {
    hash: &'a Hash,
    now: Millis,
    len: usize,
    /// Their positions; none: they are drawn from among all.
    listed: Option<Vec<usize>>,
}

impl<'a> Present<'a> {
    fn new(hash: &'a Hash, keys: &Locked<'_>) -> Self {
        let (now, len) = (keys.now(), hash.count(keys.now()));
        let there = |position: &usize| hash.at(*position, now).is_some();
        let is_listed =
            len < hash.len() && (keys.rules < version::HRANDFIELD_REDRAWS || len * MAX_DRAWS < hash.len());
        Self { hash, now, len, listed: is_listed.then(|| (0..hash.len()).filter(there).collect()) }
    }

    fn at(&self, position: usize) -> Option<(Element<'a>, Element<'a>)> {
        self.hash.at(position, self.now)
    }

    /// The position of one of them.
    fn draw(&self, keys: &Locked<'_>) -> usize {
        match &self.listed {
            Some(listed) => listed.get(draw(keys, self.len)).copied().unwrap_or(0),
            None if self.len == self.hash.len() => draw(keys, self.len),
            None => {
                shuffled(keys, self.hash.len()).find(|position| self.at(*position).is_some()).unwrap_or(0)
            }
        }
    }

    /// The positions of `count` different ones, or of all.
    fn distinct(&self, keys: &Locked<'_>, count: usize) -> Vec<usize> {
        let is_there = |position: &usize| self.at(*position).is_some();
        match &self.listed {
            Some(listed) => distinct(keys, self.len, count).into_iter().map(|nth| listed[nth]).collect(),
            None if count >= self.len => (0..self.hash.len()).filter(is_there).collect(),
            None => shuffled(keys, self.hash.len()).filter(is_there).take(count).collect(),
        }
    }
}

fn write_fields(
    fields: &Present<'_>,
    positions: impl ExactSizeIterator<Item = usize>,
    with_values: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let start = reply.mark();
    let paired = with_values && reply.proto() == Proto::Resp3;
    let per_field = if with_values && !paired { 2 } else { 1 };
    reply.array(positions.len() * per_field);
    for (field, value) in positions.filter_map(|position| fields.at(position)) {
        if paired {
            reply.array(2);
        }
        reply.bulk(&field);
        if with_values {
            reply.bulk(&value);
        }
        check(reply, start)?;
    }
    Ok(())
}
