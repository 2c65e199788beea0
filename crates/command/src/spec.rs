//! What a row of the command table says.
//!
//! Rows are constants, written with a builder that reads like the table in Redis's documentation. A row doesn't
//! know who looks it up.

use slotcast_base::version;
use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::rdb::payload::is_of_module;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;

use crate::error::{CommandError, Outcome};
use crate::keys::sort_options::SortOptions;
use crate::known::since;
use crate::string::comparison::Comparison;
use crate::vacancy;

/// A command that only looks.
pub type ReadFn = for<'a> fn(&Locked<'_>, Args<'a>, &mut Reply<'_>) -> Outcome;
/// A command that may change keys.
pub type WriteFn = for<'a> fn(&mut Locked<'_>, Args<'a>, &mut Reply<'_>) -> Outcome;
/// A command that may change keys of several databases: the selected one comes first.
pub type AcrossFn = for<'a> fn(&mut [Locked<'_>], Args<'a>, &mut Reply<'_>) -> Outcome;

/// The databases that a request is about, besides the selected one.
#[derive(Clone, Copy, Debug)]
pub enum Beside {
    /// All that were used.
    All,
    /// Those whose numbers are these arguments.
    At(&'static [usize]),
    /// That whose number stands behind this option.
    Behind(&'static str),
}

/// The length that a request may give a string, or its refusal if that is too long: its arguments, how long the string is, the limit.
pub type GrowFn = for<'a> fn(Args<'a>, usize, usize) -> Result<usize, CommandError>;

/// About the bytes that a request would add to its keys, beyond what is in proportion to its own length; 0 if it will be refused.
/// The last argument is the most items that requests ahead of it may add to its key first. If there are any, it may answer
/// `u64::MAX`: that cannot be told until they have executed. A request with several keys is asked about one at a time.
pub type AllocateFn = for<'a> fn(&Locked<'_>, Args<'a>, u64) -> u64;

/// Finds the faults of a request that depend on no key, under the rules of a format version.
pub type ValidateFn = for<'a> fn(Args<'a>, u16) -> Outcome;

/// Who executes a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// A function over the keyspace that only looks.
    Read(ReadFn),
    /// A function over the keyspace that may change it.
    Write(WriteFn),
    /// A function that runs a script, which may come to any key.
    Script(WriteFn),
    /// A function over several databases.
    Across(Beside, AcrossFn),
    /// The shard itself: a subcommand of [IMPORT](crate::import).
    Import,
    /// The session (see `session::table`): the command is about the connection, the node or the cluster.
    Session,
    /// Nobody: the command is a name for its subcommands (see [`Command::for_args`]).
    Container,
}

/// Command flags, as COMMAND shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(pub u32);

macro_rules! flags {
    ($($bit:literal $name:ident $text:literal),* $(,)?) => {
        impl Flags {
            $(#[doc = concat!("`", $text, "`")] pub const $name: Flags = Flags(1 << $bit);)*
            const NAMES: &[(Flags, &str)] = &[$((Flags::$name, $text)),*];
        }
    };
}

flags! {
    0 WRITE "write", 1 READONLY "readonly", 2 DENYOOM "denyoom", 3 ADMIN "admin", 4 PUBSUB "pubsub",
    5 NOSCRIPT "noscript", 6 BLOCKING "blocking", 7 LOADING "loading", 8 STALE "stale", 9 SKIP_MONITOR "skip_monitor",
    10 ASKING "asking", 11 FAST "fast", 12 NO_AUTH "no_auth", 13 MOVABLEKEYS "movablekeys",
    14 NO_MULTI "no_multi", 15 ALLOW_BUSY "allow_busy", 16 NO_ASYNC_LOADING "no_async_loading",
    17 NO_MANDATORY_KEYS "no_mandatory_keys", 18 SKIP_SLOWLOG "skip_slowlog",
}

impl Flags {
    /// No flag.
    pub const NONE: Flags = Flags(0);

    /// Both.
    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether all of `other` are set.
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// The set flags' names.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| *name)
    }
}

/// Where some of a command's keys are (Redis's key specifications).
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// How they are used, as COMMAND INFO shows it: `RW ACCESS UPDATE`.
    pub flags: &'static str,
    /// Index of the first key, or of the number of keys.
    pub begin: usize,
    /// How the others follow.
    pub find: Find,
}

