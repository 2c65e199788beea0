//! CLUSTER: the cluster as clients and tools are told to see it.
//!
//! A node may lead some shards and follow others, but at its port it is shown in one role: as master of the slots it leads, or as a
//! replica if it leads none. Several clients lose whole shards, silently, when one address stands in two roles. Where it is a replica
//! too it has another address and another id (`replica-port`). So `masters` turns the view into masters and their
//! replicas, and SLOTS, SHARDS and NODES (`listing`) only print that. All nodes print the same, apart from `myself`:
//! tools compare. Nothing here decides about redirects, and nothing but FAILOVER,
//! `abandoning`, `arrangement`, `promotion` and `migrations` changes the topology.

mod abandoning;
mod arrangement;
mod failover;
mod forming;
mod keys;
mod listing;
mod lookup;
pub(crate) mod masters;
mod migrations;
pub mod naming;
mod promotion;
mod skipping;
mod slot_stats;
mod status;

use slotcast_base::id::NodeId;
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::unbatched::{ADMINISTERS, WAITS};
use slotcast_net::bus::roster::{Connections, Direction};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::failover::{lacks_majority, replicated_here};
use crate::cluster::lookup::{known_node, view};
use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::row::{Refused, Row};
use crate::shared::listings::Listing;
use crate::verdict::Verdict;

/// The rows of this room.
pub const ROWS: &[Row] = &[Row::container("cluster", SUBCOMMANDS).refuses(REFUSED).docs(
    "cluster",
    "3.0.0",
    "Depends on subcommand.",
    "A container for commands about the cluster.",
)];

const REFUSED: &[Refused] = &[
    Refused { names: &["bumpepoch", "saveconfig"], why: "the cluster manages its membership itself" },
    Refused {
        names: &["delslots", "delslotsrange", "flushslots"],
        why: "the cluster assigns its slots itself",
    },
];

