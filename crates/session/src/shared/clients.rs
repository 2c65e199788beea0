//! The register of a node's connections: what CLIENT LIST shows, what CLIENT KILL and `maxmemory-clients` close.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use slotcast_base::id::NodeId;
use slotcast_base::time::Millis;
use slotcast_topology::PortKind;
use slotcast_tracking::crowd::Wake;

use crate::shared::holdings::{Holdings, Share};
use crate::shared::near_cache::NearCache;
use crate::shared::pause::Pause;
use crate::state::tracking::Tracking;

/// What other connections may know of one.
pub struct Client {
    /// Its id: ascending, never reused in a run.
    pub id: u64,
    /// The client's end.
    pub addr: SocketAddr,
    /// The server's end.
    pub local_addr: SocketAddr,
    /// When it connected.
    pub since: Millis,
    /// When it last sent a request (Unix ms).
    pub last_active: AtomicU64,
    /// When a log last kept a forwarded request of it waiting (Unix ms); 0: never.
    pub last_overdue: AtomicU64,
    /// Reply bytes its socket has not taken.
    pub unsent: AtomicU64,
    /// Memory that it takes.
    pub share: Share,
    /// Since when its socket takes none of them (Unix ms); 0: it does.
    pub stalled_since: AtomicU64,
    /// The fields CLIENT LIST shows that change now and then.
    pub profile: Mutex<Profile>,
    killed: AtomicBool,
    dismissed: AtomicBool,
    closed: AtomicBool,
    waker: AtomicWaker,
}

/// See [`Client::profile`].
#[derive(Clone, Debug, Default)]
pub struct Profile {
    /// The user's name.
    pub user: String,
    /// CLIENT SETNAME.
    pub name: String,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: String,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: String,
    /// SELECT.
    pub database: u32,
    /// RESP version.
    pub resp: u8,
    /// The last command's whole name in lower case, `client|list`.
    pub last_command: &'static str,
    /// Queued requests; -1 outside of MULTI.
    pub multi: i64,
    /// READONLY.
    pub readonly: bool,
    /// CLIENT TRACKING.
    pub tracking: Tracking,
    /// The connection that its invalidations were redirected to is gone.
    pub redirect_broken: bool,
    /// Channels, patterns and shard channels it subscribes to.
    pub subscriptions: [usize; 3],
    /// INVALIDATIONS SUBSCRIBE.
    pub following: bool,
    /// INVALIDATIONS IDENTIFY.
    pub near_cache: Option<Box<NearCache>>,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// MONITOR.
    pub monitors: bool,
    /// CLIENT CAPA REDIRECT.
    pub follows_redirects: bool,
    /// What its buffers take.
    pub holdings: Holdings,
    /// It waits for an element, for copies, for news of a log.
    pub blocked: bool,
    /// That is to end.
    pub unblocked: Option<Unblocked>,
    /// Its request is held back by CLIENT PAUSE. It counts as blocked, but CLIENT UNBLOCK doesn't end that.
    pub paused: bool,
    /// Which of the node's ports it has come to.
    pub port: PortKind,
    /// The Unix socket that it has come to instead.
    pub unix_socket: Option<Box<str>>,
}

/// The id of the client that stands for a connection to another node.
pub const REMOTE_ID: u64 = 0;

/// How CLIENT UNBLOCK ends a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unblocked {
    /// As if its time were over.
    AsTimeout,
    /// With an error.
    WithError,
}

impl Profile {
    /// Whether it counts among the blocked clients.
    pub fn waits(&self) -> bool {
        self.blocked || self.paused
    }

    /// Whether it subscribes to anything: Redis's client type `pubsub`.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

impl Client {
    /// Asks its connection to close.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.wake();
    }

