//! The requests of one IMPORT APPLY: parsed first, so that all their slots can be locked together, then executed.

use std::collections::BTreeMap;

use slotcast_base::version::{self, NEWEST};
use slotcast_command::argument::is_word;
use slotcast_command::dialect::resolve;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::execute::{execute_imported, refusal};
use slotcast_command::implied_read::implied_read;
use slotcast_command::import::slot;
use slotcast_command::keys::databases::{database, named};
use slotcast_command::moment::moment;
use slotcast_command::needs::{likely_key, needs};
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_command::table;
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::unit::note;
use slotcast_keyspace::locked::{FETCHED, Locked, Needs};
use slotcast_keyspace::refusals::Refusals;
use slotcast_tracking::slots::Slots;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use slotcast_wire::slot::SLOTS;
use smallvec::SmallVec;

use crate::asker::Occasion;
use crate::import::directive::{Checks, Directives};
use crate::unit::{Resolved, seed_of};

/// A batch with more slots locks all of them, which costs less than to search among the locked ones for each key.
const MAX_LISTED_SLOTS: usize = 1024;
/// Bytes of a command's name, of its key and of its error that a failure quotes.
const QUOTED_BYTES: usize = 128;
/// What follows the failure of a write that meant something else at its source.
const BY_VALUE: &str = "A new import with --by-scan copies values instead";

/// One request.
struct Write<'a> {
    /// `None`: FLUSHSLOTS, or FLUSHDBSLOTS for the selected database alone.
    command: Option<&'static Command>,
    request: Request,
    /// They begin with the request.
    bytes: &'a [u8],
    database: u32,
    checks: Checks,
}

impl Write<'_> {
    fn args(&self) -> Args<'_> {
        self.request.args(self.bytes)
    }
}

/// Parsed requests, and the slots that they need.
#[derive(Default)]
pub struct Batch<'a> {
    writes: Vec<Write<'a>>,
    /// How many databases can be named.
    count: u32,
    selected: u32,
    /// In an entry from before [`version::WHOLE_DATABASES`], a slot is owned in all databases or in none.
    divides_all: bool,
    /// The slots of the keys, for each database that a request names.
    slots: BTreeMap<u32, Slots>,
    /// A request may come to any key of any database.
    needs_everything: bool,
    /// A request exchanges database 0 with another.
    swaps_slots: bool,
    directives: Directives,
}

impl<'a> Batch<'a> {
    /// For a shard with `count` databases. An error names the request that cannot be imported.
    pub fn parse(bytes: &'a [u8], count: u32) -> Result<Self, String> {
        Self::parse_by(NEWEST, bytes, count)
    }

    /// The same in a log entry of this version. An older leader logs any batch, and all replicas have to refuse what it refuses.
    pub(super) fn parse_by(rules: u16, mut bytes: &'a [u8], count: u32) -> Result<Self, String> {
        let mut batch = Self { count, divides_all: rules < version::WHOLE_DATABASES, ..Self::default() };
        let mut parser = RequestParser::default();
        while !bytes.is_empty() {
            let mut request = Request::default();
            let length = match parser.parse(bytes, &Limits::TRUSTED, &mut request) {
                Ok(Parsed::Request(length)) if bytes.starts_with(b"*") => length,
                _ => return Err("a batch does not consist of whole requests in RESP".into()),
            };
            let args = request.args(bytes);
            let failed = |error: CommandError| failure(args, error.0.as_bytes());
            match table::find(args.name()).filter(|row| row.version <= rules) {
                // Redis replicates it for the estimate that it caches in the value.
                Some(row) if row.name == "pfcount" => {}
                None if is_word(args.name(), "select") && args.len() == 2 => {
                    batch.selected = database(args.at(1), count).map_err(failed)?;
                }
                None if rules >= version::IMPORT_DIRECTIVES && Directives::include(args.name()) => {
                    batch.directives.read(args).map_err(failed)?
                }
                row => {
                    let command = batch.admit(row, args).map_err(failed)?;
                    let checks = std::mem::take(&mut batch.directives.checks);
                    batch.writes.push(Write { command, request, bytes, database: batch.selected, checks });
                }
            }
            bytes = &bytes[length..];
        }
        Ok(batch)
    }

