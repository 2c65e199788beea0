//! FUNCTION commands in a form that can be repeated.
//!
//! Each master of a cluster has its own libraries, and is given the same commands as the others. All of them reach each shard here.

use slotcast_command::argument::is_word;
use slotcast_wire::args::Args;

use crate::follow::rewrite::requests::Output;

/// Sends one that has succeeded at the source.
pub fn send_repeatable(args: Args<'_>, out: &mut Output<'_>) -> Result<(), String> {
    match args.at(1) {
        verb if is_word(verb, "load") => out.send([b"FUNCTION", verb, b"REPLACE", args.at(args.len() - 1)]),
        verb if is_word(verb, "restore") && !is_word(args.at(3), "flush") => {
            out.send([b"FUNCTION", verb, args.at(2), b"REPLACE"])
        }
        verb if is_word(verb, "delete") => {
            // DELETE fails without a library of that name, and a library needs a function.
            let body = b"\nredis.register_function('slotcast_import_placeholder', function() end)";
            let placeholder = [b"#!lua name=", args.at(2), body].concat();
            out.send([b"FUNCTION", &b"LOAD"[..], b"REPLACE", &placeholder])?;
            out.send(args)
        }
        _ => out.send(args),
    }
}
