//! Has the disks show that an election would be short, before a handover that can wait.
//!
//! A handover ends the lease, and the next leader serves only after it and a majority have synced. What the members last said of
//! their disks is not enough: a sync that is under way has no time yet, and an idle disk is not tested at all.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slotcast_base::id::MemberId;
use slotcast_net::bus::call::{Lane, Peer};
use tokio::time::timeout;

use crate::format::wire::{self, Answer, Message};
use crate::group::Group;
use crate::member::inside::NO_DISK;
use crate::rpc::client::Client;
use crate::state::Member;
use crate::wal::timing::{DiskState, SLOW_SYNC};

/// A proof allows the election timeout for its round trip, but at most this: with more, slow disks would pass.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(400);

impl Group {
    /// Whether `heir` and a majority of the voters sync quickly now. Waits for no other voter.
    pub async fn prove_disks(&self, heir: MemberId) -> bool {
        let voters = self.0.state.borrow().voters.clone();
        let ask = async |id: MemberId, voter: Member| self.syncs(id, voter).await.then_some(id);
        let mut answers: FuturesUnordered<_> =
            voters.iter().map(|(id, voter)| ask(*id, voter.clone())).collect();
        let enough = async {
            let mut synced = Vec::new();
            while let Some(answer) = answers.next().await {
                synced.extend(answer);
                if synced.contains(&heir) && synced.len() > voters.len() / 2 {
                    return true;
                }
            }
            false
        };
        let round_trip = self.0.options.timing.election_min.min(MAX_ROUND_TRIP);
        timeout(SLOW_SYNC + round_trip, enough).await == Ok(true)
    }

    /// Whether a voter has synced its log, or has no disk to wait for. A disk that is known to be slow is not asked: a sync that
    /// somebody waits for would make it count as stalled.
    async fn syncs(&self, id: MemberId, voter: Member) -> bool {
        let outside = &self.0.outside;
        if id == self.member() {
            let Some((wal, _)) = self.0.log.behind_it() else { return true };
            let is_good = *outside.disk.lock() == DiskState::Good;
            return is_good && wal.flush().await.is_ok();
        }
        if outside.disk_of(id) != DiskState::Good {
            return false;
        }
        let peer = Peer { node: Some(voter.node), addr: voter.addr };
        let client = Client { outside: outside.clone(), target: id, peer, lane: Lane::Control };
        let (answer, _) = client.submit(Lane::Control, &Message::Flush(0));
        match answer.await.map(wire::decode_answer) {
            Ok(Ok(Answer::Accepted)) => true,
            Ok(Ok(Answer::Refused(why))) => why == NO_DISK,
            _ => false,
        }
    }
}
