//! Loads on servers before version 6, where every removal in a slot fails the `IFVERSION` of its absent keys, also that of a lease.
//!
//! A value that was refused is offered again with a new version, if the stream shows that its own key has not changed. Leases are not
//! given back meanwhile, or each would void all the others again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::net::cluster::Kind;
use crate::read::fetching::Fetching;
use crate::write::recovering::{Begun, Recovering, Sent, Write};

/// So often a value is offered again, within so long.
const MAX_RETRIES: usize = 5;
const RETRY_FOR: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);
/// Leases that are held back go together, at multiples of this.
const MAX_HOLD: Duration = Duration::from_secs(1);
/// The server is asked again after this: it may have been upgraded.
const PROBE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct SlotVersions {
    /// Each retry under way has a clone.
    retries: Arc<()>,
    probed: Mutex<Option<(Instant, bool)>>,
}

impl SlotVersions {
    /// Waits until a lease may go.
    pub async fn calm(&self, fetching: &Fetching) {
        let period = || fetching.now().as_millis() / MAX_HOLD.as_millis();
        let begun = period();
        while Arc::strong_count(&self.retries) > 1 && period() == begun {
            sleep(POLL).await;
        }
    }

    /// Brings a loaded value to the cluster. Its key is pinned.
    pub async fn bring(&self, recovering: &Recovering, key: &Bytes, mut write: Write) -> Result<Sent, Error> {
        let mut sent = recovering.bring(key, write.clone()).await?;
        let (_retry, until) = (self.retries.clone(), Instant::now() + RETRY_FOR);
        for _ in 0..MAX_RETRIES {
            let Some(begun) = write.begun.as_mut().filter(|_| sent == Sent::Now) else { break };
            let Some(version) = self.renewed(recovering, key, begun, until).await else { break };
            begun.version = Some(version);
            sent = recovering.bring(key, write.clone()).await?;
        }
        Ok(sent)
    }

    /// The present version of a key that has stayed absent and untouched. One that was stored has changed.
    async fn renewed(
        &self,
        recovering: &Recovering,
        key: &Bytes,
        begun: &Begun,
        until: Instant,
    ) -> Option<Bytes> {
        let (l1, at) = (&recovering.fetching.l1, begun.at?);
        let goes_on =
            || l1.is_told_since(key, at) && l1.changed_key(key) <= at.index && Instant::now() < until;
        let lineage = lineage_if_absent(begun.version.as_ref()?)?;
        if !l1.covers(key) || !goes_on() || !self.is_by_slot(&recovering.fetching, key).await {
            return None;
        }
        let (version, stamp) = recovering.version(key).await.ok()?;
        let stamp =
            stamp.filter(|stamp| stamp.shard == at.shard && lineage_if_absent(&version) == Some(lineage))?;
        while goes_on() {
            if l1.cursor(at.shard)?.index >= stamp.index {
                return goes_on().then_some(version);
            }
            sleep(POLL).await;
        }
        None
    }

    /// A newer server's refusal is final: it also knows of lost early fills, which no stream reports. Only such a server takes this version.
    async fn is_by_slot(&self, fetching: &Fetching, key: &[u8]) -> bool {
        let mut probed = self.probed.lock().await;
        if let Some((_, is_by_slot)) = probed.filter(|(at, _)| at.elapsed() < PROBE_AFTER) {
            return is_by_slot;
        }
        let name = [key, format!(":lease:{:x}", rand::random::<u64>()).as_bytes()].concat();
        let words = [b"SET".as_slice(), &name, b"", b"PX", b"1", b"IFVERSION", b"0-vacant-0"];
        let is_by_slot = match fetching.cluster.request(slot_of(&name), Kind::Write, &words).await {
            Ok((answer, _)) => answer.frame == Frame::Null,
            Err(error) => matches!(error, Error::Refused(why) if why.starts_with("ERR")),
        };
        *probed = Some((Instant::now(), is_by_slot));
        is_by_slot
    }
}

fn lineage_if_absent(version: &[u8]) -> Option<&str> {
    Some(std::str::from_utf8(version).ok()?.split_once("-absent-")?.0)
}
