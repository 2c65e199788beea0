//! Carries the [errands](slotcast_shard::forwarding) of the standalone port's clients to their shards' leaders, and takes those
//! of other nodes in. It touches no key, and runs where the bus lives.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{AbortHandle, abortable, select};
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::id::GroupId;
use slotcast_base::time::Alarm;
use slotcast_base::version;
use slotcast_cluster::draining;
use slotcast_event_loop::behind_clients;
use slotcast_keyspace::Keyspace;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_shard::blocking::tickets::Tickets;
use slotcast_shard::forwarding::answered::Answered;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::forwarding::outbound::{Message, Outbound};
use slotcast_shard::forwarding::tag::QUESTIONS;
use tokio::time::{Instant, sleep};

use crate::node::errand_calls::{self, Call, PART_BYTES, Unanswered};
use crate::node::hosted::Hosted;
use crate::server::Server;
use crate::server::push::mirrored::pass_on;

/// Between two looks at open errands.
const LOOK: Duration = Duration::from_millis(10);
/// Between two looks at which replicas run here, unless the routes change.
const SURVEY: Duration = Duration::from_millis(200);

/// Does other nodes' errands from now on.
pub fn serve(server: &Arc<Server>, bus: &Bus) {
    let there = Arc::downgrade(server);
    draining::serve(bus, move |shard| there.upgrade().is_some_and(|server| needs_replica(&server, shard)));
    errand_calls::serve(server, bus);
}

/// Whether requests would miss their replies if this node's replica of a shard went now. A node that is being removed goes with its
/// last replica, so there relayed ones count too.
fn needs_replica(server: &Server, shard: GroupId) -> bool {
    let is_removed =
        server.context.view().is_some_and(|view| view.topology.staying().all(|id| id != view.me));
    server.shards.load().get(&shard).is_some_and(|replica| replica.outbound.is_busy())
        || is_removed && server.stand_ins.load().values().any(|stand_in| stand_in.outbound.is_busy())
}

/// Keeps a stand-in for each shard, and sends the errands of those and of the replicas, for ever.
pub async fn send(server: Arc<Server>, hosted: Hosted, bus: Bus) {
    let Some(mut routes) = server.routes.clone() else { return };
    let (empty, mut carriers) = (Arc::new(Keyspace::new()), FuturesUnordered::new());
    let mut carried = Vec::<(Arc<Outbound>, Arc<Tickets>, AbortHandle)>::new();
    let has_queues =
        || server.context.view().is_some_and(|view| view.topology.version >= version::SHARED_WAIT_QUEUES);
    while let Some(view) = server.context.view() {
        let before = server.stand_ins.load_full();
        if !before.keys().eq(view.topology.shards.keys()) {
            let stand_in = |id: &GroupId| {
                (*id, before.get(id).cloned().unwrap_or_else(|| hosted.stand_in(*id, empty.clone())))
            };
            server.stand_ins.store(Arc::new(view.topology.shards.keys().map(stand_in).collect()));
        }
        let mut former =
            BTreeMap::from_iter(carried.drain(..).map(|known| (Arc::as_ptr(&known.0).addr(), known)));
        for shard in server.shards.load_full().values().chain(server.stand_ins.load_full().values()) {
            carried.push(former.remove(&Arc::as_ptr(&shard.outbound).addr()).unwrap_or_else(|| {
                let (errands, tickets) =
                    (carry(&server, &bus, shard.id, shard.outbound.clone()), shard.tickets.clone());
                let (carrier, stop) = abortable(async move {
                    select(pin!(tickets.follow_leaders(has_queues)), pin!(errands)).await;
                });
                carriers.push(carrier);
                (shard.outbound.clone(), shard.tickets.clone(), stop)
            }));
        }
        for (outbound, tickets, stop) in former.into_values() {
            stop.abort();
            tickets.close();
            outbound.close();
        }
        tokio::select! {
            biased;
            Some(_) = carriers.next() => {}
            Ok(()) = routes.changed() => {}
            // Without that port only stand-ins have errands: the elements that are put back.
            () = sleep(SURVEY), if server.context.config.startup.serves_standalone() => {}
            else => return,
        }
    }
}

/// Sends one shard's errands to whoever leads it, for ever.
async fn carry(server: &Arc<Server>, bus: &Bus, shard: GroupId, outbound: Arc<Outbound>) {
    let Some(mut routes) = server.routes.clone() else { return };
    let absences = AtomicU64::new(0);
    let (mut calls, mut leader, mut alarm, mut look) =
        (FuturesUnordered::new(), None, Alarm::default(), Instant::now());
    while let Some(view) = server.context.view() {
        outbound.version.store(view.topology.version, Relaxed);
        let peer = |node| Some(Peer { node: Some(node), addr: view.topology.nodes.get(&node)?.bus });
        if std::mem::replace(&mut leader, view.leader(shard).and_then(peer)) != leader {
            calls.clear();
            absences.store(0, Relaxed);
            outbound.begin_again();
        }
        let is_held = server.fence.holds(&server.context, server.context.clock.now());
        if let Some(leader) = leader.filter(|_| !is_held) {
            for message in outbound.messages(&**server) {
                let has_writes = message.numbers.first().is_some_and(|number| *number < QUESTIONS);
                let is_counted = has_writes && view.topology.version >= version::FENCED_FORWARDING;
                let absences = is_counted.then(|| (absences.load(Relaxed), &absences));
                let call = Call { leader, lane: lane_of(&message), absences };
                calls.push(call.make(server, bus, message.bytes).map(|answer| (message.numbers, answer)));
            }
        }
        tokio::select! {
            biased;
            () = poll_fn(|task| alarm.poll(look, task)), if outbound.is_busy() => {
                if leader.is_none() {
                    outbound.begin_again();
                }
                outbound.look(Instant::now(), server.context.config.live().cluster_park_timeout, &**server);
                // From its end, or a look at very many errands would be due again at once and never yield.
                look = Instant::now() + LOOK;
            }
            Some((numbers, answer)) = calls.next() => {
                if answer == Err(Unanswered::OldCount) {
                    outbound.take_back(&numbers);
                    continue;
                }
                let is_relayed = outbound.is_relayed;
                let (outbound, answer) = (outbound.clone(), answer.unwrap_or_default());
                // Relayed replies are copied for their connections.
                let is_long = answer.len() > PART_BYTES || outbound.fetches_more_than(&numbers, PART_BYTES);
                let hear = move || outbound.hear(&numbers, &answer, Instant::now());
                // Waited for, or a part of the last leader's reply to a query could join those of the next leader's.
                let answers = if is_long { server.workers.call(hear).await.unwrap_or_default() } else { hear() };
                if is_relayed { pass_on(server, shard, answers) } else { answers.into_iter().for_each(Answered::send) }
            }
            () = outbound.news.notified() => behind_clients().await,
            Ok(()) = routes.changed() => {}
        }
    }
}

/// A question for the read index must not wait behind another shard's large values or snapshots.
fn lane_of(Message { numbers, bytes }: &Message) -> Lane {
    let is_index = |errand: &Errand<'_>| matches!(errand, Errand::Index);
    let asks_for_index = numbers.first().is_some_and(|number| *number >= QUESTIONS)
        && Errand::all_of(bytes).is_ok_and(|(_, errands)| errands.iter().all(is_index));
    if asks_for_index { Lane::Control } else { Lane::Bulk }
}
