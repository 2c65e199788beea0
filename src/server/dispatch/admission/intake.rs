//! How much memory the writes of one batch will take. In a cluster all of them are admitted before the first executes.

use std::collections::BTreeMap;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::spec::{Command, Flags, GrowFn, KeySpec};
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::server::dispatch::admission::room::MemoryLimit;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// What a write takes besides the bytes of its words, about.
const A_WRITE: usize = 64;

/// The most that a byte of a payload for RESTORE can stand for: LZF repeats 264 bytes with three.
const MOST_COMPRESSION: u64 = 88;

/// What has been admitted to one write batch of a cluster.
#[derive(Default)]
pub struct Intake {
    /// The room that each shard had when the batch first wrote to it.
    rooms: SmallVec<(GroupId, u64), 3>,
    /// The bytes of the requests.
    bytes: u64,
    /// What the requests may take beyond their own bytes.
    growth: u64,
    /// The growth of each key. The length of a batch bounds their number.
    grown: BTreeMap<Box<[u8]>, u64>,
    /// The part of `bytes` that may end up in a value which a later request copies.
    values: u64,
}

impl Intake {
    /// As in Redis, a write is let in while there is any room, and may pass the limit. But in a cluster those before it have not
    /// executed yet, so what they will take counts as taken.
    pub fn take_room(
        &mut self,
        turn: &Turn<'_>,
        limit: &MemoryLimit,
        shard: &Shard,
        requests: &[Resolved<'_>],
        growth: u64,
    ) -> Result<(), Refusal> {
        let room = match self.rooms.iter().find(|(id, _)| *id == shard.id) {
            Some((_, room)) => *room,
            None => {
                let room = limit.present_room(turn, shard).map_err(Refusal::Passing)?;
                let room = room.ok_or(Refusal::Lasting(CommandError::OUT_OF_MEMORY))?;
                if turn.view.is_none() {
                    return Ok(());
                }
                self.rooms.push((shard.id, room));
                room
            }
        };
        // Ordinary writes do not wait for others' charges, which a shard without a quorum holds for seconds.
        let others = if growth > 0 { turn.server.budget.charged() } else { 0 };
        if self.bytes.saturating_add(self.growth).saturating_add(others) > room {
            return Err(Refusal::Passing(Obstacle::Room));
        }
        let words = requests.iter().flat_map(|(_, args)| args.iter());
        self.bytes += (words.map(<[u8]>::len).sum::<usize>() + A_WRITE * requests.len()) as u64;
        self.growth = self.growth.saturating_add(growth);
        Ok(())
    }

    /// Hands the batch's growth over, to be charged to the node's budget.
    pub fn take_growth(&mut self) -> u64 {
        std::mem::take(&mut self.growth)
    }

    /// The most that a write can take beyond its own bytes, which is noted for the requests behind it in its batch.
    ///
    /// It is refused if it would make a string longer than `proto-max-bulk-len`. That is asked here and not where the entry is
    /// applied: nodes may be configured differently, and their replicas must be equal.
    #[inline]
    pub fn growth(
        &mut self,
        turn: &Turn<'_>,
        limit: &MemoryLimit,
        shard: &Shard,
        command: &Command,
        args: Args<'_>,
    ) -> Result<u64, CommandError> {
        let is_charged = limit.is_on() && turn.view.is_some();
        let (key, growth) = match command.grows {
            Some(within) => (1, lengthening(turn, shard, within, args)?),
            None if !is_charged => return Ok(0),
            None if command.keys.iter().any(is_source) => self.copied(shard, command, args),
            None if command.name.starts_with("restore") => (1, args.at(3).len() as u64 * MOST_COMPRESSION),
            None => {
                self.values += args.iter().map(<[u8]>::len).sum::<usize>() as u64;
                return Ok(0);
            }
        };
        if is_charged && growth > 0 {
            let grown = self.grown.entry(args.at(key).into()).or_default();
            *grown = growth.max(*grown);
        }
        Ok(growth)
    }

    /// What a write that [amplifies] adds to the next snapshot, about.
    pub fn amplified(&self, turn: &Turn<'_>, shard: &Shard, command: &Command, args: Args<'_>) -> u64 {
        match command.grows {
            Some(within) => lengthening(turn, shard, within, args).unwrap_or(0),
            None => self.copied(shard, command, args).1,
        }
    }

    /// Of COPY, BITOP and the commands that store a result: the position of the destination, and the size of the sources.
    fn copied(&self, shard: &Shard, command: &Command, args: Args<'_>) -> (usize, u64) {
        let positions = command.key_positions(args).unwrap_or_default();
        let split =
            if is_source(&command.keys[0]) { positions.split_last() } else { positions.split_first() };
        let Some((destination, sources)) = split else { return (1, 0) };
        let size = |position: &u32| {
            let key = args.at(*position as usize);
            let stored = shard.lock(&Needs::Slot(slot_of(key)), 0).peek(key).map_or(0, Record::memory);
            (stored as u64).saturating_add(self.grown.get(key).copied().unwrap_or(0))
        };
        (*destination as usize, sources.iter().map(size).fold(self.values, u64::saturating_add))
    }
}

/// By how much a write such as SETRANGE lengthens its string, beyond the request's own bytes.
fn lengthening(turn: &Turn<'_>, shard: &Shard, within: GrowFn, args: Args<'_>) -> Result<u64, CommandError> {
    let key = args.at(1);
    let limit = usize::try_from(turn.server.context.config.live().proto_max_bulk_len);
    let keys =
        Locked::new(&shard.keyspace, &Needs::Slot(slot_of(key)), shard.stamp.for_read(turn.now), 0, &Nobody);
    let length = match keys.peek(key).map(Record::value) {
        None => 0,
        Some(ValueRef::Bytes(value)) => value.len(),
        // The command itself will answer WRONGTYPE.
        Some(ValueRef::Collection(_)) => return Ok(0),
    };
    let end = match within(args, length, limit.unwrap_or(usize::MAX)) {
        // The string may be that long already, which only the leader knows, and the leader asks again.
        Err(error) if error == CommandError::STRING_TOO_LONG && shard.outbound.is_relayed => {
            return Ok(0);
        }
        end => end?,
    };
    Ok(end.saturating_sub(length + args.iter().map(<[u8]>::len).sum::<usize>()) as u64)
}

/// Whether a short request may store much, as SETRANGE and COPY do.
pub(crate) fn amplifies(command: &Command) -> bool {
    command.grows.is_some() || command.flags.has(Flags::DENYOOM) && command.keys.iter().any(is_source)
}

/// Whether a write only reads these keys.
pub fn is_source(keys: &KeySpec) -> bool {
    keys.flags.starts_with("RO")
}
