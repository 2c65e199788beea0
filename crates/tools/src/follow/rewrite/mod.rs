//! From a source's keys ([`mod@file`]) and replicated commands ([`Rewriter`]) to the requests of the target's shards.
//!
//! Most commands go unchanged to the shard of their keys, which the command table names, so a new command needs nothing here.

pub mod file;
mod functions;
pub mod requests;
mod split;
pub(super) mod value;

use std::ops::RangeInclusive;

use slotcast_base::time::Millis;
use slotcast_command::argument::is_word;
use slotcast_command::dialect::may_differ;
use slotcast_command::keys::databases::named;
use slotcast_command::needs::reaches_beyond;
use slotcast_command::spec::{Command, Run};
use slotcast_command::table;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::rdb::payload::dump_libraries;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;
use slotcast_wire::slot::slot_of;

use crate::client::reply::printable;
use crate::follow::dialect::SourceDialect;
use crate::follow::judge::Judge;
use crate::follow::judge::rules::Rules;
use crate::follow::rewrite::functions::send_repeatable;
use crate::follow::rewrite::requests::{Emit, Output};
use crate::follow::rewrite::value::{Header, send_content};
use crate::follow::shards::{ALL_SLOTS, NO_NUMBERED, Placement, Shards};
use crate::import::propagated::{Equivalent, equivalent};
use crate::import::stream_defaults;

/// Bytes of a name that a message quotes.
const QUOTED_BYTES: usize = 200;

const ONE_SHARD: &str = "Following cannot repeat that across shards: give the import up with --abort, and begin again with \
                         --by-scan, which copies values. Or send the target CLUSTER ARRANGE SHARDS 1, and begin again once \
                         CLUSTER SHARDS lists only one";
const UNCHECKED: &str = "it may have another effect here, and the target is too old to tell. Upgrade all of its nodes, and run \
                         this again";
const UNSUPPORTED: &str = "Give the import up with --abort, and begin again when the source's clients no longer send it and the keys of \
     types that slotcast lacks are deleted";
/// A moved key is a removal in one master's stream and a write in another's, in no known order.
const RESHARDING: &str = "the source is resharding. Give the import up with --abort, and begin again when its slots have moved \
                          (redis-cli --cluster check tells)";

/// Rewrites what one master sends. It keeps nothing from one command to the next. An error names command, key and remedy.
#[derive(Clone)]
pub struct Rewriter {
    shards: Shards,
    /// What the target takes.
    target: Dialect,
    /// Whether the master has each slot. `None`: it has all.
    owned: Option<Vec<bool>>,
    source: SourceDialect,
    /// `None`: writes are not judged.
    rules: Option<Rules>,
}

impl Rewriter {
    /// For a master with these slots.
    pub fn new(shards: Shards, slots: &[RangeInclusive<u16>], target: Dialect) -> Self {
        let owned = Vec::from_iter(ALL_SLOTS.map(|slot| slots.iter().any(|range| range.contains(&slot))));
        let owned = Some(owned).filter(|owned| owned.contains(&false));
        Self { shards, target, owned, source: SourceDialect::default(), rules: None }
    }

    /// For a master with this dialect.
    pub fn with_source(self, source: SourceDialect) -> Self {
        Self { source, ..self }
    }

    /// For a target with these rules. One of format 6 cannot count refusals.
    pub fn with_rules(self, rules: Option<Rules>) -> Self {
        Self { rules: rules.filter(|_| self.target == Dialect::Slotcast), ..self }
    }

    /// A judge for the same master and target, if that can count refusals.
    pub fn judge(&self) -> Option<Judge> {
        self.rules.map(|rules| Judge::new(rules, &self.shards, self.owned.is_some()))
    }

    /// Takes any command of the stream but SELECT, MULTI and EXEC. Of one that it refuses it emits nothing.
    pub fn command(&self, database: u64, args: Args<'_>, emit: Emit<'_>) -> Result<(), String> {
        let equivalent = self
            .source
            .filters
            .spell_out(args)
            .map_or_else(|| equivalent(args, self.target), Equivalent::Other);
        let args = match &equivalent {
            Equivalent::Same => args,
            Equivalent::Other(other) => other.as_args(),
            Equivalent::Nothing => return Ok(()),
        };
        let (is, out) = (|name| is_word(args.name(), name), &mut Output::new(database, self.target, emit));
        if is("cluster") && is_word(args.at(1), "flushslot") {
            let slot = parse_i64(args.at(2));
            return self.flush_slots(|other| slot == Some(other.into()), out);
        }
        if is("restore-asking") || is("trimslots") || is("cluster") {
            return Err(refusal(args, 1, RESHARDING));
        }
        if is("function") {
            return self.to_all(out, |out| send_repeatable(args, out));
        }
        let unsupported = |why: &str| refusal(args, 1, &format!("{why}. {UNSUPPORTED}"));
        let command = table::find(args.name()).ok_or_else(|| unsupported("slotcast has no such command"))?;
        let command = command.for_args(args).map_err(|error| unsupported(&printable(error.0.as_bytes())))?;
        match command.name {
            "flushall" => self.flush_all(out),
            "flushdb" => self.flush_selected(out),
            "swapdb" => self.swap(command, args, out),
            "xnack" if !self.target.has_extended_streams() => {
                Err(unsupported("the target has it only from format 7"))
            }
            _ if command.runs_scripts() => Err(unsupported("it is a script in place of its effects")),
            // Such as PFCOUNT, which has only cached its result.
            _ if !command.may_change(args) => Ok(()),
            _ => {
                let spelled_out = stream_defaults::spell_out(args, self.source.streams)
                    .filter(|_| self.target == Dialect::Slotcast);
                self.on_keys(command, spelled_out.as_ref().map_or(args, OwnedArgs::as_args), out)
            }
        }
    }