/// How a key specification goes on from its begin.
#[derive(Clone, Copy, Debug)]
pub enum Find {
    /// To the argument at `last` (relative to `begin`; negative: from the end, -1 the last), every `step`th.
    Range {
        /// See above.
        last: i32,
        /// See above.
        step: usize,
    },
    /// The first half of what stands behind the word STREAMS, which comes at `begin` or later.
    Streams,
    /// What stands behind this option, which may come at `begin` or later.
    Behind(&'static str),
    /// The argument at `begin`; if that is empty, all that stands behind this option.
    OrBehind(&'static str),
    /// `begin` holds the number of keys; they start `first` behind it, every `step`th.
    Number {
        /// See above.
        first: usize,
        /// See above.
        step: usize,
    },
    /// Behind the word STORE of SORT.
    SortStore,
    /// Nowhere among the arguments: what the other keys hold makes their names (SORT's BY and GET).
    ByContent,
}

/// A row.
#[derive(Clone, Copy)]
pub struct Command {
    /// Lower case; a subcommand's is its own word.
    pub name: &'static str,
    /// Number of arguments with the name (and the container's); negative: at least that many.
    pub arity: i32,
    /// Flags.
    pub flags: Flags,
    /// Where the keys are.
    pub keys: &'static [KeySpec],
    /// `string`, `hash`, `generic`, `connection`, `server`, `cluster`, `transactions`, `pubsub`, …
    pub group: &'static str,
    /// The Redis version that brought it.
    pub since: &'static str,
    /// One line.
    pub summary: &'static str,
    /// Big O.
    pub complexity: &'static str,
    /// Hints for cluster clients.
    pub tips: &'static [&'static str],
    /// Subcommands of a container.
    pub subcommands: &'static [Command],
    /// Since when one should use another command, and which.
    pub deprecated: Option<Deprecated>,
    /// ACL categories in place of the group's.
    pub categories: &'static [&'static str],
    /// What a value's change by it is called (keyspace notifications).
    pub event: Option<Event>,
    /// Looking for a key in vain is no event: it is about the record, not the value.
    pub silent: bool,
    /// It also reads invalidation logs, as if they were streams (`session::commands::log_stream`).
    pub reads_logs: bool,
    /// It is about several databases, so a cluster's own ports refuse it.
    pub alone: bool,
    /// It makes a string longer in place, within limits.
    pub grows: Option<GrowFn>,
    /// A short request may take much memory, so it is admitted only if that fits under `maxmemory`.
    pub allocates: Option<AllocateFn>,
    /// The standalone port executes it slot by slot if its keys are in several shards.
    pub splits: bool,
    /// It is refused over several slots of a divided database. A queue would else copy its lists for each element that it moves.
    pub keeps_to_one_slot: bool,
    /// Asked before it is split, so that a fault in one part keeps all from executing.
    pub validates: Option<ValidateFn>,
    /// Why it cannot share a round of replication with the requests around it.
    pub unbatched: Option<&'static str>,
    /// Since which version nodes know it ([`since`]): it is refused until all of them do.
    pub version: u16,
    /// Who executes it.
    pub run: Run,
}

/// Why a command is still there.
#[derive(Clone, Copy, Debug)]
pub struct Deprecated {
    /// The Redis version that deprecated it.
    pub since: &'static str,
    /// What to use instead.
    pub instead: &'static str,
}

/// The arguments that are keys.
pub type KeyPositions = SmallVec<u32, 4>;

/// The keys cannot be told from these arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoKeys;

impl Command {
    /// A row for a command that only looks.
    pub const fn read(name: &'static str, arity: i32, run: ReadFn) -> Self {
        Self::new(name, arity, Flags::READONLY, Run::Read(run))
    }

    /// A row for a command that may change keys.
    pub const fn write(name: &'static str, arity: i32, run: WriteFn) -> Self {
        Self::new(name, arity, Flags::WRITE, Run::Write(run))
    }

    /// A row for a command that runs a script.
    pub const fn script(name: &'static str, arity: i32, run: WriteFn) -> Self {
        Self::new(name, arity, Flags::NONE, Run::Script(run))
    }

    /// A row for a command that may change keys of several databases.
    pub const fn across(name: &'static str, arity: i32, beside: Beside, run: AcrossFn) -> Self {
        Self::new(name, arity, Flags::WRITE, Run::Across(beside, run))
    }

    /// A row for a subcommand of IMPORT.
    pub const fn import(name: &'static str, arity: i32) -> Self {
        Self::new(name, arity, Flags::NONE, Run::Import)
    }

