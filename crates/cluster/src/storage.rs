//! What the node finds of its former lives: opens the write-ahead log and decides whether the last one goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use slotcast_net::bus::Bus;
use slotcast_raft::groups::Groups;
use slotcast_raft::wal::recovery::open;

use crate::meta::memory::{Memory, Note};
use crate::options::Durable;

/// What an earlier process left.
pub enum Former {
    /// Nothing.
    Nothing,
    /// Things of a life that is over: they must be removed.
    Remains,
    /// A life to go on with.
    Life(Memory),
    /// Nodes whose cluster it is to join.
    Summons(BTreeSet<SocketAddr>),
}

/// The directory of groups, with the members of the life that goes on, if one does.
pub fn open_groups(bus: &Bus, durable: Option<&Durable>) -> io::Result<(Groups, Former)> {
    let Some(durable) = durable else { return Ok((Groups::new(bus.clone()), Former::Nothing)) };
    let (wal, flusher, past) = open(durable.wal.clone())?;
    match durable.wal.disk.blocks() {
        true => flusher.spawn_threads()?,
        false => drop(tokio::spawn(flusher.run())),
    }
    let (members, former) = match past.note.map(|note| Note::recall(&note)) {
        Some(Ok(Note::Summons(members))) => (BTreeMap::new(), Former::Summons(members)),
        Some(Ok(Note::Life(memory))) => {
            tracing::info!("this node goes on where it stopped, in cluster {}", memory.cluster);
            if let Some(why) = past.doubted {
                tracing::warn!("its replicas ask the others what they lack before they vote: {why}");
            }
            (past.members, Former::Life(memory))
        }
        Some(Err(why)) => {
            let advice = "start the version that has written dir, or, if other nodes have replicas of its shards, move dir away to join as an empty node";
            return Err(io::Error::other(format!("{why}; {advice}")));
        }
        None if past.members.is_empty() => (BTreeMap::new(), Former::Nothing),
        None => (BTreeMap::new(), Former::Remains),
    };
    let promised = match &former {
        Former::Life(memory) => Duration::from_millis(memory.promised_millis),
        _ => {
            // Without their log they are nobody's, and may be all that is left.
            Groups::clear_snapshots(&*durable.snapshots, true)?;
            Duration::ZERO
        }
    };
    if let Some(why) = past.distrusted {
        let aside = durable.wal.disk.aside().unwrap_or_default();
        tracing::warn!(
            "this node begins a new life, empty, and is brought up by the others if there are any: {why}. Its files are in a \
             folder of {aside}"
        );
    }
    Ok((Groups::durable(bus.clone(), wal, members, promised, durable.wal.draw), former))
}
