//! Which [early fills](slotcast_shard::fills) a forwarded question waits for, and its answer while they cannot commit.

use std::time::Duration;

use bytes::Bytes;
use slotcast_command::needs::named_keys;
use slotcast_command::spec::Flags;
use slotcast_shard::Shard;
use slotcast_shard::fills::backlog::BatchId;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::log::request::parse_logged;
use slotcast_wire::request::Request;
use tokio::time::timeout;

use crate::server::forwarded::limits::patience;

/// Requests that merely travel with one that needs a fill wait for so long.
const COMPANY_PATIENCE: Duration = Duration::from_millis(100);
/// A longer message waits for all fills of its shard: searching its keys would hold up the bus.
const MAX_SEARCHED_BYTES: usize = 64 << 10;

/// What becomes of a message.
pub enum Clearance {
    /// Its errands will see all fills that were acknowledged before it came.
    Whole,
    /// Only the first reads of its one errand will. This message has those, and the sender repeats the others.
    Prefix(Bytes),
    /// Nothing is executed, and these are its outcomes.
    PutOff(Vec<Bytes>),
}

/// Waits for the fills that a message needs, unless they are stuck.
pub async fn wait(shard: &Shard, message: &[u8], errands: &[Errand<'_>]) -> Clearance {
    let Some(batch) = unseen(shard, message, errands) else { return Clearance::Whole };
    let settles_within = async |time| timeout(time, shard.settle_fills(batch)).await.is_ok();
    if settles_within(COMPANY_PATIENCE).await {
        return Clearance::Whole;
    }
    if errands.len() > 1 && errands.iter().any(|errand| *errand != Errand::Index) {
        // The sender repeats each alone.
        return Clearance::PutOff(vec![Outcome::Running.bytes().into(); errands.len()]);
    }
    if message.len() <= MAX_SEARCHED_BYTES
        && let Some(prefix) = independent_prefix(shard, errands)
    {
        return Clearance::Prefix(prefix);
    }
    if settles_within(patience(0) - COMPANY_PATIENCE).await {
        return Clearance::Whole;
    }
    // A read index stands for every key. A sender that is refused one relays its reads, which name theirs.
    let outcome = if errands.contains(&Errand::Index) { Outcome::Gone } else { Outcome::Again };
    Clearance::PutOff(vec![outcome.bytes().into(); errands.len()])
}

/// The newest batch with a fill that one of a message's errands would miss now.
fn unseen(shard: &Shard, message: &[u8], errands: &[Errand<'_>]) -> Option<BatchId> {
    let newest = shard.fills.unsettled()?;
    let of_errand = |errand: &Errand<'_>| match errand {
        Errand::Queue(_) | Errand::Kill(_) => None,
        _ if message.len() > MAX_SEARCHED_BYTES => Some(newest),
        Errand::Read { requests, .. } => {
            requests.iter().filter_map(|request| of_request(shard, request)).max()
        }
        Errand::Wake { request, .. } => of_request(shard, request),
        Errand::Watch(_, key) | Errand::Renew(_, key, _) => shard.fills.unsettled_for(key),
        _ => Some(newest),
    };
    errands.iter().filter_map(of_errand).max()
}

fn of_request(shard: &Shard, encoded: &[u8]) -> Option<BatchId> {
    let mut request = Request::default();
    let command = parse_logged(encoded, &mut request)?;
    match named_keys(command, request.args(encoded)) {
        Some(keys) => keys.filter_map(|key| shard.fills.unsettled_for(key)).max(),
        None if command.flags.has(Flags::ALLOW_BUSY) => None,
        None => shard.fills.unsettled(),
    }
}

/// A message with the reads of a pipeline that stand before the first that needs a fill, if there are any.
fn independent_prefix(shard: &Shard, errands: &[Errand<'_>]) -> Option<Bytes> {
    let [Errand::Read { proto, is_stamped, is_tracked, no_touch, database, ref slots, ref requests }] =
        *errands
    else {
        return None;
    };
    let count = requests.iter().take_while(|request| of_request(shard, request).is_none()).count();
    let prefix = Errand::Read {
        proto,
        is_stamped,
        is_tracked,
        no_touch,
        database,
        slots: slots.clone(),
        requests: requests[..count].to_vec(),
    };
    (count > 0).then(|| prefix.bytes(shard.id).into())
}
