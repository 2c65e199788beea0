//! What a node does `hz` times a second without being asked: divides its memory for logs among its replicas; closes clients
//! that have exhausted its patience; tells caches when it can no longer vouch for what they hold.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::share;
use slotcast_config::setting::OutputLimit;
use slotcast_event_loop::stage::Stage;
use slotcast_keyspace::memory::totals::Usage;
use slotcast_keyspace::reclaim::uses::Counting;
use slotcast_session::context::Context;
use slotcast_session::shared::clients::Patience;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::node::hosted::expect_fills;
use crate::node::stall_watch::StallWatch;
use crate::node::vouching::Vouching;
use crate::server::Server;
use crate::server::connection::STALL_LIMIT;
use crate::server::memory::volume::small_volume;
use crate::server::push::observed::window;

/// Between two looks at all clients.
const CLIENT_INTERVAL: Duration = Duration::from_secs(1);
/// Without files, all Raft logs together may take this part of `maxmemory` while snapshots are sent, or so many bytes. Beyond it the
/// follower will need another snapshot.
const BACKLOG_PART: usize = 5;
const MIN_BACKLOG: usize = 200 << 20;

/// Keeps house for ever.
pub async fn keep(server: Arc<Server>) {
    let (mut vouching, mut stalls) = (Vouching::default(), StallWatch::default());
    let started = Instant::now();
    let (mut clients_seen, mut looked) = (started, started);
    let mut warned_of = None;
    let stage = Stage::named("main");
    loop {
        stage.note_thread();
        let interval = server.context.config.live().upkeep_interval();
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = server.invalidation.slots_move() => {}
        }
        follow_clocks(&server);
        let begun = Instant::now();
        begin_histories(&server);
        expect_fills(&server.shards, &server.context.config.live());
        fit_ghosts(&server.context);
        server.context.metrics.sample(server.context.clock.now(), server.context.used_memory());
        limit_logs(&server.context, started.elapsed());
        warn_of_small_volume(&server, &mut warned_of);
        note_listeners(&server);
        vouching.look(&server);
        stalls.look(&server);
        server.context.imports(); // Begins to time a new one.
        note_leaderless(&server.context, begun - std::mem::replace(&mut looked, begun));
        server.close_largest_clients();
        if clients_seen.elapsed() >= CLIENT_INTERVAL {
            clients_seen = Instant::now();
            close_exhausted(&server);
            server.forwarded_watches.lock().end_old(begun);
            for shard in server.shards.load().values() {
                shard.databases().for_each(|database| database.forget_overlay());
                shard.kept.lock().forget(shard.stamp.now());
            }
        }
    }
}

/// Keeps the time of the shards that this node leads with the clocks.
pub fn follow_clocks(server: &Server) {
    for shard in server.shards.load().values().filter(|shard| server.context.leads(shard.id)) {
        match server.context.cluster {
            Some(_) => shard.propose_shift(),
            None => shard.follow_machine(),
        }
    }
}

/// Has a history begin in the shards that this node leads and that need one, so that caches can follow them though nobody writes.
pub fn begin_histories(server: &Server) {
    let (shards, now) = (server.shards.load(), Instant::now());
    // Under the lease a majority has answered, and told of its continuity.
    for shard in shards.values().filter(|shard| shard.is_leased(now)) {
        let others = shards.values().filter(|other| other.id != shard.id);
        shard.history.distinguish_from(others.map(|other| other.history.lineage()));
        if let Some(proposer) =
            shard.proposer().filter(|_| shard.history.should_begin(server.context.clock.now()))
        {
            proposer.begin_history();
        }
    }
}

/// Tells the replicas whose changes reach clients from here, as invalidations or notifications.
fn note_listeners(server: &Server) {
    let has_caches = server.context.rings.are_wanted() || server.invalidation.has_listeners();
    for shard in
        server.shards.load().values().filter(|shard| has_caches || shard.observer.wants_events(false))
    {
        shard.proposer().inspect(|proposer| proposer.group().note_reader());
    }
}

/// Gives each keyspace as many ghosts as suit it, from the first eviction on and while the policy looks at them.
fn fit_ghosts(context: &Context) {
    let has_evicted = context.metrics.evicted_keys.count() > 0;
    for keyspace in context.keyspaces.load().values().flat_map(|keyspace| keyspace.databases()) {
        let ghosts = &keyspace.uses.ghosts;
        let is_wanted =
            keyspace.uses.counting() == Counting::Adaptive && (has_evicted || ghosts.memory() > 0);
        ghosts.fit(if is_wanted { keyspace.usage() } else { Usage::default() });
    }
}

/// Keeps the Raft logs and the invalidation logs within the node's budgets, however many they are.
pub fn limit_logs(context: &Context, uptime: Duration) {
    let (live, groups) = (context.config.live(), context.groups.load());
    let age = live.invalidation_window_seconds.as_millis() as u64;
    context.rings.retire(uptime.as_millis() as u64, age, window(&live, &context.rings));
    let budget = live.log_memory(context.config.startup.durability);
    let each = share::cap(budget, groups.values().map(|group| group.log_memory()));
    let all: usize = groups.values().map(|group| group.log_memory()).sum();
    let most = (live.maxmemory > 0).then(|| (live.maxmemory as usize / BACKLOG_PART).max(MIN_BACKLOG));
    for group in groups.values() {
        group.limit_log_memory(each);
        group.limit_snapshot_backlog(most.map(|most| (most + group.log_memory()).saturating_sub(all)));
    }
}

/// Logs that the volume is too small, once for each `maxmemory` that is set.
fn warn_of_small_volume(server: &Server, warned_of: &mut Option<u64>) {
    let maxmemory = server.context.config.live().maxmemory;
    if *warned_of != Some(maxmemory) {
        *warned_of = None;
        if let Some(warning) = server.budget.disk.get().and_then(|disk| small_volume(disk, maxmemory)) {
            warn!("this node {warning}");
            *warned_of = Some(maxmemory);
        }
    }
}

/// Adds up how long shards have no leader; `time` has passed since the last look.
fn note_leaderless(context: &Context, time: Duration) {
    let Some(view) = context.view() else { return };
    let leaderless =
        view.topology.shards.keys().filter(|shard| context.is_leaderless(&view, **shard)).count();
    context.metrics.leaderless_millis.add(leaderless as u64 * time.as_millis() as u64);
}

fn close_exhausted(server: &Server) {
    let live = server.context.config.live();
    let patience = |limit: OutputLimit| Patience {
        stall: STALL_LIMIT.as_millis() as u64,
        soft: limit.soft,
        soft_time: limit.soft_time.as_millis() as u64,
        idle: live.timeout.as_millis() as u64,
    };
    let limits = live.client_output_buffer_limit;
    let (normal, subscribers) = (patience(limits.normal), patience(limits.pubsub));
    let now = server.context.clock.now();
    for client in server.context.clients.list() {
        let subscribes = client.profile.lock().is_subscriber();
        if let Some(why) = client.exhausts(if subscribes { subscribers } else { normal }, now) {
            info!(client = client.id, addr = %client.addr, "client closed: {why}");
            server.context.metrics.output_limit_disconnections.add(1);
            client.kill();
        }
    }
}
