//! Fills the [mirrors](slotcast_tracking::mirror) that this node's clients want, and answers for those of other nodes.
//!
//! A mirror has one call open to its shard's leader, which answers when it has applied another entry. The leader keeps no state.
//!
//! ```text
//! request = shard | lineage | index | [life | 1]
//! answer  = is complete | µs held | µs since a quorum stood behind it | [origins] | delta        empty: ask again
//! ```
//! A request that names the life of its node's stand-in gets the origins of that sender's batches, and those of moves. The 1
//! behind it asks for records with their databases and reasons.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::codec::{put_short, read_short};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_tracking::mirror::{Delta, Mirror};
use slotcast_tracking::origin::{Cause, Origin};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::server::Server;
use crate::server::push::mirrored::needs_mirror;
use crate::server::push::observed::window;

/// The bus's service number.
const MIRROR_SERVICE: u8 = 41;
/// A leader without news answers after this, which confirms the mirror's freshness.
const HOLD: Duration = Duration::from_millis(50);
/// For an answer, unless another node leads before that.
const PATIENCE: Duration = Duration::from_secs(2);
/// After a call that has failed.
const PAUSE: Duration = Duration::from_millis(20);
/// Between two calls at least, so that a busy shard's entries travel together. An answer that waits for the mirror cuts it short.
const GAP: Duration = Duration::from_millis(1);

/// Answers other nodes' mirrors from now on.
pub fn serve(server: &Arc<Server>, bus: &Bus) {
    let server = Arc::downgrade(server);
    let service = move |from: NodeId, request: Bytes| {
        let server = server.clone();
        // Not in the bus's tasks, which carry the heartbeats.
        let answer =
            spawn_joined(Class::Client, async move { answer(&*server.upgrade()?, from, &request).await });
        answer.map(|answer| answer.ok().flatten().unwrap_or_default().into()).boxed()
    };
    bus.serve(MIRROR_SERVICE, Arc::new(service));
}

async fn answer(server: &Server, from: NodeId, mut request: &[u8]) -> Option<Vec<u8>> {
    let (context, received) = (&server.context, Instant::now());
    let mut next = || read_short(&mut request).ok();
    let (shard, lineage, index) = (GroupId(next()?.try_into().ok()?), next()?, next()?);
    let life = next();
    let has_details = next() == Some(1);
    context.view().filter(|view| view.topology.nodes.contains_key(&from) && view.serves(shard))?;
    let (group, ring) = (context.groups.load().get(&shard)?.clone(), context.rings.ring(shard)?);
    let news = async {
        // Raft's own entries do not move the ring.
        let mut entry = index;
        while ring.lineage() == lineage && ring.extent().head <= index {
            entry = entry.saturating_add(1);
            group.until_applied(entry).await;
        }
    };
    let _ = timeout(HOLD, news).await;
    // In this order: what was acknowledged by then is in the ring.
    let (as_of, now, extent) = (group.as_of()?, Instant::now(), ring.extent());
    let mut delta = Delta::after(&ring, (lineage, index), has_details);
    let (lineage, index) = Some(delta.end()).filter(|(lineage, _)| *lineage != 0)?;
    let mut out = Vec::new();
    put_short(&mut out, (lineage == extent.lineage && index >= extent.head).into());
    [received, as_of].into_iter().for_each(|then| put_short(&mut out, (now - then).as_micros() as u64));
    if let Some(life) = life {
        delta.origins.retain(|origin| !matches!(origin.cause, Cause::Batch(sender, _) if sender != life));
        Origin::put_all(&delta.origins, &mut out);
    }
    delta.put(&mut out);
    Some(out)
}

/// Keeps each mirror for as long as it is wanted. It sleeps while none is.
pub async fn keep(server: Arc<Server>, bus: Bus) {
    let mirrors = &server.context.rings.mirrors;
    let (mut kept, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let new = mirrors.wanted().into_iter().filter(|shard| kept.insert(*shard));
        tasks.extend(new.map(|shard| fill(&server, &bus, shard).map(move |()| shard)));
        tokio::select! {
            biased;
            Some(shard) = tasks.next() => drop(kept.remove(&shard)),
            () = mirrors.demand.notified() => {}
        }
    }
}

