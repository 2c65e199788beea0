//! MEMORY STATS: the figures of `INFO memory` by the names that Redis has for them there, and some for each database.

use std::collections::BTreeMap;

use slotcast_command::error::CommandError;
use slotcast_keyspace::Keyspace;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::info::facts::Facts;
use crate::info::memory::ratio;
use crate::shared::allocator::Allocator;
use crate::verdict::Verdict;

/// The command's function.
pub fn memory_statistics(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let facts = Facts::gather(context, session.client.local_addr.port(), session.port);
    let (keys, databases) = databases(context);
    let (integers, ratios) = (integers(&facts, keys), ratios(&facts));
    reply.map(integers.len() + databases.len() + ratios.len());
    for (name, figure) in integers {
        reply.bulk(name.as_bytes());
        reply.integer(figure);
    }
    for (number, overheads) in databases {
        reply.bulk(format!("db.{number}").as_bytes());
        reply.map(overheads.len());
        for (name, bytes) in
            ["overhead.hashtable.main", "overhead.hashtable.expires"].into_iter().zip(overheads)
        {
            reply.bulk(name.as_bytes());
            reply.integer(bytes as i64);
        }
    }
    for (name, figure) in ratios {
        reply.bulk(name.as_bytes());
        reply.double(figure);
    }
    Ok(Verdict::Replied)
}

/// The keys of all replicas here; and for each database that has any, the bytes of its slots and of its expiry index.
fn databases(context: &Context) -> (u64, BTreeMap<u32, [usize; 2]>) {
    let (mut keys, mut databases) = (0, BTreeMap::<u32, [usize; 2]>::new());
    for keyspace in context.keyspaces.load().values().flat_map(|keyspace| keyspace.databases()) {
        if let count @ 1.. = keyspace.usage().keys {
            let [main, expires] = databases.entry(keyspace.number).or_default();
            keys += count as u64;
            *main += Keyspace::fixed_memory();
            *expires += keyspace.deadlines.memory();
        }
    }
    (keys, databases)
}

fn integers(facts: &Facts, keys: u64) -> Vec<(&'static str, i64)> {
    let (Allocator { allocated, active, resident: held }, resident) =
        (facts.allocator, facts.vitals.resident);
    let sizes = [
        ("peak.allocated", facts.memory_peak),
        ("total.allocated", facts.memory),
        ("keys.count", keys),
        ("keys.bytes-per-key", facts.memory / keys.max(1)),
        ("accounted.bytes", facts.memory_parts.iter().map(|part| part.bytes).sum()),
    ];
    let parts = facts.memory_parts.iter().map(|part| (part.statistic, part.bytes));
    let further = [
        // No client is a replica.
        ("clients.slaves", 0),
        ("aof.buffer", facts.journal_buffer()),
        ("lua.caches", facts.scripts.script_bytes),
        ("functions.caches", facts.scripts.function_bytes),
        ("overhead.total", facts.overhead()),
        ("allocator.allocated", allocated),
        ("allocator.active", active),
        ("allocator.resident", held),
    ];
    let sizes =
        sizes.into_iter().chain(resident.map(|bytes| ("resident.bytes", bytes))).chain(parts).chain(further);
    let mut integers = Vec::from_iter(sizes.map(|(name, bytes)| (name, bytes as i64)));
    if let Some(resident) = resident {
        integers.push(("fragmentation.bytes", resident.saturating_sub(facts.memory) as i64));
        integers.push(("rss-overhead.bytes", resident as i64 - held as i64));
    }
    integers
}

fn ratios(facts: &Facts) -> Vec<(&'static str, f64)> {
    let (Allocator { allocated, active, resident: held }, resident) =
        (facts.allocator, facts.vitals.resident);
    let mut ratios = vec![
        ("dataset.percentage", facts.dataset_percentage()),
        ("peak.percentage", 100.0 * ratio(facts.memory, facts.memory_peak)),
        ("allocator-fragmentation.ratio", ratio(active, allocated)),
        ("allocator-rss.ratio", ratio(held, active)),
    ];
    if let Some(resident) = resident {
        ratios.push(("rss-overhead.ratio", ratio(resident, held)));
        ratios.push(("fragmentation", ratio(resident, facts.memory)));
    }
    ratios
}
