//! Brings a migration's steps to the node that leads the target shard, and its answers back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use slotcast_base::codec::{Malformed, read_u32, take};
use slotcast_base::id::{GroupId, NodeId, TransferId};
use slotcast_cluster::Cluster;
use slotcast_cluster::inquiry::Inquiry;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_shard::migration::ownership::TransferState;
use slotcast_shard::migration::transfer::TransferStep;

use crate::node::migration::steps::{ANSWER, units_of};
use crate::node::migration::taker::{Taker, time_for};

/// The bus's service numbers: for steps, and for refusals that are to be passed on.
const MIGRATION_SERVICE: u8 = 5;
const REFUSAL_SERVICE: u8 = 63;
/// Bytes of a step in one call.
const CALL_BYTES: usize = 1 << 20;

/// A cheap handle.
#[derive(Clone)]
pub struct Courier {
    bus: Bus,
    /// For shards that this node leads itself.
    taker: Arc<Taker>,
    refusals: Inquiry,
}

impl Courier {
    /// Takes other nodes' steps from now on.
    pub fn begin(cluster: &Cluster, taker: Taker) -> Courier {
        let bus = cluster.bus().clone();
        let taker = Arc::new(taker);
        let desk = taker.clone();
        let answer = move |from: NodeId, body: Bytes| {
            let desk = desk.clone();
            async move { encode(&desk.take(from, &body).await) }.boxed()
        };
        bus.serve(MIGRATION_SERVICE, Arc::new(answer));
        let way = (bus.clone(), taker.clone());
        let ask_directly = move |to, units: Bytes| {
            let (bus, taker) = way.clone();
            async move { Some(encode(&send(&bus, &taker, to, &units, ANSWER).await)) }.boxed()
        };
        let refusals = Inquiry::begin(cluster, REFUSAL_SERVICE, Arc::new(ask_directly));
        Courier { bus, taker, refusals }
    }

    /// Brings an encoded step into the target's log, wherever its leader is; how the transfer stands there.
    pub async fn send(&self, to: GroupId, units: &[u8], limit: Duration) -> Result<TransferState, String> {
        send(&self.bus, &self.taker, to, units, limit).await
    }

    /// The same for the refusal of a transfer. Frozen slots wait for that, so it also goes around a broken link.
    pub async fn refuse(&self, to: GroupId, id: TransferId) -> Result<TransferState, String> {
        let answer = self.refusals.ask(to, units_of(id, &TransferStep::Refuse).into()).await;
        decode(&answer.ok_or_else(|| format!("the leader of {to} is out of reach"))?)
    }
}

async fn send(
    bus: &Bus,
    taker: &Taker,
    to: GroupId,
    units: &[u8],
    limit: Duration,
) -> Result<TransferState, String> {
    let length = u32::try_from(units.len()).map_err(|_| "a slot has more than 4 GB")?;
    let limit = limit + time_for(units.len());
    let view = taker.view.load_full();
    let leader = view.leader(to).ok_or_else(|| format!("nobody leads {to}"))?;
    let node = view.topology.nodes.get(&leader).ok_or("its leader is no node of the cluster")?;
    let peer = Peer { node: Some(leader), addr: node.bus };
    let mut standing = Err("nothing was said".into());
    for (part, offset) in units.chunks(CALL_BYTES).zip((0u32..).step_by(CALL_BYTES)) {
        let mut body = Vec::with_capacity(12 + part.len());
        for number in [to.0, offset, length] {
            body.extend_from_slice(&number.to_le_bytes());
        }
        body.extend_from_slice(part);
        standing = match leader == view.me {
            true => taker.take(view.me, &body).await,
            false => {
                let answer = bus.call(peer, Lane::Bulk, MIGRATION_SERVICE, body.into(), limit).await;
                decode(&answer.map_err(|error| error.to_string())?)
            }
        };
        if standing.is_err() {
            break;
        }
        tokio::task::yield_now().await; // Parts for this node itself wait for nothing.
    }
    standing
}

/// How a transfer stands, or why that isn't known, as bytes.
fn encode(standing: &Result<TransferState, String>) -> Bytes {
    let (kind, number) = match standing {
        Ok(TransferState::Unheard) => (0, 0),
        Ok(TransferState::Open(taken)) => (1, *taken),
        Ok(TransferState::Ended(went)) => (2, u32::from(*went)),
        Err(why) => return [&[3], why.as_bytes()].concat().into(),
    };
    [&[kind][..], &u32::to_le_bytes(number)].concat().into()
}

fn decode(mut answer: &[u8]) -> Result<TransferState, String> {
    let malformed = |Malformed| "an answer that cannot be read".to_owned();
    match take(&mut answer).map_err(malformed)? {
        [3] => Err(String::from_utf8_lossy(answer).into_owned()),
        [kind] => match (kind, read_u32(&mut answer).map_err(malformed)?) {
            (0, _) => Ok(TransferState::Unheard),
            (1, taken) => Ok(TransferState::Open(taken)),
            (2, went) => Ok(TransferState::Ended(went == 1)),
            _ => Err("an answer that does not fit".into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_come_back_as_they_were() {
        for standing in [
            Ok(TransferState::Unheard),
            Ok(TransferState::Open(7)),
            Ok(TransferState::Ended(true)),
            Ok(TransferState::Ended(false)),
            Err("no".to_owned()),
        ] {
            assert_eq!(decode(&encode(&standing)), standing);
        }
        assert!(decode(b"").is_err() && decode(&[9, 0, 0, 0, 0]).is_err());
    }
}
