//! CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS, CANCELSLOTMIGRATIONS, as Valkey 9 has them; and SETSLOT as `redis-cli --cluster
//! reshard` uses it: MIGRATING begins the migration of one slot, GETKEYSINSLOT waits for its end and then finds no key to
//! bring over, NODE waits until everybody is told.
//!
//! Slots go from shard to shard, and shards are led by nodes: slots of this node are those of the shards that it leads, and
//! they go to the shard whose home the named node is.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::{Migration, Ranges, State, Wanted, contains, each};
use slotcast_topology::view::View;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;

use crate::Session;
use crate::cluster::lookup::view;
use crate::context::Context;
use crate::verdict::Verdict;

type Answer = Result<Verdict, CommandError>;

fn error(text: String) -> CommandError {
    CommandError(format!("ERR {text}").into())
}

/// MIGRATESLOTS SLOTSRANGE first last [first last ...] NODE id [SLOTSRANGE ...]
pub fn migrate(_: &mut Session, context: &Context, args: Args<'_>, _: &mut Reply<'_>) -> Answer {
    let view = view(context)?;
    if view.topology.version < version::SLOT_MIGRATIONS {
        return Err(CommandError::too_new("cluster|migrateslots"));
    }
    let mut words = args.from(2).iter();
    let (mut wanted, mut named) = (Vec::new(), Ranges::new());
    while let Some(word) = words.next() {
        // valkey-cli 9.1 sends the word with the zero that ends it in C.
        let word = word.strip_suffix(b"\0").unwrap_or(word);
        if !word.eq_ignore_ascii_case(b"slotsrange") {
            return Err(CommandError::SYNTAX);
        }
        let ranges = ranges(&mut words, &mut named)?;
        let target = words.next().ok_or(CommandError::SYNTAX)?;
        let to = shard_of(&view, target)?;
        wanted.extend(by_giver(&view, &ranges)?.into_iter().map(|(from, slots)| Wanted { slots, from, to }));
    }
    if wanted.iter().any(|wanted| wanted.from == wanted.to) {
        return Err(CommandError::text("ERR Target node can not be this node."));
    }
    Ok(Verdict::ChangeTopology(Box::new(Change::Migrate { wanted, now: context.clock.machine() })))
}

/// Pairs of slots up to the word NODE. None of them may be `named` already.
fn ranges<'a>(
    words: &mut impl Iterator<Item = &'a [u8]>,
    named: &mut Ranges,
) -> Result<Ranges, CommandError> {
    let mut ranges = Ranges::new();
    loop {
        let first = match words.next() {
            Some(word) if word.eq_ignore_ascii_case(b"node") => break,
            Some(word) if ranges.is_empty() || parse_i64(word).is_some() => slot(word)?,
            _ => return Err(CommandError::SYNTAX),
        };
        let last = words.next().ok_or(CommandError::text("ERR No end slot for final slot range"))?;
        let last = slot(last)?;
        if first > last {
            return Err(error(format!("Start slot number {first} is greater than end slot number {last}.")));
        }
        if let Some((one, other)) = named.iter().find(|(one, other)| first <= *other && *one <= last) {
            return Err(error(format!(
                "Slot range {first}-{last} overlaps with previous range {one}-{other}."
            )));
        }
        ranges.push((first, last));
        named.push((first, last));
    }
    if ranges.is_empty() {
        return Err(CommandError::text("ERR No slot ranges specified"));
    }
    Ok(ranges)
}

fn slot(word: &[u8]) -> Result<u16, CommandError> {
    let slot = parse_i64(word).and_then(|slot| u16::try_from(slot).ok());
    let slot = slot.filter(|slot| usize::from(*slot) < SLOTS);
    slot.ok_or(CommandError::text("ERR Invalid or out of range slot"))
}

/// The shard that a node is the home of.
fn shard_of(view: &View, id: &[u8]) -> Result<GroupId, CommandError> {
    let text = String::from_utf8_lossy(id);
    let id: NodeId = text.parse().map_err(|_| error(format!("Invalid node name: {text}")))?;
    if !view.topology.nodes.contains_key(&id) {
        return Err(error(format!("Unknown node name: {text}")));
    }
    if id == view.me {
        return Err(CommandError::text("ERR Target node can not be this node."));
    }
    let homes = view.topology.shards.iter().filter(|(_, shard)| shard.home == id);
    let shard = homes.map(|(group, _)| *group).next();
    shard.ok_or_else(|| {
        error(format!("Node {text} is the home of no shard: make it one with CLUSTER FAILOVER"))
    })
}

/// The slots by the shard that has them; this node must lead it.
fn by_giver(view: &View, ranges: &Ranges) -> Result<BTreeMap<GroupId, Ranges>, CommandError> {
    let mut givers: BTreeMap<GroupId, Ranges> = BTreeMap::new();
    for slot in each(ranges) {
        let owner = view.topology.slots.owner(slot).filter(|owner| view.serves(*owner));
        let owner = owner.ok_or(CommandError::text("ERR Slots are not served by this node."))?;
        if view.topology.migrations.open.iter().any(|open| contains(&open.slots, slot)) {
            return Err(error(format!("I am already migrating slot {slot}.")));
        }
        let slots = givers.entry(owner).or_default();
        match slots.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => slots.push((slot, slot)),
        }
    }
    Ok(givers)
}

