//! The invalidation stream of a connection: pulled whenever its socket has taken all there was, and a heartbeat when it is
//! due.
//!
//! A heartbeat says until when a quorum stood behind what the subscriber has been told. On a leader that is when a quorum
//! last confirmed it; a follower has it from its leader. A copy that is cut off from both says nothing new, its
//! heartbeats grow old, and a cache with a bound on staleness asks elsewhere.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::Context as TaskContext;

use slotcast_session::state::following::{Following, ShardSlots};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::server::Server;
use crate::server::push::mirrored::want_all_mirrors;

/// When a connection's stream is to be looked at next.
pub struct Feeding {
    heartbeat: Instant,
    /// The heartbeat, or the end of the wait for changes that are gathered.
    due: Instant,
    timer: Pin<Box<Sleep>>,
    /// What the timer is set to.
    set: Option<Instant>,
}

impl Default for Feeding {
    /// Due at once.
    fn default() -> Self {
        let now = Instant::now();
        Self { heartbeat: now, due: now, timer: Box::pin(sleep_until(now)), set: None }
    }
}

impl Feeding {
    /// When there is something to be looked at, news or not.
    pub fn due(&self) -> Instant {
        self.due
    }

    /// Appends what is new, and a heartbeat if it is due; arranges for `task` to be woken for the next one.
    pub fn poll(
        &mut self,
        following: &mut Following,
        server: &Server,
        task: &mut TaskContext<'_>,
        out: &mut Vec<u8>,
    ) {
        loop {
            let now = Instant::now();
            if std::mem::take(&mut following.is_heartbeat_wanted) {
                self.heartbeat = now;
            }
            // Either is a reason to look: a heartbeat that is due must not wait, and be asked for again and again, until
            // changes have been gathered for long enough.
            if now >= self.heartbeat || following.pace.delay(now).is_zero() {
                following.listening.reader().looks();
                self.feed(following, server, now, out);
            }
            // While changes are gathered the reader stays woken, so further ones do not wake this task.
            let delay = following.pace.delay(now);
            let is_gathering = !delay.is_zero() && following.listening.reader().is_woken();
            self.due = if is_gathering { self.heartbeat.min(now + delay) } else { self.heartbeat };
            // Most pushes come between two heartbeats, for which the timer is set already.
            if self.set == Some(self.due) && !self.timer.is_elapsed() {
                return;
            }
            self.set = Some(self.due);
            self.timer.as_mut().reset(self.due);
            if self.timer.as_mut().poll(task).is_pending() {
                return;
            }
        }
    }

    fn feed(&mut self, following: &mut Following, server: &Server, now: Instant, out: &mut Vec<u8>) {
        let context = &server.context;
        let database = following.feed.wishes().interest.database.unwrap_or(0);
        let slots = ShardSlots { view: context.view(), database };
        let rings = context.rings.at_port(following.is_standalone);
        let ages = (now >= self.heartbeat).then(|| {
            let age = |shard, ring| {
                Some(now.saturating_duration_since(context.confirmed_at(shard, ring)?).as_millis() as u64)
            };
            let wanted = rings.iter().filter(|(shard, _)| slots.includes(**shard));
            BTreeMap::from_iter(wanted.filter_map(|(shard, ring)| Some((*shard, age(*shard, ring)?))))
        });
        for shard in ages.iter().flat_map(BTreeMap::keys) {
            following.feed.expect(*shard, None);
        }
        let length = out.len();
        following.feed.skip_unwanted(&rings, &following.listening);
        following.feed.pull(&rings, &slots, out);
        if out.len() > length {
            following.pace.note_push(now);
        }
        if let Some(ages) = ages {
            self.heartbeat = now + following.heartbeat;
            following.feed.heartbeat(&rings, &ages, out);
            if following.is_standalone && context.rings.mirrors.begin_check(now) {
                want_all_mirrors(server);
            }
        }
    }
}