const PUBLIC: Flags = Flags::STALE;
const ADMIN: Flags = Flags::ADMIN.or(Flags::STALE);
const FORMS: Flags = ADMIN.or(Flags::NO_ASYNC_LOADING);
const VARIES: &[&str] = &["nondeterministic_output"];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("slots", 2, slots).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "3.0.0", "O(N) where N is the total number of Cluster nodes", "Returns which node serves which slots."),
    Row::new("shards", 2, shards).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "7.0.0", "O(N) where N is the total number of cluster nodes", "Returns the masters, each with its slots and replicas."),
    Row::new("nodes", 2, nodes).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "3.0.0", "O(N) where N is the total number of Cluster nodes", "Returns all nodes, one a line."),
    Row::new("info", 2, info).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "3.0.0", "O(1)", "Returns whether the cluster serves all slots, and some figures."),
    Row::new("health", 2, health).unbatched(WAITS).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "7.4.0", "O(N) where N is the total number of Cluster nodes", "Returns good, degraded or down, and sentences that say what is wrong and what to do."),
    Row::new("myid", 2, my_id).flags(PUBLIC)
        .docs("cluster", "3.0.0", "O(1)", "Returns this node's id."),
    Row::new("myshardid", 2, my_shard_id).flags(PUBLIC.or(Flags::LOADING)).tips(VARIES)
        .docs("cluster", "7.2.0", "O(1)", "Returns the master's id: each is shown as a shard of its own."),
    Row::new("keyslot", 3, keys::slot).flags(PUBLIC)
        .docs("cluster", "3.0.0", "O(N) where N is the number of bytes in the key", "Returns a key's slot."),
    Row::new("countkeysinslot", 3, keys::count).unbatched(ADMINISTERS).flags(PUBLIC)
        .docs("cluster", "3.0.0", "O(1)", "Returns how many keys of a slot this node has a replica of."),
    Row::new("getkeysinslot", 4, keys::some).unbatched(ADMINISTERS).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "3.0.0", "O(N) where N is the number of requested keys", "Returns some keys of a slot this node has a replica of."),
    Row::new("slot-stats", -4, slot_stats::slot_stats).unbatched(ADMINISTERS).flags(PUBLIC.or(Flags::LOADING)).tips(&["nondeterministic_output", "request_policy:all_shards"])
        .docs("cluster", "8.0.0", "O(N) where N is the number of slots", "Returns the keys of this node's slots, and what their requests have cost."),
    Row::new("count-failure-reports", 3, failure_reports).flags(ADMIN).tips(VARIES)
        .docs("cluster", "3.0.0", "O(1)", "Returns 1 if this node cannot reach the node, else 0."),
    Row::new("failover", -2, failover).flags(ADMIN.or(Flags::NO_ASYNC_LOADING))
        .docs("cluster", "3.0.0", "O(1)", "Makes this node the home, and so the master, of shards that other nodes lead."),
    Row::new("meet", -4, forming::meet).flags(FORMS)
        .docs("cluster", "3.0.0", "O(1)", "Brings two nodes into one cluster, if one of them has none yet."),
    Row::new("addslots", -3, forming::add_slots).flags(FORMS)
        .docs("cluster", "3.0.0", "O(N) where N is the total number of hash slot arguments", "Gives slots to a node that has no cluster yet; one is formed once all slots are given."),
    Row::new("addslotsrange", -4, forming::add_slot_ranges).flags(FORMS)
        .docs("cluster", "7.0.0", "O(N) where N is the total number of the slots between the start slot and end slot arguments.", "The same with ranges."),
    Row::new("arrange", -2, arrangement::arrange).flags(FORMS)
        .docs("cluster", "7.4.0", "O(N) where N is the total number of shards and nodes", "Says how many shards and replicas there are to be, and which nodes leave; the cluster does the rest. With DRYRUN or without arguments it returns the steps."),
    Row::new("forget", 3, arrangement::forget).flags(FORMS)
        .docs("cluster", "3.0.0", "O(1)", "Has a node leave the cluster, once others have all that it has."),
    Row::new("promote", -3, promotion::promote).flags(FORMS)
        .docs("cluster", "7.4.0", "O(N) where N is the total number of Cluster nodes", "Has all shards led in another region from now on; the replicas that vote go there, while clients go on. With FORCE it does without the others, which are gone."),
    Row::new("recover", -2, promotion::recover).flags(FORMS)
        .docs("cluster", "7.4.0", "O(N) where N is the total number of Cluster nodes", "With FORCE: goes on with the replicas that are left after most are lost for good, and returns what may be missing."),
    Row::new("abandon", -3, abandoning::abandon).flags(FORMS)
        .docs("cluster", "7.4.0", "O(N) where N is the total number of Cluster nodes", "With FORCE: gives up the keys of shards that have no replica left, and serves their slots again."),
    Row::new("reset", -2, arrangement::reset).flags(ADMIN.or(Flags::NOSCRIPT))
        .docs("cluster", "3.0.0", "O(1)", "Does nothing on a node that serves no slots; others refuse."),
    Row::new("set-config-epoch", 3, forming::set_epoch).flags(FORMS)
        .docs("cluster", "3.0.0", "O(1)", "Does nothing on a node without a cluster: a cluster has one epoch."),
    Row::new("replicate", 3, forming::replicate).flags(FORMS)
        .docs("cluster", "3.0.0", "O(1)", "Does nothing: the cluster chooses the nodes with replicas itself."),
    Row::new("skipentry", 5, skipping::skip_entry).flags(ADMIN)
        .docs("cluster", "7.4.0", "O(1)", "Has all replicas of a shard leave out a log entry that they cannot apply."),
    Row::new("migrateslots", -4, migrations::migrate).flags(ADMIN.or(Flags::NO_ASYNC_LOADING))
        .docs("cluster", "9.0.0", "O(N) where N is the number of slots", "Moves slots of this node to other nodes, while clients go on."),
    Row::new("getslotmigrations", 2, migrations::list).flags(ADMIN.or(Flags::NO_ASYNC_LOADING))
        .docs("cluster", "9.0.0", "O(N) where N is the number of migrations", "Returns the migrations of slots from or to this node, and how they stand."),
    Row::new("cancelslotmigrations", 2, migrations::cancel).flags(ADMIN.or(Flags::NO_ASYNC_LOADING))
        .docs("cluster", "9.0.0", "O(N) where N is the number of migrations", "Ends the migrations of slots from this node; those that have gone have gone."),
    Row::new("setslot", -4, migrations::set_slot).flags(ADMIN.or(Flags::NO_ASYNC_LOADING))
        .docs("cluster", "3.0.0", "O(1)", "Moves a slot to another node, in the steps that redis-cli takes."),
    Row::new("links", 2, links).flags(PUBLIC).tips(VARIES)
        .docs("cluster", "7.0.0", "O(N) where N is the total number of Cluster nodes", "Returns the peers this node reaches."),
    Row::new("replicas", 3, replicas).flags(ADMIN).tips(VARIES)
        .docs("cluster", "5.0.0", "O(1)", "Returns a master's replicas: the nodes with replicas of its slots that lead nothing or have a replica-port."),
    Row::new("slaves", 3, replicas).flags(ADMIN).tips(VARIES)
        .docs("cluster", "3.0.0", "O(1)", "The older name of REPLICAS."),
];

