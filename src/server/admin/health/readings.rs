//! The latest results of a node's background checks, and what follows from them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use slotcast_base::id::GroupId;
use slotcast_net::tls::certificates::Certificates;
use slotcast_net::tls::validity::Validity;
use slotcast_session::context::Context;
use slotcast_session::info::exposition::DiskSpeed;
use slotcast_topology::health::impact::Impact;
use slotcast_topology::health::report::LastingHolds;
use tokio::time::Instant;

use crate::server::admin::health::connections::{check_certificate, check_limits};
use crate::server::admin::health::findings::Findings;

/// A disk that leaves a call unanswered for so long counts as hung.
const HUNG: Duration = Duration::from_secs(5);

/// Written by the checks, and read without waiting for them.
#[derive(Default)]
pub struct Readings {
    /// Of the files.
    pub files: ArcSwap<FileReading>,
    /// Of the writes.
    pub writes: ArcSwap<WriteReading>,
    /// `None`: the node speaks no TLS.
    pub certificates: Option<Arc<Certificates>>,
}

/// What the last check of the files has found.
#[derive(Clone, Default)]
pub struct FileReading {
    /// When the next check began, if it is under way.
    pub busy_since: Option<Instant>,
    /// Bytes free below `dir`; `None`: unknown, or the node keeps no keys there.
    pub free: Option<u64>,
    /// What is wrong with the files.
    pub findings: Findings,
}

/// How writes get on.
#[derive(Default)]
pub struct WriteReading {
    /// Of the write-ahead log or the append-only log, if there is one.
    pub disk: Option<DiskSpeed>,
    /// How long the disk takes, if it has been slow for seconds.
    pub slowness: Option<Duration>,
    /// Whether the write-ahead log is late, so that the node gives up leading.
    pub is_stalled: bool,
    /// The shards led here in which a write has waited for seconds.
    pub overdue: Vec<GroupId>,
    /// The slots of the shards led here that transactions have held for seconds.
    pub lasting_holds: Vec<LastingHolds>,
}

impl WriteReading {
    /// For how long the disk has not answered, if it counts as hung.
    pub fn hung_for(&self) -> Option<Duration> {
        self.disk.map(|disk| disk.lag).filter(|lag| *lag >= HUNG)
    }
}

impl Readings {
    /// The dates of the certificate in use.
    pub fn validity(&self) -> Option<Validity> {
        self.certificates.as_ref()?.validity()
    }

    /// What is wrong with the node's files, its disk's speed and its ability to take connections.
    pub fn findings(&self, context: &Context, now: Instant) -> Findings {
        let files = self.files.load();
        let mut found = files.findings.clone();
        if files.busy_since.is_some_and(|since| now.saturating_duration_since(since) >= HUNG) {
            found.trouble(
                Impact::Disk,
                "gets no answer from the disk with its dir or its configuration. See to that disk.",
            );
        }
        let writes = self.writes.load();
        if let Some(time) = writes.slowness {
            let seconds = time.as_secs_f64();
            found.trouble(
                Impact::Disk,
                format!("has a slow disk: a write or sync takes {seconds:.1} s. Look at the volume's limits, and at what else uses it."),
            );
        } else if writes.is_stalled {
            found.trouble(Impact::Disk, "has a slow disk, and leads only where no other node can. If this stays so, look at the volume.");
        }
        if !writes.overdue.is_empty() {
            let shards: Vec<String> = writes.overdue.iter().map(|shard| shard.0.to_string()).collect();
            let sentence = match context.cluster {
                Some(_) => format!(
                    "has kept writes waiting for seconds in these shards: {}. Look at the disks of their replicas, and for a slow command.",
                    shards.join(", ")
                ),
                None => {
                    "has kept writes waiting for seconds for its append-only log. See to the disk.".to_owned()
                }
            };
            found.trouble(Impact::NoWrites, sentence);
        }
        check_limits(context, &mut found);
        if let Some(validity) = self.validity() {
            check_certificate(validity, Duration::from_millis(context.clock.machine()), &mut found);
        }
        found
    }
}