    /// A row for a command that the session executes.
    pub const fn session(name: &'static str, arity: i32) -> Self {
        Self::new(name, arity, Flags::NONE, Run::Session)
    }

    /// A row for a command that is nothing without its subcommands.
    pub const fn container(name: &'static str, subcommands: &'static [Command]) -> Self {
        Self::new(name, -2, Flags::NONE, Run::Container).subcommands(subcommands)
    }

    const fn new(name: &'static str, arity: i32, flags: Flags, run: Run) -> Self {
        let (keys, tips, subcommands): (&[KeySpec], &[&str], &[Command]) = (&[], &[], &[]);
        let (deprecated, categories): (_, &[&str]) = (None, &[]);
        Self {
            name,
            arity,
            flags,
            keys,
            group: "",
            since: "",
            summary: "",
            complexity: "",
            tips,
            subcommands,
            deprecated,
            categories,
            event: None,
            silent: false,
            reads_logs: false,
            alone: false,
            grows: None,
            allocates: None,
            splits: false,
            keeps_to_one_slot: false,
            validates: None,
            unbatched: None,
            version: since(name),
            run,
        }
    }

    /// Adds flags.
    pub const fn flags(mut self, flags: Flags) -> Self {
        self.flags = self.flags.or(flags);
        self
    }

    /// Takes flags away.
    pub const fn without(mut self, flags: Flags) -> Self {
        self.flags = Flags(self.flags.0 & !flags.0);
        self
    }

    /// Says where the keys are.
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    /// Documents it.
    pub const fn docs(
        mut self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        (self.group, self.since, self.complexity, self.summary) = (group, since, complexity, summary);
        self
    }

    /// Adds hints for cluster clients (`request_policy:all_shards`, …).
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Marks it as deprecated.
    pub const fn deprecated(mut self, since: &'static str, instead: &'static str) -> Self {
        self.deprecated = Some(Deprecated { since, instead });
        self
    }

    /// Names the change of a value.
    pub const fn event(mut self, class: Class, name: &'static str) -> Self {
        self.event = Some(Event::new(class, name));
        self
    }

    /// Makes looking for a key in vain no event.
    pub const fn silent(mut self) -> Self {
        self.silent = true;
        self
    }

    /// Lets it read invalidation logs too.
    pub const fn reads_logs(mut self) -> Self {
        self.reads_logs = true;
        self
    }

    /// Has a cluster refuse it.
    pub const fn alone(mut self) -> Self {
        self.alone = true;
        self
    }

    /// Says when a string would become too long by it.
    pub const fn grows(mut self, within: GrowFn) -> Self {
        self.grows = Some(within);
        self
    }

    /// Says how much memory a request would take.
    pub const fn allocates(mut self, bytes: AllocateFn) -> Self {
        self.allocates = Some(bytes);
        self
    }

    /// Lets the standalone port split it by slot. Its keys are one range, and its reply is OK, a count or an element for each key.
    pub const fn splits(mut self) -> Self {
        self.splits = true;
        self
    }

    /// See [`Command::keeps_to_one_slot`].
    pub const fn in_one_slot(mut self) -> Self {
        self.keeps_to_one_slot = true;
        self
    }

    /// Whether the standalone port executes it over the slots of several shards.
    pub fn may_span_shards(&self) -> bool {
        !self.keeps_to_one_slot && !self.runs_scripts() && !self.flags.has(Flags::BLOCKING)
    }

    /// Says which requests are refused whole instead of being split.
    pub const fn validates(mut self, validate: ValidateFn) -> Self {
        self.validates = Some(validate);
        self
    }

    /// Says why it ends a write batch. A container's reason holds for its subcommands.
    pub const fn unbatched(mut self, why: &'static str) -> Self {
        self.unbatched = Some(why);
        self
    }

    /// Gives a subcommand its container's version: older commands have one of the same name.
    pub const fn as_new_as(mut self, container: &str) -> Self {
        self.version = since(container);
        self
    }

