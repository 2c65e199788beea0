//! IMPORT SHARDS: which slots belong together. The other subcommands go to a shard (`command/import`).

use std::collections::BTreeMap;

use slotcast_command::error::CommandError;
use slotcast_command::import::FLAGS;
use slotcast_command::keys::databases::database;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::SLOTS;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::verdict::Verdict;

#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Row] = &[Row::container("import", &[
    Row::new("shards", -2, shards).flags(FLAGS)
        .docs("server", "7.0.0", "O(N) where N is the number of slots", "Returns the slot ranges of each shard that holds keys of a database."),
]).docs("server", "7.0.0", "Depends on subcommand.", "A container for the commands of a live import.")];

fn shards(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let database = match args.len() {
        2 => 0,
        3 => database(args.at(2), u32::MAX)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let shards = match context.view() {
        None => vec![vec![0, SLOTS as u16 - 1]],
        Some(view) if view.topology.slots.assigned() < SLOTS => {
            return Err(CommandError::text("TRYAGAIN Not all slots have a shard yet"));
        }
        Some(view) => {
            let mut shards = BTreeMap::<_, Vec<u16>>::new();
            for range in view.topology.slots.ranges() {
                shards.entry(range.shard).or_default().extend([range.first, range.last]);
            }
            if database == 0 {
                shards.into_values().collect()
            } else {
                let holder = view.topology.whole(database);
                Vec::from_iter(holder.map(|holder| shards.remove(&holder).unwrap_or_default()))
            }
        }
    };
    reply.array(shards.len());
    for bounds in shards {
        reply.array(bounds.len());
        bounds.into_iter().for_each(|slot| reply.integer(slot.into()));
    }
    Ok(Verdict::Replied)
}
