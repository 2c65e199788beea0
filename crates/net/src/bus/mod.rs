//! The node bus: requests and answers between nodes.
//!
//! It knows frames, peers and reconnecting, and nothing of Raft. A *service* is a number with a function behind
//! it; a call carries bytes there and brings bytes back. Towards each peer there are a few connections
//! (*lanes*), so that a heartbeat never queues behind megabytes of log, nor the log behind clients' messages. Both ends
//! of each prove first that they know the cluster's secret, whatever the network is ([`handshake`]).

mod accept;
pub mod call;
mod complaints;
pub mod contact;
mod frame;
mod handshake;
mod link;
mod links;
mod places;
mod reach;
pub mod roster;
pub mod secret;
pub mod simulated;
mod stream;
pub mod tls;
pub mod transport;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::in_class;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::bus::accept::{Entrance, Services};
use crate::bus::call::{Body, BusError, Lane, Peer, PendingAnswer, Service};
use crate::bus::complaints::Complaints;
use crate::bus::contact::{ContactHook, Contacts};
use crate::bus::frame::MAX_FRAME;
use crate::bus::handshake::Credentials;
use crate::bus::link::{Link, Outgoing};
use crate::bus::links::{Links, MOST_KEPT};
use crate::bus::reach::Reach;
use crate::bus::roster::Roster;
use crate::bus::secret::Secret;
use crate::bus::stream::Room;
use crate::bus::transport::Transport;

/// A peer that gives no sign of life for so long is unreachable.
pub const UNREACHABLE_AFTER: Duration = link::PING.saturating_mul(link::SILENT_PINGS);

/// This node's end of the bus. A cheap handle.
#[derive(Clone)]
pub struct Bus(Arc<Inner>);

struct Inner {
    local_addr: SocketAddr,
    services: Services,
    outgoing: Arc<Outgoing>,
    links: Mutex<Links>,
    entrance: Arc<Entrance>,
    /// A task for each address; they end when this is dropped.
    accepting: Mutex<JoinSet<()>>,
    /// Carries the connections, whichever thread calls first.
    runtime: Handle,
}

impl Bus {
    /// Listens on `listen` and answers as `me` whoever knows `secret`. Its tasks run on the calling runtime.
    pub async fn start(
        me: NodeId,
        secret: Secret,
        listen: SocketAddr,
        transport: Arc<dyn Transport>,
    ) -> io::Result<Bus> {
        let listener = transport.listen(listen).await?;
        let local_addr = listener.local_addr()?;
        let (credentials, services) = (Credentials { me, secret }, Services::default());
        let (room, reach, roster) = (Room::new(), Arc::new(Reach::new()), Arc::new(Roster::default()));
        let contacts = Arc::new(Contacts::default());
        let entrance = Arc::new(Entrance::new(
            credentials.clone(),
            services.clone(),
            room.clone(),
            reach.clone(),
            roster.clone(),
            contacts.clone(),
        ));
        let accepting = Mutex::new(JoinSet::new());
        accepting.lock().spawn(accept::accept(listener, entrance.clone()));
        let complaints = Complaints::default();
        let outgoing =
            Arc::new(Outgoing { transport, credentials, room, reach, roster, contacts, complaints });
        let (links, runtime) = (Mutex::default(), Handle::current());
        Ok(Bus(Arc::new(Inner { local_addr, services, outgoing, links, entrance, accepting, runtime })))
    }

    /// Listens on a further address. The limits on connections count for all addresses together.
    pub async fn listen_also(&self, listen: SocketAddr) -> io::Result<()> {
        let listener = self.0.outgoing.transport.listen(listen).await?;
        self.0.accepting.lock().spawn_on(accept::accept(listener, self.0.entrance.clone()), &self.0.runtime);
        Ok(())
    }

    /// Calls `hook` for each connection from now on. A bus has one.
    pub fn on_contact(&self, hook: ContactHook) {
        assert!(self.0.outgoing.contacts.0.set(hook).is_ok(), "the bus has a hook for contacts already");
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.0.outgoing.credentials.me
    }

    /// What it proves itself with.
    pub fn secret(&self) -> &Secret {
        &self.0.outgoing.credentials.secret
    }

    /// Whether a node that this one has dialled lately had another secret.
    pub fn has_met_other_secret(&self) -> bool {
        self.0.outgoing.complaints.are_of_secret()
    }

