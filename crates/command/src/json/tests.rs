//! The limits of the JSON commands, whose requests are too long for a golden script.

use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Everybody;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::limits::{MAX_DEPTH, MAX_TEXT};
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::{Proto, Reply};

use crate::allocation::by_key;
use crate::execute::execute;
use crate::needs::needs;
use crate::reply_limit::MAX_REPLY;
use crate::spec::Command;
use crate::table::row_of;

/// A keyspace with a document at the key `k`.
struct Fixture(Keyspace);

impl Fixture {
    fn new(text: &str) -> Self {
        let fixture = Self(Keyspace::new());
        fixture.accepts(&format!("SET k $ {text}"));
        fixture
    }

    fn locked<R>(&self, request: &str, run: impl FnOnce(&Command, &mut Locked<'_>, Args<'_>) -> R) -> R {
        let args: OwnedArgs = format!("JSON.{request}").split(' ').collect();
        let command = row_of(args.as_args()).expect("a command");
        let Ok(needs) = needs(command, args.as_args()) else { panic!("no keys in {request}") };
        run(command, &mut Locked::new(&self.0, &needs, 1, 1, &Everybody), args.as_args())
    }

    /// The reply, and whether there was an effect.
    fn run(&self, request: &str, proto: Proto) -> (String, bool) {
        self.locked(request, |command, keys, args| {
            let mut out = Vec::new();
            execute(command, keys, args, &mut Reply::new(&mut out, proto));
            (String::from_utf8(out).expect("text"), !keys.effects().is_empty())
        })
    }

    fn document(&self) -> Document {
        self.locked("GET k", |_, keys, _| keys.get(b"k").ok().flatten().cloned().expect("a document"))
    }

    fn accepts(&self, request: &str) {
        let (reply, has_effect) = self.run(request, Proto::Resp2);
        assert!(has_effect && !reply.starts_with('-'), "{request:.60}: {reply:.100}");
    }

    fn refuses(&self, request: &str, reason: &str) {
        let before = self.document();
        for proto in [Proto::Resp2, Proto::Resp3] {
            let (reply, has_effect) = self.run(request, proto);
            assert!(reply.starts_with("-ERR") && reply.contains(reason), "{request:.60}: {reply:.100}");
            assert!(!has_effect, "{request:.60}");
        }
        assert!(self.document().root().equals(before.root()), "{request:.60}");
    }

    fn growth(&self, request: &str, ahead: u64) -> u64 {
        self.locked(request, |command, keys, args| {
            let (allocates, mut sum) = (command.allocates.expect("an estimate"), 0_u64);
            by_key(command, args, |args| sum = sum.saturating_add(allocates(keys, args, ahead)));
            sum
        })
    }
}

fn string(len: usize) -> String {
    format!("\"{}\"", "x".repeat(len))
}

fn array(element: &str, len: usize) -> String {
    format!("[{}]", vec![element; len].join(","))
}

#[test]
fn no_write_nests_beyond_the_limit() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let writes = [
        ("SET k $", 0),
        ("SET k $.a", 1),
        ("SET k $.new", 1),
        ("MSET k $.b 1 k $.a", 1),
        ("MERGE k $.a", 1),
        ("MERGE k $.new", 1),
        ("ARRAPPEND k $.a 1", 2),
        ("ARRINSERT k $..* 0", 3),
    ];
    for (write, around) in writes {
        let fixture = Fixture::new(r#"{"a":[[]]}"#);
        fixture.refuses(&format!("{write} {}", nested(MAX_DEPTH - around + 1)), "recursion limit");
        fixture.accepts(&format!("{write} {}", nested(MAX_DEPTH - around)));
        assert_eq!(fixture.document().root().depth(), MAX_DEPTH, "{write}");
    }
}

