//! CLUSTER ARRANGE, FORGET and RESET: how many shards and copies there are to be, and which nodes.
//!
//! Somebody says how the cluster is to be; how it gets there it works out and does by itself
//! ([`planning`](slotcast_topology::planning)), however long that takes. With DRYRUN it only says what it would do; without any
//! wish, what it is doing.

use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_topology::Topology;
use slotcast_topology::arrangement::{MAX_COPIES, MAX_SHARDS, Wish};
use slotcast_topology::change::Change;
use slotcast_topology::planning::next;
use slotcast_topology::view::View;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::lookup::{known_node, view};
use crate::context::Context;
use crate::state::dry_run::DryRun;
use crate::verdict::Verdict;

/// ARRANGE [SHARDS count] [COPIES count] [WITHOUT id ...] [WITH id ...] \[FORCE\] \[DRYRUN\]
pub fn arrange(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let (mut wish, mut is_dry, mut is_forced) = (Wish::default(), args.len() == 2, false);
    let mut words = args.from(2).iter();
    while let Some(word) = words.next() {
        let word = word.to_ascii_lowercase();
        if word == b"dryrun" || word == b"force" {
            *(if word == b"force" { &mut is_forced } else { &mut is_dry }) = true;
            continue;
        }
        let value = words.next().ok_or(CommandError::SYNTAX)?;
        match &word[..] {
            b"shards" => wish.shards = Some(count(value, 0, MAX_SHARDS, "shards")?),
            b"copies" => wish.copies = Some(count(value, 1, MAX_COPIES, "copies")?),
            b"without" => wish.without.push(known_node(&view, value)?),
            b"with" => wish.with.push(had_left(&view, value)?),
            _ => return Err(CommandError::SYNTAX),
        }
    }
    if !is_dry {
        if let Some(shards) = wish.shards.filter(|shards| *shards != 1) {
            check_division(context, &view, shards, is_forced)?;
        }
        if wish.shards == Some(1) && view.topology.shards.len() > 1 && !is_forced {
            check(&view, &wish, "cluster|arrange")?;
            return Ok(Verdict::Merge(Box::new(Change::Reshape(wish))));
        }
        return wanted(&view, wish, "cluster|arrange");
    }
    let mut topology = Topology::clone(&view.topology);
    if wish != Wish::default() {
        check(&view, &wish, "cluster|arrange")?;
        topology.apply(topology.epoch + 1, &Change::Reshape(wish));
    }
    let is_at_rest = topology.migrations.open.is_empty() && next(&topology, &view.unreachable, 0).is_none();
    let run = DryRun { topology, silent: view.unreachable.clone() };
    if !is_at_rest {
        return Ok(Verdict::Plan(Box::new(run)));
    }
    run.answer(&Default::default(), reply);
    Ok(Verdict::Replied)
}

/// Applications of an undivided cluster may rely on what a second shard takes away.
fn check_division(
    context: &Context,
    view: &View,
    shards: usize,
    is_forced: bool,
) -> Result<(), CommandError> {
    let Some(only) = view.topology.undivided() else { return Ok(()) };
    let refuse = |why: String| Err(CommandError(format!("ERR The cluster has one shard, and {why}").into()));
    let is_one_redis = view.topology.is_one_redis() || context.config.startup.serves_standalone();
    if is_one_redis && (!is_forced || shards == 0) {
        return refuse("a standalone port. With more shards, scripts and other requests over several slots of database 0 get \
            CROSSSLOT there, and none can use database 0 together with another. If no application needs those, name the number of \
            shards and add FORCE".into());
    }
    if view.topology.pinned().is_some() {
        return Ok(());
    }
    // Until all nodes are upgraded, a second shard takes the numbered databases away. A follower may lack their last writes.
    if is_one_redis && !view.serves(only) {
        let leader = view.master(only).and_then(|id| view.topology.nodes.get(&id));
        let place = leader.map(|node| format!(" ({})", node.client_address())).unwrap_or_default();
        return refuse(format!("only its leader knows which databases are empty: send this there{place}"));
    }
    if context.is_importing() {
        return refuse(
            "an import, which may yet bring keys to other databases than 0: finish it first".into(),
        );
    }
    let keyspaces = context.keyspaces.load();
    let mut databases = keyspaces.get(&only).into_iter().flat_map(|keyspace| keyspace.databases());
    match databases.find(|database| database.number > 0 && database.usage().keys > 0) {
        Some(used) => refuse(format!(
            "keys in database {}: more shards keep it only once all nodes are upgraded",
            used.number
        )),
        None => Ok(()),
    }
}

fn count(word: &[u8], least: usize, most: usize, of: &str) -> Result<usize, CommandError> {
    let count = parse_i64(word).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| (least..=most).contains(count));
    count.ok_or_else(|| {
        CommandError(format!("ERR The number of {of} must be between {least} and {most}").into())
    })
}

/// A node that is to leave, or has left.
fn had_left(view: &View, id: &[u8]) -> Result<NodeId, CommandError> {
    let text = String::from_utf8_lossy(id);
    let known = text.parse().ok().filter(|id| view.topology.removed.contains(id));
    known.ok_or_else(|| CommandError(format!("ERR Nobody wants node {text} to leave").into()))
}

fn check(view: &View, wish: &Wish, command: &'static str) -> Result<(), CommandError> {
    if view.topology.version < version::ARRANGEMENTS {
        return Err(CommandError::too_new(command));
    }
    let stays = |id: &NodeId| !wish.without.contains(id);
    match view.topology.at_home().any(|id| stays(&id)) || wish.with.iter().any(stays) {
        true => Ok(()),
        false => {
            Err(CommandError::text("ERR A cluster needs a node that leads: this is the last one that stays"))
        }
    }
}

fn wanted(view: &View, wish: Wish, command: &'static str) -> Result<Verdict, CommandError> {
    check(view, &wish, command)?;
    Ok(Verdict::ChangeTopology(Box::new(Change::Reshape(wish))))
}

/// FORGET id: the node leaves once others have all that it has. Said to it as to a replica, it is said to another node.
pub fn forget(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    // It is said to one node after the other.
    if had_left(&view, args.at(2)).is_ok() {
        reply.ok();
        return Ok(Verdict::Replied);
    }
    let id = known_node(&view, args.at(2))?;
    if id == view.me && !session.port.replica {
        return Err(CommandError::text("ERR I tried hard but I can't forget myself..."));
    }
    wanted(&view, Wish { without: vec![id], ..Wish::default() }, "cluster|forget")
}

/// RESET [HARD | SOFT]: what `redis-cli --cluster del-node` says to the node behind FORGET. By itself it leaves no cluster.
pub fn reset(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let is_known = |word: &[u8]| word.eq_ignore_ascii_case(b"hard") || word.eq_ignore_ascii_case(b"soft");
    if args.len() > 3 || args.get(2).is_some_and(|word| !is_known(word)) {
        return Err(CommandError::SYNTAX);
    }
    // That it is to leave it may not have heard yet.
    let ranges = view.topology.slots.ranges();
    if ranges.iter().any(|range| view.master(range.shard) == Some(view.me)) {
        return Err(CommandError::text(
            "ERR This node serves slots: say CLUSTER FORGET with its id to another node, and it leaves in order",
        ));
    }
    reply.ok();
    Ok(Verdict::Replied)
}
