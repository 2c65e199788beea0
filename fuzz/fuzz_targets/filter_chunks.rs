//! Any head and chunks to BF.LOADCHUNK: no panic, no change by a refused chunk, and a filter that works.
//!
//! `cargo +nightly fuzz run filter_chunks`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;
mod damage;

use libfuzzer_sys::fuzz_target;

use crate::damage::{damaged, filter};

fuzz_target!(|input: (Vec<(i64, Vec<u8>)>, &[u8])| {
    let (chunks, head) = input;
    checks::filter_chunks(head, &chunks);
    checks::filter_chunks(&damaged(&filter().head().encode(), head), &chunks);
});