/// GETSLOTMIGRATIONS
pub fn list(_: &mut Session, context: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Answer {
    let view = view(context)?;
    let migrations = &view.topology.migrations;
    // The newest first, as in Valkey.
    let all = migrations.open.iter().rev().chain(migrations.over.iter().rev());
    let mine = all.filter_map(|migration| {
        let [from, to] = [migration.from, migration.to].map(|shard| view.master(shard));
        let operation = match Some(view.me) {
            me if me == from => "EXPORT",
            me if me == to => "IMPORT",
            _ => return None,
        };
        Some((migration, operation, from, to))
    });
    let mine: Vec<_> = mine.collect();
    reply.array(mine.len());
    for (migration, operation, from, to) in mine {
        show(migration, migrations.is_at_work(migration), operation, [from, to], reply);
    }
    Ok(Verdict::Replied)
}

fn show(
    migration: &Migration,
    is_at_work: bool,
    operation: &str,
    [from, to]: [Option<NodeId>; 2],
    reply: &mut Reply<'_>,
) {
    let ranges = migration.slots.iter().map(|(first, last)| format!("{first}-{last}"));
    let node = |node: Option<NodeId>| node.map(|node| node.to_string()).unwrap_or_default();
    let (state, message) = match &migration.state {
        State::Open if !is_at_work => ("waiting-to-snapshot", ""),
        State::Open if operation == "IMPORT" => ("receiving-snapshot", ""),
        State::Open => ("snapshotting", ""),
        State::Done => ("success", ""),
        State::Cancelled => ("cancelled", ""),
        State::Failed(why) => ("failed", why.as_str()),
    };
    reply.map(12);
    for (field, value) in [
        ("name", format!("{:040x}", migration.id)),
        ("operation", operation.to_owned()),
        ("slot_ranges", ranges.collect::<Vec<_>>().join(" ")),
        ("target_node", node(to)),
        ("source_node", node(from)),
    ] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    for (field, time) in [
        ("create_time", migration.asked),
        ("last_update_time", migration.changed),
        ("last_ack_time", migration.changed),
    ] {
        reply.bulk(field.as_bytes());
        reply.integer((time / 1000) as i64);
    }
    for (field, value) in [("state", state), ("message", message)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    for field in ["cow_size", "remaining_repl_size"] {
        reply.bulk(field.as_bytes());
        reply.integer(0);
    }
}

/// CANCELSLOTMIGRATIONS
pub fn cancel(_: &mut Session, context: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Answer {
    let view = view(context)?;
    let open = view.topology.migrations.open.iter();
    let mine = open.filter(|open| open.state == State::Open && view.serves(open.from));
    let of: Vec<u64> = mine.map(|open| open.id).collect();
    if of.is_empty() {
        return Err(CommandError::text("ERR No migrations ongoing"));
    }
    Ok(Verdict::ChangeTopology(Box::new(Change::CancelMigrations { of, now: context.clock.machine() })))
}

/// SETSLOT slot IMPORTING id | MIGRATING id | NODE id | STABLE
pub fn set_slot(_: &mut Session, context: &Context, args: Args<'_>, reply: &mut Reply<'_>) -> Answer {
    let (view, slot, now) = (view(context)?, slot(args.at(2))?, context.clock.machine());
    let migrations = &view.topology.migrations;
    match (&*args.at(3).to_ascii_lowercase(), args.get(4)) {
        // The other node brings the keys.
        (b"importing", Some(_)) => {}
        (b"migrating", Some(id)) => {
            let (to, givers) = (shard_of(&view, id)?, by_giver(&view, &vec![(slot, slot)])?);
            let wanted = givers.into_iter().map(|(from, slots)| Wanted { slots, from, to }).collect();
            return Ok(Verdict::ChangeTopology(Box::new(Change::Migrate { wanted, now })));
        }
        (b"node", Some(id)) => {
            let owner = view.topology.slots.owner(slot);
            let home = owner.and_then(|owner| view.topology.shards.get(&owner)).map(|shard| shard.home);
            let masters = [home, owner.and_then(|owner| view.master(owner))].into_iter().flatten();
            if !masters.into_iter().any(|node| node.to_string().as_bytes() == id) {
                return Ok(Verdict::AwaitMove);
            }
        }
        (b"stable", None) => {
            let of: Vec<u64> = migrations.of(slot).map(|open| open.id).into_iter().collect();
            if !of.is_empty() {
                return Ok(Verdict::ChangeTopology(Box::new(Change::CancelMigrations { of, now })));
            }
        }
        _ => return Err(CommandError::text("ERR Invalid CLUSTER SETSLOT action or number of arguments")),
    }
    reply.ok();
    Ok(Verdict::Replied)
}

/// What SETSLOT has made of a slot that was this node's.
pub enum Leaving {
    /// It is on its way.
    Now,
    /// It has gone.
    Gone,
}

/// Whether a slot leaves this node, or has left it, as SETSLOT said.
pub fn leaving(view: &View, slot: u16) -> Option<Leaving> {
    let migrations = &view.topology.migrations;
    let is_it = |migration: &&Migration| {
        migration.slots == [(slot, slot)] && view.master(migration.from) == Some(view.me)
    };
    if migrations.open.iter().any(|open| is_it(&open)) {
        return Some(Leaving::Now);
    }
    let has_gone =
        |over: &Migration| over.state == State::Done && view.topology.slots.owner(slot) == Some(over.to);
    migrations.over.iter().rfind(is_it).filter(|over| has_gone(over)).map(|_| Leaving::Gone)
}
