//! Tells which of a source's writes the target would refuse from a client, although it takes them in an import.
//!
//! [`Judge`] reads the stream as the source has sent it. Its counts travel in the batches, so the target has each once, and any run of
//! the tool can [`report`] them. Which slots a request needs, and whether it is split, comes from the server's command table. Shards
//! themselves count the strings that grow too long, because that depends on the value.

pub mod report;
pub mod rules;
#[cfg(test)]
mod tests;
mod transaction;

use slotcast_command::argument::is_word;
use slotcast_command::keys::databases::{Side, is_about_databases};
use slotcast_command::needs::{likely_key, needs, only_key, reaches_beyond};
use slotcast_command::spec::Command;
use slotcast_command::table;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::refusals::Refusals;
use slotcast_wire::args::Args;
use slotcast_wire::request::{BESIDE, Limits};

use crate::follow::judge::rules::{ACROSS_SHARDS, Kind, Rules};
use crate::follow::judge::transaction::{Transaction, example};
use crate::follow::shards::Shards;

/// Commands that slotcast lacks, and that the rewriter replaces or drops.
const REPLACED: [&str; 2] = ["cluster", "pfdebug"];

/// Takes one master's commands in order. It does no I/O.
pub struct Judge {
    rules: Rules,
    /// The target's shards, if the source is a cluster. That refuses transactions over slots itself, so what comes in MULTI over
    /// several is a script's, which may use any keys of one shard.
    script_shards: Option<Shards>,
    is_in_transaction: bool,
    transaction: Transaction,
}

impl Judge {
    /// For a target with these rules and shards.
    pub fn new(rules: Rules, shards: &Shards, is_source_cluster: bool) -> Self {
        let script_shards = is_source_cluster.then(|| shards.clone());
        Self { rules, script_shards, is_in_transaction: false, transaction: Transaction::default() }
    }

    /// Takes any command, which has `length` bytes in the stream, and adds what would be refused to `found`.
    pub fn command(&mut self, database: u64, args: Args<'_>, length: usize, found: &mut Refusals) {
        let Some(command) = table::find(args.name()).and_then(|row| row.for_args(args).ok()) else {
            return self.without_keys(args, found);
        };
        let key = args.at(likely_key(command).unwrap_or(1));
        let mut count = |kind: Kind, need| kind.count(found, need, || example(args.name(), key));
        // A shard counts those that grow a string.
        if length > self.rules.max_bulk && command.grows.is_none() {
            let need = needed_max_bulk(args, length);
            if need > self.rules.max_bulk {
                count(Kind::Length, need);
            }
        }
        if args.len() > Limits::DEFAULT.max_args && !self.rules.takes_many_arguments {
            count(Kind::Arguments, 0);
        }
        if self.is_in_transaction {
            self.transaction.add(command, args, key, length);
        }
        if self.rules.takes_any_keys() {
            return;
        }
        let side = Side::of(u32::try_from(database).unwrap_or(u32::MAX), command, args, u32::MAX);
        // FLUSHALL goes to all shards, whatever database is selected.
        if side == Side::Both
            && command.name != "flushall"
            && self.rules.is_divided
            && !self.is_in_transaction
        {
            return count(Kind::Mixed, 0);
        }
        if self.is_in_transaction {
            self.transaction.use_databases(side, command, key);
        }
        if database > 0 || is_about_databases(command, args) {
            if !self.rules.takes_most_keys() {
                count(Kind::Database, 0);
            }
            return;
        }
        let spans_slots = spans_slots(command, args);
        if spans_slots && command.splits && !self.rules.has_standalone_port {
            count(Kind::Unsplit, 0);
        }
        let refusal = (spans_slots && !command.splits).then(|| refusal_over_slots(command, args));
        if self.is_in_transaction {
            self.transaction.place_keys(command, args, self.script_shards.as_ref(), refusal);
            self.transaction.has_split_write |= spans_slots && command.splits;
        } else if let Some((kind, need)) = refusal.filter(|refusal| self.rules.refuses(*refusal)) {
            count(kind, need);
        }
    }

    fn without_keys(&mut self, args: Args<'_>, found: &mut Refusals) {
        if is_word(args.name(), "multi") {
            self.is_in_transaction = true;
            self.transaction.clear();
        } else if is_word(args.name(), "exec") && std::mem::take(&mut self.is_in_transaction) {
            self.transaction.judge(self.rules, found);
        } else if REPLACED.iter().any(|name| is_word(args.name(), name)) {
            Kind::Command.count(found, 0, || example(args.name(), args.at(1)));
        }
    }
}

fn spans_slots(command: &Command, args: Args<'_>) -> bool {
    let has_several_keys = only_key(command).is_none() && !command.keys.is_empty();
    has_several_keys && matches!(needs(command, args), Ok(Needs::Slots(_) | Needs::Everything))
}

/// The kind and the need of a command over several slots of database 0 that is not split.
fn refusal_over_slots(command: &Command, args: Args<'_>) -> (Kind, usize) {
    if !command.may_span_shards() || reaches_beyond(command, args) {
        (Kind::Slots, 0)
    } else {
        (Kind::Unsplit, ACROSS_SHARDS)
    }
}

/// The lowest [`Limits::max_bulk`] with which a node parses this request.
fn needed_max_bulk(args: Args<'_>, length: usize) -> usize {
    args.iter().map(<[u8]>::len).fold(length.saturating_sub(BESIDE), usize::max)
}
