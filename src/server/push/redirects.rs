//! CLIENT TRACKING … REDIRECT to a connection of another node.
//!
//! The node that serves the reads tracks them as always. The target is represented there by a proxy: an outbox without a socket,
//! whose task takes what is queued to the target's node. After a failed call the target is told to drop everything. If its node stays
//! out of reach, the connections that redirect to it are closed, so that no cache goes on unaware.
//! The target's node likewise tells it to drop everything when the calls end, since what was tracked for it may be gone.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use slotcast_base::codec::{put_short, put_short_bytes, read_short, read_short_bytes};
use slotcast_base::id::NodeId;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{spawn, spawn_boxed};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::context::Context;
use slotcast_tracking::backlog::Form;
use slotcast_wire::frame::{Frame, FrameDecoder};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::server::push::invalidation::Invalidation;
use crate::server::push::outbox::Outbox;
use crate::server::push::publisher::Publisher;

/// The bus's service number. A call has the target's id, the run id of its node (empty: any) and pushes. The answer is that run
/// id, or empty if there is no such connection.
const REDIRECT_SERVICE: u8 = 31;
/// For a node's answer; and how long its calls may fail before the connections that redirect there are closed.
const PATIENCE: Duration = Duration::from_secs(5);
/// Between two calls without pushes, which find out that the target has closed.
const PROBE: Duration = Duration::from_secs(1);
/// After a failed call.
const PAUSE: Duration = Duration::from_millis(100);

/// A target whose proxy has not called for so long is told to drop everything.
const SILENCE: Duration = Duration::from_secs(3);
/// It is told so often: until the connections that redirect to it have been closed, they may go on filling its cache.
const WARNINGS: usize = 3;

/// The proxies on other nodes, by node and target, and whether each has called since it was last looked at.
type Callers = Arc<Mutex<BTreeMap<(NodeId, u64), bool>>>;

/// A connection of another node.
#[derive(Clone)]
struct Target {
    id: u64,
    peer: Peer,
    /// A node that has restarted gives the same ids again.
    run: Bytes,
}

/// The proxies of this node: one for each target, and so at most one for each of its connections.
pub struct Redirects {
    context: Arc<Context>,
    invalidation: Arc<Invalidation>,
    bus: Bus,
    proxies: Mutex<BTreeMap<u64, (Target, Arc<Outbox>)>>,
    callers: Callers,
}

impl Redirects {
    /// Answers the other nodes from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
    pub fn begin(
        context: Arc<Context>,
        (publisher, invalidation): (Arc<Publisher>, Arc<Invalidation>),
        bus: Bus,
    ) -> Arc<Self> {
        let (asked, runtime, callers) = (Arc::downgrade(&context), Handle::current(), Callers::default());
        let known_callers = callers.clone();
        let answer = move |from: NodeId, body: Bytes| {
            let (asked, publisher, callers) = (asked.clone(), publisher.clone(), callers.clone());
            let answered =
                runtime.spawn(async move { take(&*asked.upgrade()?, &publisher, callers, from, &body) });
            answered.map(|answer| answer.ok().flatten().unwrap_or_default()).boxed()
        };
        bus.serve(REDIRECT_SERVICE, Arc::new(answer));
        Arc::new(Self { context, invalidation, bus, proxies: Mutex::default(), callers: known_callers })
    }

    /// Whether connections of other nodes redirect to one of this node.
    pub fn is_target(&self, id: u64) -> bool {
        self.callers.lock().keys().any(|(_, target)| *target == id)
    }

    /// The proxy for a connection, if there is one.
    pub fn proxy(&self, id: u64) -> Option<Arc<Outbox>> {
        self.proxies.lock().get(&id).map(|(_, proxy)| proxy.clone())
    }

    /// Looks for a connection on the other nodes. Its proxy lasts while the caller or a connection that tracks holds it.
    pub async fn locate(self: &Arc<Self>, id: u64) -> Option<Arc<Outbox>> {
        let target = self.search(id).await?;
        let mut proxies = self.proxies.lock();
        if let Some((_, proxy)) = proxies.get(&id).filter(|(known, _)| known.run == target.run) {
            return Some(proxy.clone());
        }
        let proxy = Arc::new(Outbox::new(self.context.clients.remote(self.context.clock.now())));
        let outdated = proxies.insert(id, (target.clone(), proxy.clone()));
        drop(proxies);
        outdated.into_iter().for_each(|_| self.invalidation.close(id));
        spawn(Class::Client, self.clone().forward(target, proxy.clone()));
        Some(proxy)
    }