    /// Whether a command removes libraries from the whole target that the source's other masters may keep.
    pub fn removes_shared_libraries(&self, args: Args<'_>) -> bool {
        let has = |option| args.iter().any(|word| is_word(word, option));
        self.owned.is_some() && is_word(args.name(), "function") && (has("delete") || has("flush"))
    }

    /// Has the shard check what depends on the value that a write meets.
    fn ask_for_checks(&self, command: &Command, args: Args<'_>, out: &mut Output<'_>) -> Result<(), String> {
        if may_differ(self.source.origin, command, args) {
            if self.target != Dialect::Slotcast {
                return Err(refusal(args, 1, UNCHECKED));
            }
            out.add_directive("DIALECT", self.source.origin.name());
        }
        if let Some(rules) = self.rules.filter(|_| command.grows.is_some()) {
            out.add_directive("WITHIN", &rules.max_bulk.to_string());
        }
        Ok(())
    }

    fn on_keys(&self, command: &Command, args: Args<'_>, out: &mut Output<'_>) -> Result<(), String> {
        let keyless =
            |_| refusal(args, 1, &format!("its keys cannot be told from its arguments. {UNSUPPORTED}"));
        let positions = command.key_positions(args).map_err(keyless)?;
        let first = positions.first().map_or(1, |at| *at as usize);
        let needs_one_shard = |why: &str| refusal(args, first, &format!("{why}. {ONE_SHARD}"));
        let keys = positions.iter().map(|at| args.at(*at as usize));
        if !keys.clone().all(|key| self.owns_key(key)) {
            return Err(refusal(args, first, RESHARDING));
        }
        let place = |database| {
            let lacking = || refusal(args, first, &format!("it uses database {database}. {NO_NUMBERED}"));
            self.shards.of_database(database).ok_or_else(lacking)
        };
        let placement = place(out.database)?;
        if placement.whole().is_none() && (positions.is_empty() || reaches_beyond(command, args)) {
            return Err(needs_one_shard("it may use keys of any shard"));
        }
        out.shard = placement.of_key(keys.clone().next().unwrap_or_default());
        for database in other_databases(command, args).filter(|database| *database != out.database) {
            let other = place(database)?;
            if keys.clone().any(|key| [placement, other].iter().any(|each| each.of_key(key) != out.shard)) {
                return Err(needs_one_shard(&format!("its key in database {database} is in another shard")));
            }
        }
        self.ask_for_checks(command, args, out)?;
        match keys.skip(1).find(|key| placement.of_key(key) != out.shard) {
            Some(other) => split::by_key(command.name, args, placement, out).unwrap_or_else(|| {
                Err(needs_one_shard(&format!("its key {} is in another shard", quoted(other))))
            }),
            None if split::is_long(args) => split::by_key(command.name, args, placement, out)
                .or_else(|| split::by_length(command.name, args, out))
                .unwrap_or_else(|| out.send_checked(args)),
            None => out.send_checked(args),
        }
    }

    /// SWAPDB, whatever database is selected.
    fn swap(&self, command: &Command, args: Args<'_>, out: &mut Output<'_>) -> Result<(), String> {
        let [one, other] = Vec::from_iter(other_databases(command, args))[..] else {
            return Err(refusal(args, 1, &format!("it does not name two databases. {UNSUPPORTED}")));
        };
        let shard_of = |database| self.shards.of_database(database).map(Placement::whole);
        out.database = 0;
        match (shard_of(one), shard_of(other)) {
            (Some(Some(shard)), Some(Some(_))) => {
                out.shard = shard;
                out.send(args)
            }
            // A key in a database that the target lacks would have stopped the import, so both are empty.
            (None, None) => Ok(()),
            _ if one == other => Ok(()),
            _ => {
                let why =
                    format!("database 0 is divided among shards, and database {} is not", one.max(other));
                Err(refusal(args, 1, &format!("{why}. {ONE_SHARD}")))
            }
        }
    }

    /// Removes what this master has brought, before another first copy. Libraries stay if other masters may have brought them.
    pub fn clear(&self, emit: Emit<'_>) -> Result<(), String> {
        let out = &mut Output::new(0, self.target, emit);
        self.flush_all(out)?;
        if self.owned.is_some() { Ok(()) } else { self.to_all(out, |out| out.send(["FUNCTION", "FLUSH"])) }
    }

