//! The leader of a migration's source shard loses a link: to the target's leader while a slot is frozen, or to the metadata group's
//! just before that.

use slotcast_base::id::GroupId;
use slotcast_shard::Shard;
use slotcast_topology::migrations::Wanted;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;

use crate::door::Port;
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::ports::ask;
use crate::node::address;
use crate::world::World;

/// The slot is served again so long after the link has broken (ms).
const SERVED_WITHIN: u64 = 3_000;

/// When the link breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Copying,
    Frozen,
    Adopted,
}

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let moment = [Moment::Copying, Moment::Frozen, Moment::Adopted][(seed % 3) as usize];
    let meta = world.leader(GroupId::META)?;
    let topology = world.nodes()[meta].as_ref()?.cluster.topology().borrow().clone();
    let led = topology.shards.keys().filter_map(|shard| Some((*shard, world.leader(*shard)?)));
    let [(from, source), (to, target)] = Vec::from_iter(led.filter(|(_, node)| *node != meta))[..] else {
        return None;
    };
    let is_in_source = |key: &String| topology.slots.owner(slot_of(key.as_bytes())) == Some(from);
    let key = (0..).map(|n| format!("frozen{n}")).find(is_in_source)?;
    let slot = slot_of(key.as_bytes());
    let (lost, third) = if moment == Moment::Copying { (meta, target) } else { (target, meta) };
    expect_count(world, third, &key, 1)?;

    world.migrate(meta, Wanted { slots: vec![(slot, slot)], from, to });
    let is_due = world.step_until(PATIENCE, |world| {
        let is_frozen = is_so(world, source, from, |shard| shard.ownership.giving().is_some());
        let is_adopted = is_so(world, target, to, |shard| shard.ownership.serves(slot));
        match moment {
            Moment::Copying => {
                !is_frozen && is_so(world, source, from, |shard| shard.departure.lock().is_some())
            }
            Moment::Frozen => is_frozen && !is_adopted,
            Moment::Adopted => is_frozen && is_adopted,
        }
    });
    if !is_due {
        world.trace.violation("the migration passes the moment of the failure unseen".into());
        return None;
    }
    world.network.cut(address(source), address(lost));
    world.network.cut(address(lost), address(source));
    let broken = world.now;
    expect_count(world, third, &key, 2)?;
    let took = world.now - broken;
    // By then a migration that went on regardless would have taken the slot away.
    world.step_until(SERVED_WITHIN, |_| false);
    expect_count(world, third, &key, 3)?;

    world.network.mend_all();
    recover(world, seed)?;
    expect_count(world, third, &key, 4)?;
    Some(format!("{moment:?}, served after {took} ms"))
}

/// Of a node's replica.
fn is_so(world: &World, node: usize, shard: GroupId, condition: impl Fn(&Shard) -> bool) -> bool {
    let replica =
        world.nodes()[node].as_ref().and_then(|node| node.server.shards.load().get(&shard).cloned());
    replica.is_some_and(|replica| condition(&replica))
}

/// Increments a key at a node's standalone port.
fn expect_count(world: &mut World, node: usize, key: &str, count: i64) -> Option<()> {
    let door = world.nodes()[node].as_ref()?.door.clone();
    let key = key.to_owned();
    let asking = world.spawn(async move { ask(&door, Port::Standalone, &["INCR", &key]).await });
    let reply = world.wait_for(asking, SERVED_WITHIN).flatten();
    if reply != Some(Frame::Integer(count)) {
        world.trace.violation(format!("a migrating key answers {reply:?}, not {count}"));
        return None;
    }
    Some(())
}
