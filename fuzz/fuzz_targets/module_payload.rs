//! Any fields in a RESTORE payload of a document or a filter: no panic, and what is accepted can be stored and loaded.
//!
//! `cargo +nightly fuzz run module_payload`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    // Also as the content of a single string field, so that a mutation need not keep its length right.
    let framed = [&[5, 0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes, &[0]].concat();
    for module in checks::MODULES {
        checks::module_payload(module, bytes);
        checks::module_payload(module, &framed);
    }
});
