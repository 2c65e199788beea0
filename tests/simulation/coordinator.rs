//! A node coordinates transactions across shards. First it joins pipelined ones. Then, in the middle of one, it dies, or the link breaks
//! between the leaders of a held shard and of the decider, of which it is one.

use slotcast_base::id::GroupId;
use slotcast_shard::two_phase::holds::Ledger;
use slotcast_verify::bank::teller::Sequel;

use crate::door::Port;
use crate::invariants::atomic;
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::ports::{ask, words};
use crate::node::{Node, address};
use crate::setting::BROKEN_LINK_SEEDS;
use crate::transfers::Transfers;
use crate::world::World;

/// The keys can be written again so long after the death (ms), as the manual promises.
const FREE_WITHIN: u64 = 2_000;
/// A coordinator that lives extends its holds for so long (ms).
const EXTENDED_FOR: u64 = 5_000;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let transfers = Transfers::new(world.layout);
    let failure = if seed > BROKEN_LINK_SEEDS { break_link } else { kill };
    let story = failure(world, &transfers, seed)?;
    recover(world, seed)?;
    let recovered = (0..world.layout.nodes())
        .map(|node| statistic(world, node, "recovered_holds"))
        .sum::<Option<u64>>()?;
    require(world, recovered > 0, "no recovered hold is counted")?;
    let moved = atomic::check(world, &transfers, seed);
    Some(format!("{story}, {recovered} holds recovered, {moved}"))
}

/// The coordinator leads the held shard, so the hold's recovery has to wait for a failover.
fn kill(world: &mut World, transfers: &Transfers, seed: u64) -> Option<String> {
    let is_silent = (seed / 2).is_multiple_of(2);
    let victim = world.leader(*shards(world)?.first()?)?;
    let has_committed = begin_transfer(world, transfers, victim, seed)?;
    world.kill(victim, is_silent);
    let death = world.now;

    let is_free = is_written(world, transfers, (victim + 1) % world.layout.nodes(), seed);
    require(world, is_free, &format!("keys stay held for {FREE_WITHIN} ms after their coordinator's death"))?;
    let took = world.now - death;
    world.start(victim);
    Some(format!("committed: {has_committed}, silent: {is_silent}, free after {took} ms"))
}

/// Both shards keep their leaders, which can learn of each other only through the third node.
fn break_link(world: &mut World, transfers: &Transfers, seed: u64) -> Option<String> {
    let shards = shards(world)?;
    let ends = [world.leader(*shards.first()?)?, world.leader(*shards.last()?)?];
    let third = (0..world.layout.nodes()).find(|node| !ends.contains(node))?;
    let coordinator = ends[(seed / 2 % 2) as usize];
    let has_committed = begin_transfer(world, transfers, coordinator, seed)?;
    world.network.cut(address(ends[0]), address(ends[1]));
    world.network.cut(address(ends[1]), address(ends[0]));
    let broken = world.now;

    let has_ended = |world: &World| at_all_leaders(world, |ledger| ledger.holds.is_empty());
    let is_free = world.step_until(EXTENDED_FOR + FREE_WITHIN, has_ended);
    let took = world.now - broken;
    let is_free = is_free && is_written(world, transfers, third, seed);
    require(world, is_free, "keys stay held while a link is broken")?;
    let is_forgotten =
        world.step_until(FREE_WITHIN, |world| at_all_leaders(world, |ledger| ledger.records.is_empty()));
    require(world, is_forgotten, "records stay while a link is broken")?;
    world.network.mend_all();
    Some(format!("committed: {has_committed}, by node {coordinator} of {ends:?}, free after {took} ms"))
}

/// Takes a transfer to the moment when it holds the lowest shard, and for every other seed has committed. Returns which.
fn begin_transfer(world: &mut World, transfers: &Transfers, coordinator: usize, seed: u64) -> Option<bool> {
    let has_committed = seed.is_multiple_of(2);
    // That shard holds, and never decides.
    let shard = *shards(world)?.first()?;
    let holder = world.leader(shard)?;
    join(world, transfers, coordinator, seed)?;
    let mut teller = transfers.teller(world, coordinator, seed);
    world.spawn(async move { teller.transfer_among_all().await });
    let is_due = world.step_until(PATIENCE, |world| progress(world, holder, shard) == Some(has_committed));
    require(world, is_due, "the transfer passes the moment of the failure unseen")?;
    Some(has_committed)
}

/// Whether a client of this node changes all accounts in time.
fn is_written(world: &mut World, transfers: &Transfers, node: usize, seed: u64) -> bool {
    let mut teller = transfers.teller(world, node, seed);
    let writing = world.spawn(async move { teller.transfer_among_all().await });
    world.wait_for(writing, FREE_WITHIN) == Some(true)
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

/// In ascending order.
fn shards(world: &World) -> Option<Vec<GroupId>> {
    Some(world.nodes()[0].as_ref()?.cluster.view().load().topology.shards.keys().copied().collect())
}

fn at_all_leaders(world: &World, is_so: impl Fn(&Ledger) -> bool) -> bool {
    world.nodes().iter().flatten().all(|node| {
        let shards = node.server.shards.load();
        let mut led = shards.values().filter(|shard| node.server.context.leads(shard.id));
        led.all(|shard| shard.holds.inspect(&is_so))
    })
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
