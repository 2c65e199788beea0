//! Keeps what this node announces up to date with its configuration, and with what its name means.
//!
//! A pod's name is often missing from the DNS when it starts, or still has the address of the pod before. So a name is waited for, and
//! looked up again for as long as the node runs. Telling the cluster of a change is [`finding`](crate::finding)'s part.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::meta::identity::NodeIdentity;
use crate::meta::location::Announced;
use crate::options::lookup;

/// Between two lookups: the first pause, which grows by a quarter up to the last. Names change soon after a start, if at all.
const PACE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// The longest pause while the node cannot start without its name.
const WAITING_PACE: Duration = Duration::from_secs(1);
/// A name that does not resolve is logged so often.
const REMIND: Duration = Duration::from_secs(10);

/// Until nothing can change any more.
pub(super) async fn follow(identity: Arc<NodeIdentity>, mut settings: watch::Receiver<Announced>) {
    let (mut pause, mut complained, mut may_change) = (PACE.0, None::<Instant>, true);
    loop {
        let announced = settings.borrow_and_update().clone();
        let name = announced.host.clone().filter(|host| host.parse::<IpAddr>().is_err());
        let is_waiting = identity.location.known_since().is_none();
        match adopt(&identity, announced).await {
            Ok(()) if is_waiting => identity.wait_for(None),
            Ok(()) => complained = None,
            Err(error) => {
                let name = name.as_deref().unwrap_or_default();
                let why = format!("its own name {name} (cluster-announce-ip) does not resolve: {error}");
                if is_waiting {
                    identity.wait_for(Some(&why));
                    pause = pause.min(WAITING_PACE);
                }
                if complained.is_none_or(|at| at.elapsed() >= REMIND) {
                    complained = Some(Instant::now());
                    let goes = if is_waiting { "waits" } else { "announces what it did before" };
                    tracing::warn!("this node {goes}: {why}");
                }
            }
        }
        tokio::select! {
            biased;
            changed = settings.changed(), if may_change => (may_change, pause) = (changed.is_ok(), PACE.0),
            () = sleep(pause), if name.is_some() => pause = (pause + pause / 4).min(PACE.1),
            else => return,
        }
    }
}

async fn adopt(identity: &NodeIdentity, announced: Announced) -> io::Result<()> {
    let location = &identity.location;
    let Some(host) = &announced.host else {
        location.announce(announced, None);
        return Ok(());
    };
    let (found, before) = (lookup(host, identity.bus.local_addr().is_ipv4()).await?, location.bus().ip());
    let was_known = location.known_since().is_some();
    // A resolver may rotate a name's addresses.
    let kept = Some(before).filter(|before| was_known && found.contains(before));
    let address = kept.or(found.first().copied()).ok_or(io::ErrorKind::NotFound)?;
    if kept.is_none() {
        tracing::info!("this node announces {host}, which is {address}");
    }
    location.announce(announced, Some(address));
    Ok(())
}
