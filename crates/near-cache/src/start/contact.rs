//! A cache's first requests: it finds the cluster, and asks which keys its user may hear of.

use bytes::Bytes;
use slotcast_wire::frame::Frame;
use tokio::time::Instant;

use crate::error::Error;
use crate::net::cluster::Cluster;
use crate::net::connection::NO_DATABASE;

const NOTHING_TO_KEEP: &str = "there is no prefix of which this user may read all keys, so none can be kept";

/// Learns which node serves which slot.
pub async fn find_nodes(cluster: &Cluster, deadline: Instant) -> Result<(), Error> {
    let found = cluster.refresh(deadline).await;
    found.map_err(|why| if why.starts_with(NO_DATABASE) { Error::Refused(why) } else { Error::Unserved(why) })
}

/// How the keys begin whose changes the user may be told; none: all.
pub async fn permitted(cluster: &Cluster, deadline: Instant) -> Result<Vec<Bytes>, Error> {
    let asked = cluster.ask_any(&["INVALIDATIONS", "PREFIXES"], deadline, read_permitted).await;
    let permitted = asked.map_err(Error::Unserved)?;
    if permitted.is_empty() {
        return Err(Error::Refused(NOTHING_TO_KEEP.into()));
    }
    // An empty one stands for all.
    Ok(permitted.into_iter().filter(|prefix| !prefix.is_empty()).collect())
}

/// The same, as a node says it.
fn read_permitted(frame: &Frame, _: &str) -> Option<Vec<Bytes>> {
    match frame {
        Frame::Array(prefixes) => {
            prefixes.iter().map(|prefix| prefix.as_bytes().map(Bytes::copy_from_slice)).collect()
        }
        // One of an earlier version doesn't know the question.
        _ => frame.as_error().map(|_| vec![Bytes::new()]),
    }
}
