//! Bloom filter commands. As in Redis, none of them has a keyspace notification of its own.

mod allocation;
mod options;

use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::filter::head::{Head, Invalid, LayerHead, SCALING};
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::argument::{is_word, natural_or};
use crate::bloom::options::{Insertion, Options};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("bf.add", 3, add)
        .flags(Flags::DENYOOM)
        .allocates(allocation::of_add)
        .keys(&[one_key("RW ACCESS INSERT")])
        .docs(
            "bf",
            "1.0.0",
            "O(K) where K is the number of hashes of all layers.",
            "Add an item to a Bloom filter.",
        ),
    Command::read("bf.exists", 3, exists).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs(
        "bf",
        "1.0.0",
        "O(K) where K is the number of hashes of all layers.",
        "Determine if an item may have been added to a Bloom filter.",
    ),
    Command::write("bf.madd", -3, madd)
        .flags(Flags::DENYOOM)
        .allocates(allocation::of_add)
        .keys(&[one_key("RW ACCESS INSERT")])
        .docs(
            "bf",
            "1.0.0",
            "O(K) for each item, where K is the number of hashes of all layers.",
            "Add one or more items to a Bloom filter.",
        ),
    Command::read("bf.mexists", -3, mexists).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs(
        "bf",
        "1.0.0",
        "O(K) for each item, where K is the number of hashes of all layers.",
        "Determine which items may have been added to a Bloom filter.",
    ),
    Command::write("bf.insert", -4, insert)
        .flags(Flags::DENYOOM)
        .allocates(allocation::of_insert)
        .keys(&[one_key("RW ACCESS INSERT")])
        .docs(
            "bf",
            "1.0.0",
            "O(K) for each item, where K is the number of hashes of all layers.",
            "Add items to a Bloom filter, with options for creating it.",
        ),
    Command::write("bf.reserve", -4, reserve)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .allocates(allocation::of_reserve)
        .keys(&[one_key("RW INSERT")])
        .docs(
            "bf",
            "1.0.0",
            "O(1) for each 4 KiB of the filter.",
            "Create an empty Bloom filter with an error rate and a capacity.",
        ),
    Command::read("bf.card", 2, card).flags(Flags::FAST).keys(&[one_key("RO")]).docs(
        "bf",
        "2.4.4",
        "O(L) where L is the number of layers.",
        "Get the number of items that a Bloom filter has taken as new.",
    ),
    Command::read("bf.info", -2, info).flags(Flags::FAST).keys(&[one_key("RO")]).docs(
        "bf",
        "1.0.0",
        "O(L) where L is the number of layers.",
        "Get the capacity, size and other numbers of a Bloom filter.",
    ),
    Command::read("bf.debug", 2, debug).keys(&[one_key("RO")]).docs(
        "bf",
        "1.0.0",
        "O(L) where L is the number of layers.",
        "Describe each layer of a Bloom filter.",
    ),
    Command::read("bf.scandump", 3, scandump).keys(&[one_key("RO ACCESS")]).docs(
        "bf",
        "1.0.0",
        "O(N) where N is the length of the chunk.",
        "Read a Bloom filter a chunk at a time.",
    ),
    Command::write("bf.loadchunk", 4, loadchunk)
        .flags(Flags::DENYOOM)
        .allocates(allocation::of_loadchunk)
        .keys(&[one_key("RW UPDATE")])
        .docs(
            "bf",
            "1.0.0",
            "O(N) where N is the length of the chunk.",
            "Write a chunk that BF.SCANDUMP has read.",
        ),
];

/// Bytes of bits in one reply of BF.SCANDUMP. Redis gives up to 16 MiB, and loads any length. With this one neither the read nor
/// the BF.LOADCHUNK that follows holds a slot for more than about a millisecond.
const MAX_CHUNK: usize = 1 << 20;
/// What the `Size` of BF.INFO counts beside the bits, for a filter and for each layer. Constants, so that all replicas agree.
const FILTER_OVERHEAD: u64 = 32;
const LAYER_OVERHEAD: u64 = 64;

const NOT_FOUND: CommandError = CommandError::text("ERR not found");
const BAD_CURSOR: &str = "ERR invalid iterator";

fn create(keys: &mut Locked<'_>, key: &[u8], head: Result<Head, Invalid>) -> Outcome {
    if keys.get::<Filter>(key)?.is_some() {
        return Err(CommandError::text("ERR item exists"));
    }
    keys.put(key, Filter::new(&head?)?, Deadline::Never);
    Ok(())
}

fn reserve(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    create(keys, args.at(1), Options::of_reserve(args)?.head())?;
    reply.ok();
    Ok(())
}

