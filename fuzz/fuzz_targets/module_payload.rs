//! Any fields in a RESTORE payload of a document or a filter: no panic, and what is accepted can be stored and loaded.
//!
//! `cargo +nightly fuzz run module_payload`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;
mod damage;

use libfuzzer_sys::fuzz_target;
use slotcast_keyspace::rdb::payload::dump;
use slotcast_keyspace::types::value::Value;

use crate::damage::{damaged, filter};

fuzz_target!(|bytes: &[u8]| {
    // Also as the content of a single string field, so that a mutation need not keep its length right.
    let framed = [&[5, 0x80], &(bytes.len() as u32).to_be_bytes()[..], bytes, &[0]].concat();
    for module in checks::MODULES {
        checks::module_payload(module, bytes);
        checks::module_payload(module, &framed);
    }
    let [.., filters] = checks::MODULES;
    let payload = dump(Value::Filter(filter()).as_ref());
    // Without type and id, version and checksum.
    checks::module_payload(filters, &damaged(&payload[10..payload.len() - 10], bytes));
});
