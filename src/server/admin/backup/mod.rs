//! SYNC: the keys as a file of Redis, with one moment of each shard. No changes follow the file.
//!
//! A cluster node's own port sends the shards that the node leads, as `redis-cli --cluster backup` expects. A standalone port sends
//! all shards, one after the other, wherever they are led. A single node sends all its databases.
//!
//! Databases 1 and up are whole in the file that has slot 0, and in no other.

mod export;
pub mod relay;
mod spool;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_keyspace::rdb::checksum::Sum;
use slotcast_keyspace::rdb::file::{LAST, put_head};
use slotcast_keyspace::rdb::payload::put_library;
use slotcast_net::bus::call::Peer;
use slotcast_shard::Shard;
use slotcast_topology::view::View;
use slotcast_tracking::slots::Slots;
use tokio::time::{Instant, sleep};

use crate::server::admin::backup::export::{Export, Libraries, MOVING, Share};
use crate::server::admin::backup::relay::Relayed;
use crate::server::{SINGLE, Server};

/// How long a standalone port tries to get at a shard, which may be between two leaders or handing slots over.
const LEADER_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// While some nodes cannot relay one.
const NOT_RELAYED: CommandError = CommandError::text(
    "ERR A cluster's backup is fetched from its nodes' own ports: use redis-cli --cluster backup",
);

/// What is not cut yet.
enum Left {
    Nothing,
    SingleNode,
    Led {
        here: Vec<(Arc<Shard>, Share)>,
        /// The numbered databases follow, from a shard that another node leads.
        fetches_numbered: bool,
    },
    /// Of whichever shards have these keys when their turn comes.
    Anywhere(Share),
}

enum Source {
    Here(Export),
    Relayed(Relayed),
}

/// A file that is being sent.
pub struct Backup {
    left: Left,
    source: Option<Source>,
    /// The names of those that are in the file.
    libraries: BTreeSet<Vec<u8>>,
    sum: Sum,
    /// Stands before the file and behind it, as its length is not known. `None`: nothing is sent yet.
    mark: Option<String>,
}

impl Backup {
    /// Decides what the file is to hold.
    pub fn plan(server: &Server, is_standalone: bool) -> Result<Backup, CommandError> {
        let left = match server.context.view() {
            None => Left::SingleNode,
            Some(view) if view.topology.shards.is_empty() => return Err(refusal(MOVING)),
            Some(view) if !is_standalone => led(server, &view).ok_or_else(|| refusal(MOVING))?,
            Some(view) if view.topology.version < version::BACKUP_RELAY => return Err(NOT_RELAYED),
            Some(view) => Left::Anywhere(Share {
                slots: Slots::all()
                    .iter()
                    .filter(|slot| view.topology.slots.owner(*slot).is_some())
                    .collect(),
                has_numbered: true,
            }),
        };
        Ok(Backup { left, source: None, libraries: BTreeSet::new(), sum: Sum::default(), mark: None })
    }

    /// Appends the next part; whether another one follows. Once the file has begun, a failure leaves it without its end.
    pub async fn go_on(&mut self, server: &Server, out: &mut Vec<u8>) -> Result<bool, CommandError> {
        match self.append(server, out).await {
            Err(why) if self.mark.is_some() => {
                tracing::warn!("a backup is broken off: {why}");
                Ok(false)
            }
            appended => appended.map_err(|why| refusal(&why)),
        }
    }

    async fn append(&mut self, server: &Server, out: &mut Vec<u8>) -> Result<bool, String> {
        let part = match &mut self.source {
            Some(Source::Here(export)) => export.next().await?,
            Some(Source::Relayed(export)) => export.next().await?,
            None => return self.begin_next(server, out).await,
        };
        self.source.take_if(|_| part.is_empty());
        self.sum.add(&part);
        out.extend_from_slice(&part);
        Ok(true)
    }

    /// Appends what stands before the next source's keys, or else the end.
    async fn begin_next(&mut self, server: &Server, out: &mut Vec<u8>) -> Result<bool, String> {
        let (libraries, mut part);
        ((self.source, libraries), part) = (self.cut_next(server).await?.unzip(), Vec::new());
        let mark = self.mark.get_or_insert_with(|| {
            let mark = format!("{:040x}", rand::random::<u128>());
            out.extend_from_slice(format!("$EOF:{mark}\r\n").as_bytes());
            put_head(&mut part, server.context.clock.machine());
            mark
        });
        for (name, text) in libraries.into_iter().flatten() {
            if self.libraries.insert(name) {
                put_library(&text, &mut part);
            }
        }
        self.sum.add(&part);
        out.append(&mut part);
        if self.source.is_none() {
            self.sum.add(&LAST);
            out.extend([&LAST[..], &self.sum.get().to_le_bytes(), mark.as_bytes()].concat());
        }
        Ok(self.source.is_some())
    }

