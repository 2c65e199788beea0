//! Any bytes as a JSON document: no panic, the same value as serde_json's, and the same again after it was stored.
//!
//! `cargo +nightly fuzz run json_text -- -dict=fuzz/json.dict`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    checks::json_text(bytes);
});
