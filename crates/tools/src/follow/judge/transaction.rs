//! What a source has sent between MULTI and EXEC.
//!
//! That may be a client's transaction, a script's writes, or a single command with the removals of the expired keys and fields that it
//! has met. The stream does not say which, so whatever a single command that works here can have caused is not counted.

use slotcast_command::keys::databases::Side;
use slotcast_command::needs::reaches_beyond;
use slotcast_command::spec::Command;
use slotcast_keyspace::refusals::Refusals;
use slotcast_wire::args::Args;
use slotcast_wire::request::BESIDE;
use slotcast_wire::slot::slot_of;

use crate::follow::judge::rules::{Kind, Rules};
use crate::follow::shards::Shards;

/// Bytes of a key that an example quotes.
const QUOTED_BYTES: usize = 56;

/// A command's name and a key, but no value.
pub fn example(name: &[u8], key: &[u8]) -> String {
    let key = key[..key.len().min(QUOTED_BYTES)].escape_ascii();
    format!("{} {key}", name.to_ascii_uppercase().escape_ascii()).trim_end().into()
}

/// Whether a source passes on an expiry or an eviction in this form, which has one key.
fn may_be_expiry(command: &Command, args: Args<'_>) -> bool {
    command.name == "hdel" || matches!(command.name, "del" | "unlink") && args.len() == 2
}

/// A command that may become an example. Its buffer is reused.
#[derive(Default)]
struct Quote {
    name: &'static str,
    key: Vec<u8>,
}

impl Quote {
    fn set(&mut self, command: &Command, key: &[u8]) {
        self.name = command.name;
        self.key.clear();
        self.key.extend(key.iter().take(QUOTED_BYTES));
    }

    fn text(&self) -> String {
        example(self.name.as_bytes(), &self.key)
    }
}

/// The sums of the commands so far.
#[derive(Default)]
pub struct Transaction {
    bytes: usize,
    /// Commands that only a client can have caused.
    writes: usize,
    /// Whether one is over several slots, and would be split if it came alone.
    pub has_split_write: bool,
    /// The slot or shard of the first key.
    place: Option<usize>,
    /// Whether a command needs another place, which is then `stray`.
    is_spread: bool,
    side: Option<Side>,
    /// The refusal of a command that spans slots by itself and is not split, which is then `stray`.
    wide: Option<(Kind, usize)>,
    /// Whether a command is for all shards.
    sweeps: bool,
    first: Quote,
    stray: Quote,
}

impl Transaction {
    pub fn clear(&mut self) {
        let Self { first, stray, .. } = std::mem::take(self);
        *self = Self { first, stray, ..Self::default() };
    }

    pub fn add(&mut self, command: &Command, args: Args<'_>, key: &[u8], length: usize) {
        if self.bytes == 0 {
            self.first.set(command, key);
        }
        self.bytes = self.bytes.saturating_add(length);
        self.writes += usize::from(!may_be_expiry(command, args));
    }

    /// Makes the command that mixes databases the `stray` one.
    pub fn use_databases(&mut self, side: Side, command: &Command, key: &[u8]) {
        let both = self.side.map_or(side, |earlier| earlier.and(side));
        if self.side.replace(both) != Some(Side::Both) && both == Side::Both {
            self.stray.set(command, key);
        }
    }

    /// Notes whether all keys so far share a slot, or one of these `shards`. `refusal` is what the command would get alone.
    pub fn place_keys(
        &mut self,
        command: &Command,
        args: Args<'_>,
        shards: Option<&Shards>,
        refusal: Option<(Kind, usize)>,
    ) {
        if matches!(self.wide, Some((Kind::Slots, _))) || self.sweeps {
            return;
        }
        let positions = command.key_positions(args).unwrap_or_default();
        let stray = positions.iter().map(|at| args.at(*at as usize)).find(|key| {
            let slot = slot_of(key);
            let place = shards.map_or(slot.into(), |shards| shards.of_slot(slot));
            *self.place.get_or_insert(place) != place
        });
        // FLUSHALL and FUNCTION go to all shards, but only when they come alone.
        self.sweeps = positions.is_empty() && shards.is_none();
        let is_spread = stray.is_some() || self.sweeps || reaches_beyond(command, args);
        if refusal.is_some() && is_spread {
            self.wide = refusal;
            self.stray.set(command, args.at(positions.first().map_or(0, |at| *at as usize)));
        } else if self.sweeps || is_spread && !self.is_spread {
            self.stray.set(command, stray.unwrap_or_default());
        }
        self.is_spread |= is_spread;
    }

    fn refusal(&self, rules: Rules) -> Option<(Kind, usize)> {
        if self.side == Some(Side::Both) && rules.is_divided {
            return Some((Kind::Mixed, 0));
        }
        // Such a command may have come alone, behind the removals of expired keys.
        if self.writes == 1 && (self.wide.is_some() || self.sweeps) {
            return self.wide;
        }
        if self.sweeps || matches!(self.wide, Some((Kind::Slots, _))) {
            return Some((Kind::Slots, 0));
        }
        (self.is_spread && self.writes > usize::from(self.has_split_write)).then_some((Kind::Transaction, 0))
    }

    /// Counts the transaction if it would be refused.
    pub fn judge(&self, rules: Rules, found: &mut Refusals) {
        if let Some((kind, need)) = self.refusal(rules).filter(|refusal| rules.refuses(*refusal)) {
            kind.count(found, need, || format!("{} with {}", self.first.text(), self.stray.text()));
        }
        let need = self.bytes.saturating_sub(BESIDE);
        if rules.is_cluster && self.writes > 1 && need > rules.max_bulk {
            Kind::Length.count(found, need, || format!("a transaction with {}", self.first.text()));
        }
    }
}