    /// Checks a request and notes its slots.
    fn admit(
        &mut self,
        row: Option<&'static Command>,
        args: Args<'_>,
    ) -> Result<Option<&'static Command>, CommandError> {
        let Some(row) = row else {
            if !is_word(args.name(), "flushslots") && !is_word(args.name(), "flushdbslots") {
                return Err(CommandError::text("ERR slotcast has no such command on keys"));
            }
            self.need(self.selected, &Needs::Everything);
            return ranges(args).map(|_| None);
        };
        let command = row.for_args(args)?;
        let others = match command.run {
            Run::Write(_) => None,
            Run::Across(beside, _) => named(beside, args, self.count),
            _ => return Err(CommandError::text("ERR only plain writes can be imported")),
        };
        let needs = needs(command, args).map_err(|_| refusal(command, args))?;
        if command.name == "swapdb" {
            self.swaps_slots |=
                matches!(others.as_deref(), Some(&[one, other]) if (one == 0) != (other == 0));
        }
        self.need(self.selected, &needs);
        others.into_iter().flatten().for_each(|number| self.need(number, &needs));
        Ok(Some(command))
    }

    fn need(&mut self, database: u32, needs: &Needs) {
        let slots = self.slots.entry(database).or_default();
        match needs {
            Needs::Slot(slot) => slots.insert(*slot),
            Needs::Slots(several) => several.iter().for_each(|slot| slots.insert(*slot)),
            _ => self.needs_everything = true,
        }
    }

    /// The version that a replica must know in order to apply the batch.
    pub fn version(&self) -> u16 {
        let writes = self.writes.iter().filter_map(|write| Some(write.command?.version_of(write.args())));
        writes.chain(self.directives.are_used.then_some(version::IMPORT_DIRECTIVES)).max().unwrap_or(0)
    }

    /// For one of several shards: whether the batch leaves every database where it lives.
    pub fn check_databases(&self, holds_numbered: bool) -> Result<(), String> {
        match self.slots.keys().next_back() {
            Some(number @ 1..) if !holds_numbered => {
                Err(format!("a batch uses database {number}, which belongs to another shard"))
            }
            _ if self.swaps_slots => {
                Err("a batch swaps database 0, which is divided among several shards".into())
            }
            _ => Ok(()),
        }
    }

    /// Whether the shard `owns` the slots of all keys in database 0. An error names one that it does not.
    pub fn check_slots(&self, owns: impl Fn(u16) -> bool) -> Result<(), String> {
        let divided = self.slots.iter().filter(|(number, _)| **number == 0 || self.divides_all);
        let foreign = divided.flat_map(|(_, slots)| slots.iter()).find(|slot| !owns(*slot));
        foreign.map_or(Ok(()), |slot| {
            Err(format!("a batch has a key in slot {slot}, which belongs to another shard"))
        })
    }

    /// Whether a full shard must refuse it. A new copy begins with a flush, which makes room for the keys behind it.
    pub fn needs_room(&self) -> bool {
        self.before_flush().any(|(_, (command, _))| command.flags.has(Flags::DENYOOM))
    }

    /// The requests ahead of the first such flush, each with its database.
    pub fn before_flush(&self) -> impl Iterator<Item = (u32, Resolved<'_>)> {
        let empties = |write: &Write<'_>| {
            ["flushall", "flushslots"].iter().any(|name| is_word(write.args().name(), name))
        };
        let writes = self.writes.iter().take_while(move |write| !empties(write));
        writes.filter_map(|write| Some((write.database, (write.command?, write.args()))))
    }

    /// What to lock in each database, given those that hold keys.
    pub(super) fn needs(&self, filled: impl Iterator<Item = u32>) -> BTreeMap<u32, Needs> {
        if self.needs_everything {
            return self
                .slots
                .keys()
                .copied()
                .chain(filled)
                .map(|number| (number, Needs::Everything))
                .collect();
        }
        let needs = |slots: &Slots| {
            let listed: SmallVec<_, _> = slots.iter().take(MAX_LISTED_SLOTS + 1).collect();
            if listed.len() > MAX_LISTED_SLOTS { Needs::Everything } else { Needs::Slots(listed) }
        };
        self.slots.iter().map(|(number, slots)| (*number, needs(slots))).collect()
    }

    /// Executes the requests up to the first that fails. `held` has what [`Batch::needs`] asks for, and is reordered.
    pub(super) fn execute(
        &self,
        held: &mut [Locked<'_>],
        occasion: Occasion,
        refusals: &mut Refusals,
    ) -> Result<(), String> {
        refusals.merge(&self.directives.refusals);
        let mut reply = Vec::new();
        for (nth, write) in self.writes.iter().enumerate() {
            let (args, involved) = (write.args(), self.involved(write, held));
            if let (0, Some(selected)) = (nth % FETCHED, involved.first()) {
                let next = self.writes[nth..].iter().take(FETCHED);
                selected.fetch(next.filter_map(|write| write.args().get(likely_key(write.command?)?)));
            }
            let Some(command) = write.command else {
                flush_requested(involved, args).map_err(|error| failure(args, error.0.as_bytes()))?;
                continue;
            };
            involved.iter_mut().for_each(|locked| locked.set_now(0));
            let moment = moment(command, args, involved, occasion.now);
            for locked in involved.iter_mut() {
                locked.set_now(moment);
                locked.reseed(seed_of(occasion.seed, nth));
            }
            let checked =
                involved.first().map_or(Ok(None), |keys| write.checks.run(command, args, keys, refusals));
            let translated =
                checked.map_err(|why| format!("{}. {BY_VALUE}", failure(args, why.0.as_bytes())))?;
            let (command, args) = resolve(command, args, translated.as_ref().map(OwnedArgs::as_args));
            if let Some((read, words)) = implied_read(command, args, involved) {
                execute_imported(read, involved, words.as_args(), &mut Reply::new(&mut reply, Proto::Resp2));
            }
            reply.clear();
            execute_imported(command, involved, args, &mut Reply::new(&mut reply, Proto::Resp2));
            if let [b'-', error @ ..] = &reply[..] {
                return Err(failure(args, error.trim_ascii_end()));
            }
        }
        Ok(())
    }

    /// The databases that a request is about, the selected one first.
    fn involved<'h, 'k>(&self, write: &Write<'_>, held: &'h mut [Locked<'k>]) -> &'h mut [Locked<'k>] {
        let others = match write.command.map(|command| command.run) {
            None if is_word(write.args().name(), "flushslots") => None,
            Some(Run::Across(beside, _)) => named(beside, write.args(), self.count),
            _ => Some(Vec::new()),
        };
        let mut placed = 0;
        for number in [&write.database].into_iter().chain(others.iter().flatten()) {
            if let Some(at) = held[placed..].iter().position(|locked| locked.keyspace().number == *number) {
                if at > 0 {
                    held.swap(placed, placed + at);
                }
                placed += 1;
            }
        }
        if others.is_some() { &mut held[..placed] } else { held }
    }
}

/// The arguments of FLUSHSLOTS.
fn ranges(args: Args<'_>) -> Result<Vec<(u16, u16)>, CommandError> {
    if args.len().is_multiple_of(2) || args.len() / 2 > SLOTS {
        return Err(CommandError::SYNTAX);
    }
    let range = |at| match (slot(args.at(at))?, slot(args.at(at + 1))?) {
        (first, last) if first <= last => Ok((first, last)),
        _ => Err(CommandError::text("ERR A range's first slot lies behind its last")),
    };
    (1..args.len()).step_by(2).map(range).collect()
}

fn flush_requested(held: &mut [Locked<'_>], args: Args<'_>) -> Outcome {
    ranges(args).map(|ranges| held.iter_mut().for_each(|locked| flush_slots(locked, &ranges)))
}

/// Removes the keys of these slot ranges, also for the journal.
pub(super) fn flush_slots(locked: &mut Locked<'_>, ranges: &[(u16, u16)]) {
    locked.flush_ranges(ranges);
    if locked.keyspace().journal.is_on() {
        note(&Entry::FlushSlots { database: locked.keyspace().number, ranges: ranges.to_vec() });
    }
}

/// One line with a request's command, its key and its error.
#[cold]
fn failure(args: Args<'_>, error: &[u8]) -> String {
    let quoted =
        |bytes: &[u8]| bytes[..bytes.len().min(QUOTED_BYTES)].escape_ascii().to_string().replace("\\'", "'");
    let key = table::row_of(args).and_then(likely_key).unwrap_or(1);
    let key = args.get(key).map(|key| format!(" {}", quoted(key))).unwrap_or_default();
    format!("{}{key}: {}", quoted(&args.name().to_ascii_uppercase()), quoted(error))
}
