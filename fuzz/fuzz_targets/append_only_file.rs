//! Any bytes as the commands of an append-only file, and as its manifest: no panic, and no file outside the manifest's folder.
//!
//! `fuzz/run append_only_file`

#![no_main]

mod commands;

use libfuzzer_sys::fuzz_target;
use slotcast_command::argument::is_word;
use slotcast_command::dialect::origin::Origin;
use slotcast_tools::import::aof::commands::{Commands, Next};
use slotcast_tools::import::aof::manifest;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

/// These rightly take as much memory as a number among their arguments asks for.
const SIZED_BY_A_NUMBER: [&str; 8] =
    ["setrange", "setbit", "bitfield", "bf.reserve", "bf.insert", "srandmember", "hrandfield", "zrandmember"];
const LARGEST_SIZE: u64 = 10_000;

fn asks_for_much_memory(args: Args<'_>) -> bool {
    let mut numbers = args.iter().filter_map(|word| parse_i64(word.strip_prefix(b"#").unwrap_or(word)));
    SIZED_BY_A_NUMBER.iter().any(|name| is_word(args.name(), name))
        && numbers.any(|number| number.unsigned_abs() > LARGEST_SIZE)
}

fuzz_target!(|input: &[u8]| {
    for name in manifest::names(input).unwrap_or_default() {
        assert!(!name.is_empty() && !name.contains(&b'/'));
    }
    let file = commands::encoded(input);
    let mut reader = Commands::new(&file[..], 0);
    let origins = [Origin::Redis8, Origin::Redis7, Origin::Valkey, Origin::Unknown];
    commands::with_replay(origins[input.len() % origins.len()], |replay| {
        while let Ok(Next::Command(args)) = reader.read() {
            if !asks_for_much_memory(args) {
                // Loading would stop at a refusal. Going on tries more of each input.
                let _ = replay.take(args);
            }
        }
    });
    assert!(reader.position() <= file.len() as u64);
});
