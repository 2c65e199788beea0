//! A member whose workers do not keep up with its log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_raft::machine::{Cut, Local, Machine, Stager, TooNew};
use slotcast_raft::state::{GroupOptions, Timing};
use slotcast_raft::workers::{Work, Workers};
use tokio::time::sleep;

use crate::cluster::{Cluster, GROUP, Journal, Node, becomes, eventually, in_virtual_time, network, write};

/// While there is a list, work waits in it.
type Held = Arc<Mutex<Option<Vec<Work>>>>;

struct Slow(Journal, Held);

impl Machine for Slow {
    fn apply(&mut self, index: u64, term: u64, bytes: &Bytes, _: Option<Local>) -> Result<(), TooNew> {
        self.0.apply(index, term, &bytes.slice(..1), None)
    }

    fn workers(&self) -> Workers {
        let held = self.1.clone();
        Workers::new(move |work| {
            if let Some(waiting) = &mut *held.lock() {
                return waiting.push(work);
            }
            work();
        })
    }

    fn snapshot(&mut self) -> Option<Cut> {
        self.0.snapshot()
    }

    fn stager(&self) -> Stager {
        self.0.stager()
    }
}

#[test]
fn it_takes_no_more_entries_than_it_can_hold_and_catches_up_later() {
    in_virtual_time(async {
        let (network, log_bytes) = (network(1), 1 << 30);
        let cluster = Cluster::start_on(Some(&network), log_bytes).await;
        let (leader, node) = (cluster.leader(&[11, 12, 13]).await, Node::start(4, Some(&network)).await);
        let (journal, held, timing) = (Journal::default(), Held::default(), Timing::default());
        let options = GroupOptions {
            cluster: 1,
            group: GROUP,
            member: 14,
            me: node.as_member(),
            timing,
            log_bytes,
            snapshots: None,
        };
        let slow = node.groups.start(options, Box::new(Slow(journal.clone(), held.clone()))).await.unwrap();
        leader.add_learner(14, node.as_member()).await.unwrap();
        becomes(&slow, "it to know itself", |state| state.learners.contains_key(&14)).await;
        sleep(Duration::from_secs(1)).await;
        *held.lock() = Some(Vec::new());
        let megabyte = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..60 {
            write(&leader, megabyte.clone()).await;
        }
        sleep(Duration::from_secs(1)).await;
        let taken = slow.log_memory() >> 20;
        assert!((32..40).contains(&taken), "{taken} MiB");
        let waiting = held.lock().take();
        waiting.into_iter().flatten().for_each(|work| work());
        eventually("it to catch up", || (journal.0.lock().len() == 60).then_some(())).await;
    });
}
