//! All data commands, by name. Sessions add theirs (`session::table`).

use std::sync::LazyLock;

use slotcast_wire::args::Args;

use crate::hash::{hash_all, hash_expire};
use crate::keys::{databases, dump, expire, object, scan, sort};
use crate::lookup::NameTable;
use crate::script::function;
use crate::set::set_algebra;
use crate::sorted_set::{geo, sorted_set_algebra, sorted_set_range};
use crate::spec::Command;
use crate::stream::{stream_claim, stream_group, stream_info, stream_nack, stream_producers, stream_removal};
use crate::string::{bitmap, hyperloglog, lcs, string_compare, string_increx, string_number, string_set};
use crate::{blocking, bloom, hash, import, json, keys, list, script, set, sorted_set, stream, string};

/// The families' rows.
pub const FAMILIES: &[&[Command]] = &[
    string::ROWS,
    string_set::ROWS,
    string_number::ROWS,
    string_compare::ROWS,
    string_increx::ROWS,
    lcs::ROWS,
    keys::ROWS,
    databases::ROWS,
    expire::ROWS,
    dump::ROWS,
    object::ROWS,
    scan::ROWS,
    sort::ROWS,
    hash::ROWS,
    hash_all::ROWS,
    hash_expire::ROWS,
    bitmap::ROWS,
    hyperloglog::ROWS,
    script::ROWS,
    function::ROWS,
    stream::ROWS,
    stream_group::ROWS,
    stream_claim::ROWS,
    stream_info::ROWS,
    stream_removal::ROWS,
    stream_nack::ROWS,
    stream_producers::ROWS,
    set::ROWS,
    set_algebra::ROWS,
    list::ROWS,
    blocking::ROWS,
    sorted_set::ROWS,
    sorted_set_range::ROWS,
    sorted_set_algebra::ROWS,
    geo::ROWS,
    json::rows::ROWS,
    bloom::ROWS,
    import::ROWS,
];

/// The rows of all families.
pub fn rows() -> impl Iterator<Item = &'static Command> {
    FAMILIES.iter().flat_map(|rows| rows.iter())
}

static BY_NAME: LazyLock<NameTable<&'static Command>> =
    LazyLock::new(|| NameTable::new(rows().map(|row| (row.name, row))));

/// A data command by its first word, in any case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    BY_NAME.find(name).copied()
}

/// The row of a data request that was accepted once (a log entry's): none if it isn't one of this version's.
pub fn row_of(args: Args<'_>) -> Option<&'static Command> {
    BY_NAME.find(args.name()).and_then(|row| row.for_args(args).ok())
}
