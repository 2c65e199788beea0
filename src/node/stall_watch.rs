//! Standing requests on a replica that changes no longer reach: it has failed, halted, fallen behind, or is gone.
//!
//! Blocked requests are woken, and move to where their keys are served. What only a replica of this node can feed has its
//! connection closed: keyspace notifications.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_config::setting::NotifyScope;
use slotcast_session::shared::clients::Client;
use slotcast_session::shared::serving::FRESH;
use slotcast_shard::Shard;
use slotcast_topology::view::View;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::info;

use crate::server::Server;

/// A replica that only lags may still catch up and announce what it has missed. Its subscribers wait for so long.
const PATIENCE: Duration = Duration::from_secs(5);
/// The same for one that its disk holds back, which is known not to catch up for now.
const DISK_PATIENCE: Duration = Duration::from_millis(1500);
/// A replica that is to go may be closed so soon that it was last seen up to date this long before.
const HANDOVER: Duration = Duration::from_millis(500);
/// Between two searches for connections to close, while a replica stays stalled.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// What the channels of keyspace notifications begin with.
const NOTIFICATIONS: &[u8] = b"__key";

/// The state between two looks.
#[derive(Default)]
pub struct StallWatch {
    shards: BTreeMap<GroupId, Watched>,
    /// Of replicas that were given up, for as long as anybody holds them.
    retired: Vec<Weak<Notify>>,
    /// When connections were last searched.
    searched: Option<Instant>,
}

struct Watched {
    /// [`Shard::stalled`] of the replica here, if there is one.
    replica: Option<Weak<Notify>>,
    /// When it was last as new as its leader's, or this node needed none.
    as_of: Instant,
    /// When the topology last wanted a replica here. Proposers have left the entries until then to it.
    wanted: Option<Instant>,
    /// Whether that was at the last look. A replica may go by plan, and a new one come before the next.
    was_wanted: bool,
}

impl StallWatch {
    /// Looks at all shards; to be called a few times a second.
    pub fn look(&mut self, server: &Server) {
        let Some(view) = server.context.view() else { return };
        let (now, replicas) = (Instant::now(), server.shards.load());
        self.shards.retain(|id, watched| {
            let is_there = view.topology.shards.contains_key(id);
            self.retired.extend(watched.replica.take_if(|_| !is_there));
            is_there
        });
        let mut is_deaf = false;
        let mut has_lost = false;
        for (id, shard) in &view.topology.shards {
            let (replica, is_wanted) = (replicas.get(id), shard.copies.contains_key(&view.me));
            let watched = self.shards.entry(*id).or_insert(Watched {
                replica: None,
                as_of: now,
                wanted: None,
                was_wanted: false,
            });
            let signal = replica.map(|replica| Arc::downgrade(&replica.stalled));
            if let Some(former) = std::mem::replace(&mut watched.replica, signal.clone())
                && signal.is_none_or(|signal| !signal.ptr_eq(&former))
            {
                self.retired.push(former);
                let has_lagged = watched.wanted.is_some_and(|wanted| watched.as_of + HANDOVER < wanted);
                has_lost |= is_wanted && watched.was_wanted
                    || has_lagged && server.publisher.event_sources.is_relied_on(*id);
            }
            watched.wanted = is_wanted.then_some(now).or(watched.wanted);
            watched.was_wanted = is_wanted;
            let as_of = replica.map_or((!is_wanted).then_some(now), |replica| as_of(replica, now));
            watched.as_of = watched.as_of.max(as_of.unwrap_or(watched.as_of));
            let (age, has_failed) =
                (now - watched.as_of, replica.is_some_and(|replica| replica.has_failed()));
            let proposer = replica.and_then(|replica| replica.proposer());
            let is_held_back = proposer.is_some_and(|proposer| proposer.group().is_held_back());
            let patience = if is_held_back { DISK_PATIENCE } else { PATIENCE };
            if let Some(replica) = replica.filter(|_| has_failed || age > FRESH.min(patience)) {
                replica.stalled.notify_waiters();
            }
            // However long a new replica takes to fill, the proposers send its node the notifications meanwhile.
            let is_relied_on = || {
                view.topology.version < version::LISTENER_TOPICS
                    || server.publisher.event_sources.is_relied_on(*id)
            };
            is_deaf |=
                is_wanted && (has_failed || age > patience && is_led_elsewhere(&view, *id) && is_relied_on());
        }
        self.retired.retain(|signal| signal.upgrade().inspect(|signal| signal.notify_waiters()).is_some());
        let is_time = self.searched.is_none_or(|then| now >= then + SEARCH_INTERVAL);
        if has_lost || is_deaf && is_time {
            self.searched = Some(now);
            close_notified(server);
        }
    }
}

fn as_of(replica: &Shard, now: Instant) -> Option<Instant> {
    if replica.is_leased(now) { Some(now) } else { replica.proposer()?.group().as_of() }
}

/// Without a leader nothing changes, and nothing is missed.
fn is_led_elsewhere(view: &View, shard: GroupId) -> bool {
    view.leader(shard).is_some_and(|leader| leader != view.me)
}

fn close(client: &Client, what: &str) {
    if !client.is_dismissed() {
        info!(client = client.id, addr = %client.addr, "client closed: no replica here can feed its {what}");
        client.dismiss();
    }
}

/// Those that count on this node for the keyspace notifications of all shards.
fn close_notified(server: &Server) {
    let live = server.context.config.live();
    if !live.notify_keyspace_events.announces() {
        return;
    }
    let ids = server.publisher.subscribers().under_prefix(NOTIFICATIONS);
    for client in ids.into_iter().filter_map(|id| server.context.clients.find(id)) {
        if live.notify_keyspace_scope == NotifyScope::Cluster || client.profile.lock().port.standalone {
            close(&client, "keyspace notifications");
        }
    }
}
