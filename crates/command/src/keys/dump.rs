//! DUMP and RESTORE: a value as Redis itself writes it, on its way to another server.

use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::rdb::payload::{self, Refused};
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::MAX_REPLY;
use crate::spec::{Command, Flags, KeySpec, one_key};

const RESTORED: &[KeySpec] = &[one_key("OW UPDATE")];
const COMPLEXITY: &str =
    "O(1) to create the new key and O(N) to read the value's N elements (O(N*log(N)) for sorted sets).";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("dump", 2, dump).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output"]).docs(
        "generic",
        "2.6.0",
        "O(1) to find the key and O(N) to write the value's N elements.",
        "Returns a serialized representation of the value stored at a key.",
    ),
    Command::write("restore", -4, restore)
        .flags(Flags::DENYOOM)
        .keys(RESTORED)
        .categories(&["@keyspace", "@dangerous"])
        .docs("generic", "2.6.0", COMPLEXITY, "Creates a key from the serialized representation of a value."),
    Command::write("restore-asking", -4, restore)
        .flags(Flags::DENYOOM.or(Flags::ASKING))
        .keys(RESTORED)
        .categories(&["@keyspace", "@dangerous"])
        .docs("server", "3.0.0", COMPLEXITY, "RESTORE, as servers send it that move keys within a cluster."),
];

fn dump(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match keys.find(args.at(1)) {
        None => reply.null(),
        Some(record) => {
            let payload = payload::dump(record.value());
            if payload.len() > MAX_REPLY {
                return Err(CommandError::REPLY_TOO_LONG);
            }
            reply.bulk(&payload);
        }
    }
    Ok(())
}

/// What stands behind the payload.
#[derive(Default)]
struct Options {
    replace: bool,
    /// The deadline is a time of day, not a distance.
    absolute: bool,
    past: Past,
}

impl Options {
    fn read(args: Args<'_>) -> Result<Self, CommandError> {
        let mut options = Options::default();
        let mut rest = args.iter().skip(4);
        while let Some(word) = rest.next() {
            let value = rest.clone().next();
            match value {
                _ if is_word(word, "replace") => options.replace = true,
                _ if is_word(word, "absttl") => options.absolute = true,
                Some(idle) if is_word(word, "idletime") && options.past.frequency.is_none() => {
                    const ERROR: CommandError =
                        CommandError::text("ERR Invalid IDLETIME value, must be >= 0");
                    options.past.idle = Some(integer(idle)?.try_into().map_err(|_| ERROR)?);
                    rest.next();
                }
                Some(frequency) if is_word(word, "freq") && options.past.idle.is_none() => {
                    const ERROR: CommandError =
                        CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255");
                    options.past.frequency = Some(integer(frequency)?.try_into().map_err(|_| ERROR)?);
                    rest.next();
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }
}

fn restore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = Options::read(args)?;
    let key = args.at(1);
    if !options.replace && keys.find(key).is_some() {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let ttl = u64::try_from(integer(args.at(2))?)
        .map_err(|_| CommandError::text("ERR Invalid TTL value, must be >= 0"))?;
    let value = payload::restore(args.at(3), keys.rules).map_err(|refused| match refused {
        Refused::Foreign => CommandError::text("ERR DUMP payload version or checksum are wrong"),
        // A script in the log can see the text, so it changes only with the rules.
        Refused::Unfit(why)
            if keys.rules >= version::MODULE_PAYLOADS && payload::is_of_module(args.at(3)) =>
        {
            CommandError(format!("ERR Bad data format: {why}").into())
        }
        Refused::Unfit(_) => CommandError::text("ERR Bad data format"),
    })?;
    let base = if options.absolute { 0 } else { keys.now() };
    let deadline = (ttl > 0).then(|| base.saturating_add(ttl));
    if deadline.is_some_and(|deadline| deadline <= keys.now()) {
        keys.remove(key);
    } else {
        keys.restore(key, value, deadline, options.past);
    }
    reply.ok();
    Ok(())
}
