//! The command table's entries for `JSON.*`.

use slotcast_keyspace::event::Class;

use crate::json::{get, growth, inspect, merge, mset, remove, set, update};
use crate::spec::{Command, Find, Flags, KeySpec, all_keys, one_key};

const READ: &[KeySpec] = &[one_key("RO ACCESS")];
const UPDATED: &[KeySpec] = &[one_key("RW UPDATE")];
const DELETED: &[KeySpec] = &[one_key("RW DELETE")];
const READ_UPDATED: &[KeySpec] = &[one_key("RW ACCESS UPDATE")];
const READ_DELETED: &[KeySpec] = &[one_key("RW ACCESS DELETE")];
const BEFORE_PATH: &[KeySpec] =
    &[KeySpec { find: Find::Range { last: -2, step: 1 }, ..one_key("RO ACCESS") }];

const BY_PATH: &str = "O(N) where N is the number of values that the path visits.";
const BY_SIZE: &str = "O(N+M) where the path visits N values and M bytes are read or written.";

/// The rows of this folder.
pub const ROWS: &[Command] = &[
    Command::write("json.set", -4, set::set)
        .event(Class::Module, "json.set")
        .flags(Flags::DENYOOM)
        .allocates(growth::set)
        .keys(UPDATED)
        .docs("json", "1.0.0", BY_SIZE, "Sets the JSON values at a path, or creates a document."),
    Command::write("json.mset", -4, mset::mset)
        .event(Class::Module, "json.mset")
        .flags(Flags::DENYOOM)
        .allocates(growth::mset)
        .splits()
        .validates(mset::validate)
        .keys(&[all_keys("RW UPDATE", 3)])
        .docs("json", "2.6.0", BY_SIZE, "Sets JSON values in one or more keys."),
    Command::write("json.merge", -4, merge::merge)
        .event(Class::Module, "json.merge")
        .flags(Flags::DENYOOM)
        .allocates(growth::merge)
        .keys(UPDATED)
        .docs("json", "2.6.0", BY_SIZE, "Applies a merge patch to the JSON values at a path."),
    Command::read("json.get", -2, get::get).keys(READ).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Returns the values at one or more paths as JSON text.",
    ),
    Command::read("json.mget", -3, get::mget).splits().keys(BEFORE_PATH).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Returns the values at a path in several keys as JSON text.",
    ),
    Command::write("json.del", -2, remove::del).event(Class::Module, "json.del").keys(DELETED).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Deletes the JSON values at a path.",
    ),
    Command::write("json.forget", -2, remove::del).event(Class::Module, "json.del").keys(DELETED).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Another name for JSON.DEL.",
    ),
    Command::write("json.clear", -2, remove::clear).event(Class::Module, "json.clear").keys(DELETED).docs(
        "json",
        "2.0.0",
        BY_SIZE,
        "Empties the arrays and objects at a path, and sets numbers to 0.",
    ),
    Command::read("json.type", -2, inspect::type_of).keys(READ).docs(
        "json",
        "1.0.0",
        BY_PATH,
        "Returns the types of the JSON values at a path.",
    ),
    Command::write("json.toggle", -2, update::toggle)
        .event(Class::Module, "json.toggle")
        .keys(READ_UPDATED)
        .docs("json", "2.0.0", BY_PATH, "Negates the booleans at a path."),
    Command::write("json.numincrby", 4, update::numincrby)
        .event(Class::Module, "json.numincrby")
        .flags(Flags::DENYOOM)
        .allocates(growth::numincrby)
        .keys(READ_UPDATED)
        .docs("json", "1.0.0", BY_PATH, "Adds to the numbers at a path."),
    Command::write("json.nummultby", 4, update::nummultby)
        .event(Class::Module, "json.nummultby")
        .flags(Flags::DENYOOM)
        .allocates(growth::nummultby)
        .keys(READ_UPDATED)
        .docs("json", "1.0.0", BY_PATH, "Multiplies the numbers at a path."),
    Command::write("json.strappend", -3, update::strappend)
        .event(Class::Module, "json.strappend")
        .flags(Flags::DENYOOM)
        .allocates(growth::strappend)
        .keys(READ_UPDATED)
        .docs("json", "1.0.0", BY_SIZE, "Appends to the JSON strings at a path."),
    Command::read("json.strlen", -2, inspect::strlen).keys(READ).docs(
        "json",
        "1.0.0",
        BY_PATH,
        "Returns the lengths in bytes of the JSON strings at a path.",
    ),
    Command::write("json.arrappend", -4, update::arrappend)
        .event(Class::Module, "json.arrappend")
        .flags(Flags::DENYOOM)
        .allocates(growth::arrappend)
        .keys(READ_UPDATED)
        .docs("json", "1.0.0", BY_SIZE, "Appends values to the arrays at a path."),
    Command::read("json.arrindex", -4, inspect::arrindex).keys(READ).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Returns where a value first occurs in the arrays at a path.",
    ),
    Command::write("json.arrinsert", -5, update::arrinsert)
        .event(Class::Module, "json.arrinsert")
        .flags(Flags::DENYOOM)
        .allocates(growth::arrinsert)
        .keys(READ_UPDATED)
        .docs("json", "1.0.0", BY_SIZE, "Inserts values into the arrays at a path."),
    Command::read("json.arrlen", -2, inspect::arrlen).keys(READ).docs(
        "json",
        "1.0.0",
        BY_PATH,
        "Returns the lengths of the arrays at a path.",
    ),
    Command::write("json.arrpop", -2, update::arrpop)
        .event(Class::Module, "json.arrpop")
        .keys(READ_DELETED)
        .docs("json", "1.0.0", BY_SIZE, "Removes and returns one element of each array at a path."),
    Command::write("json.arrtrim", 5, update::arrtrim)
        .event(Class::Module, "json.arrtrim")
        .keys(READ_DELETED)
        .docs("json", "1.0.0", BY_SIZE, "Keeps only a range of each array at a path."),
    Command::read("json.objkeys", -2, inspect::objkeys).keys(READ).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Returns the member names of the objects at a path.",
    ),
    Command::read("json.objlen", -2, inspect::objlen).keys(READ).docs(
        "json",
        "1.0.0",
        BY_PATH,
        "Returns the number of members of each object at a path.",
    ),
    Command::read("json.resp", -2, inspect::resp).keys(READ).docs(
        "json",
        "1.0.0",
        BY_SIZE,
        "Returns the JSON values at a path as nested replies.",
    ),
    Command::container("json.debug", DEBUG).docs(
        "json",
        "1.0.0",
        "Depends on subcommand.",
        "A container for JSON introspection commands.",
    ),
];

const DEBUG: &[Command] = &[
    Command::read("memory", -3, inspect::memory)
        .as_new_as("json.debug")
        .keys(&[KeySpec { begin: 2, ..one_key("RO ACCESS") }])
        .tips(&["nondeterministic_output"])
        .docs("json", "1.0.0", BY_SIZE, "Returns the bytes that the JSON values at a path take."),
    Command::read("help", 2, inspect::help)
        .as_new_as("json.debug")
        .without(Flags::READONLY)
        .flags(Flags::LOADING.or(Flags::STALE))
        .docs("json", "1.0.0", "O(1)", "Returns helpful text about the different subcommands."),
];
