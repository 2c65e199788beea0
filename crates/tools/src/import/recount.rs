//! Counts which of the keys that were sent are still there. A full cache acknowledges every key, and evicts earlier ones for it.

use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::time::{Clock, Millis};

use crate::client::failure::first_error;
use crate::client::nodes::Nodes;
use crate::import::checked::{Checked, each_key};
use crate::import::progress;
use crate::import::round::Round;
use crate::import::tally::{Present, Tally};

/// Evictions go on for a moment after the last write. So keys are counted until two counts agree, but only so often.
const MAX_COUNTS: usize = 3;
const PAUSE: Duration = Duration::from_millis(300);

/// What decides how a key counts.
#[derive(Default)]
struct Asked {
    is_kept: bool,
    lasts_until: Option<Millis>,
}

/// Corrects `sent`, which counts all of `present` as still there. The keys of database 0 went to `database`.
/// With `is_strict`, a first count that misses nothing is repeated too, as it may have come before the first eviction.
pub fn recount(
    nodes: &mut Nodes,
    files: &[Checked],
    database: u64,
    present: &Present,
    sent: Tally,
    is_strict: bool,
) -> Result<Tally, String> {
    let mut tally = sent;
    for earlier_counts in 0..MAX_COUNTS {
        let gone = std::mem::replace(&mut tally, Tally { restored: 0, kept: 0, ..sent }).gone;
        let (mut round, bar) = (Round::default(), progress::keys("counting", sent.restored + sent.kept));
        each_key(files, database, &mut |position, key| {
            let is_kept = present.kept.contains(position);
            if is_kept || present.restored.contains(position) {
                round.add(
                    key.database,
                    &[b"EXISTS", key.name],
                    Asked { is_kept, lasts_until: key.lasts_until() },
                );
                bar.inc(1);
            }
            if round.is_full() { ask(&mut round, nodes, &mut tally) } else { Ok(()) }
        })?;
        ask(&mut round, nodes, &mut tally)?;
        if tally.gone == gone && (earlier_counts > 0 || !is_strict) {
            break;
        }
        std::thread::sleep(PAUSE);
    }
    Ok(tally)
}

fn ask(round: &mut Round<Asked>, nodes: &mut Nodes, tally: &mut Tally) -> Result<(), String> {
    let (answered, now) = (round.send(nodes)?, Clock::System.machine());
    for (request, reply) in answered {
        first_error(std::slice::from_ref(&reply))?;
        match reply {
            OwnedFrame::Integer(1) if request.tag.is_kept => tally.kept += 1,
            OwnedFrame::Integer(1) => tally.restored += 1,
            _ if request.tag.lasts_until.is_some_and(|end| end <= now) => tally.expired += 1,
            _ => tally.gone += 1,
        }
    }
    Ok(())
}
