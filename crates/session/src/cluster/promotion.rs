//! CLUSTER PROMOTE: another region is home from now on ([`regions`](slotcast_topology::regions)).
//!
//! It only says so. The planner then has the shards' copies and votes move there, one step after the other, while clients
//! go on. With FORCE the region goes on alone (`meta/alone`), for when home is gone. CLUSTER RECOVER FORCE has home itself go on
//! with the copies that it has left.

use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::lookup::view;
use crate::context::Context;
use crate::verdict::Verdict;

/// PROMOTE region \[FORCE\]
pub fn promote(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    let region = String::from_utf8_lossy(args.at(2)).into_owned();
    let is_forced = args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"force"));
    if args.len() > 3 + usize::from(is_forced) {
        return Err(CommandError::SYNTAX);
    }
    check(&view, &region, is_forced)?;
    if is_forced {
        return Ok(Verdict::TakeOver(region));
    }
    check_home(&view)?;
    Ok(Verdict::ChangeTopology(Box::new(Change::Promote { region })))
}

/// RECOVER FORCE
pub fn recover(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (view, region) = (view(context)?, &context.config.startup.cluster_region);
    match args.get(2) {
        None => return Err(NEEDS_FORCE),
        Some(word) if word.eq_ignore_ascii_case(b"force") && args.len() == 3 => {}
        Some(_) => return Err(CommandError::SYNTAX),
    }
    if view.topology.nodes.contains_key(&view.me) && !view.topology.is_at_home(view.me) {
        return Err(CommandError::text(
            "ERR This node is not at home: send this to one that is. If none answers, CLUSTER HEALTH says what to do",
        ));
    }
    Ok(Verdict::TakeOver(region.clone()))
}

const NEEDS_FORCE: CommandError = CommandError::text(
    "ERR CLUSTER RECOVER can lose acknowledged writes: make sure that the missing nodes stay down, and add FORCE",
);

fn check(view: &View, region: &str, is_forced: bool) -> Result<(), CommandError> {
    let error = |why: String| Err(CommandError(format!("ERR {why}").into()));
    let topology = &view.topology;
    if topology.version < version::REGIONS {
        return Err(CommandError::too_new("cluster|promote"));
    }
    let mut there = topology.nodes.iter().filter(|(_, node)| node.region == region).peekable();
    if region.is_empty() && !is_forced || there.peek().is_none() {
        return error(format!("No node is in region {region}"));
    }
    match there.any(|(id, _)| !view.unreachable.contains(id)) {
        true => Ok(()),
        false => error(format!("No node of region {region} answers")),
    }
}

/// Whether it can go in order.
fn check_home(view: &View) -> Result<(), CommandError> {
    let error = |why: String| Err(CommandError(format!("ERR {why}").into()));
    let topology = &view.topology;
    if !topology.at_home().any(|id| !view.unreachable.contains(&id)) {
        return error("Home does not answer this node. CLUSTER HEALTH says what to do".into());
    }
    // They would be at home there as well.
    let mut nowhere = topology.nodes.values().filter(|node| node.region.is_empty());
    match nowhere.next() {
        Some(node) => error(format!(
            "{} has no cluster-region yet: start it again with one first",
            node.client_address()
        )),
        None => Ok(()),
    }
}
