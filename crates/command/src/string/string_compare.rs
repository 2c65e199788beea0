//! Changes of a string that depend on what it is (SET has the same conditions), and its digest: so that a large value
//! need not travel to be compared.

use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};
use crate::string::comparison::{Comparison, digest_of};

const INVALID_CONDITION: CommandError =
    CommandError::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
const NO_STRING: CommandError =
    CommandError::text("ERR Key should be of string type if conditions are specified");

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("delifeq", 3, delifeq).flags(Flags::FAST).keys(&[one_key("RM DELETE")]).docs(
        "string",
        "9.0.0",
        "O(1)",
        "Delete key if value matches string.",
    ),
    Command::write("delex", -2, delex).flags(Flags::FAST).keys(&[one_key("RW DELETE VARIABLE_FLAGS")]).docs(
        "string",
        "8.4.0",
        "O(1) for IFEQ/IFNE, O(N) for IFDEQ/IFDNE where N is the length of the string value.",
        "Conditionally removes the specified key based on value or digest comparison.",
    ),
    Command::read("digest", 2, digest).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs(
        "string",
        "8.4.0",
        "O(N) where N is the length of the string value.",
        "Returns the XXH3 hash of a string value.",
    ),
];

fn delifeq(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let is_it = keys.string(args.at(1))? == Some(args.at(2));
    reply.integer((is_it && keys.remove(args.at(1))) as i64);
    Ok(())
}

fn delex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let admitted = match args.len() {
        2 => true,
        // That somebody wants it gone counts for its version all the same.
        4 if keys.is_absent(key) && Comparison::named(args.at(2)) != Some(Comparison::SameVersion) => false,
        4 => {
            let comparison = Comparison::named(args.at(2)).ok_or(INVALID_CONDITION)?;
            let compared = comparison.is_met(keys, key, args.at(3));
            compared.map_err(|error| if error == CommandError::WRONG_TYPE { NO_STRING } else { error })?
        }
        _ => return Err(CommandError::arity("delex")),
    };
    reply.integer((admitted && keys.remove(key)) as i64);
    Ok(())
}

fn digest(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match keys.string(args.at(1))? {
        Some(value) => reply.bulk(digest_of(value).as_bytes()),
        None => reply.null(),
    }
    Ok(())
}
