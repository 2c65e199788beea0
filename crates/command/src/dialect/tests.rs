//! Each kind of difference, beside the nearest write that has none.

use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::Needs;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};

use super::*;
use crate::execute::execute;

const SAME: &str = "same";
const REFUSED: &str = "refused";

fn request(line: &str) -> (&'static Command, OwnedArgs) {
    let words = OwnedArgs::from_iter(line.split_whitespace());
    (table::find(words.as_args().name()).unwrap(), words)
}

/// What becomes of a write after the requests of `setup`.
fn verdict(origin: Origin, setup: &str, write: &str) -> String {
    let keyspace = Keyspace::new();
    let keys = &mut Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
    for (command, words) in setup.split(';').map(request) {
        let mut reply = Vec::new();
        execute(command, keys, words.as_args(), &mut Reply::new(&mut reply, Proto::Resp2));
        assert!(!reply.starts_with(b"-"), "{setup}");
    }
    let (command, words) = request(write);
    match translate(origin, command, words.as_args(), keys) {
        Ok(None) => SAME.into(),
        Ok(Some(other)) => Vec::from_iter(other.as_args().iter().map(String::from_utf8_lossy)).join(" "),
        Err(_) => REFUSED.into(),
    }
}

#[test]
fn valkeys_edits_are_refused_only_where_the_document_makes_them_differ() {
    for (document, write, expected) in [
        (r#"[{"s":1},{"s":2}]"#, "JSON.DEL k $[?(@.s!=1)]", SAME),
        (r#"[{"s":1},{}]"#, "JSON.DEL k $[?(@.s!=1)]", REFUSED),
        (r#"[{"s":1},{"s":"1"}]"#, "JSON.DEL k $[?(@.s!=1)]", REFUSED),
        (r#"[{"s":1},{}]"#, "JSON.SET k $[?(@.s==1||@.t)].s 2", SAME),
        (r#"{"s":1}"#, "JSON.SET k $[?(@.s==1)].s 2", REFUSED),
        ("[[1],2]", "JSON.DEL k $[*][?(@>0)]", REFUSED),
        ("[1,2,3]", "JSON.DEL k $[:2]", SAME),
        ("[1,2,3]", "JSON.SET k $[::-1] 0", REFUSED),
        (r#"[{"s":1},{}]"#, "JSON.SET k $[*].s 2", REFUSED),
        (r#"[{"s":1},{}]"#, "JSON.MSET j $ 1 k $[*].s 2", REFUSED),
        (r#"[{"s":1}]"#, "JSON.MSET k $ [{}] k $[*].s 2", REFUSED),
        (r#"[{"s":1},{}]"#, "JSON.SET k $..s 2", SAME),
        ("{}", "JSON.SET k $.new 2", SAME),
        ("{}", "JSON.SET k $['a/b'] 2", REFUSED),
        (r#"[1,[2],"",false]"#, "JSON.CLEAR k $.*", SAME),
        (r#"["token"]"#, "JSON.CLEAR k $[0]", REFUSED),
        ("[1,2,3]", "JSON.ARRTRIM k $ -5 1", SAME),
        ("[1,2,3]", "JSON.ARRTRIM k $ 0 -1", "JSON.ARRTRIM k $ 1 0"),
        ("[1,2,3]", "JSON.DEL k $[-3]", SAME),
        ("[1,2,3]", "JSON.DEL k $[-4]", REFUSED),
        ("[1,2,3]", "JSON.DEL k $[0,0]", REFUSED),
        ("{}", "JSON.MSET k $.a 1 k $.b 2", SAME),
        ("{}", "JSON.MSET k $.a 1 k $.a 2", REFUSED),
        ("[1,1.5]", "JSON.NUMINCRBY k $.* 1", SAME),
        ("[1.5]", "JSON.NUMINCRBY k $[0] 0.5", "JSON.SET k $[0] 2"),
        ("[4]", "JSON.NUMMULTBY k $[0] 0.5", "JSON.SET k $[0] 2"),
        ("[4,3]", "JSON.NUMMULTBY k $.* 0.5", REFUSED),
        (r#"{"a":1}"#, r#"JSON.MERGE k $ {"a":null,"b":{"c":1}}"#, SAME),
        (r#"{"a":1}"#, r#"JSON.MERGE k $ {"b":{"c":null}}"#, REFUSED),
        (r#"{"a":1}"#, "JSON.DEL k $.a", "JSON.CLEAR k $"),
        (r#"{"a":1}"#, "JSON.DEL k $", SAME),
    ] {
        let setup = &format!("JSON.SET k $ {document}");
        assert_eq!(verdict(Origin::Valkey, setup, write), expected, "{document}: {write}");
        assert_eq!(verdict(Origin::Redis8, setup, write), SAME);
        assert_eq!(verdict(Origin::Unknown, setup, write), if expected == SAME { SAME } else { REFUSED });
    }
    assert_eq!(verdict(Origin::Valkey, "JSON.SET k $ []", "JSON.SET k $[*] 1"), "JSON.SET k $[*] 1 XX");
}

#[test]
fn what_the_source_leaves_undefined_is_refused() {
    let weights = "SADD s 1 2 3; MSET w1 a w2 b w3 b";
    let places = "GEOADD g 1 1 a 2 2 b 2 2 c";
    for (setup, write, expected) in [
        (weights, "SORT s BY w* ALPHA STORE to", REFUSED),
        (weights, "SORT s BY w* ALPHA LIMIT 0 1 STORE to", SAME),
        (weights, "SORT s BY w* ALPHA DESC LIMIT 0 1 STORE to", REFUSED),
        (weights, "SORT s BY w* ALPHA GET w* STORE to", SAME),
        (weights, "SORT s BY nosort ALPHA STORE to", SAME),
        (places, "GEORADIUS g 1 1 900 km COUNT 1 STORE to", SAME),
        (places, "GEORADIUSBYMEMBER g a 900 km COUNT 2 STORE to", REFUSED),
        (places, "GEOSEARCHSTORE to g FROMMEMBER a BYRADIUS 900 km COUNT 2", REFUSED),
        (places, "ZRANGESTORE to g 0 inf BYSCORE LIMIT -1 1", SAME),
        ("DEL k", "BITFIELD k OVERFLOW SAT SET i8 0 -1000", SAME),
        ("DEL k", "BITFIELD k OVERFLOW SAT SET i8 0 -9223372036854775800", REFUSED),
        ("JSON.SET k $ [1,2]", "JSON.DEL k $[0]", SAME),
        ("JSON.SET k $ [1,2]", "JSON.FORGET k $.*", REFUSED),
    ] {
        assert_eq!(verdict(Origin::Redis7, setup, write), expected, "{write}");
    }
    assert_eq!(verdict(Origin::Valkey, places, "ZRANGESTORE to g 0 inf BYSCORE LIMIT -1 1"), REFUSED);
}
