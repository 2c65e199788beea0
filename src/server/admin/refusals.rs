//! Why a node refuses or holds back requests although its replicas are well.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::version;
use slotcast_session::context::Context;
use slotcast_session::shared::outage::Outage;
use slotcast_session::shared::serving::Serving;
use slotcast_shard::Shard;
use slotcast_topology::health::impact::Impact;
use slotcast_topology::migrations::{Migration, Ranges};
use slotcast_topology::view::View;

use crate::server::admin::health::findings::Findings;
use crate::server::memory::persistent::persistent_bytes;
use crate::server::memory::policy::policy;
use crate::server::script::long::LongScripts;

/// The parts of a server that turn requests away.
pub struct Refusals {
    /// Its replicas.
    pub shards: Arc<ArcSwap<BTreeMap<GroupId, Arc<Shard>>>>,
    /// Its scripts that hold keys.
    pub scripts: Arc<LongScripts>,
}

impl Refusals {
    /// Whom the node turns away now, and why.
    pub fn findings(&self, context: &Context) -> Findings {
        // Health says of a node without a cluster what it waits for.
        let is_member = context.view().is_some_and(|view| !view.topology.shards.is_empty());
        let state = match context.serving() {
            _ if context.is_stopping() => Some("is shutting down. Stop no other node until it is back."),
            _ if !is_member => None,
            Serving::Out(Outage::CutOff | Outage::Leaderless, _) => {
                Some("sends its clients away, because it reaches no leader. Look at its network.")
            }
            Serving::Out(Outage::Unreached, _) => Some(
                "sends its clients away, because most nodes do not reach it. Look at what blocks its bus port.",
            ),
            Serving::Out(Outage::Outdone, _) => Some(
                "sends its clients away, because it misses a shard's leader that other nodes reach. Look at the network between them.",
            ),
            Serving::Unknown => Some("has yet to catch up with its cluster. Wait for it."),
            // Health finds the causes of the other states in the topology, and in the reports on disks and replicas.
            _ => None,
        };
        let missed_move = context.view().is_some_and(|view| self.lacks_slots(&view)).then_some(
            "leads a shard that has missed a slot migration, so followers cannot read it. That is mended once all nodes are upgraded.",
        );
        let troubles = state.into_iter().chain(missed_move).map(str::to_owned);
        let mut findings = Findings { troubles: troubles.collect(), ..Findings::default() };
        check_held_requests(context, &self.scripts, &mut findings);
        findings
    }

    fn lacks_slots(&self, view: &View) -> bool {
        let has_all =
            |shard: &Shard| shard.ownership.has_come_to(view.topology.migrations.taken_by(shard.id));
        self.shards.load().values().any(|shard| view.serves(shard.id) && !has_all(shard))
    }

    /// For the shards that are led here: how many of their slots they refuse, although no migration is at them.
    pub fn slots(&self, view: &View) -> BTreeMap<GroupId, usize> {
        let (shards, topology) = (self.shards.load(), &view.topology);
        let refused = |shard: &Arc<Shard>| {
            let is_due = |slot: &u16| {
                topology.slots.owner(*slot) == Some(shard.id) && topology.migrations.of(*slot).is_none()
            };
            (shard.id, shard.ownership.refused().iter().filter(is_due).count())
        };
        let led = shards.values().filter(|shard| view.serves(shard.id) && shard.ownership.is_partial());
        led.map(refused).filter(|(_, count)| *count > 0).collect()
    }

    /// See [`Report::adopted`](slotcast_topology::health::report::Report::adopted).
    pub fn adopted(&self, view: &View) -> BTreeMap<u64, (TransferId, Ranges)> {
        let (shards, topology) = (self.shards.load(), &view.topology);
        let adopted = |open: &Migration| {
            let target = shards.get(&open.to)?;
            // Until then a new leader's state may lack steps that its log has.
            let is_ready = target.proposer()?.group().state().borrow().ready;
            let (transfer, slots) = target.ownership.went_over(open.id).unwrap_or_default();
            is_ready.then(|| (open.id, (transfer, slots.ranges())))
        };
        let open = topology.migrations.open.iter().filter(|_| topology.version >= version::ABANDONED_SHARDS);
        open.filter_map(adopted).collect()
    }
}

/// Checks for a CLIENT PAUSE, and for scripts that hold keys for too long.
pub fn check_held_requests(context: &Context, scripts: &LongScripts, found: &mut Findings) {
    let now = context.clock.now();
    if context.is_paused() {
        let impact =
            if context.clients.pause.holds(false, now) { Impact::NoRequests } else { Impact::NoWrites };
        found.trouble(impact, "holds requests back for a CLIENT PAUSE. CLIENT UNPAUSE ends that.");
    }
    let overdue_since = now.saturating_sub(context.config.live().busy_reply_threshold.as_millis() as u64);
    if scripts.busy(overdue_since, |_| true).is_some() {
        found.trouble(
            Impact::NoRequests,
            "answers BUSY for the keys of a long script. SCRIPT KILL or FUNCTION KILL ends it.",
        );
    }
}

/// The bytes of keys at which the node refuses writes or an import's batches; `None`: it has no limit, or evicts there.
pub fn refusal_limit(context: &Context) -> Option<u64> {
    let live = context.config.live();
    if live.maxmemory == 0 || !evicts_nothing(context) {
        return None;
    }
    let is_volatile = policy(live.maxmemory_policy).is_some_and(|policy| policy.volatile);
    let persistent = || context.keyspaces.load().values().map(persistent_bytes).sum::<u64>();
    let has_margin = context.is_importing() && !(is_volatile && persistent() > live.maxmemory);
    Some(if has_margin { context.config.import_limit() } else { live.maxmemory })
}

/// Whether the policy, or an import, lets none of the node's keys go.
fn evicts_nothing(context: &Context) -> bool {
    let Some(policy) = policy(context.config.live().maxmemory_policy) else { return true };
    let keyspaces = context.keyspaces.load();
    keyspaces
        .values()
        .flat_map(|first| first.databases())
        .all(|keyspace| keyspace.import.is_active() || policy.allows(keyspace.usage()) == 0)
}
