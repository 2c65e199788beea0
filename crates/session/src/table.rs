//! All commands by name: the data commands' rows and the session's own, with what the dispatcher calls.
//!
//! Built once, from the families' rows. A container may have subcommands of both kinds (MEMORY USAGE is about a key,
//! MEMORY STATS about the node). COMMAND and HELP have their rows here, because they are about the table itself.

use std::sync::LazyLock;

use slotcast_command::error::CommandError;
use slotcast_command::lookup::NameTable;
use slotcast_command::spec::{Command, Flags};
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::reply::Reply;

use crate::commands::{
    acl, client, config, connection, debug, import, invalidations, keystats, latency, log_stream, multi,
    persistence, pubsub, server, slowlog,
};
use crate::context::Context;
use crate::entry::Entry;
use crate::introspection::categories::categories;
use crate::introspection::{details, docs, keys, modules};
use crate::row::{Refused, Row};
use crate::sentinel::commands::{SENTINEL, adapt};
use crate::users::vocabulary::Vocabulary;
use crate::verdict::Verdict;
use crate::{Session, cluster, info};

/// The families' rows.
const FAMILIES: &[&[Row]] = &[
    connection::ROWS,
    acl::ROWS,
    client::ROWS,
    multi::ROWS,
    persistence::ROWS,
    pubsub::ROWS,
    cluster::ROWS,
    import::ROWS,
    info::ROWS,
    invalidations::ROWS,
    keystats::ROWS,
    latency::ROWS,
    COMMAND,
    config::ROWS,
    debug::ROWS,
    server::ROWS,
    slowlog::ROWS,
];

struct Table {
    entries: &'static [Entry],
    by_name: NameTable<&'static Entry>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let session: Vec<&'static Row> = FAMILIES.iter().flat_map(|rows| rows.iter()).collect();
    let on_keys: Vec<&'static Command> = slotcast_command::table::rows().collect();
    let shared = |row: &Row| on_keys.iter().find(|command| command.name == row.command.name);
    let mut entries: Vec<Entry> = session
        .iter()
        .map(|row| Entry::of_row(row, shared(row).map_or(&[], |command| command.subcommands), &HELP))
        .collect();
    let only_on_keys =
        on_keys.iter().filter(|command| session.iter().all(|row| row.command.name != command.name));
    entries.extend(only_on_keys.map(|command| Entry::of_command(command, &HELP)));
    Table::new(entries)
});

/// The commands of the Sentinel port.
static SENTINEL_TABLE: LazyLock<Table> = LazyLock::new(|| {
    Table::new(entries().iter().filter_map(adapt).chain([Entry::of_row(&SENTINEL, &[], &HELP)]).collect())
});

impl Table {
    fn new(mut entries: Vec<Entry>) -> Self {
        entries.sort_by_key(|entry| entry.name);
        let entries: &'static [Entry] = entries.leak();
        Self { entries, by_name: NameTable::new(entries.iter().map(|entry| (entry.name, entry))) }
    }

    /// The commands at a session's port.
    fn of(session: &Session) -> &'static Self {
        if session.port.sentinel { &SENTINEL_TABLE } else { &TABLE }
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Option<&'static Entry> {
        self.by_name.find(name).copied()
    }

    fn find_full(&self, name: &[u8]) -> Option<&'static Entry> {
        match name.iter().position(|byte| *byte == b'|') {
            None => self.find(name),
            Some(bar) => self.find(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }
}

/// Finds a command by its first word, in any case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Entry> {
    TABLE.find(name)
}

/// Finds a command by its whole name: `get`, `cluster|slots`.
pub fn find_full(name: &[u8]) -> Option<&'static Entry> {
    TABLE.find_full(name)
}

/// All commands, containers once, by name.
pub fn entries() -> &'static [Entry] {
    TABLE.entries
}

/// What users' rules can speak of.
pub fn vocabulary() -> &'static Vocabulary {
    static VOCABULARY: LazyLock<Vocabulary> = LazyLock::new(|| {
        let all = entries().iter().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
        Vocabulary::new(all.map(|entry| (entry.name, entry.command)))
    });
    &VOCABULARY
}