    async fn cut_next(&mut self, server: &Server) -> Result<Option<(Source, Libraries)>, String> {
        let (export, libraries) = match std::mem::replace(&mut self.left, Left::Nothing) {
            Left::Nothing => return Ok(None),
            Left::Anywhere(left) if left.slots.is_empty() && !left.has_numbered => return Ok(None),
            Left::SingleNode => {
                let first = server.shards.load().get(&SINGLE).ok_or(MOVING)?.keyspace.clone();
                Export::of_all(&server.context, first).await?
            }
            Left::Led { here, fetches_numbered } => {
                self.left = Left::Anywhere(Share { slots: Slots::default(), has_numbered: fetches_numbered });
                Export::of_shares(&server.context, here).await?
            }
            Left::Anywhere(left) => {
                let until = Instant::now() + LEADER_PATIENCE;
                let (source, libraries, taken) = loop {
                    match cut_some(server, &left).await {
                        Err(_) if Instant::now() < until => sleep(RETRY_PAUSE).await,
                        cut => break cut?,
                    }
                };
                // The first cut is of the shard with the numbered databases.
                self.left =
                    Left::Anywhere(Share { slots: left.slots.without(&taken.slots), has_numbered: false });
                return Ok(Some((source, libraries)));
            }
        };
        Ok(Some((Source::Here(export), libraries)))
    }
}

fn refusal(why: &str) -> CommandError {
    CommandError(format!("ERR {why}").into())
}

fn owned_by(shard: GroupId, view: &View, slots: &Slots) -> Slots {
    slots.iter().filter(|slot| view.topology.slots.owner(*slot) == Some(shard)).collect()
}

/// What a cut of this shard takes of the keys that are `left`.
fn share_of(shard: GroupId, view: &View, left: &Share) -> Share {
    let has_numbered = match view.topology.whole(1) {
        Some(holder) if view.topology.version >= version::WHOLE_DATABASES => {
            holder == shard && left.has_numbered
        }
        // A leader of an earlier release cannot leave them out.
        _ => true,
    };
    Share { slots: owned_by(shard, view, &left.slots), has_numbered }
}

/// What a node's own port sends. `None`: the shards that the node leads are about to change.
fn led(server: &Server, view: &View) -> Option<Left> {
    let (topology, shards) = (&view.topology, server.shards.load());
    // The nodes are asked one after the other: what is about to come here would be in nobody's file.
    let cut_off = view.cut_off_nodes();
    let is_coming = topology.shards.iter().any(|(id, shard)| {
        (topology.wanted_leader(shard, &view.unreachable, &cut_off) == view.me
            || view.leader(*id) == Some(view.me))
            && !view.serves(*id)
    });
    let is_served = topology.shards.keys().all(|id| view.leader(*id).is_some());
    if is_coming || !is_served || !topology.migrations.open.is_empty() {
        return None;
    }
    // Tools find the nodes by their slots, and the shard with the numbered databases may have none.
    let has_numbered = topology.slots.owner(0).is_some_and(|id| view.serves(id));
    let all = Share { slots: Slots::all(), has_numbered };
    let mut here = Vec::new();
    for id in topology.shards.keys().filter(|id| view.serves(**id)) {
        here.push((shards.get(id)?.clone(), share_of(*id, view, &all)));
    }
    let fetches_numbered = has_numbered && topology.whole(1).is_some_and(|holder| !view.serves(holder));
    Some(Left::Led { here, fetches_numbered })
}

/// Cuts one shard's part of the keys that are `left`; which part that is. Its leader refuses unless it serves all those slots at the
/// cut, so an outdated topology loses none.
async fn cut_some(server: &Server, left: &Share) -> Result<(Source, Libraries, Share), String> {
    let view = server.context.view().ok_or(MOVING)?;
    let holder = view.topology.whole(1).filter(|_| left.has_numbered);
    let id = holder.or_else(|| left.slots.iter().find_map(|slot| view.topology.slots.owner(slot)));
    let id = id.ok_or(MOVING)?;
    let share = share_of(id, &view, left);
    let leader = view.leader(id).ok_or(MOVING)?;
    if leader == view.me {
        let shard = server.shards.load().get(&id).cloned().ok_or(MOVING)?;
        let (export, libraries) = Export::of_shares(&server.context, vec![(shard, share.clone())]).await?;
        return Ok((Source::Here(export), libraries, share));
    }
    let leader = Peer { node: Some(leader), addr: view.topology.nodes.get(&leader).ok_or(MOVING)?.bus };
    let (export, libraries) = server.backups.as_ref().ok_or(MOVING)?.open(leader, id, &share).await?;
    Ok((Source::Relayed(export), libraries, share))
}
