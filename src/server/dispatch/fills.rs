//! [Early fills](slotcast_shard::fills) as a connection meets them: which SETs are answered at once, and which requests wait for them.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use slotcast_command::needs::{named_keys, needs, only_key};
use slotcast_command::spec::{Command, Flags};
use slotcast_command::string::string_set::unconditional_set;
use slotcast_config::setting::{EvictionPolicy, Live};
use slotcast_keyspace::locked::{Deadline, Needs};
use slotcast_keyspace::reclaim::write_behind::is_lease_name;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::fills::backlog::BatchId;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::connection::batch::Prepared;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::step::{Position, Unsettled};
use crate::server::dispatch::turn::Turn;
use crate::server::memory::policy::policy;
use crate::server::wait::written::Written;

/// `SET key value PX ttl`. A client that repeats its option, which Redis allows too, asks for the quorum.
const MAX_WORDS: usize = 5;

/// The early fills of one turn.
pub struct EarlyFills<'a> {
    /// Only a key that this policy may evict is filled early.
    maxmemory_policy: EvictionPolicy,
    /// Where the connection's early fills are noted for WAIT. Without it there are none.
    written: Option<&'a mut Written>,
    /// The turn's first request has waited for the fills that were acknowledged before it came. Later fills must not starve it.
    has_awaited: bool,
    position: Position,
}

impl<'a> EarlyFills<'a> {
    #[inline]
    pub fn new(live: &Live) -> Self {
        Self {
            maxmemory_policy: live.maxmemory_policy,
            written: None,
            has_awaited: false,
            position: Position::First,
        }
    }

    /// Takes over the settings that CONFIG SET may have changed.
    pub fn follow(&mut self, live: &Live) {
        self.maxmemory_policy = live.maxmemory_policy;
    }

    /// Takes over what the connection remembers from its earlier turns.
    #[inline]
    pub fn resume(&mut self, written: &'a mut Written, has_awaited: bool) {
        self.written = Some(written);
        self.has_awaited = has_awaited;
    }

    /// The position of the next request in its write batch. Consecutive early fills are admitted as one batch.
    #[inline]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Has the next request begin a batch, unless the current one is then [filled](EarlyFills::fill).
    #[inline]
    pub fn end_batch(&mut self) {
        self.position = Position::First;
    }

    /// The acknowledged fills that a request would miss if it executed now. Every request of a client passes here.
    #[inline]
    pub fn unseen(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        entry: &Entry,
        args: Args<'_>,
        slot: Option<u16>,
    ) -> Option<Unsettled> {
        if std::mem::take(&mut self.has_awaited) || !turn.server.has_filled.load(Acquire) {
            return None;
        }
        find_unseen(turn, session, entry, args, slot)
    }

    /// Answers an admitted write if it is a fill. Returns `None` if the write has to wait for its quorum.
    pub fn fill(
        &mut self,
        turn: &Turn<'_>,
        client: &mut Requester<'_>,
        shard: &Arc<Shard>,
        prepared: &Prepared,
        buf: &[u8],
    ) -> Option<()> {
        let policy = policy(self.maxmemory_policy)?;
        let slot = prepared.slot?;
        let args = prepared.args(buf);
        let deadline = unconditional_set(prepared.entry?.command, args)?;
        let key = args.at(1);
        let is_evictable = (!policy.volatile || matches!(deadline, Deadline::At(_))) && !is_lease_name(key);
        // A stamp names a log index, and a tracking client's invalidations come from apply.
        let needs_apply = client.session.stamped || client.session.tracking.on;
        let relies_on_lease = !client.session.linearizable && !turn.confirmed.has(shard.id);
        let view = turn.view.as_ref()?;
        let stays = view.serves(shard.id)
            && (shard.keyspace.number > 0 || view.topology.migrations.of(slot).is_none());
        if !is_evictable || needs_apply || !relies_on_lease || !stays || args.len() > MAX_WORDS {
            return None;
        }
        let written = self.written.as_mut()?;
        written.note_fill(shard, shard.fill(slot, key, prepared.encoded(buf))?);
        if !turn.server.has_filled.load(Acquire) {
            turn.server.has_filled.store(true, Release);
        }
        turn.server.context.metrics.early_fills.add(1);
        self.position = Position::Further;
        client.reply().ok();
        Some(())
    }
}

fn find_unseen(
    turn: &Turn<'_>,
    session: &Session,
    entry: &Entry,
    args: Args<'_>,
    slot: Option<u16>,
) -> Option<Unsettled> {
    let command = entry.command;
    let database = session.database;
    let mut found = Unsettled::new();
    match (entry.session, entry.name) {
        // The request is only queued.
        (_, name) if name != "exec" && session.transaction.is_open() => return None,
        // A write executes in the log, behind the fills. A blocking one looks at its keys first.
        (None, _) if command.may_change(args) && !command.flags.has(Flags::BLOCKING) => return None,
        (None, _) | (_, "watch") => match slot.zip(only_key(command)) {
            Some((slot, position)) => fills_of_key(turn, database, slot, args.at(position), &mut found),
            None => fills_of_request(turn, database, command, args, &mut found),
        },
        (_, "exec") => {
            for watched in session.transaction.watched() {
                fills_of_key(turn, watched.database, slot_of(&watched.key), &watched.key, &mut found);
            }
            for args in session.transaction.requests() {
                match entry_of(args) {
                    Ok(Entry { session: None, command, .. }) => {
                        fills_of_request(turn, database, command, args, &mut found)
                    }
                    // The requests behind a SELECT may be for another shard.
                    Ok(entry) if reads_keys(entry.name) || entry.name == "select" => {
                        fills_of_node(turn, &mut found)
                    }
                    _ => {}
                }
            }
        }
        (_, name) if reads_keys(name) => fills_of_node(turn, &mut found),
        _ => {}
    }
    // A deposed leader may not learn the outcome for long, and has to redirect meanwhile.
    let view = turn.view.as_ref()?;
    found.iter().any(|(shard, _)| view.serves(shard.id)).then_some(found)
}

fn fills_of_request(
    turn: &Turn<'_>,
    database: u32,
    command: &Command,
    args: Args<'_>,
    found: &mut Unsettled,
) {
    if let Some(keys) = named_keys(command, args) {
        for key in keys {
            fills_of_key(turn, database, slot_of(key), key, found);
        }
        return;
    }
    match needs(command, args).map(Needs::closed) {
        // A script that leaves its slot begins again, and then waits for the other shards.
        Ok(Needs::Slot(slot)) => {
            if let Some(shard) = replica_of(turn, database, slot) {
                add(found, shard, shard.fills.unsettled());
            }
        }
        // SCRIPT KILL and FUNCTION STATS must get through whatever the log does.
        _ if command.flags.has(Flags::ALLOW_BUSY) => {}
        _ => fills_of_node(turn, found),
    }
}

#[inline]
fn fills_of_key(turn: &Turn<'_>, database: u32, slot: u16, key: &[u8], found: &mut Unsettled) {
    if let Some(shard) = replica_of(turn, database, slot) {
        add(found, shard, shard.fills.unsettled_for(key));
    }
}

fn fills_of_node(turn: &Turn<'_>, found: &mut Unsettled) {
    for shard in turn.shards.values() {
        add(found, shard, shard.fills.unsettled());
    }
}

#[inline]
fn replica_of<'a>(turn: &Turn<'a>, database: u32, slot: u16) -> Option<&'a Arc<Shard>> {
    turn.shards.get(&turn.owner(database, slot)?)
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
