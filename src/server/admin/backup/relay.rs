//! Reads another node's [`Export`] over the bus, part by part, for a backup of the whole cluster through one standalone port.
//!
//! A call is its kind and the export's number, which the caller draws. `OPEN` adds a shard and its slots, and is answered with the
//! shard's functions. `OPEN_SLOTS` is the same without the numbered databases. No call is repeated, so no part can be missing or come twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_bytes, read_bytes, take};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::context::Context;
use slotcast_shard::Shard;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::server::admin::backup::export::{
    CUT_PATIENCE, Export, Libraries, MOVING, Part, READER_PATIENCE, Share,
};

/// The bus's service number.
const BACKUP_SERVICE: u8 = 47;
/// For an answer.
const PATIENCE: Duration = CUT_PATIENCE.saturating_mul(3);

const OPEN: u8 = 0;
const NEXT: u8 = 1;
const CLOSE: u8 = 2;
/// Sent only where several shards have numbered databases, so all nodes know [`slotcast_base::version::WHOLE_DATABASES`].
const OPEN_SLOTS: u8 = 3;
/// The first byte of an answer. An error's text follows any other.
const DONE: u8 = b'+';

type Shards = Arc<ArcSwap<BTreeMap<GroupId, Arc<Shard>>>>;

/// Both ends.
pub struct BackupRelay {
    context: Arc<Context>,
    shards: Shards,
    bus: Bus,
    /// The exports that other nodes read, between two calls, with the time of the last. Forgotten ones go at the next call.
    open: Mutex<BTreeMap<(NodeId, u64), (Export, Instant)>>,
}

impl BackupRelay {
    /// Answers the other nodes from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
    pub fn begin(context: Arc<Context>, shards: Shards, bus: Bus) -> Arc<Self> {
        let relay = Arc::new(Self { context, shards, bus, open: Mutex::default() });
        let (asked, runtime) = (Arc::downgrade(&relay), Handle::current());
        let answer = move |from: NodeId, call: Bytes| {
            let asked = asked.clone();
            let answered = runtime.spawn(async move {
                Some(
                    asked.upgrade()?.answer(from, &call).await.unwrap_or_else(|why| format!("-{why}").into()),
                )
            });
            answered.map(|answer| answer.ok().flatten().unwrap_or_default().into()).boxed()
        };
        relay.bus.serve(BACKUP_SERVICE, Arc::new(answer));
        relay
    }

    async fn answer(&self, from: NodeId, mut call: &[u8]) -> Result<Vec<u8>, String> {
        if !self.context.view().is_some_and(|view| view.topology.nodes.contains_key(&from)) {
            return Err(MOVING.into());
        }
        let [kind, number @ ..] = take::<9>(&mut call).map_err(undecodable)?;
        let (key, mut answer) = ((from, u64::from_le_bytes(number)), vec![DONE]);
        self.open.lock().retain(|_, (_, asked)| asked.elapsed() < READER_PATIENCE);
        let known = self.open.lock().remove(&key);
        let export = match (kind, known) {
            (OPEN | OPEN_SLOTS, None) => {
                let id = GroupId(u32::from_le_bytes(take(&mut call).map_err(undecodable)?));
                let slots = std::iter::from_fn(|| take(&mut call).ok()).map(u16::from_le_bytes).collect();
                let shard = self.shards.load().get(&id).cloned().ok_or(MOVING)?;
                let share = Share { slots, has_numbered: kind == OPEN };
                let (export, libraries) = Export::of_shares(&self.context, vec![(shard, share)]).await?;
                for (name, text) in libraries {
                    put_bytes(&mut answer, &name);
                    put_bytes(&mut answer, &text);
                }
                export
            }
            (NEXT, Some((mut export, _))) => {
                answer.extend_from_slice(&export.next().await?);
                export
            }
            (CLOSE, _) => return Ok(answer),
            _ => return Err("the shard's leader knows no such backup".into()),
        };
        self.open.lock().insert(key, (export, Instant::now()));
        Ok(answer)
    }

    /// Has a shard's leader begin an export.
    pub async fn open(
        &self,
        leader: Peer,
        shard: GroupId,
        share: &Share,
    ) -> Result<(Relayed, Libraries), String> {
        let relayed = Relayed { bus: self.bus.clone(), leader, number: rand::random() };
        let slots = share.slots.iter().flat_map(u16::to_le_bytes);
        let wanted = Vec::from_iter(shard.0.to_le_bytes().into_iter().chain(slots));
        let answer = relayed.ask(if share.has_numbered { OPEN } else { OPEN_SLOTS }, &wanted).await?;
        let (mut left, mut libraries) = (&answer[..], Libraries::new());
        while !left.is_empty() {
            let mut next = || read_bytes(&mut left).map_err(undecodable);
            libraries.push((next()?.into(), next()?.into()));
        }
        Ok((relayed, libraries))
    }
}

fn undecodable(_: Malformed) -> String {
    "Another node's message does not decode".into()
}

/// An export on another node. Dropping it ends that.
pub struct Relayed {
    bus: Bus,
    leader: Peer,
    number: u64,
}

impl Relayed {
    pub async fn next(&self) -> Part {
        self.ask(NEXT, &[]).await
    }

    fn call(&self, kind: u8, rest: &[u8]) -> Bytes {
        [&[kind][..], &self.number.to_le_bytes(), rest].concat().into()
    }

    async fn ask(&self, kind: u8, rest: &[u8]) -> Result<Bytes, String> {
        match self
            .bus
            .call(self.leader, Lane::Messages, BACKUP_SERVICE, self.call(kind, rest), PATIENCE)
            .await
        {
            Ok(answer) if answer.first() == Some(&DONE) => Ok(answer.slice(1..)),
            Ok(answer) => {
                Err(answer.get(1..).map_or(MOVING.into(), |why| String::from_utf8_lossy(why).into()))
            }
            Err(error) => Err(format!("A shard's leader cannot be reached ({error}): try again later")),
        }
    }
}

impl Drop for Relayed {
    fn drop(&mut self) {
        let (bus, leader, call) = (self.bus.clone(), self.leader, self.call(CLOSE, &[]));
        slotcast_event_loop::spawn(slotcast_event_loop::class::Class::Control, async move {
            // If it is lost, the export ends for want of a reader.
            let _ = bus.call(leader, Lane::Messages, BACKUP_SERVICE, call, PATIENCE).await;
        });
    }
}
