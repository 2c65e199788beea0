//! Any bytes as a JSON path: no panic, and the same matches as serde_json_path where the dialects agree.
//!
//! `fuzz/run json_path`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;

use libfuzzer_sys::fuzz_target;
use serde_json::Value;
use serde_json_path::JsonPath;
use slotcast_base::version;
use slotcast_command::json::path::query::Path;
use slotcast_keyspace::types::document::parse::parse;

fuzz_target!(|bytes: &[u8]| {
    // The dialects differ in their filters.
    if !checks::json_path(bytes) || bytes.contains(&b'?') {
        return;
    }
    // Redis takes an index before an array's start for 0. The older semantics follow the standard there.
    let rules = if bytes.contains(&b'-') { version::REDIS_JSON - 1 } else { version::REDIS_JSON };
    let Ok(path) = Path::parse(bytes, rules) else { return };
    let Ok(oracle) = JsonPath::parse(&path.normalized()) else { return };
    let value = |text: &[u8]| serde_json::from_slice::<Value>(text).unwrap();
    let text = checks::DOCUMENT.as_bytes();
    let document = parse(text).unwrap();
    let nodes = path.nodes(document.root()).unwrap();
    let found: Vec<Value> = nodes.into_iter().map(|node| value(&checks::printed(node))).collect();
    assert_eq!(Vec::from_iter(&found), oracle.query(&value(text)).all());
});
