//! CLUSTER SLOT-STATS, with Valkey's syntax, reply and errors: figures of the slots that this node leads.
//!
//! `key-count` is exact. The others are estimated from [samples](crate::sampling) that are always taken;
//! `cluster-slot-stats-enabled` only decides whether the reply has them, as it does in Valkey.

use std::cmp::Reverse;

use slotcast_command::argument::is_word;
use slotcast_command::error::CommandError;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;

use crate::Session;
use crate::cluster::lookup::view;
use crate::context::Context;
use crate::sampling::traffic::SlotCost;
use crate::verdict::Verdict;

const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

enum Selection {
    Range(u16, u16),
    Order { metric: usize, limit: usize, ascending: bool },
}

pub fn slot_stats(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let metrics =
        &METRICS[..if context.config.live().cluster_slot_stats_enabled { METRICS.len() } else { 1 }];
    let selection = selection(args, metrics)?;
    let (first, last) = match selection {
        Selection::Range(first, last) => (first, last),
        Selection::Order { .. } => (0, SLOTS as u16 - 1),
    };
    let (keyspaces, costs) = (context.keyspaces.load(), context.samples.traffic.costs());
    let figures = |slot: u16| {
        let shard = view.topology.slots.owner(slot)?;
        // At its replica port a node is a replica of the shards that it follows.
        let is_shown = (view.master(shard) == Some(view.me)) != session.port.replica;
        let keys = keyspaces.get(&shard).filter(|_| is_shown)?.slot_len(slot);
        let SlotCost { nanos, bytes_in, bytes_out } = costs[usize::from(slot)];
        Some((slot, [keys as u64, nanos / 1000, bytes_in, bytes_out]))
    };
    let mut slots: Vec<(u16, [u64; 4])> = (first..=last).filter_map(figures).collect();
    if let Selection::Order { metric, limit, ascending } = selection {
        // Stable: of equal slots the lower comes first.
        match ascending {
            true => slots.sort_by_key(|(_, figures)| figures[metric]),
            false => slots.sort_by_key(|(_, figures)| Reverse(figures[metric])),
        }
        slots.truncate(limit);
    }
    reply.array(slots.len());
    for (slot, figures) in slots {
        reply.array(2);
        reply.integer(slot.into());
        reply.map(metrics.len());
        for (metric, figure) in metrics.iter().zip(figures) {
            reply.bulk(metric.as_bytes());
            reply.integer(figure as i64);
        }
    }
    Ok(Verdict::Replied)
}

fn selection(args: Args<'_>, metrics: &[&str]) -> Result<Selection, CommandError> {
    if is_word(args.at(2), "slotsrange") && args.len() == 5 {
        let (first, last) = (slot(args.at(3))?, slot(args.at(4))?);
        if first > last {
            let error = format!("ERR Start slot number {first} is greater than end slot number {last}");
            return Err(CommandError(error.into()));
        }
        return Ok(Selection::Range(first, last));
    }
    if !is_word(args.at(2), "orderby") {
        let name = String::from_utf8_lossy(args.at(1));
        let error =
            format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLUSTER HELP.");
        return Err(CommandError(error.into()));
    }
    let metric = metrics.iter().position(|metric| args.at(3).eq_ignore_ascii_case(metric.as_bytes()));
    let metric = metric.ok_or(CommandError::text("ERR Unrecognized sort metric for ORDERBY."))?;
    let (mut limit, mut ascending, mut words) = (None, None, args.from(4).iter());
    while let Some(word) = words.next() {
        let is_repeated = if is_word(word, "limit") {
            limit.replace(slot_count(words.next().ok_or(CommandError::SYNTAX)?)?).is_some()
        } else if is_word(word, "asc") || is_word(word, "desc") {
            ascending.replace(is_word(word, "asc")).is_some()
        } else {
            return Err(CommandError::SYNTAX);
        };
        if is_repeated {
            return Err(CommandError::text("ERR Multiple filters of the same type are disallowed."));
        }
    }
    Ok(Selection::Order { metric, limit: limit.unwrap_or(SLOTS), ascending: ascending.unwrap_or(false) })
}

fn slot(word: &[u8]) -> Result<u16, CommandError> {
    let slot = parse_i64(word).filter(|slot| (0..SLOTS as i64).contains(slot));
    slot.map(|slot| slot as u16).ok_or(CommandError::text("ERR Invalid or out of range slot"))
}

fn slot_count(word: &[u8]) -> Result<usize, CommandError> {
    let count = parse_i64(word).filter(|count| (1..=SLOTS as i64).contains(count));
    let error = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
    count.map(|count| count as usize).ok_or(CommandError::text(error))
}
