//! How nodes without seeds find each other: each asks all that it was told to meet, and learns from them whom they know.
//! So all come to know all, whoever was told to meet whom; from then on it is as if all had been named as seeds.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use slotcast_net::bus::call::Peer;
use slotcast_topology::gathering::Acquaintance;
use slotcast_wire::slot::SLOTS;
use tokio::time::Instant;

use crate::meta::bootstrap::Seed;
use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, Request, ask, hello};

/// For an answer.
const PATIENCE: Duration = Duration::from_millis(500);

/// What this node tells those it meets.
pub fn acquaintance(identity: &NodeIdentity) -> Acquaintance {
    let mut met = identity.gathering.met();
    met.insert(identity.location.bus());
    Acquaintance { slots: identity.gathering.slots(), met }
}

/// One round: the nodes that are to form a cluster, or among whom one belongs to a cluster already. `Err`: why not yet.
pub async fn gather(identity: &NodeIdentity) -> Result<Vec<Seed>, String> {
    identity.gathering.forget_silent(Instant::now());
    let met = introduce(identity, &identity.gathering.met() | &identity.gathering.named()).await;
    let me = Seed { name: identity.location.bus().to_string(), answer: Ok(identity.hello()) };
    let slots = identity.gathering.slots() + met.iter().map(|(_, slots)| slots).sum::<usize>();
    let mut seeds: Vec<Seed> = met.into_iter().map(|(seed, _)| seed).chain([me]).collect();
    if seeds.iter().any(Seed::is_member) {
        return Ok(seeds);
    }
    if slots < SLOTS {
        if let Some((cluster, address)) = identity.caller() {
            return Err(format!(
                "no cluster-seeds are configured, and cluster {cluster}, which calls from {address}, misses a node here; to join it, \
                 send this node CLUSTER MEET with the address and client port of one of its nodes"
            ));
        }
        return Err(format!(
            "no cluster-seeds are configured; redis-cli --cluster create makes a cluster of such nodes ({} known here, \
             {slots} of {SLOTS} slots spoken for)",
            seeds.len()
        ));
    }
    if !identity.gathering.is_quiet(Instant::now()) {
        return Err("all slots are spoken for; waiting a moment for further nodes".into());
    }
    // The same order everywhere: the first one forms.
    seeds.sort_by_key(|seed| seed.answer.as_ref().map(|hello| hello.node.bus).ok());
    Ok(seeds)
}

/// Tells others whom this node knows, and learns whom they do. What each of them is, and how many slots it is to have.
pub async fn introduce(identity: &NodeIdentity, others: BTreeSet<SocketAddr>) -> Vec<(Seed, usize)> {
    let others = others.into_iter().filter(|address| *address != identity.location.bus());
    let meet = async |address: SocketAddr| {
        // The connection tells a node its own address, which it is about to pass on.
        if identity.location.is_provisional()
            && let Err(why) = hello(&identity.bus, Peer::at(address)).await
        {
            return (Seed { name: address.to_string(), answer: Err(why) }, 0);
        }
        let request = Request::Meet(acquaintance(identity));
        let (answer, slots) = match ask(&identity.bus, Peer::at(address), &request, PATIENCE).await {
            Ok(Answer::Unavailable(why)) => (Err(why), 0),
            Ok(Answer::Met(hello, theirs)) => {
                let now = Instant::now();
                if hello.node.bus != address {
                    identity.gathering.forget(address);
                }
                identity.gathering.meet(hello.node.bus, now);
                theirs.met.iter().for_each(|met| identity.gathering.name(*met, now));
                (Ok(hello), theirs.slots)
            }
            Ok(other) => (Err(format!("an unexpected answer: {other:?}")), 0),
            Err(why) => (Err(why), 0),
        };
        (Seed { name: address.to_string(), answer }, slots)
    };
    join_all(others.map(meet)).await
}