    /// Where it listens first (the port, if `listen` named port 0).
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr
    }

    /// Answers the calls to `service` from now on. Calls to a service nobody serves are refused. Each has a number of its own.
    /// Its answers are made in tasks of [`Class::Control`].
    pub fn serve(&self, service: u8, answer: Service) {
        let controlled = move |from, body| -> BoxFuture<'static, Bytes> {
            let answer = answer.clone();
            Box::pin(in_class(Class::Control, async move { answer(from, body).await }))
        };
        self.serve_in_parallel(service, Arc::new(controlled));
    }

    /// The same for a service that needs no such task: calls of [`Lane::Bulk`] are answered beside those.
    pub fn serve_in_parallel(&self, service: u8, answer: Service) {
        let other = self.0.services.write().insert(service, answer);
        assert!(other.is_none(), "two services of the bus have the number {service}");
    }

    /// Calls `service` of `peer` and waits for the answer, at most `timeout`.
    pub async fn call(
        &self,
        peer: Peer,
        lane: Lane,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, BusError> {
        match tokio::time::timeout(timeout, self.submit(peer, lane, service, body)).await {
            Ok(answer) => answer,
            Err(_) => {
                let addr = self.whereabouts(peer);
                Err(BusError::Unknown(format!("{addr} did not answer within {timeout:?}")))
            }
        }
    }

    /// Queues a call at once, behind the earlier ones of this lane, and returns its answer to come. It may take
    /// for ever while the peer is silent but connected; dropping it forgets the call.
    pub fn submit(&self, peer: Peer, lane: Lane, service: u8, body: Bytes) -> PendingAnswer {
        self.submit_parts(peer, lane, service, body.into())
    }

    /// The same for a body in parts.
    pub fn submit_parts(&self, peer: Peer, lane: Lane, service: u8, body: Body) -> PendingAnswer {
        if body.size() > MAX_FRAME {
            return PendingAnswer::failed(format!(
                "a call of {} bytes: at most {MAX_FRAME} are carried",
                body.size()
            ));
        }
        match self.link(self.whereabouts(peer), lane) {
            Some(link) => PendingAnswer(link.submit(peer.node, service, body)),
            None => {
                PendingAnswer::failed(format!("too many peers: at most {MOST_KEPT} connections are kept"))
            }
        }
    }

    /// Where `peer` is now: where it answers or did last, whatever address the caller knows; that one if it never has.
    pub fn whereabouts(&self, peer: Peer) -> SocketAddr {
        peer.node.and_then(|node| self.0.outgoing.reach.address(node)).unwrap_or(peer.addr)
    }

    /// Keeps a connection to `peer`, so that its reachability is known without calls.
    pub fn watch_peer(&self, peer: Peer) {
        self.link(self.whereabouts(peer), Lane::Control);
    }

    /// Keeps a connection to an address, to find out who is there.
    pub fn watch_address(&self, addr: SocketAddr) {
        self.link(addr, Lane::Control);
    }

    /// Keeps a connection to each of these addresses from now on, whoever is there. Those to others end when they are no
    /// longer used. To be said again and again.
    pub fn keep(&self, addresses: &BTreeSet<SocketAddr>) {
        self.0.links.lock().keep(addresses);
        addresses.iter().for_each(|addr| self.watch_address(*addr));
    }

    /// Whether `node` answers: false as soon as its connection broke and cannot be had again at once, and when
    /// it has answered nothing for half a second. False for a node never connected; true for this one.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me() || self.0.outgoing.reach.answers(node)
    }

    /// Where another node answers; `Err`: for how long it has not, as far as this one knows.
    pub fn find(&self, node: NodeId) -> Result<SocketAddr, Duration> {
        self.0.outgoing.reach.find(node)
    }

    /// All other nodes that answer.
    pub fn answering(&self) -> Vec<Peer> {
        let others = self.0.outgoing.reach.answering().into_iter().filter(|(node, _)| *node != self.me());
        others.map(|(node, addr)| Peer { node: Some(node), addr }).collect()
    }

    /// How often `node` was connected to. When it changes, what answers may be another process than before, though
    /// [`Bus::is_reachable`] has said all the time that something does.
    pub fn connections(&self, node: NodeId) -> u64 {
        self.0.outgoing.reach.connections(node)
    }

    /// Tells how often [`Bus::is_reachable`] has turned false for a node. A service can hold it without keeping the bus alive.
    pub fn absences(&self) -> impl Fn(NodeId) -> u64 + Send + Sync + use<> {
        let reach = self.0.outgoing.reach.clone();
        move |node| reach.absences(node)
    }

    /// Since when another node has been reachable without a break.
    pub fn reachable_since(&self, node: NodeId) -> Option<Instant> {
        self.0.outgoing.reach.answers_since(node)
    }

    /// Notes that a node stops in order. For a peer that holds until it is connected to anew.
    pub fn note_stopping(&self, node: NodeId) {
        self.0.outgoing.reach.note_stopping((node != self.me()).then_some(node));
    }

    /// Notes that a peer does not stop after all.
    pub fn forget_stopping(&self, node: NodeId) {
        self.0.outgoing.reach.forget_stopping(node);
    }

    /// Whether a node stops in order, or has done so and is not back.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.0.outgoing.reach.is_stopping((node != self.me()).then_some(node))
    }

    /// Whether a node can be given work: it answers, and is not stopping.
    pub fn is_available(&self, node: NodeId) -> bool {
        self.is_reachable(node) && !self.is_stopping(node)
    }

    /// Changes (a counter) whenever [`Bus::is_reachable`], [`Bus::connections`] or [`Bus::is_stopping`] would answer differently for
    /// some node.
    pub fn reachability(&self) -> watch::Receiver<u64> {
        self.0.outgoing.reach.changes()
    }

    /// The connections that are up.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.0.outgoing.roster
    }

    /// When this node started: no earlier process of it has said anything since.
    pub fn begun(&self) -> Instant {
        self.0.outgoing.reach.begun
    }

    /// The next of the moments, `pace` apart, that are counted from this node's start. Whatever is done regularly is done then, so that
    /// one wake-up of the thread serves all of it.
    pub fn tick(&self, pace: Duration) -> Instant {
        self.0.outgoing.reach.tick(pace, Instant::now())
    }

    /// Closes all outgoing connections and stops listening; what is being answered still is.
    pub fn shutdown(&self) {
        self.0.accepting.lock().abort_all();
        self.0.links.lock().clear();
    }

    fn link(&self, addr: SocketAddr, lane: Lane) -> Option<Arc<Link>> {
        let open = || {
            let _there = self.0.runtime.enter();
            Link::open(addr, lane, self.0.outgoing.clone())
        };
        self.0.links.lock().get((addr, lane), open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::simulated::Network;
    use futures::future::BoxFuture;
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::{Instant, sleep};

    const ECHO: u8 = 7;
    const SLOW: u8 = 8;
    const SECOND: Duration = Duration::from_secs(1);

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    fn addr(n: u8) -> SocketAddr {
        ([10, 0, 0, n], 17000).into()
    }

    fn peer(n: u8) -> Peer {
        Peer { node: Some(id(n)), addr: addr(n) }
    }

    async fn node(network: &Network, n: u8) -> Bus {
        let bus = Bus::start(id(n), Secret::none(), addr(n), network.host(addr(n))).await.unwrap();
        bus.serve(ECHO, Arc::new(|_, body| Box::pin(std::future::ready(body))));
        bus.serve(
            SLOW,
            Arc::new(|from, _| {
                Box::pin(async move {
                    sleep(SECOND).await;
                    Bytes::copy_from_slice(from.as_bytes())
                })
            }),
        );
        bus
    }

    fn network() -> Network {
        Network::within_runtime(1)
    }

    async fn echo(bus: &Bus, to: Peer) -> Result<Bytes, BusError> {
        bus.call(to, Lane::Control, ECHO, Bytes::from_static(b"hello"), SECOND).await
    }

    #[tokio::test]
    async fn calls_are_answered_over_real_sockets_whatever_their_size() {
        let listen = ([127, 0, 0, 1], 0).into();
        let server = Bus::start(id(1), Secret::none(), listen, Arc::new(transport::Tcp)).await.unwrap();
        let client = Bus::start(id(2), Secret::none(), listen, Arc::new(transport::Tcp)).await.unwrap();
        server.serve(ECHO, Arc::new(|_, body| Box::pin(std::future::ready(body))));
        let to = Peer { node: Some(id(1)), addr: server.local_addr() };
        for length in [0, 1, 1000, 100_000, 3 << 20] {
            let body = Bytes::from(vec![b'x'; length]);
            let answer = client.call(to, Lane::Bulk, ECHO, body.clone(), 10 * SECOND).await;
            assert_eq!(answer, Ok(body));
        }
        assert!(client.link(to.addr, Lane::Control).is_some() && echo(&client, to).await.is_ok());
        assert!(client.is_reachable(id(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_service_knows_who_calls_and_sees_the_calls_of_a_lane_in_order() {
        let (network, seen) = (network(), Arc::new(AtomicU64::new(0)));
        let (server, client) = (node(&network, 1).await, node(&network, 2).await);
        let counter = seen.clone();
        let in_order = move |_: NodeId, body: Bytes| -> BoxFuture<'static, Bytes> {
            let number = u64::from_be_bytes(body[..].try_into().unwrap());
            assert_eq!(counter.fetch_add(1, Ordering::Relaxed), number);
            Box::pin(std::future::ready(body))
        };
        server.serve(9, Arc::new(in_order));
        let calls = (0..1000u64)
            .map(|n| client.submit(peer(1), Lane::Bulk, 9, Bytes::copy_from_slice(&n.to_be_bytes())));
        for (n, call) in calls.collect::<Vec<_>>().into_iter().enumerate() {
            assert_eq!(call.await.unwrap(), (n as u64).to_be_bytes().to_vec());
        }
        let slow = client.call(peer(1), Lane::Control, SLOW, Bytes::new(), 5 * SECOND).await;
        assert_eq!(slow.unwrap(), id(2).as_bytes().to_vec());
    }

    #[tokio::test(start_paused = true)]
    async fn certainly_undelivered_and_unknown_are_told_apart() {
        let network = network();
        let (_server, client) = (node(&network, 1).await, node(&network, 2).await);
        assert!(matches!(echo(&client, peer(3)).await, Err(BusError::NotDelivered(_))), "nobody there");
        let nobody_serves = client.call(peer(1), Lane::Control, 99, Bytes::new(), SECOND).await;
        assert!(matches!(nobody_serves, Err(BusError::NotServed)));
        let wrong = Peer { node: Some(id(9)), addr: addr(1) };
        let refused = echo(&client, wrong).await.unwrap_err();
        assert!(matches!(&refused, BusError::NotDelivered(why) if why.contains("not 09090909")), "{refused}");
        assert!(echo(&client, Peer { node: None, addr: addr(1) }).await.is_ok(), "a seed may be anybody");

        let late = client.call(peer(1), Lane::Control, SLOW, Bytes::new(), SECOND / 2).await;
        assert!(matches!(late, Err(BusError::Unknown(_))));
        let broken = client.submit(peer(1), Lane::Control, SLOW, Bytes::new());
        sleep(SECOND / 10).await;
        network.die(addr(1), false);
        assert!(matches!(broken.await, Err(BusError::Unknown(_))), "it may have been answered");
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_peer_is_noticed_at_once_and_again_when_it_is_back() {
        let network = network();
        let (server, client) = (node(&network, 1).await, node(&network, 2).await);
        let mut changes = client.reachability();
        client.watch_peer(peer(1));
        changes.changed().await.unwrap();
        assert!(client.is_reachable(id(1)));
        let begun = Instant::now();
        network.die(addr(1), false);
        changes.changed().await.unwrap();
        assert!(!client.is_reachable(id(1)));
        assert!(begun.elapsed() < Duration::from_millis(20), "after {:?}", begun.elapsed());
        server.shutdown();
        let _again = node(&network, 1).await;
        changes.changed().await.unwrap();
        assert!(client.is_reachable(id(1)));
        assert!(echo(&client, peer(1)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_moved_is_reachable_whatever_its_old_address_says() {
        let network = network();
        let (_server, client) = (node(&network, 1).await, node(&network, 2).await);
        assert!(echo(&client, peer(1)).await.is_ok());
        network.die(addr(1), false);
        let moved = Bus::start(id(1), Secret::none(), addr(9), network.host(addr(9))).await.unwrap();
        moved.serve(ECHO, Arc::new(|_, body| Box::pin(std::future::ready(body))));
        let mut changes = client.reachability();
        changes.wait_for(|_| !client.is_reachable(id(1))).await.unwrap();
        client.watch_address(addr(9));
        changes.wait_for(|_| client.is_reachable(id(1))).await.unwrap();
        assert!(echo(&client, peer(1)).await.is_ok(), "whatever address the caller knows");
        changes.mark_unchanged();
        sleep(3 * SECOND).await;
        assert!(client.is_reachable(id(1)) && !changes.has_changed().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_is_noticed_within_its_time() {
        let network = network();
        let (_server, client) = (node(&network, 1).await, node(&network, 2).await);
        let mut changes = client.reachability();
        client.watch_peer(peer(1));
        changes.changed().await.unwrap();
        let begun = Instant::now();
        network.isolate(addr(1));
        changes.changed().await.unwrap();
        assert!(!client.is_reachable(id(1)));
        assert!((400..=700).contains(&begun.elapsed().as_millis()), "after {:?}", begun.elapsed());
        network.mend_all();
        changes.changed().await.unwrap();
        assert!(client.is_reachable(id(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_takes_nothing_more_is_given_up_like_one_that_is_silent() {
        let network = network();
        let (_server, client) = (node(&network, 1).await, node(&network, 2).await);
        assert!(echo(&client, peer(1)).await.is_ok());
        let begun = Instant::now();
        network.isolate(addr(1));
        // More than a connection holds, so that writing stands still.
        let body = Bytes::from(vec![0; 6 << 20]);
        let stuck = client.submit(peer(1), Lane::Control, ECHO, body);
        assert!(matches!(stuck.await, Err(BusError::Unknown(_))));
        assert!((1400..=1700).contains(&begun.elapsed().as_millis()), "after {:?}", begun.elapsed());
        network.mend_all();
        let mut changes = client.reachability();
        changes.wait_for(|_| client.is_reachable(id(1))).await.unwrap();
        assert!(echo(&client, peer(1)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn with_another_secret_nothing_is_delivered_in_either_direction() {
        let network = network();
        let host = |n| network.host(addr(n));
        let _server = node(&network, 1).await;
        let other = Bus::start(id(2), Secret::new(&["s"]), addr(2), host(2)).await.unwrap();
        let client = Bus::start(id(3), Secret::none(), addr(3), host(3)).await.unwrap();
        for refused in [echo(&other, peer(1)).await, echo(&client, peer(2)).await] {
            let refused = refused.unwrap_err();
            assert!(matches!(&refused, BusError::NotDelivered(why) if why.contains("secret")), "{refused}");
        }
        assert!(!other.is_reachable(id(1)) && !client.is_reachable(id(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_that_says_nothing_is_sent_away_after_its_time() {
        let network = network();
        let _server = node(&network, 1).await;
        let (mut read, _write) = network.host(addr(9)).connect(addr(1)).await.unwrap();
        let begun = Instant::now();
        assert!(!matches!(read.read(&mut [0; 1]).await, Ok(1)));
        assert_eq!(begun.elapsed().as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_that_speaks_slowly_has_no_more_time() {
        let network = network();
        let _server = node(&network, 1).await;
        let (mut read, mut write) = network.host(addr(9)).connect(addr(1)).await.unwrap();
        let begun = Instant::now();
        tokio::spawn(async move {
            for byte in b"slotcast" {
                let _ = write.write_all(&[*byte]).await;
                sleep(Duration::from_millis(900)).await;
            }
            std::future::pending::<()>().await;
        });
        assert!(!matches!(read.read(&mut [0; 1]).await, Ok(1)));
        assert_eq!(begun.elapsed().as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn however_many_strangers_there_are_a_node_finds_a_place() {
        let network = network();
        let (_server, early, late) =
            (node(&network, 1).await, node(&network, 2).await, node(&network, 3).await);
        assert!(echo(&early, peer(1)).await.is_ok());
        let mut strangers = Vec::new();
        let knock = async || {
            let halves = network.host(addr(9)).connect(addr(1)).await.unwrap();
            tokio::task::yield_now().await;
            halves
        };
        for _ in 0..1000 {
            strangers.push(knock().await);
        }
        assert!(echo(&late, peer(1)).await.is_ok() && echo(&early, peer(1)).await.is_ok());
        let first = &mut strangers[0].0;
        assert!(!matches!(first.read(&mut [0; 1]).await, Ok(1)), "the oldest has gone");
    }

    #[tokio::test(start_paused = true)]
    async fn however_many_addresses_are_made_up_nodes_are_reached() {
        let network = network();
        let (client, _first) = (node(&network, 1).await, node(&network, 2).await);
        let (_late, _stranger) = (node(&network, 3).await, node(&network, 4).await);
        client.keep(&BTreeSet::from([addr(2)]));
        let made_up = |n: u16| SocketAddr::from(([10, 0, 1, 1], n));
        (0..1000).for_each(|n| client.watch_address(made_up(n)));
        assert!(echo(&client, peer(2)).await.is_ok());
        assert!(echo(&client, Peer::at(addr(4))).await.is_ok(), "who isn't known yet");
        client.keep(&BTreeSet::from([addr(2), addr(3)]));
        assert!(echo(&client, peer(3)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_full_queue_cannot_take_is_refused_not_kept() {
        let network = network();
        let (_server, client) = (node(&network, 1).await, node(&network, 2).await);
        assert!(echo(&client, peer(1)).await.is_ok());
        network.isolate(addr(1));
        let body = Bytes::from(vec![0; 1 << 20]);
        let mut kept = Vec::new();
        for _ in 0..64 {
            kept.push(client.submit(peer(1), Lane::Control, ECHO, body.clone()));
            tokio::task::yield_now().await;
        }
        let refused =
            kept.into_iter().filter(|call| matches!(call.0, Err(BusError::NotDelivered(_)))).count();
        assert!(
            (48..60).contains(&refused),
            "{refused} of 64 MiB refused by a queue of 8 MiB and a window of a few"
        );
    }
}