/// The row that executes this request: of the command, or of the subcommand. The number of arguments fits.
#[inline]
pub fn entry_of(args: Args<'_>) -> Result<&'static Entry, CommandError> {
    entry_in(&TABLE, args)
}

/// As [`entry_of`], at the Sentinel port.
pub(crate) fn sentinel_entry_of(args: Args<'_>) -> Result<&'static Entry, CommandError> {
    entry_in(&SENTINEL_TABLE, args)
}

#[inline]
fn entry_in(table: &Table, args: Args<'_>) -> Result<&'static Entry, CommandError> {
    let Some(mut entry) = table.find(args.name()) else {
        return Err(CommandError::unknown_command(args));
    };
    if !entry.subcommands.is_empty() && args.len() > 1 {
        entry = entry.subcommand(args.at(1)).ok_or_else(|| unknown_subcommand(entry, args.at(1)))?;
    }
    if entry.command.reads_logs
        && let Some(of_logs) = of_logs(entry, args)
    {
        entry = of_logs;
    }
    if entry.command.accepts(args.len()) { Ok(entry) } else { Err(CommandError::arity(entry.name)) }
}

/// The row that reads invalidation logs in this command's place, if the request names one.
fn of_logs(entry: &Entry, args: Args<'_>) -> Option<&'static Entry> {
    static ENTRIES: LazyLock<Vec<Entry>> =
        LazyLock::new(|| log_stream::ROWS.iter().map(|row| Entry::of_row(row, &[], &HELP)).collect());
    let first = *entry.command.key_positions(args).ok()?.first()?;
    let is_log = args.at(first as usize).starts_with(LOG_PREFIX);
    ENTRIES.iter().find(|of_logs| is_log && of_logs.name == entry.name)
}

#[cold]
fn unknown_subcommand(container: &Entry, word: &[u8]) -> CommandError {
    let refused = |row: &&Refused| row.names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    match container.refused.iter().find(refused) {
        Some(refused) => {
            let (container, word) = (container.name.to_uppercase(), word.to_ascii_uppercase());
            let word = String::from_utf8_lossy(&word);
            CommandError(format!("ERR {container} {word} is not supported: {}", refused.why).into())
        }
        None => CommandError::unknown_subcommand(container.name, word),
    }
}

/// HELP of any container.
static HELP: Row =
    Row::new("help", 2, help).flags(ALWAYS).docs("", "5.0.0", "O(1)", "Shows what the subcommands are for.");

fn help(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let Some(container) = Table::of(session).find(args.name()) else {
        return Err(CommandError::unknown_command(args));
    };
    let upper = container.name.to_uppercase();
    reply.array(1 + 2 * container.subcommands.len());
    reply.simple(&format!("{upper} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for sub in container.subcommands {
        reply.simple(&sub.command.name.to_uppercase());
        reply.simple(&format!("    {}", sub.command.summary));
    }
    Ok(Verdict::Replied)
}

const ALWAYS: Flags = Flags::LOADING.or(Flags::STALE);
const CONNECTION: &[&str] = &["@connection"];
const UNORDERED: &[&str] = &["nondeterministic_output_order"];

/// COMMAND stands here, because it is about this table.
const COMMAND: &[Row] = &[Row::new("command", -1, all)
    .flags(ALWAYS)
    .categories(CONNECTION)
    .tips(UNORDERED)
    .subcommands(SUBCOMMANDS)
    .docs(
        "server",
        "2.8.13",
        "O(N) where N is the total number of commands",
        "Returns what is known about all commands.",
    )];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("count", 2, count).flags(ALWAYS).categories(CONNECTION)
        .docs("server", "2.8.13", "O(1)", "Returns the number of commands."),
    Row::new("docs", -2, documentation).flags(ALWAYS).categories(CONNECTION).tips(UNORDERED)
        .docs("server", "7.0.0", "O(N) where N is the number of commands to look up", "Returns commands' documentation."),
    Row::new("info", -2, some).flags(ALWAYS).categories(CONNECTION).tips(UNORDERED)
        .docs("server", "2.8.13", "O(N) where N is the number of commands to look up", "Returns what is known about some commands, or all."),
    Row::new("getkeys", -4, request_keys).flags(ALWAYS).categories(CONNECTION)
        .docs("server", "2.8.13", "O(N) where N is the number of arguments to the command", "Returns a request's keys."),
    Row::new("getkeysandflags", -4, keys_and_flags).flags(ALWAYS).categories(CONNECTION)
        .docs("server", "7.0.0", "O(N) where N is the number of arguments to the command", "Returns a request's keys, each with what is done to it."),
    Row::new("list", -2, list).flags(ALWAYS).categories(CONNECTION).tips(UNORDERED)
        .docs("server", "7.0.0", "O(N) where N is the total number of commands", "Returns commands' names."),
];

fn all(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let entries = Table::of(session).entries;
    reply.array(entries.len());
    entries.iter().for_each(|entry| details::write(entry, reply));
    Ok(Verdict::Replied)
}

fn some(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let names = args.from(2);
    if names.is_empty() {
        return all(session, context, args, reply);
    }
    reply.array(names.len());
    for name in names {
        match Table::of(session).find_full(name) {
            Some(entry) => details::write(entry, reply),
            None => reply.null_array(),
        }
    }
    Ok(Verdict::Replied)
}

fn count(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer(Table::of(session).entries.len() as i64);
    Ok(Verdict::Replied)
}

fn documentation(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let names = args.from(2);
    if names.is_empty() {
        docs::write_all(Table::of(session).entries.iter(), reply);
    } else {
        docs::write_all(names.iter().filter_map(|name| Table::of(session).find_full(name)), reply);
    }
    Ok(Verdict::Replied)
}

/// COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]: names of commands and subcommands.
fn list(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let deep =
        Table::of(session).entries.iter().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
    if args.len() == 2 {
        return write_names(deep, reply);
    }
    if args.len() != 5 || !args.at(2).eq_ignore_ascii_case(b"filterby") {
        return Err(CommandError::SYNTAX);
    }
    let wanted = args.at(4);
    match args.at(3).to_ascii_lowercase().as_slice() {
        b"module" => write_names(
            deep.filter(|entry| modules::name_of(entry.command.group).map(str::as_bytes) == Some(wanted)),
            reply,
        ),
        b"aclcat" => write_names(
            deep.filter(|entry| {
                let mut categories = categories(entry.command).into_iter();
                categories.any(|category| category.as_bytes()[1..].eq_ignore_ascii_case(wanted))
            }),
            reply,
        ),
        b"pattern" => write_names(
            deep.filter(|entry| slotcast_base::glob::matches_ignore_case(wanted, entry.name.as_bytes())),
            reply,
        ),
        _ => Err(CommandError::SYNTAX),
    }
}

fn write_names<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let names: Vec<&str> = entries.map(|entry| entry.name).collect();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Verdict::Replied)
}

fn request_keys(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let request = args.from(2);
    let keys = keys::of(request_row(session, request)?, request)?;
    reply.array(keys.len());
    keys.iter().for_each(|(at, _)| reply.bulk(request.at(*at)));
    Ok(Verdict::Replied)
}

fn keys_and_flags(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let request = args.from(2);
    let keys = keys::of(request_row(session, request)?, request)?;
    reply.array(keys.len());
    for (at, flags) in keys {
        reply.array(2);
        reply.bulk(request.at(at));
        details::write_words(flags, reply);
    }
    Ok(Verdict::Replied)
}

/// The row that a request given to GETKEYS means.
fn request_row(session: &Session, request: Args<'_>) -> Result<&'static Command, CommandError> {
    let entry = Table::of(session).find(request.name());
    let entry = match request.get(1) {
        Some(word) if entry.is_some_and(|entry| !entry.subcommands.is_empty()) => {
            entry.and_then(|entry| entry.subcommand(word))
        }
        _ => entry,
    };
    entry.map(|entry| entry.command).ok_or(CommandError::text("ERR Invalid command specified"))
}
