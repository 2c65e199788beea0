//! [Early fills](slotcast_shard::fills) as a connection meets them: which SETs are answered at once, and which requests wait for them.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use slotcast_command::needs::{named_keys, needs, only_key};
use slotcast_command::spec::{Command, Flags};
use slotcast_command::string::string_set::unconditional_set;
use slotcast_keyspace::locked::{Deadline, Needs};
use slotcast_keyspace::reclaim::write_behind::is_lease_name;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::fills::backlog::BatchId;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::connection::batch::Prepared;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::step::{Position, Unsettled};
use crate::server::memory::policy::policy;

/// `SET key value PX ttl`. A client that repeats its option, which Redis allows too, asks for the quorum.
const MAX_WORDS: usize = 5;

impl<'a> Dispatch<'a> {
    /// Answers an admitted write if it is a fill; `None`: it waits for its quorum.
    pub(super) fn fill(&mut self, shard: &Arc<Shard>, prepared: &Prepared, buf: &[u8]) -> Option<()> {
        let (policy, slot, args) = (policy(self.maxmemory_policy)?, prepared.slot?, prepared.args(buf));
        let (deadline, key) = (unconditional_set(prepared.entry?.command, args)?, args.at(1));
        let is_evictable = (!policy.volatile || matches!(deadline, Deadline::At(_))) && !is_lease_name(key);
        // A stamp names a log index, and a tracking client's invalidations come from apply.
        let needs_apply = self.session.stamped || self.session.tracking.on;
        let relies_on_lease = !self.session.linearizable && !self.confirmed.has(shard.id);
        let view = self.view.as_ref()?;
        let stays = view.serves(shard.id) && view.topology.migrations.of(slot).is_none();
        if !is_evictable || needs_apply || !relies_on_lease || !stays || args.len() > MAX_WORDS {
            return None;
        }
        let written = self.written.as_mut()?;
        written.note_fill(shard, shard.fill(slot, key, prepared.encoded(buf))?);
        if !self.server.has_filled.load(Acquire) {
            self.server.has_filled.store(true, Release);
        }
        self.server.context.metrics.early_fills.add(1);
        self.position = Position::Further;
        self.reply().ok();
        Some(())
    }

    /// The acknowledged fills that a request would miss if it executed now. Every request of a client passes here.
    #[inline]
    pub(super) fn unseen_fills(
        &mut self,
        entry: &Entry,
        args: Args<'_>,
        slot: Option<u16>,
    ) -> Option<Unsettled> {
        if std::mem::take(&mut self.has_awaited_fills) || !self.server.has_filled.load(Acquire) {
            return None;
        }
        self.find_unseen(entry, args, slot)
    }

    fn find_unseen(&self, entry: &Entry, args: Args<'_>, slot: Option<u16>) -> Option<Unsettled> {
        let (command, mut found) = (entry.command, Unsettled::new());
        match (entry.session, entry.name) {
            // It is only queued.
            (_, name) if name != "exec" && self.session.transaction.is_open() => return None,
            // It executes in the log, behind them. A blocking one looks at its keys first.
            (None, _) if command.may_change(args) && !command.flags.has(Flags::BLOCKING) => return None,
            (None, _) | (_, "watch") => match slot.zip(only_key(command)) {
                Some((slot, position)) => self.fills_of_key(slot, args.at(position), &mut found),
                None => self.fills_of_request(command, args, &mut found),
            },
            (_, "exec") => {
                for watched in self.session.transaction.watched() {
                    self.fills_of_key(slot_of(&watched.key), &watched.key, &mut found);
                }
                for args in self.session.transaction.requests() {
                    match entry_of(args) {
                        Ok(Entry { session: None, command, .. }) => {
                            self.fills_of_request(command, args, &mut found)
                        }
                        Ok(entry) if reads_keys(entry.name) => self.fills_of_node(&mut found),
                        _ => {}
                    }
                }
            }
            (_, name) if reads_keys(name) => self.fills_of_node(&mut found),
            _ => {}
        }
        // A deposed leader may not learn the outcome for long, and has to redirect meanwhile.
        let view = self.view.as_ref()?;
        found.iter().any(|(shard, _)| view.serves(shard.id)).then_some(found)
    }

    fn fills_of_request(&self, command: &Command, args: Args<'_>, found: &mut Unsettled) {
        if let Some(keys) = named_keys(command, args) {
            return keys.for_each(|key| self.fills_of_key(slot_of(key), key, found));
        }
        match needs(command, args).map(Needs::closed) {
            // A script that leaves its slot begins again, and then waits for the other shards.
            Ok(Needs::Slot(slot)) => {
                self.replica_of(slot)
                    .into_iter()
                    .for_each(|shard| add(found, shard, shard.fills.unsettled()));
            }
            // SCRIPT KILL and FUNCTION STATS must get through whatever the log does.
            _ if command.flags.has(Flags::ALLOW_BUSY) => {}
            _ => self.fills_of_node(found),
        }
    }

    #[inline]
    fn fills_of_key(&self, slot: u16, key: &[u8], found: &mut Unsettled) {
        if let Some(shard) = self.replica_of(slot) {
            add(found, shard, shard.fills.unsettled_for(key));
        }
    }

    fn fills_of_node(&self, found: &mut Unsettled) {
        self.shards.values().for_each(|shard| add(found, shard, shard.fills.unsettled()));
    }

    #[inline]
    fn replica_of(&self, slot: u16) -> Option<&'a Arc<Shard>> {
        self.shards.get(&self.view.as_ref()?.topology.slots.owner(slot)?)
    }
}

/// The session commands that look at keys, besides WATCH and EXEC. Statistics are not among them: monitoring must not wait for a log.
fn reads_keys(name: &str) -> bool {
    matches!(name, "sync" | "migrate" | "debug" | "cluster|countkeysinslot" | "cluster|getkeysinslot")
}

#[inline]
fn add(found: &mut Unsettled, shard: &Arc<Shard>, batch: Option<BatchId>) {
    let Some(batch) = batch else { return };
    match found.iter_mut().find(|(known, _)| known.id == shard.id) {
        Some((_, newest)) => *newest = batch.max(*newest),
        None => found.push((shard.clone(), batch)),
    }
}