/// One mirror, from its beginning to its end.
async fn fill(server: &Server, bus: &Bus, shard: GroupId) {
    let rings = &server.context.rings;
    let trackers = &*server.invalidation;
    let source = trackers.source(shard);
    source.start_mirror(Instant::now());
    let mut filled: Option<Arc<Mirror>> = None;
    while needs_mirror(server, shard) && !rings.mirrors.is_idle(shard, Instant::now()) {
        let (asked, end) = (Instant::now(), filled.as_ref().map_or((0, 0), |mirror| mirror.end()));
        let sender = server.stand_ins.load().get(&shard).map(|stand_in| stand_in.outbound.clone());
        let has_origins =
            server.context.view().is_some_and(|view| view.topology.version >= version::RELAYED_TRACKING);
        let life = has_origins.then(|| sender.as_ref().map_or(0, |sender| sender.life()));
        let answer = ask(server, bus, shard, end, life).await;
        let Some((delta, as_of)) = answer.and_then(|answer| read(&answer, asked, has_origins)) else {
            sleep(PAUSE).await;
            continue;
        };
        // Readers stay with the former one, which grows old, until its successor has caught up.
        filled.take_if(|mirror| !mirror.is_continued_by(&delta));
        let anew = || Arc::new(Mirror::before(&delta, window(&server.context.config.live(), rings)));
        let mirror = filled.get_or_insert_with(anew);
        let has_news = mirror.append(&delta, as_of);
        let was_shown = rings.mirrors.all().get(&shard).is_some_and(|shown| Arc::ptr_eq(shown, mirror));
        let is_new = as_of.is_some() && !was_shown;
        if is_new {
            rings.mirrors.show(shard, Some(mirror));
        }
        if is_new || was_shown {
            let author_of = |life, number| sender.as_ref()?.silent_author(life, number);
            source.follow(trackers, mirror, rings.ring(shard).as_deref(), author_of, Instant::now());
        }
        if is_new {
            rings.notify_all();
        } else if has_news {
            rings.notify();
        }
        rings.mirrors.progress.notify_waiters();
        if as_of.is_some() && asked.elapsed() < GAP {
            let _ = timeout_at(asked + GAP, source.hurry.notified()).await;
        }
    }
    let replica = rings.ring(shard).filter(|_| server.shards.load().contains_key(&shard));
    source.end_mirror(trackers, replica.as_deref());
    rings.mirrors.end(shard);
    rings.notify_all();
}

/// The leader's answer, unless another node leads before it comes.
async fn ask(
    server: &Server,
    bus: &Bus,
    shard: GroupId,
    (lineage, index): (u64, u64),
    life: Option<u64>,
) -> Option<Bytes> {
    let (mut routes, view) = (server.routes.clone()?, server.context.view()?);
    let leader = view.leader(shard)?;
    let mut request = Vec::new();
    let since_version_8 = life.into_iter().flat_map(|life| [life, 1]);
    for field in [shard.0.into(), lineage, index].into_iter().chain(since_version_8) {
        put_short(&mut request, field);
    }
    if leader == view.me {
        // Its replica is to go, and still leads.
        return answer(server, leader, &request).await.map(Bytes::from);
    }
    let peer = Peer { node: Some(leader), addr: view.topology.nodes.get(&leader)?.bus };
    let is_replaced = |_: &u64| server.context.view().and_then(|view| view.leader(shard)) != Some(leader);
    tokio::select! {
        biased;
        answer = bus.call(peer, Lane::Messages, MIRROR_SERVICE, request.into(), PATIENCE) => answer.ok(),
        () = routes.wait_for(is_replaced).map(drop) => None,
    }
}

/// An answer's delta and, if that reaches the log's end, as of when. Counted from the question, so no delay makes old news look new.
fn read(mut answer: &[u8], asked: Instant, has_origins: bool) -> Option<(Delta, Option<Instant>)> {
    let mut next = || read_short(&mut answer).ok();
    let (is_complete, held, age) =
        (next()? == 1, Duration::from_micros(next()?), Duration::from_micros(next()?));
    let as_of = (asked + held.min(HOLD)).checked_sub(age).filter(|_| is_complete);
    let origins = if has_origins { Origin::read_all(&mut answer).ok()? } else { Vec::new() };
    let mut delta = Delta::read(answer).ok()?;
    delta.origins = origins;
    Some((delta, as_of))
}