/// Writes a reply for each item, up to the first for which a filter that does not scale is full. Returns whether any was new, and
/// the number of replies.
fn add_each(
    filter: &mut Filter,
    items: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(bool, usize), CommandError> {
    let mut changed = false;
    for (nth, item) in items.iter().enumerate() {
        match filter.add(item) {
            Ok(is_new) => {
                changed |= is_new;
                reply.boolean(is_new);
            }
            Err(Invalid::Full) => {
                reply.error(&CommandError::from(Invalid::Full).0);
                return Ok((changed, nth + 1));
            }
            Err(reason) => return Err(reason.into()),
        }
    }
    Ok((changed, items.len()))
}

/// The same on a key. A request that meets a limit fails as a whole: an error inside an array is easily missed, and the filter would
/// then deny an item that its user believes to be there.
fn add_items(
    keys: &mut Locked<'_>,
    insertion: Insertion<'_>,
    reply: &mut Reply<'_>,
) -> Result<usize, CommandError> {
    let Insertion { key, items, options } = insertion;
    let mut add_to = |filter: &mut Filter| {
        let mut tentative = if filter.is_empty() {
            Filter::new(&options.ok_or(NOT_FOUND)?.head()?)?
        } else if items.len() > 1 && filter.would_outgrow(items.len() as u64) {
            filter.clone()
        } else {
            return add_each(filter, items, reply);
        };
        add_each(&mut tentative, items, reply).inspect(|_| *filter = tentative)
    };
    keys.edit(key, |filter| match add_to(filter) {
        Ok((changed, replies)) => (changed, Ok(replies)),
        Err(error) => (false, Err(error)),
    })?
}

fn add(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    add_items(keys, Insertion::of_add(args), reply).map(drop)
}

fn madd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    add_as_array(keys, Insertion::of_add(args), reply)
}

fn insert(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    add_as_array(keys, Insertion::of_insert(args)?, reply)
}

fn add_as_array(keys: &mut Locked<'_>, insertion: Insertion<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = reply.mark();
    let answered = add_items(keys, insertion, reply)?;
    reply.array_at(start, answered);
    Ok(())
}

fn exists(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    // As in Redis, a key of another type is no error here.
    let filter = keys.get::<Filter>(args.at(1)).ok().flatten();
    for item in args.from(2) {
        reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

fn mexists(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(args.len() - 2);
    exists(keys, args, reply)
}

fn card(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<Filter>(args.at(1))?.map_or(0, Filter::items) as i64);
    Ok(())
}

fn info(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(CommandError::arity("bf.info"));
    }
    let head = keys.get::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?.head();
    let sum = |of: fn(&LayerHead) -> u64| head.layers.iter().map(of).sum::<u64>();
    let fields = [
        ("capacity", "Capacity", Some(sum(|layer| layer.capacity))),
        ("size", "Size", Some(FILTER_OVERHEAD + sum(|layer| LAYER_OVERHEAD + layer.bits / 8))),
        ("filters", "Number of filters", Some(head.layers.len() as u64)),
        ("items", "Number of items inserted", Some(head.items)),
        ("expansion", "Expansion rate", (head.options == SCALING).then_some(head.expansion.into())),
    ];
    let shown = match args.get(2).map(|word| fields.iter().find(|(option, ..)| is_word(word, option))) {
        None => &fields,
        Some(Some(field)) => std::slice::from_ref(field),
        Some(None) => return Err(CommandError::text("ERR Invalid information value")),
    };
    let has_names = shown.len() > 1 || reply.proto() == Proto::Resp3;
    if has_names {
        reply.map(shown.len())
    } else {
        reply.array(1)
    }
    for (_, name, value) in shown {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.integer(*value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

fn debug(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let head = keys.get::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?.head();
    reply.array(1 + head.layers.len());
    reply.bulk(format!("size:{}", head.items).as_bytes());
    for LayerHead { capacity, error, hashes, bits, items, .. } in head.layers {
        let shape = format!("bytes:{} bits:{bits} hashes:{hashes} hashwidth:64", bits / 8);
        reply.bulk(format!("{shape} capacity:{capacity} size:{items} ratio:{error:?}").as_bytes());
    }
    Ok(())
}

/// The cursor is 0 for the head, and then 1 + an offset in the bytes of all layers.
fn scandump(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let filter = keys.get::<Filter>(args.at(1))?.ok_or(NOT_FOUND)?;
    let (next, chunk) = match natural_or(args.at(2), BAD_CURSOR)? {
        0 => (1, filter.head().encode()),
        cursor => {
            let chunk = filter.chunk(cursor - 1, MAX_CHUNK);
            (if chunk.is_empty() { 0 } else { cursor + chunk.len() }, chunk)
        }
    };
    reply.array(2);
    reply.integer(next as i64);
    reply.bulk(&chunk);
    Ok(())
}

/// A chunk comes with the cursor that BF.SCANDUMP returned beside it, which points behind its end.
fn loadchunk(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, chunk) = (args.at(1), args.at(3));
    match natural_or(args.at(2), BAD_CURSOR)? {
        1 => create(keys, key, Head::decode(chunk))?,
        cursor => {
            keys.get::<Filter>(key)?.ok_or(NOT_FOUND)?;
            let offset = cursor.checked_sub(1 + chunk.len()).ok_or(Invalid::Chunk)?;
            keys.edit(key, |filter: &mut Filter| {
                let loaded = filter.load(offset, chunk);
                (loaded.is_ok(), loaded)
            })??;
        }
    }
    reply.ok();
    Ok(())
}