    /// Replaces a key with a value, a large one in slices.
    pub fn content(
        &self,
        database: u64,
        name: &[u8],
        deadline: Option<Millis>,
        content: &Content<'_>,
        emit: Emit<'_>,
    ) -> Result<(), String> {
        let out = &mut Output::new(database, self.target, emit);
        self.direct(database, name, out)?;
        send_content(Header::new(name, deadline), content, out)
    }

    fn send_library(&self, text: &[u8], out: &mut Output<'_>) -> Result<(), String> {
        let dump = dump_libraries([text].into_iter());
        self.to_all(out, |out| out.send([b"FUNCTION", &b"RESTORE"[..], &dump, b"REPLACE"]))
    }

    /// Points `out` at the place of a key that is copied.
    fn direct(&self, database: u64, key: &[u8], out: &mut Output<'_>) -> Result<(), String> {
        let Some(placement) = self.shards.of_database(database) else {
            return Err(format!("the key {} is in database {database}. {NO_NUMBERED}", quoted(key)));
        };
        if !self.owns_key(key) {
            return Err(format!(
                "the key {} is on a master that does not serve its slot: {RESHARDING}",
                quoted(key)
            ));
        }
        (out.shard, out.database) = (placement.of_key(key), database);
        Ok(())
    }

    fn owns_key(&self, key: &[u8]) -> bool {
        self.owned.as_ref().is_none_or(|owned| owned[usize::from(slot_of(key))])
    }

    /// For requests without keys, which the source may send with any database selected.
    fn to_all(
        &self,
        out: &mut Output<'_>,
        send: impl Fn(&mut Output<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        out.database = 0;
        (0..self.shards.count()).try_for_each(|shard| {
            out.shard = shard;
            send(out)
        })
    }

    /// A master of a cluster empties only its own slots.
    fn flush_all(&self, out: &mut Output<'_>) -> Result<(), String> {
        match self.owned {
            None => self.to_all(out, |out| out.send(["FLUSHALL"])),
            Some(_) => self.flush_slots(|_| true, out),
        }
    }

    fn flush_selected(&self, out: &mut Output<'_>) -> Result<(), String> {
        let send = |out: &mut Output<'_>| match self.owned {
            None => out.send(["FLUSHDB"]),
            Some(_) => self.send_ranges("FLUSHDBSLOTS", |_| true, out.database > 0, out),
        };
        match self.shards.of_database(out.database) {
            None => Ok(()),
            Some(Placement::BySlot(_)) => self.to_all(out, send),
            Some(Placement::Whole(shard)) => {
                out.shard = shard;
                send(out)
            }
        }
    }

    /// Empties some of this master's slots in all databases.
    fn flush_slots(&self, is_meant: impl Fn(u16) -> bool, out: &mut Output<'_>) -> Result<(), String> {
        let numbered = self.shards.of_database(1).and_then(Placement::whole);
        self.to_all(out, |out| self.send_ranges("FLUSHSLOTS", &is_meant, numbered == Some(out.shard), out))
    }

    /// Names those of this master's slots in which the shard may have keys. In a numbered database that is any slot.
    fn send_ranges(
        &self,
        name: &str,
        is_meant: impl Fn(u16) -> bool,
        reaches_numbered: bool,
        out: &mut Output<'_>,
    ) -> Result<(), String> {
        let is_owned = |slot: u16| self.owned.as_ref().is_none_or(|owned| owned[usize::from(slot)]);
        let ranges = if reaches_numbered { &[ALL_SLOTS] } else { self.shards.ranges(out.shard) };
        let slots = ranges.iter().cloned().flatten();
        let slots = Vec::from_iter(slots.filter(|slot| is_owned(*slot) && is_meant(*slot)));
        let ends = slots.chunk_by(|one, next| one + 1 == *next).flat_map(|run| [run[0], run[run.len() - 1]]);
        let words = Vec::from_iter([name.to_owned()].into_iter().chain(ends.map(|slot| slot.to_string())));
        if slots.is_empty() { Ok(()) } else { out.send(words) }
    }
}

/// The databases that a command names in its arguments.
fn other_databases(command: &Command, args: Args<'_>) -> impl Iterator<Item = u64> + use<> {
    let others = match command.run {
        Run::Across(beside, _) => named(beside, args, u32::MAX),
        _ => None,
    };
    others.into_iter().flatten().map(u64::from)
}

/// Quotes the command's name and the argument at `key`, but no value.
pub(super) fn label(args: Args<'_>, key: usize) -> String {
    format!("{} {}", quoted(args.name()).to_uppercase(), quoted(args.at(key))).trim_end().into()
}

fn refusal(args: Args<'_>, key: usize, why: &str) -> String {
    format!("the source's command {} cannot be applied: {why}", label(args, key))
}

fn quoted(name: &[u8]) -> String {
    name[..name.len().min(QUOTED_BYTES)].escape_ascii().to_string()
}
