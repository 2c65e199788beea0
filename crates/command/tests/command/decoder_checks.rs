//! What must hold for any bytes as a JSON path, a JSON text, a module's RESTORE payload or a chunk of a filter. The property tests and
//! the fuzz targets share these checks. Each tells whether the input was accepted.

use slotcast_base::version::{self, NEWEST};
use slotcast_command::execute::execute;
use slotcast_command::json::path::error::PathError;
use slotcast_command::json::path::query::Path;
use slotcast_command::needs::needs;
use slotcast_command::table::row_of;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::rdb::payload::{VERSION, dump, restore};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::node::Node;
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::document::text::{Style, print};
use slotcast_keyspace::types::filter::head::Head;
use slotcast_keyspace::types::value::Value;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};

/// Its members are sorted, as an oracle on `serde_json` has them.
pub const DOCUMENT: &str =
    r#"{"a":[0,-1.5,"a",null,[true,{}],{"a":{"b":[]}}],"b":{"a":"^a|\n","é":18446744073709551615}}"#;

/// The ids of `ReJSON-RL` 3 and 4, and of `MBbloom--` 4.
pub const MODULES: [u64; 3] = [0x45e2_5238_df91_2c03, 0x45e2_5238_df91_2c04, 0x3016_e5a2_89be_f804];

/// A short head can describe a filter that takes too long to dump for every input.
const MAX_DUMPED_BITS: u64 = 1 << 20;

pub fn printed(node: Node<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    print(node, &Style::default(), 0, &mut out);
    out
}

/// Matches are where their locations say, and a legacy path finds what its JSONPath finds.
pub fn json_path(bytes: &[u8]) -> bool {
    let Ok(path) = Path::parse(bytes, version::REDIS_JSON) else {
        assert!(Path::parse_for_write(bytes, version::REDIS_JSON).is_err());
        return false;
    };
    let document = parse(DOCUMENT.as_bytes()).expect("JSON");
    let Ok(matches) = path.find(document.root()) else { return false };
    assert!(
        matches.iter().all(|found| document.at(&found.location).is_some_and(|node| node.equals(found.node)))
    );
    match Path::parse(path.normalized().as_bytes(), version::REDIS_JSON)
        .and_then(|path| path.nodes(document.root()))
    {
        Ok(nodes) => {
            assert!(nodes.into_iter().map(printed).eq(matches.iter().map(|found| printed(found.node))))
        }
        Err(error) => assert_eq!(error, PathError::TooLong),
    }
    true
}

/// A document prints as a text that means the same, and survives being stored.
pub fn json_text(bytes: &[u8]) -> bool {
    let oracle = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
    let Ok(document) = parse(bytes) else {
        assert_eq!(oracle(bytes), None);
        return false;
    };
    let text = printed(document.root());
    assert_eq!(text.len(), document.root().text_size());
    // The oracle allows one level less.
    assert!(oracle(bytes).is_none_or(|expected| oracle(&text) == Some(expected)));
    survives_storage(&Value::Document(document));
    true
}

/// `fields` follow the module's id. What is restored survives being stored.
pub fn module_payload(module: u64, fields: &[u8]) -> bool {
    let no_checksum = [0; 8];
    let payload =
        [&[7, 0x81], &module.to_be_bytes()[..], fields, &VERSION.to_le_bytes(), &no_checksum].concat();
    let Ok(mut value) = restore(&payload, NEWEST) else { return false };
    survives_storage(&value);
    if let Value::Filter(filter) = &mut value {
        assert!(filter.add(b"item").is_err() || filter.contains(b"item"));
    }
    true
}

fn parts(collection: &dyn Collection) -> Vec<[Vec<u8>; 2]> {
    let mut parts = Vec::new();
    collection.write(0..collection.parts(), &mut |one, other| parts.push([one.to_vec(), other.to_vec()]));
    parts
}

/// Both a snapshot and DUMP give the value back. A value that a replica could not load must never be accepted.
fn survives_storage(value: &Value) {
    let original = parts(value.collection().expect("a collection").1);
    let loaded = survives_a_snapshot(value).expect("a collection");
    for copy in [loaded, restore(&dump(value.as_ref()), NEWEST).expect("a valid payload")] {
        assert_eq!(parts(copy.collection().expect("a collection").1), original);
    }
}

/// What a replica loads of a collection; `None` for a string.
pub fn survives_a_snapshot(value: &Value) -> Option<Value> {
    let (number, original) = value.collection()?;
    let original = parts(original);
    assert!(!original.is_empty());
    let mut loaded = Value::numbered(number).expect("a known type");
    for [one, other] in &original {
        loaded.collection_mut().expect("a collection").restore(one, other).expect("a valid part");
    }
    Some(loaded)
}

/// BF.LOADCHUNK with a head and then with chunks. A refused one changes nothing, and what is loaded works as a filter.
pub fn filter_chunks(head: &[u8], chunks: &[(i64, Vec<u8>)]) -> bool {
    thread_local!(static KEYSPACE: Keyspace = Keyspace::new());
    let ask = |words: &[&[u8]]| KEYSPACE.with(|keyspace| answer(keyspace, words));
    ask(&[b"DEL", b"k"]);
    if ask(&[b"BF.LOADCHUNK", b"k", b"1", head]) != b"+OK\r\n" {
        assert_eq!(ask(&[b"EXISTS", b"k"]), b":0\r\n");
        return false;
    }
    let bits: u64 = Head::decode(head).expect("a valid head").layers.iter().map(|layer| layer.bits).sum();
    let content = || (bits <= MAX_DUMPED_BITS).then(|| ask(&[b"DUMP", b"k"]));
    for (cursor, chunk) in chunks {
        let before = content();
        let reply = ask(&[b"BF.LOADCHUNK", b"k", cursor.to_string().as_bytes(), chunk]);
        assert!(reply == b"+OK\r\n" || content() == before);
    }
    for item in [b"x", b"y", b"z"] {
        assert!(
            ask(&[b"BF.ADD", b"k", item]).starts_with(b"-") || ask(&[b"BF.EXISTS", b"k", item]) == b":1\r\n"
        );
    }
    assert!(ask(&[b"BF.INFO", b"k"]).starts_with(b"*10\r\n"));
    true
}

fn answer(keyspace: &Keyspace, words: &[&[u8]]) -> Vec<u8> {
    let args: OwnedArgs = words.iter().collect();
    let args = args.as_args();
    let command = row_of(args).expect("a command and arguments that fit");
    let mut locked = Locked::new(keyspace, &needs(command, args).expect("keys"), 0, 0, &Nobody);
    let mut out = Vec::new();
    execute(command, &mut locked, args, &mut Reply::new(&mut out, Proto::Resp2));
    out
}