fn slots(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    context.listings.write(
        Listing::Slots,
        &view(context)?,
        session.port,
        Naming::of(context, &session.client),
        reply,
    );
    Ok(Verdict::Replied)
}

fn shards(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    context.listings.write(
        Listing::Shards,
        &view(context)?,
        session.port,
        Naming::of(context, &session.client),
        reply,
    );
    Ok(Verdict::Replied)
}

fn nodes(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let naming = Naming::of(context, &session.client);
    if view.topology.nodes.contains_key(&view.me) {
        context.listings.write(Listing::Nodes, &view, session.port, naming, reply);
    } else {
        view.note_shown();
        let text = listing::nodes(&view, session.port, naming)
            + &listing::stranger(view.me, context, &session.client);
        reply.verbatim("txt", text.as_bytes());
    }
    Ok(Verdict::Replied)
}

fn info(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let status = status::Status::of(context, &*view(context)?);
    reply.verbatim("txt", status.text(&context.links).as_bytes());
    Ok(Verdict::Replied)
}

fn health(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    view(context)?;
    Ok(Verdict::Examine)
}

fn my_id(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let me = view(context)?.me;
    let id = if session.port.replica { me.as_replica() } else { me };
    reply.bulk(id.to_string().as_bytes());
    Ok(Verdict::Replied)
}

fn my_shard_id(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let followed = context.listings.followed(&view, session.port);
    reply.bulk(followed.map_or(view.me, |master| master.id).to_string().as_bytes());
    Ok(Verdict::Replied)
}

fn failure_reports(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let node = known_node(&view, args.at(2))?;
    reply.integer(i64::from(view.unreachable.contains(&node)));
    Ok(Verdict::Replied)
}

fn failover(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let mut words = args.from(2).iter().peekable();
    words.next_if(|word| word.eq_ignore_ascii_case(b"force") || word.eq_ignore_ascii_case(b"takeover"));
    let from = words.next().map(|id| known_node(&view, id)).transpose()?;
    if words.next().is_some() {
        return Err(CommandError::SYNTAX);
    }
    if view.stopping.contains(&view.me) {
        return Err(CommandError::text("ERR This node is shutting down"));
    }
    let shards = replicated_here(&view, from);
    if shards.is_empty() {
        return Err(CommandError::text("ERR You should send CLUSTER FAILOVER to a replica"));
    }
    if shards.iter().any(|shard| lacks_majority(&view, *shard)) {
        return Err(CommandError::text(
            "ERR Most replicas of a shard do not answer, so nobody can lead it. CLUSTER HEALTH says what to do",
        ));
    }
    for shard in shards {
        let asked = context.homes.as_ref().is_some_and(|homes| homes.try_send(shard).is_ok());
        if !asked {
            return Err(CommandError::text("ERR Too many failovers are asked for already, try again later"));
        }
    }
    if let Some(change) = failover::naming(&view, from) {
        return Ok(Verdict::ChangeTopology(Box::new(change)));
    }
    reply.ok();
    Ok(Verdict::Replied)
}

/// A link is all connections in one direction between this node and a peer that answers.
fn links(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let is_peer = |id: &NodeId| {
        *id != view.me && view.topology.nodes.contains_key(id) && !view.unreachable.contains(id)
    };
    let links: Vec<_> = context.links.by_peer().into_iter().filter(|((id, _), _)| is_peer(id)).collect();
    reply.array(links.len());
    for ((id, direction), Connections { since, queued }) in links {
        reply.map(6);
        reply.bulk(b"direction");
        reply.bulk(if direction == Direction::To { b"to" } else { b"from" });
        reply.bulk(b"node");
        reply.bulk(id.to_string().as_bytes());
        reply.bulk(b"create-time");
        reply.integer(since as i64);
        reply.bulk(b"events");
        reply.bulk(if queued > 0 { b"rw" } else { b"r" });
        // A queue of messages has no room to spare, as in Redis.
        for name in ["send-buffer-allocated", "send-buffer-used"] {
            reply.bulk(name.as_bytes());
            reply.integer(queued as i64);
        }
    }
    Ok(Verdict::Replied)
}

fn replicas(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    listing::replicas(
        &view,
        known_node(&view, args.at(2))?,
        session.port,
        Naming::of(context, &session.client),
        reply,
    );
    Ok(Verdict::Replied)
}
