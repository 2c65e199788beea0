//! Writes of another server that may have another effect here than they had there.
//!
//! Whether one does usually depends on the value that it meets. So a replay asks [`translate`] just before it executes the write, and
//! refuses only what really differs or cannot be known. Replicas ask too, so the answers are part of the log's format.

pub mod origin;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::sorted_set::SortedSet;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::argument::is_word;
use crate::dialect::origin::{Difference, Origin, Translation};
use crate::keys::sort;
use crate::sorted_set::geo;
use crate::spec::Command;
use crate::string::bitmap;
use crate::{json, table};

/// Whether a write needs [`translate`], judging by its arguments alone. Few do.
pub fn may_differ(origin: Origin, command: &Command, args: Args<'_>) -> bool {
    let has = |option| args.from(2).iter().any(|word| is_word(word, option));
    match command.name {
        "sort" => has("by") && has("alpha") && has("store"),
        "geosearchstore" | "georadius" | "georadiusbymember" => has("count"),
        "bitfield" => has("sat") && bitmap::saturates_near_minimum(args),
        "zrangestore" => origin.may_be_valkey() && has_negative_offset(args),
        name => name.starts_with("json.") && json::dialect::may_differ(origin, name, args),
    }
}

/// What has the effect on these keys that a write had at its origin. A write that fails here is left to fail.
pub fn translate(origin: Origin, command: &Command, args: Args<'_>, keys: &Locked<'_>) -> Translation {
    let refuse_if = |differs, why| if differs { Err(Difference(why)) } else { Ok(None) };
    match command.name {
        _ if !may_differ(origin, command, args) => Ok(None),
        "sort" => refuse_if(
            sort::depends_on_ties(keys, args),
            "some elements have equal weights, and their order at the source is not defined",
        ),
        "geosearchstore" | "georadius" | "georadiusbymember" => refuse_if(
            geo::depends_on_ties(command.name, keys, args) == Ok(true),
            "COUNT ends among equally distant members, and the source's choice is not defined",
        ),
        "bitfield" => Err(Difference("the source may saturate a number near -2^63 to the maximum")),
        "zrangestore" => refuse_if(
            matches!(keys.get::<SortedSet>(args.at(2)), Ok(Some(set)) if !set.is_empty()),
            "in Valkey, a negative offset's meaning depends on the set's encoding",
        ),
        name => json::dialect::translate(origin, name, args, keys),
    }
}

/// The request to execute for a write, given what [`translate`] has made of it.
pub fn resolve<'a>(
    command: &'static Command,
    args: Args<'a>,
    translated: Option<Args<'a>>,
) -> (&'static Command, Args<'a>) {
    translated.and_then(|other| Some((table::find(other.name())?, other))).unwrap_or((command, args))
}

/// Whether the LIMIT of a ZRANGESTORE has one.
fn has_negative_offset(args: Args<'_>) -> bool {
    let is_negative = |at| parse_i64(args.at(at)).is_some_and(i64::is_negative);
    (5..args.len()).any(|at| is_word(args.at(at), "limit") && is_negative(at + 1))
}

#[cfg(test)]
mod tests;
