//! Brings a change into the metadata group's log, wherever its leader is.

use std::time::Duration;

use slotcast_base::version::FIRST;
use slotcast_net::bus::call::Peer;
use slotcast_raft::group::Group;
use slotcast_raft::proposal::{Outcome, Proposal};
use slotcast_topology::change::Change;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::meta::identity::NodeIdentity;
use crate::meta::machine::encode;
use crate::meta::message::{Answer, Request, ask, hello};

/// A change that is not in by then is given up; the caller, who sees what it wanted missing, asks again.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// One attempt, which may meet a leader that has just died.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1000);
/// Between attempts: doubled from here ...
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// ... up to here.
const LONGEST_PAUSE: Duration = Duration::from_millis(320);

/// Proposes a change at the leader, again and again for five seconds. It may be put into the log more than once:
/// changes are such that the second does nothing. `Err`: what the last attempt met.
pub async fn propose(identity: &NodeIdentity, change: &Change) -> Result<(), String> {
    let deadline = Instant::now() + PROPOSE_TIMEOUT;
    let mut pause = FIRST_PAUSE;
    loop {
        let failure = match attempt(identity, change).await {
            Ok(()) => return Ok(()),
            Err(failure) => failure,
        };
        if Instant::now() + pause >= deadline {
            return Err(failure);
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

async fn attempt(identity: &NodeIdentity, change: &Change) -> Result<(), String> {
    if let Some(group) = identity.leading_group() {
        return propose_here(identity, &group, change).await;
    }
    let peer = other_leader(identity)?;
    match ask(&identity.bus, peer, &Request::Propose(change.clone()), ATTEMPT_TIMEOUT).await? {
        Answer::Applied => Ok(()),
        Answer::Unavailable(why) | Answer::Refused(why) => Err(why),
        other => Err(format!("an unexpected answer: {other:?}")),
    }
}

/// Makes sure that a proposal would reach the leader now.
pub async fn reach_leader(identity: &NodeIdentity) -> Result<(), String> {
    if identity.leading_group().is_none() {
        let answer = hello(&identity.bus, other_leader(identity)?).await;
        answer.map_err(|why| format!("the metadata group's leader does not answer: {why}"))?;
    }
    Ok(())
}

fn other_leader(identity: &NodeIdentity) -> Result<Peer, &'static str> {
    let leader = identity.leader().filter(|leader| leader.node != identity.site.me);
    let leader = leader.ok_or("the metadata group has no leader")?;
    Ok(Peer { node: Some(leader.node), addr: leader.addr })
}

/// Proposes at this node's member, which leads, and waits until the change is applied here. Not before all nodes
/// understand such a change.
pub async fn propose_here(identity: &NodeIdentity, group: &Group, change: &Change) -> Result<(), String> {
    let understood = identity.topology().borrow().version.max(FIRST);
    if change.version() > understood {
        return Err(format!("not all nodes understand it yet: upgrade those of version {understood}"));
    }
    let (done, outcome) = oneshot::channel();
    let proposal = Proposal { bytes: encode(change), local: None };
    group.propose(proposal, Box::new(move |outcome| drop(done.send(outcome))));
    match tokio::time::timeout(ATTEMPT_TIMEOUT, outcome).await {
        Ok(Ok(Outcome::Applied { .. })) => Ok(()),
        Ok(Ok(Outcome::NotLeader { .. })) => {
            Err("this node does not lead the metadata group any more".into())
        }
        Ok(Ok(Outcome::Unknown) | Err(_)) => Err("whether the change was committed is unknown".into()),
        Err(_) => Err(format!("no quorum of the metadata group within {ATTEMPT_TIMEOUT:?}")),
    }
}
