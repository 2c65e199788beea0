//! CLUSTER KEYSLOT, COUNTKEYSINSLOT, GETKEYSINSLOT. The latter two look at this node's copy of the slot's shard if it is the
//! master, or is asked as a replica; otherwise they find no key. Where `redis-cli` has just moved a slot away (SETSLOT) it is to
//! find no key either.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::Session;
use crate::cluster::lookup::view;
use crate::cluster::migrations::{Leaving, leaving};
use crate::context::Context;
use crate::verdict::Verdict;

pub fn slot(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    view(context)?;
    reply.integer(slot_of(args.at(2)).into());
    Ok(Verdict::Replied)
}

pub fn count(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    view(context)?;
    let slot = integer(args.at(2))?;
    let slot = slot_number(slot).ok_or(CommandError::text("ERR Invalid slot"))?;
    reply.integer(copy_of(session, context, slot)?.map_or(0, |keyspace| keyspace.slot_len(slot)) as i64);
    Ok(Verdict::Replied)
}

pub fn some(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    view(context)?;
    let (slot, most) = (integer(args.at(2))?, integer(args.at(3))?);
    let (Some(slot), Ok(most)) = (slot_number(slot), usize::try_from(most)) else {
        return Err(CommandError::text("ERR Invalid slot or number of keys"));
    };
    let leaving = leaving(&*view(context)?, slot);
    if let Some(Leaving::Now) = leaving {
        return Ok(Verdict::AwaitMove);
    }
    let Some(keyspace) = copy_of(session, context, slot)?.filter(|_| leaving.is_none()) else {
        reply.array(0);
        return Ok(Verdict::Replied);
    };
    let locked = Locked::new(&keyspace, &Needs::Slot(slot), context.time_of(0, slot), 0, &Nobody);
    locked.walk(slot, |records| {
        let (mark, mut keys) = (reply.mark(), 0);
        for record in records.take(most) {
            reply.bulk(record.key());
            keys += 1;
        }
        reply.array_at(mark, keys);
    });
    Ok(Verdict::Replied)
}

fn integer(arg: &[u8]) -> Result<i64, CommandError> {
    parse_i64(arg).ok_or(CommandError::NOT_INTEGER)
}

fn slot_number(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| usize::from(*slot) < SLOTS)
}

/// `redis-cli --cluster check` and `fix` take each master with keys of a slot for one of its owners.
fn copy_of(session: &Session, context: &Context, slot: u16) -> Result<Option<Arc<Keyspace>>, CommandError> {
    let (view, as_replica) = (view(context)?, session.readonly || session.port.replica);
    let shard = view.topology.slots.owner(slot);
    let shard = shard.filter(|shard| as_replica || view.master(*shard) == Some(view.me));
    Ok(shard.and_then(|shard| context.keyspaces.load().get(&shard).cloned()))
}
