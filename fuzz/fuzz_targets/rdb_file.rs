//! Any bytes as an RDB file: no panic, and a value that is accepted can be stored, copied to a target and used there.
//!
//! `fuzz/run rdb_file`

#![no_main]

#[allow(dead_code, reason = "each target uses one of the checks")]
#[path = "../../crates/command/tests/command/decoder_checks.rs"]
mod checks;
#[allow(dead_code, reason = "this target reads no commands")]
mod commands;

use libfuzzer_sys::fuzz_target;
use slotcast_keyspace::rdb::file::{Item, Reader};
use slotcast_keyspace::rdb::payload::dump;
use slotcast_keyspace::types::value::Value;
use slotcast_wire::args::OwnedArgs;

/// Commands that read and change a value. The seeds' streams have a group `g` with a consumer `c`.
fn uses(value: &Value) -> &'static str {
    match value {
        Value::List(_) => "LRANGE k 0 -1,RPOP k",
        Value::Set(_) => "SMEMBERS k,SPOP k,SADD k 1",
        Value::SortedSet(_) => "ZRANGE k 0 -1,ZADD k 1 a,ZPOPMIN k",
        Value::Hash(_) => "HGETALL k,HPTTL k FIELDS 1 a,HTTL k FIELDS 1 a,HSET k a 1,HDEL k a",
        Value::Stream(_) => {
            "XGROUP CREATE k h 0,XINFO STREAM k FULL,XINFO GROUPS k,XPENDING k g,XADD k * a 1,XREADGROUP GROUP g c STREAMS k 0,\
             XREADGROUP GROUP g c STREAMS k >,XREADGROUP GROUP g d CLAIM 0 STREAMS k >,XAUTOCLAIM k g d 0 0,\
             XADD k IDMPAUTO p * a 1,XGROUP DELCONSUMER k g c,XTRIM k MAXLEN 1,DUMP k"
        }
        Value::Document(_) => "JSON.GET k",
        Value::Filter(_) => "BF.ADD k a",
        _ => "PFADD k a,INCR k",
    }
}

fn use_at_a_target(value: &Value) {
    let restore = OwnedArgs::from_iter([&b"RESTORE"[..], b"k", b"0", &dump(value.as_ref())]);
    commands::with_replay(Default::default(), |replay| {
        replay.take(restore.as_args()).expect("the target takes what the file had");
        for line in uses(value).split(',').chain(["DEL k"]) {
            let _ = replay.take(commands::request(line.as_bytes()).as_args());
        }
    });
}

fuzz_target!(|bytes: &[u8]| {
    let (Ok(mut whole), Ok(skimming)) = (Reader::new(bytes), Reader::new(bytes)) else { return };
    let mut names = Vec::new();
    while let Ok(Some(item)) = whole.item() {
        let Item::Key(key) = item else { continue };
        if !key.is_empty() {
            checks::survives_a_snapshot(&key.value);
            use_at_a_target(&key.value);
        }
        names.push(key.name);
    }

    // `slotcast follow` reads in this way.
    let mut skimming = skimming.skimming();
    let mut skimmed = Vec::new();
    while let Ok(Some(item)) = skimming.item() {
        if let Item::Key(key) = item {
            skimmed.push(key.name);
        }
        let _ = skimming.short_strings::<()>(|key| {
            skimmed.push(key.name.to_vec());
            Ok(())
        });
    }
    assert_eq!(skimmed, names);
});