    async fn search(&self, id: u64) -> Option<Target> {
        let view = self.context.view()?;
        let others =
            view.topology.nodes.iter().filter(|(node, _)| **node != view.me && self.bus.is_reachable(**node));
        let peers = Vec::from_iter(others.map(|(id, node)| Peer { node: Some(*id), addr: node.bus }));
        let ask = |peer| async move {
            let any = Target { id, peer, run: Bytes::new() };
            self.call(&any, &[]).await.filter(|run| !run.is_empty()).map(|run| Target { run, ..any })
        };
        let mut answers: FuturesUnordered<_> = peers.into_iter().map(ask).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    async fn call(&self, target: &Target, pushes: &[u8]) -> Option<Bytes> {
        let mut body = Vec::new();
        put_short(&mut body, target.id);
        put_short_bytes(&mut body, &target.run);
        body.extend_from_slice(pushes);
        self.bus.call(target.peer, Lane::Messages, REDIRECT_SERVICE, body.into(), PATIENCE).await.ok()
    }

    /// Takes what a proxy is told to its target, until that is gone or nobody redirects to it.
    async fn forward(self: Arc<Self>, target: Target, proxy: Arc<Outbox>) {
        let mut failing = None;
        loop {
            let news = poll_fn(|task| {
                proxy.client().register(task.waker());
                if proxy.is_waiting() { Poll::Ready(()) } else { Poll::Pending }
            });
            let _ = timeout(PROBE, news).await;
            // Only the table and this task hold it.
            let is_unused = || Arc::strong_count(&proxy) == 2 && !proxy.is_waiting();
            if self.remove_if(&proxy, target.id, is_unused) {
                return;
            }
            let (mut pushes, begun) = (Vec::new(), Instant::now());
            proxy.drain(Form::Push, &mut pushes);
            match self.call(&target, &pushes).await {
                Some(run) if run.is_empty() => break,
                Some(_) => failing = None,
                None if failing.get_or_insert(begun).elapsed() >= PATIENCE => {
                    self.close_sources(target.id);
                    break;
                }
                None => {
                    if !pushes.is_empty() {
                        proxy.invalidate_all();
                    }
                    sleep(PAUSE).await;
                }
            }
        }
        if self.remove_if(&proxy, target.id, || true) {
            self.invalidation.close(target.id);
        }
    }

    /// Takes a proxy out of the table, unless another has its place; whether it did.
    fn remove_if(&self, proxy: &Arc<Outbox>, id: u64, holds: impl FnOnce() -> bool) -> bool {
        let mut proxies = self.proxies.lock();
        let is_listed = proxies.get(&id).is_some_and(|(_, listed)| Arc::ptr_eq(listed, proxy));
        is_listed && holds() && proxies.remove(&id).is_some()
    }

    fn close_sources(&self, target: u64) {
        let mut sources = self.context.clients.list();
        sources.retain(|client| client.profile.lock().tracking.redirect == target);
        for source in sources {
            warn!(client = source.id, "client closed: the node that its invalidations go to does not answer");
            source.kill();
        }
    }
}

/// Tells a target to drop everything once its proxy on some node has fallen silent.
async fn watch_caller(callers: Callers, caller: (NodeId, u64), target: Weak<Outbox>) {
    let mut warnings = 0;
    loop {
        callers.lock().insert(caller, false);
        sleep(SILENCE).await;
        let mut callers = callers.lock();
        warnings = if callers.get(&caller) == Some(&true) { 0 } else { warnings + 1 };
        match target.upgrade().filter(|_| warnings <= WARNINGS) {
            Some(target) if warnings > 0 => target.invalidate_all(),
            Some(_) => {}
            None => {
                callers.remove(&caller);
                return;
            }
        }
    }
}

/// Queues another node's invalidations for a connection here; `None`: there is no such connection.
fn take(
    context: &Context,
    publisher: &Publisher,
    callers: Callers,
    from: NodeId,
    mut body: &[u8],
) -> Option<Bytes> {
    let (id, run) = (read_short(&mut body).ok()?, read_short_bytes(&mut body).ok()?);
    let is_meant = if run.is_empty() {
        context.view()?.topology.nodes.contains_key(&from)
    } else {
        run == context.run_id.as_bytes()
    };
    let (outbox, mut decoder) = (publisher.outbox(id).filter(|_| is_meant)?, FrameDecoder::default());
    outbox.note_target();
    if callers.lock().insert((from, id), true).is_none() {
        spawn_boxed(watch_caller(callers.clone(), (from, id), Arc::downgrade(&outbox)));
    }
    while let Ok((length, Some(Frame::Push(push)))) = decoder.decode(body) {
        body = &body[length..];
        match &push[..] {
            [_, Frame::Array(keys)] => match &keys[..] {
                [Frame::Bulk(key)] => outbox.invalidate(key),
                keys => {
                    keys.iter().filter_map(Frame::as_bytes).for_each(|key| outbox.broadcast(b"", key));
                    outbox.announce();
                }
            },
            _ => outbox.invalidate_all(),
        }
    }
    Some(Bytes::copy_from_slice(context.run_id.as_bytes()))
}
