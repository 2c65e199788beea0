//! The limit of open files: raised as far as it may be, and shared out so that clients cannot take what the log and the bus need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use slotcast_base::platform;
use slotcast_config::Config;
use slotcast_config::setting::Startup;
use slotcast_topology::Topology;
use tokio::sync::watch;
use tracing::warn;

/// The limit is raised no further: the system's own may be lower than an unlimited hard limit says.
const MOST: u64 = 1 << 20;
/// For the standard streams, pollers, listeners, certificates, `dump.rdb` and scrapes.
const FOR_NODE: usize = 48;
/// For the log and snapshots.
const FOR_CLUSTER: usize = 72;
/// For each node of the cluster: three lanes, both ways.
const FOR_PEER: usize = 6;
/// There is always room for so many nodes, so that a small cluster grows without a change of `maxclients`.
const LEAST_NODES: usize = 20;

/// The descriptors that clients do not get.
pub struct Reserve {
    config: Arc<Config>,
    count: Arc<AtomicUsize>,
}

impl Reserve {
    /// Raises the limit, lowers `maxclients` to what fits it, and has CONFIG SET refuse more.
    pub fn make(config: Arc<Config>) -> Reserve {
        let count = Arc::new(AtomicUsize::new(0));
        let reserve = Reserve { config, count: count.clone() };
        reserve.fit(0);
        reserve.config.guard("maxclients", move |live| {
            let fitting = fitting(raise(), count.load(Relaxed));
            match live.maxclients <= fitting {
                true => Ok(()),
                false => Err(format!(
                    "The operating system is not able to handle the specified number of clients, try with {fitting}"
                )),
            }
        });
        reserve
    }

    /// Follows the number of nodes, for ever.
    pub async fn follow(self, mut topology: watch::Receiver<Arc<Topology>>) {
        loop {
            let nodes = topology.borrow_and_update().nodes.len();
            self.fit(nodes);
            if topology.changed().await.is_err() {
                return;
            }
        }
    }

    fn fit(&self, nodes: usize) {
        let reserved = reserved(&self.config.startup, nodes);
        if self.count.swap(reserved, Relaxed) >= reserved {
            return;
        }
        let limit = raise();
        let (wanted, fitting) = (self.config.live().maxclients, fitting(limit, reserved));
        if wanted > fitting && self.config.set(&[("maxclients", fitting.to_string())]).is_ok() {
            warn!(
                "maxclients is {fitting} instead of {wanted}: the limit of open files is {limit}. For more, raise it to {} (ulimit -n)",
                wanted + reserved
            );
        }
    }
}

/// The limit, once it is as high as it may be.
fn raise() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return usize::MAX };
    let wanted = hard.min(MOST).min(platform::MAX_OPEN_FILES);
    let is_raised = soft < wanted && setrlimit(Resource::RLIMIT_NOFILE, wanted, hard).is_ok();
    usize::try_from(if is_raised { wanted } else { soft }).unwrap_or(usize::MAX)
}

fn reserved(startup: &Startup, nodes: usize) -> usize {
    FOR_NODE + if startup.cluster_enabled { FOR_CLUSTER + FOR_PEER * nodes.max(LEAST_NODES) } else { 0 }
}

/// Under a very low limit clients still get a quarter: what lacks a descriptor is tried again.
fn fitting(limit: usize, reserved: usize) -> usize {
    limit.saturating_sub(reserved).max(limit / 4).max(1)
}
