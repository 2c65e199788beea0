//! A node coordinates transactions across shards, and leads a shard that they hold. First it joins pipelined ones. Then it dies in the
//! middle of one, so that the hold's recovery has to wait for a failover.

use slotcast_base::id::GroupId;
use slotcast_verify::bank::teller::Sequel;

use crate::door::Port;
use crate::invariants::atomic;
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::ports::{ask, words};
use crate::node::Node;
use crate::transfers::Transfers;
use crate::world::World;

/// The keys can be written again so long after the death (ms), as the manual promises.
const FREE_WITHIN: u64 = 2_000;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let has_committed = seed.is_multiple_of(2);
    let is_silent = (seed / 2).is_multiple_of(2);
    let (victim, shard) = leader_of_lowest_shard(world)?;
    let transfers = Transfers::new(world.layout);
    join(world, &transfers, victim, seed)?;

    let mut teller = transfers.teller(world, victim, seed);
    world.spawn(async move { teller.transfer_among_all().await });
    let is_due = world.step_until(PATIENCE, |world| progress(world, victim, shard) == Some(has_committed));
    require(world, is_due, "the transfer passes the moment of the death unseen")?;
    world.kill(victim, is_silent);
    let death = world.now;

    let mut teller = transfers.teller(world, (victim + 1) % world.layout.nodes(), seed);
    let writing = world.spawn(async move { teller.transfer_among_all().await });
    let is_free = world.wait_for(writing, FREE_WITHIN) == Some(true);
    require(world, is_free, &format!("keys stay held for {FREE_WITHIN} ms after their coordinator's death"))?;
    let took = world.now - death;

    world.start(victim);
    recover(world, seed)?;
    let recovered = (0..world.layout.nodes())
        .map(|node| statistic(world, node, "recovered_holds"))
        .sum::<Option<u64>>()?;
    require(world, recovered > 0, "no recovered hold is counted")?;
    let moved = atomic::check(world, &transfers, seed);
    Some(format!(
        "committed: {has_committed}, silent: {is_silent}, free after {took} ms, {recovered} holds recovered, {moved}"
    ))
}

/// The tellers' pipelines test joined transactions only as long as the node does join them.
fn join(world: &mut World, transfers: &Transfers, node: usize, seed: u64) -> Option<()> {
    for (sequel, expected) in [(Sequel::Audit, 1), (Sequel::TransferAndAudit, 2), (Sequel::MoveAndAudit, 2)] {
        let before = statistic(world, node, "committed")?;
        let mut teller = transfers.teller(world, node, seed);
        world.wait_for(world.spawn(async move { teller.pipeline(sequel).await }), PATIENCE);
        let commits = statistic(world, node, "committed")? - before;
        require(
            world,
            commits == expected,
            &format!("a pipeline with {sequel:?} commits {commits} times, not {expected}"),
        )?;
    }
    Some(())
}

/// That shard holds, and never decides.
fn leader_of_lowest_shard(world: &World) -> Option<(usize, GroupId)> {
    let shard = *world.nodes()[0].as_ref()?.cluster.view().load().topology.shards.keys().next()?;
    let leads = |node: &Option<Node>| node.as_ref().is_some_and(|node| node.server.context.leads(shard));
    Some((world.nodes().iter().position(leads)?, shard))
}

/// Whether any node knows that the transaction has committed which holds a shard at its leader. `None`: there is no hold.
fn progress(world: &World, leader: usize, shard: GroupId) -> Option<bool> {
    let shards = world.nodes()[leader].as_ref()?.server.shards.load();
    let id = shards.get(&shard)?.holds.inspect(|ledger| ledger.holds.keys().next().copied())?;
    let has_record = |node: &Node| {
        node.server
            .shards
            .load()
            .values()
            .any(|shard| shard.holds.inspect(|ledger| ledger.records.contains_key(&id)))
    };
    Some(world.nodes().iter().flatten().any(has_record))
}

/// One of the `cross_shard_` counters of a node's INFO.
fn statistic(world: &mut World, node: usize, name: &str) -> Option<u64> {
    let door = world.nodes()[node].as_ref()?.door.clone();
    let asking = world.spawn(async move { ask(&door, Port::Standalone, &["INFO", "stats"]).await });
    let info = words(&world.wait_for(asking, PATIENCE)??).concat();
    let prefix = format!("cross_shard_{name}:");
    info.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}

fn require(world: &World, holds: bool, otherwise: &str) -> Option<()> {
    if !holds {
        world.trace.violation(format!("{} {otherwise}", atomic::WORDS));
    }
    holds.then_some(())
}