    /// Asks its connection to answer what it has begun, and then to close.
    pub fn dismiss(&self) {
        self.dismissed.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Whether it was asked so.
    #[inline]
    pub fn is_dismissed(&self) -> bool {
        self.dismissed.load(Ordering::SeqCst)
    }

    /// Says whether its input has ended, for as long as it waits for a forwarded request.
    pub fn set_closed(&self, is_closed: bool) {
        self.closed.store(is_closed, Ordering::Release);
    }

    /// Whether the end of its input was [noted](Client::set_closed).
    pub fn has_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Its own task has counted what it holds.
    pub fn hold(&self, holdings: Holdings) {
        self.profile.lock().holdings = holdings;
        self.share.hold(holdings.total());
    }

    /// It begins or ends to wait.
    pub fn block(&self, blocked: bool) {
        let mut profile = self.profile.lock();
        profile.blocked = blocked;
        if !blocked {
            profile.unblocked = None;
        }
    }

    /// Ends its wait; false: it doesn't wait.
    pub fn unblock(&self, how: Unblocked) -> bool {
        let mut profile = self.profile.lock();
        let ends = profile.blocked && profile.unblocked.is_none();
        if ends {
            profile.unblocked = Some(how);
            drop(profile);
            self.wake();
        }
        ends
    }

    /// How its wait is to end, if it is. Asked once.
    pub fn take_unblocked(&self) -> Option<Unblocked> {
        self.profile.lock().unblocked.take()
    }

    /// Whether it is to close.
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Ends when it is to close. Whoever waits for this is woken, and nobody else.
    pub async fn until_killed(&self) {
        poll_fn(|task| {
            self.register(task.waker());
            if self.is_killed() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Wakes its connection, to look at what others have left for it.
    pub fn wake(&self) {
        self.waker.wake();
    }

    /// Whom to wake.
    pub fn register(&self, waker: &std::task::Waker) {
        self.waker.register(waker);
    }
}

impl Wake for Client {
    fn wake(&self) {
        Client::wake(self);
    }
}

/// How much patience connections are met with.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// A client that takes none of its replies for so long is closed (ms).
    pub stall: Millis,
    /// One with more unsent bytes than `soft` that stalls for `soft_time` too (0: no such limit).
    pub soft: u64,
    /// See above.
    pub soft_time: Millis,
    /// One that has asked nothing for so long (0: never) (`timeout`).
    pub idle: Millis,
}

impl Client {
    /// Why it should be closed, if it should.
    pub fn exhausts(&self, patience: Patience, now: Millis) -> Option<&'static str> {
        let stalled = match self.stalled_since.load(Ordering::Relaxed) {
            0 => 0,
            since => now.saturating_sub(since),
        };
        let idle = now.saturating_sub(self.last_active.load(Ordering::Relaxed));
        let unsent = self.unsent.load(Ordering::Relaxed) + self.share.queued();
        if stalled >= patience.stall {
            return Some("it does not read its replies");
        }
        if patience.soft > 0 && unsent > patience.soft && stalled >= patience.soft_time {
            return Some("its replies exceed the soft client-output-buffer-limit");
        }
        let profile = self.profile.lock();
        let listens = profile.tracking.on || profile.following || profile.is_subscriber();
        (patience.idle > 0 && idle >= patience.idle && !listens && !profile.waits())
            .then_some("it is idle for longer than timeout")
    }
}

/// All connections of a node.
#[derive(Default)]
pub struct Clients {
    next: AtomicU64,
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// Those of them that have yet to say who they are.
    strangers: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// Bytes that all of them hold.
    held: Arc<AtomicU64>,
    /// Whether their requests are held back.
    pub pause: Pause,
    /// DEBUG SET-FENCE 0: they are kept even if the node was given up.
    pub are_unfenced: AtomicBool,
    /// Held by whoever chooses connections to close: one at a time is enough.
    choosing: Mutex<()>,
}

impl Clients {
    /// With ids that no other node is likely ever to give: at the standalone port, CLIENT KILL, UNBLOCK and REDIRECT look for an id
    /// on all nodes. They begin below 2^52, so that JavaScript's numbers hold them.
    pub fn numbered_by(node: NodeId) -> Self {
        let digits = node.to_string();
        let first = digits
            .chars()
            .filter_map(|digit| digit.to_digit(16))
            .take(13)
            .fold(0, |id, digit| id << 4 | u64::from(digit));
        Self { next: AtomicU64::new(first), ..Self::default() }
    }

    /// Registers a connection.
    pub fn register(&self, addr: SocketAddr, local_addr: SocketAddr, now: Millis) -> Arc<Client> {
        let id = self.next.fetch_add(1, Ordering::SeqCst) + 1;
        let client = self.client(id, (addr, local_addr), now);
        self.all.lock().insert(id, client.clone());
        self.strangers.lock().insert(id, client.clone());
        client
    }

    /// The newest id that was given.
    pub fn last_id(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// What stands for a connection to another node. It is in no list.
    pub fn remote(&self, now: Millis) -> Arc<Client> {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        self.client(REMOTE_ID, (nowhere, nowhere), now)
    }

    fn client(&self, id: u64, (addr, local_addr): (SocketAddr, SocketAddr), now: Millis) -> Arc<Client> {
        Arc::new(Client {
            id,
            addr,
            local_addr,
            since: now,
            last_active: AtomicU64::new(now),
            unsent: AtomicU64::new(0),
            share: Share::of(&self.held),
            stalled_since: AtomicU64::new(0),
            profile: Mutex::new(Profile {
                user: "default".to_owned(),
                resp: 2,
                multi: -1,
                ..Profile::default()
            }),
            killed: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            last_overdue: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// A connection has said who it is, or need not.
    pub fn recognise(&self, id: u64) {
        self.strangers.lock().remove(&id);
    }

    /// A connection has to say who it is after all.
    pub fn distrust(&self, client: &Arc<Client>) {
        self.strangers.lock().insert(client.id, client.clone());
    }

    /// Whether one more may connect. Where `limit` is reached, the oldest stranger gives way: nobody keeps others out who
    /// doesn't know a password.
    pub fn has_room(&self, limit: usize) -> bool {
        self.len() < limit || self.strangers.lock().pop_first().map(|(_, stranger)| stranger.kill()).is_some()
    }

    /// Forgets a connection that has closed.
    pub fn forget(&self, id: u64) {
        self.all.lock().remove(&id);
        self.recognise(id);
    }

    /// The one with this id.
    pub fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.all.lock().get(&id).cloned()
    }

    /// All of them, by id.
    pub fn list(&self) -> Vec<Arc<Client>> {
        self.all.lock().values().cloned().collect()
    }

    /// Lets each look at what has changed for all.
    pub fn wake_all(&self) {
        self.all.lock().values().for_each(|client| client.wake());
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.all.lock().len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes that all of them hold together.
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Closes those that hold most, until the others hold no more than `limit`; returns them. CLIENT NO-EVICT spares
    /// a connection, whatever it holds. Strangers have the room that the others leave: nobody else is closed for them.
    pub fn close_largest(&self, limit: u64) -> Vec<Arc<Client>> {
        let Some(_choosing) = self.choosing.try_lock().filter(|_| self.held() > limit) else {
            return Vec::new();
        };
        // Those that are about to close hold their memory a little longer.
        let mut open = self.list();
        open.retain(|client| !client.is_killed());
        open.sort_by_cached_key(|client| Reverse(client.share.bytes()));
        let (strangers, known): (Vec<_>, Vec<_>) = {
            let strangers = self.strangers.lock();
            open.into_iter().partition(|client| strangers.contains_key(&client.id))
        };
        let (mut held, mut closed) = (0, Vec::new());
        for clients in [known, strangers] {
            held += clients.iter().map(|client| client.share.bytes()).sum::<u64>();
            for client in clients {
                if held > limit && !client.profile.lock().no_evict {
                    held = held.saturating_sub(client.share.bytes());
                    client.kill();
                    closed.push(client);
                }
            }
        }
        closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_ends_for_stalled_and_idle_clients_only() {
        let nowhere = ([127, 0, 0, 1], 0).into();
        let client = Clients::default().register(nowhere, nowhere, 1_000);
        let patience = Patience { stall: 500, soft: 10, soft_time: 100, idle: 10_000 };
        assert_eq!(client.exhausts(patience, 5_000), None);
        client.stalled_since.store(4_900, Ordering::Relaxed);
        assert_eq!(client.exhausts(patience, 5_000), None);
        client.unsent.store(11, Ordering::Relaxed);
        assert!(client.exhausts(patience, 5_000).is_some_and(|why| why.contains("soft")));
        client.unsent.store(1, Ordering::Relaxed);
        assert!(client.exhausts(patience, 5_400).is_some_and(|why| why.contains("read")));
        client.stalled_since.store(0, Ordering::Relaxed);
        assert!(client.exhausts(patience, 11_000).is_some_and(|why| why.contains("idle")));
        assert_eq!(client.exhausts(Patience { idle: 0, ..patience }, 11_000), None);
        client.block(true);
        assert_eq!(client.exhausts(patience, 11_000), None, "it waits for an answer");
    }

    #[test]
    fn strangers_have_the_memory_that_the_others_leave() {
        let clients = Clients::default();
        let nowhere = ([127, 0, 0, 1], 0).into();
        let [known, small, large] = [1_000, 10, 100].map(|input| {
            let client = clients.register(nowhere, nowhere, 0);
            client.hold(Holdings { input, ..Holdings::default() });
            client
        });
        clients.recognise(known.id);
        let closed = |limit| clients.close_largest(limit).iter().map(|client| client.id).collect::<Vec<_>>();
        assert_eq!(closed(1_050), [large.id]);
        assert_eq!(closed(900), [known.id]);
        assert!(!small.is_killed(), "it may be about to say the password");
    }

    #[test]
    fn the_largest_close_first_and_those_that_are_not_to_be_evicted_never() {
        let clients = Clients::default();
        let nowhere = ([127, 0, 0, 1], 0).into();
        let holding = |output| {
            let client = clients.register(nowhere, nowhere, 0);
            client.hold(Holdings { output, ..Holdings::default() });
            client
        };
        let [small, large, larger, spared] = [10, 100, 200, 1_000].map(holding);
        spared.profile.lock().no_evict = true;
        let closed = |limit| clients.close_largest(limit).iter().map(|client| client.id).collect::<Vec<_>>();
        assert!(closed(1_310).is_empty());
        assert_eq!(closed(1_200), [larger.id]);
        assert!(closed(1_200).is_empty(), "the one that closes is not counted any more");
        assert_eq!(closed(500), [large.id, small.id]);
        assert!(larger.is_killed() && !spared.is_killed());
        clients.list().iter().for_each(|client| clients.forget(client.id));
        drop((small, large, larger, spared));
        assert_eq!(clients.held(), 0);
    }
}
