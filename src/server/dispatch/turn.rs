//! What all requests of one turn share. A turn is one wake-up of a connection: its requests see the same time and the same topology.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_base::version::{self, NEWEST};
use slotcast_command::spec::Command;
use slotcast_command::stream::version_of_options;
use slotcast_config::setting::{FillAck, Live};
use slotcast_keyspace::journal::queue::Stage;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_topology::view::View;
use slotcast_wire::args::Args;

use crate::server::wait::confirmed::Confirmed;
use crate::server::{Server, awaited_stage};

/// Shards by their Raft groups.
pub type Shards = BTreeMap<GroupId, Arc<Shard>>;

/// The context of a turn. The phases get it by shared reference, so none of them can change it.
pub struct Turn<'a> {
    pub server: &'a Arc<Server>,
    /// The cluster as this turn routes by it; `None` on a single node.
    pub view: Option<Arc<View>>,
    /// The shards that have a replica on this node.
    pub shards: &'a Shards,
    /// The [stand-ins](Shard::stand_in) of all shards, at a cluster's standalone port only.
    pub stand_ins: Option<&'a Shards>,
    /// The process's time when the turn began.
    pub now: Millis,
    /// The shards that may be read without a lease.
    pub confirmed: Confirmed,
    /// How far `appendfsync` requires a write to have come before a reply shows it.
    pub journal_stage: Stage,
    /// Whether `fill-ack leader` is set.
    pub fills_early: bool,
}

impl<'a> Turn<'a> {
    /// Takes over the settings that CONFIG SET may have changed.
    pub fn follow(&mut self, live: &Live) {
        self.journal_stage = awaited_stage(live);
        self.fills_early = live.fill_ack == FillAck::Leader;
    }

    /// Whether the client is connected to a cluster's standalone port.
    #[inline]
    pub fn is_standalone(&self) -> bool {
        self.stand_ins.is_some()
    }

    /// The shard that has all of a database, if there is one and the client is at the standalone port. Any keys of such a database
    /// can be used together.
    #[inline]
    pub fn whole(&self, database: u32) -> Option<GroupId> {
        self.view.as_ref().filter(|_| self.is_standalone())?.topology.whole(database)
    }

    /// Whether the cluster has several shards.
    pub fn is_divided(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.topology.shards.len() > 1)
    }

    /// The shard that has a database's keys of a slot, in a cluster.
    #[inline]
    pub fn owner(&self, database: u32, slot: u16) -> Option<GroupId> {
        self.view.as_ref()?.topology.owner(database, slot)
    }

    /// How many databases this node offers.
    pub fn databases(&self) -> u32 {
        self.server.context.config.startup.databases
    }

    /// A shard that this node leads, or any if it leads none.
    pub fn any_led(&self) -> Option<&'a Arc<Shard>> {
        let leads = |group| self.view.as_ref().is_none_or(|view| view.serves(group));
        let led = self.shards.iter().find(|(group, _)| leads(**group)).map(|(_, shard)| shard);
        led.or_else(|| self.shards.values().next())
    }

    /// The time of a read. A follower uses its leader's, so that keys expire at the same moment for all clients.
    #[inline]
    pub fn time_of(&self, shard: &Shard) -> Millis {
        match self.confirmed.time(shard.id) {
            Some(time) => time.max(shard.stamp.applied().millis()),
            None => shard.stamp.for_read(self.now),
        }
    }

    /// The format version by whose rules a write will be applied.
    pub fn rules(&self) -> u16 {
        self.view.as_deref().map_or(NEWEST, |view| view.topology.version)
    }

    /// Whether scripts run once, on the leader. Until all nodes support that, a script that may write goes into the log itself.
    pub fn runs_scripts_once(&self) -> bool {
        self.view.as_ref().is_none_or(|view| view.topology.version >= version::SCRIPT_EFFECTS)
    }

    /// Whether some nodes of the cluster would not understand a request in their logs.
    pub fn is_too_new(&self, session: &Session, command: &Command, args: Args<'_>) -> bool {
        let Some(View { topology, .. }) = self.view.as_deref() else { return false };
        let needed = || {
            command
                .version_of(args)
                .max(version_of_options(command, args))
                .max(session.permit(command).map_or(0, |_| version::PERMITS))
        };
        topology.version < NEWEST && needed() > topology.version && !topology.nodes.is_empty()
    }
}