    /// Gives it ACL categories in place of the group's; those that follow from its flags stay.
    pub const fn categories(mut self, categories: &'static [&'static str]) -> Self {
        self.categories = categories;
        self
    }

    /// Gives it subcommands.
    pub const fn subcommands(mut self, subcommands: &'static [Command]) -> Self {
        self.subcommands = subcommands;
        self
    }

    /// Whether `count` arguments (name included) fit.
    pub fn accepts(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// The row that a request means: this one, or the subcommand it names. An error if there is no such subcommand or
    /// the number of arguments doesn't fit.
    pub fn for_args(&'static self, args: Args<'_>) -> Result<&'static Command, CommandError> {
        if self.subcommands.is_empty() || args.len() < 2 {
            return if self.accepts(args.len()) { Ok(self) } else { Err(CommandError::arity(self.name)) };
        }
        let word = args.at(1);
        match self.subcommands.iter().find(|row| word.eq_ignore_ascii_case(row.name.as_bytes())) {
            Some(row) if row.accepts(args.len()) => Ok(row),
            Some(row) => Err(CommandError::arity(&format!("{}|{}", self.name, row.name))),
            None => Err(CommandError::unknown_subcommand(self.name, word)),
        }
    }

    /// ACL categories, as COMMAND INFO shows them (`@read`, `@fast`, …).
    pub fn acl_categories(&self) -> Vec<&'static str> {
        // What a script may do follows from what it calls.
        let reads = if self.runs_scripts() { "" } else { "@read" };
        // No key pattern restricts IMPORT, so the right to write must not bring it.
        let writes = if matches!(self.run, Run::Import) { "" } else { "@write" };
        let by_flag = [(Flags::WRITE, writes), (Flags::READONLY, reads), (Flags::ADMIN, "@admin")];
        let by_flag = by_flag.into_iter().chain([
            (Flags::ADMIN, "@dangerous"),
            (Flags::PUBSUB, "@pubsub"),
            (Flags::BLOCKING, "@blocking"),
        ]);
        let mut categories: Vec<_> = by_flag
            .filter(|(flag, name)| self.flags.has(*flag) && !name.is_empty())
            .map(|(_, name)| name)
            .collect();
        categories.push(if self.flags.has(Flags::FAST) { "@fast" } else { "@slow" });
        categories.extend(match self.group {
            _ if matches!(self.run, Run::Container) || !self.categories.is_empty() => None,
            "generic" => Some("@keyspace"),
            "string" => Some("@string"),
            "hash" => Some("@hash"),
            "set" => Some("@set"),
            "list" => Some("@list"),
            "sorted-set" => Some("@sortedset"),
            "geo" => Some("@geo"),
            "bitmap" => Some("@bitmap"),
            "hyperloglog" => Some("@hyperloglog"),
            "stream" => Some("@stream"),
            "json" => Some("@json"),
            "bf" => Some("@bloom"),
            "scripting" => Some("@scripting"),
            "connection" => Some("@connection"),
            "transactions" => Some("@transaction"),
            _ => None,
        });
        categories.extend_from_slice(self.categories);
        categories
    }

    /// Whether it may change keys.
    pub fn is_write(&self) -> bool {
        matches!(self.run, Run::Write(_) | Run::Across(..) | Run::Import)
            || self.runs_scripts() && !self.flags.has(Flags::READONLY)
    }

    /// Whether it may take much more memory than its length tells, itself or by the requests in it.
    #[inline]
    pub fn may_allocate(&self) -> bool {
        self.allocates.is_some() || matches!(self.run, Run::Import)
    }

    /// The arguments that belong to each of its keys, the key included.
    pub fn key_step(&self) -> usize {
        match self.keys {
            [KeySpec { find: Find::Range { step, .. }, .. }] => *step,
            _ => 1,
        }
    }

    /// Whether it runs a script.
    pub fn runs_scripts(&self) -> bool {
        matches!(self.run, Run::Script(_))
    }

    /// Whether such a request may change keys: SORT and GEORADIUS do only if they are told where to store, and must not cost
    /// every copy their time if they aren't.
    #[inline]
    pub fn may_change(&self, args: Args<'_>) -> bool {
        self.is_write() && !(self.flags.has(Flags::MOVABLEKEYS) && self.stores_nothing(args))
    }

    fn stores_nothing(&self, args: Args<'_>) -> bool {
        let stores = |spec: &&KeySpec| matches!(spec.find, Find::SortStore | Find::Behind(_));
        let named = |spec: &'static KeySpec| {
            let only = Self { keys: std::slice::from_ref(spec), ..*self };
            only.key_positions(args).is_ok_and(|positions| !positions.is_empty())
        };
        let mut stores = self.keys.iter().filter(stores).peekable();
        stores.peek().is_some() && !stores.any(named)
    }

    /// Position of an argument that makes names of further keys out of what a key holds (SORT's BY and GET).
    pub fn names_by_content(&self, args: Args<'_>) -> Option<usize> {
        let looks = self.keys.iter().any(|spec| matches!(spec.find, Find::ByContent));
        let options = looks.then(|| SortOptions::parse(args, true).ok()).flatten()?;
        let pattern = options.by.into_iter().chain(options.get).find(|pattern| pattern.contains(&b'*'))?;
        args.iter().position(|arg| arg == pattern)
    }

    /// Since which version nodes know such a request: SET has got further options, and RESTORE further types.
    #[cold]
    pub fn version_of(&self, args: Args<'_>) -> u16 {
        if vacancy::version_position(args).is_some_and(|at| vacancy::is_confirmed(args.at(at))) {
            return version::CONFIRMED_VACANCIES;
        }
        if matches!(self.name, "restore" | "restore-asking") && is_of_module(args.at(3)) {
            return version::MODULE_PAYLOADS;
        }
        let compares = || args.from(3).iter().any(|word| Comparison::named(word).is_some());
        if self.name == "set" && compares() { version::SET_COMPARISONS } else { self.version }
    }

    /// Indices of the arguments that are keys. `NoKeys` if the arguments contradict the specification (a number of
    /// keys that is no number or too large).
    pub fn key_positions(&self, args: Args<'_>) -> Result<KeyPositions, NoKeys> {
        let mut positions = KeyPositions::new();
        for spec in self.keys {
            let (first, last, step) = match spec.find {
                Find::Range { last, step } => {
                    let last = if last < 0 {
                        args.len() as i64 + last as i64
                    } else {
                        spec.begin as i64 + last as i64
                    };
                    (spec.begin, last, step)
                }
                Find::Streams => {
                    let word = streams_word(args).ok_or(NoKeys)?;
                    let streams = (args.len() - word - 1) / 2;
                    if streams == 0 {
                        return Err(NoKeys);
                    }
                    (word + 1, (word + streams) as i64, 1)
                }
                Find::SortStore => {
                    // Where the options are wrong, the command is refused for that before it stores anything.
                    let options = SortOptions::parse(args, true).ok();
                    let Some(store) = options.and_then(|options| options.store) else { continue };
                    (store, store as i64, 1)
                }
                Find::ByContent => continue,
                Find::Behind(option) => {
                    // Whichever of several the command takes.
                    let options = (spec.begin..args.len().saturating_sub(1))
                        .filter(|at| args.at(*at).eq_ignore_ascii_case(option.as_bytes()));
                    positions.extend(options.map(|at| at as u32 + 1));
                    continue;
                }
                Find::OrBehind(option) => {
                    let is_it = |at: &usize| args.at(*at).eq_ignore_ascii_case(option.as_bytes());
                    match (spec.begin + 1..args.len()).find(is_it) {
                        Some(at) if args.at(spec.begin).is_empty() => (at + 1, args.len() as i64 - 1, 1),
                        _ => (spec.begin, spec.begin as i64, 1),
                    }
                }
                Find::Number { first, step } => {
                    let number =
                        parse_i64(args.at(spec.begin)).filter(|number| *number >= 0).ok_or(NoKeys)?;
                    let first = spec.begin + first;
                    let behind = (number - 1).saturating_mul(step as i64);
                    (first, behind.saturating_add(first as i64), step)
                }
            };
            if last >= args.len() as i64 {
                return Err(NoKeys);
            }
            let last = usize::try_from(last).unwrap_or(0);
            positions.extend((first..=last).step_by(step).map(|position| position as u32));
        }
        Ok(positions)
    }
}

/// Where the word STREAMS stands in XREAD and XREADGROUP. A group may have that name too: what is skipped here is what the
/// commands skip, or keys would be read that nobody has looked at.
fn streams_word(args: Args<'_>) -> Option<usize> {
    let mut at = 1;
    loop {
        let word = args.get(at)?;
        let is = |option: &[u8]| word.eq_ignore_ascii_case(option);
        at += match () {
            _ if is(b"streams") => return Some(at),
            _ if is(b"count") || is(b"block") || is(b"prefix") || is(b"db") => 2,
            _ if is(b"group") => 3,
            _ => 1,
        };
    }
}

/// One key, the first argument.
pub const fn one_key(flags: &'static str) -> KeySpec {
    KeySpec { flags, begin: 1, find: Find::Range { last: 0, step: 1 } }
}

/// All arguments from the first on, every `step`th.
pub const fn all_keys(flags: &'static str, step: usize) -> KeySpec {
    KeySpec { flags, begin: 1, find: Find::Range { last: -1, step } }
}