#[test]
fn a_document_grows_to_its_limit_and_no_further() {
    let fixture = Fixture::new(r#"{"bulk":"","n":9,"t":true,"s":"","a":[],"o":{}}"#);
    let room = MAX_TEXT - fixture.document().root().text_size();
    fixture.accepts(&format!("SET k $.bulk {}", string(room - 8)));
    for write in ["ARRAPPEND k $.a 1", "SET k $.o.x 1", r#"STRAPPEND k $.s "\n""#, r#"MERGE k $.o {"x":2}"#] {
        fixture.accepts(write);
    }
    assert_eq!(fixture.document().root().text_size(), MAX_TEXT);
    let writes = [
        "NUMINCRBY k $.n 1",
        "TOGGLE k $.t",
        r#"STRAPPEND k $.s "x""#,
        "ARRAPPEND k $.a 1",
        "SET k $.n 10",
        "SET k $.new 1",
        r#"MERGE k $.o {"x":10}"#,
    ];
    writes.iter().for_each(|write| fixture.refuses(write, "size limit"));
    fixture.accepts("SET k $['n','t'] 10");
}

#[test]
fn a_value_counts_once_for_each_match() {
    let fixture = Fixture::new(&array(r#"{"s":"","a":[]}"#, 1000));
    for write in [
        "SET k $[*].s",
        "MSET k $[*].s",
        "MERGE k $[*].s",
        "STRAPPEND k $..s",
        "ARRAPPEND k $..a",
        "ARRINSERT k $..a 0",
    ] {
        let request = format!("{write} {}", string(1000));
        assert!((1_000_000..2_000_000).contains(&fixture.growth(&request, 0)), "{write}");
        assert_eq!(fixture.growth(&request, 1), u64::MAX, "{write}");
    }
    fixture.refuses(&format!("ARRAPPEND k $..a{}", " 0".repeat(2000)), "too many values");
    fixture.refuses(&format!("MERGE k $[*] {}", array("0", 2000)), "too many values");
    fixture.refuses(&format!("ARRAPPEND k $[*,*].a{}", " 0".repeat(1000)), "too many values");
    let twice = fixture.growth(&format!("STRAPPEND k $[*,*].s {}", string(1000)), 0);
    assert!((2_000_000..4_000_000).contains(&twice), "{twice}");
    assert_eq!(fixture.growth("SET k $[0].s 1", 1), 0);
    for write in ["SET k $..*", "MERGE k $..*", "ARRAPPEND k $..a"] {
        let request = format!("{write} [{}]", string(MAX_TEXT / 1000));
        fixture.refuses(&request, "size limit");
        assert_eq!(fixture.growth(&request, 0), 0, "nothing is evicted for a refused {write}");
    }
}

#[test]
fn replies_and_searches_are_bounded() {
    let long = string(MAX_REPLY / 100);
    let fixture = Fixture::new(&format!("[[{long}],{},{{{long}:1}}]", array("1", 200)));
    let paths = Vec::from_iter((1..200).map(|step| format!("$[0:1:{step}]"))).join(" ");
    let requests = [
        format!("GET k INDENT {long}"),
        format!("GET k NEWLINE {long} $[1][*]"),
        format!("GET k {paths}"),
        format!("GET k ${}", array("0", 200)),
        format!("MGET {}$", "k ".repeat(200)),
        format!("RESP k ${}", array("0", 200)),
        format!("OBJKEYS k ${}", array("2", 200)),
    ];
    requests.iter().for_each(|request| fixture.refuses(request, "reply exceeds"));
    fixture.refuses(&format!("ARRPOP k ${}", array("0", 200)), "too many times");
    fixture.refuses(&format!("ARRINDEX k ${} 1", array("0", 1000)), "path");
}

#[test]
fn one_request_cannot_search_a_large_document_without_end() {
    let fixture = Fixture::new(&format!("[1,{}]", string(1 << 20)));
    for (command, repeated, end) in
        [("GET k", " $..x", ""), ("MGET", " k", " $..x"), ("MSET", " k $[:1] 2", "")]
    {
        fixture.refuses(&format!("{command}{}{end}", repeated.repeat(65)), "too many JSON paths");
    }
    fixture.accepts(&format!("MSET{}{}", " k $[:1] 2".repeat(64), " k $[0] 3".repeat(100)));
    Fixture::new("[1]").accepts(&format!("MSET{}", " k $[:1] 2".repeat(256)));
    Fixture::new("[1]").refuses(&format!("GET k{}", " $..x".repeat(257)), "too many JSON paths");
}

#[test]
fn a_triple_is_measured_by_the_values_that_it_replaces() {
    let zeros = array("0", 1000);
    let fixture = Fixture::new(&zeros);
    let long = string(1000);
    for triples in [
        format!("k $ {zeros} k $[*] {long}"),
        format!("new $ {zeros} new $[*] {long}"),
        format!("k $[*] {long} k $[*] {long}"),
        format!("k $[:500] {long} {{k}}new $ 1 k $[500:] {long}"),
    ] {
        let growth = fixture.growth(&format!("MSET {triples}"), 0);
        assert!((1_000_000..2_000_000).contains(&growth), "{triples:.20}: {growth}");
    }
    assert_eq!(fixture.growth(&format!("MSET k $ {zeros} k $[0] {long}"), 1), 0);
    for refused in [" k $[*] 10".repeat(257), format!(" k $ {{ k $[*] {long}")] {
        assert_eq!(fixture.growth(&format!("MSET{refused}"), 0), 0);
    }
    assert_eq!(fixture.document().root().text_size(), zeros.len());
}

#[test]
fn the_keys_of_one_request_share_a_budget() {
    let (fixture, keys) = (Fixture::new("1"), Vec::from_iter((0..600).map(|n| format!("{{k}}{n}"))));
    keys.iter().for_each(|key| fixture.accepts(&format!("SET {key} $ [{}]", string(2000))));
    // It matches at once, but is charged about 125,000 steps for each key.
    let costly = r#"$[?(@=~"x|y{1000}")].a"#;
    fixture.refuses(&format!("MGET {} {costly}", keys.join(" ")), "so many keys");
    for (count, path) in [(500, costly), (600, "$..a")] {
        let (reply, _) = fixture.run(&format!("MGET {} {path}", keys[..count].join(" ")), Proto::Resp2);
        assert_eq!(reply.matches("[]").count(), count, "{reply:.100}");
    }
}
