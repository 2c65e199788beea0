//! CLUSTER MEET, ADDSLOTS, SET-CONFIG-EPOCH and REPLICATE, as far as `redis-cli --cluster create` and `add-node` send them.
//!
//! They make a cluster out of nodes that have none (see [`Gathering`]), and let a node into one. A cluster that there is
//! decides itself who serves which slots and who has copies of them.
//!
//! [`Gathering`]: slotcast_topology::gathering::Gathering

use std::net::{IpAddr, SocketAddr};

use slotcast_command::error::CommandError;
use slotcast_config::setting::BUS_PORT_OFFSET;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;
use tokio::time::Instant;

use crate::Session;
use crate::cluster::lookup::{known_node, view};
use crate::context::Context;
use crate::verdict::Verdict;

const NO_SLOT: CommandError = CommandError::text("ERR Invalid or out of range slot");

fn refused(text: String) -> CommandError {
    CommandError(text.into())
}

/// CLUSTER MEET ip port [bus-port].
pub fn meet(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    view(context)?;
    let [host, port] = [2, 3].map(|at| String::from_utf8_lossy(args.at(at)));
    let number = |word: &str| word.parse::<i64>().ok();
    let port =
        number(&port).ok_or_else(|| refused(format!("ERR Invalid TCP base port specified: {port}")))?;
    let bus_port = match args.get(4).map(String::from_utf8_lossy) {
        Some(word) => {
            number(&word).ok_or_else(|| refused(format!("ERR Invalid TCP bus port specified: {word}")))?
        }
        None => match context.config.startup.cluster_port {
            0 => port.saturating_add(BUS_PORT_OFFSET.into()),
            port => port.into(),
        },
    };
    let address = host.parse::<IpAddr>().ok().zip(u16::try_from(bus_port).ok().filter(|port| *port > 0));
    let (ip, bus_port) =
        address.ok_or_else(|| refused(format!("ERR Invalid node address specified: {host}:{port}")))?;
    context.gathering.name(SocketAddr::new(ip, bus_port), Instant::now());
    reply.ok();
    Ok(Verdict::Replied)
}

/// CLUSTER ADDSLOTS slot ...
pub fn add_slots(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let slots: Result<Vec<u16>, CommandError> = args.from(2).iter().map(slot).collect();
    add(context, &slots?, reply)
}

/// CLUSTER ADDSLOTSRANGE first last ...
pub fn add_slot_ranges(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::text("ERR wrong number of arguments for 'cluster|addslotsrange' command"));
    }
    let mut slots = Vec::new();
    for at in (2..args.len()).step_by(2) {
        let (first, last) = (slot(args.at(at))?, slot(args.at(at + 1))?);
        if first > last {
            return Err(refused(format!(
                "ERR start slot number {first} is greater than end slot number {last}"
            )));
        }
        slots.extend(first..=last);
        if slots.len() > SLOTS {
            return Err(NO_SLOT);
        }
    }
    add(context, &slots, reply)
}

fn slot(word: &[u8]) -> Result<u16, CommandError> {
    let slot = parse_i64(word).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| usize::from(*slot) < SLOTS).ok_or(NO_SLOT)
}

fn add(context: &Context, slots: &[u16], reply: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    if let Some(busy) = slots.iter().find(|slot| view.topology.slots.owner(**slot).is_some()) {
        return Err(refused(format!("ERR Slot {busy} is already busy")));
    }
    context.gathering.take(slots).map_err(|busy| refused(format!("ERR Slot {busy} is already busy")))?;
    reply.ok();
    Ok(Verdict::Replied)
}

/// CLUSTER SET-CONFIG-EPOCH: a cluster has one epoch, its topology's, so there is nothing to set.
pub fn set_epoch(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let epoch = parse_i64(args.at(2)).ok_or(CommandError::NOT_INTEGER)?;
    if epoch < 0 {
        return Err(refused(format!("ERR Invalid config epoch specified: {epoch}")));
    }
    if !view(context)?.topology.nodes.is_empty() {
        return Err(CommandError::text(
            "ERR The user can assign a config epoch only when the node does not know any other node.",
        ));
    }
    reply.ok();
    Ok(Verdict::Replied)
}

/// CLUSTER REPLICATE: every shard has its copies already (`cluster-copies`), on nodes that the cluster has chosen.
pub fn replicate(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    if known_node(&view, args.at(2))? == view.me && !session.port.replica {
        return Err(CommandError::text("ERR Can't replicate myself"));
    }
    reply.ok();
    Ok(Verdict::Replied)
}
