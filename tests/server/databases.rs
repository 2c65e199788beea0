//! Databases where tests/golden/databases.txt cannot look: what operators see of them, who waits in one, and their memory.

use crate::node::{Node, until};

#[test]
fn operators_see_which_database_is_meant() {
    let node = Node::start(&["--databases", "4"]);
    let (mut one, mut other) = (node.connect(), node.connect());
    assert_eq!(one.ask("SELECT 4"), "(error) ERR DB index is out of range");
    assert_eq!((one.ask("SELECT 3"), one.ask("SET k v EX 100")), ("OK".into(), "OK".into()));
    assert!(other.ask("INFO keyspace").contains("db3:keys=1,expires=1,"));
    assert!(other.ask("CLIENT LIST").contains(" db=3 "));
    assert_eq!(other.ask("MONITOR"), "OK");
    one.ask("GET k");
    let line = other.next().expect("what is shown").to_string();
    assert!(line.contains(" [3 127.0.0.1:") && line.ends_with("] \"GET\" \"k\""), "{line}");
}

#[test]
fn who_waits_for_an_element_waits_in_its_database() {
    let node = Node::start(&[]);
    let (mut one, mut other) = (node.connect(), node.connect());
    one.ask("SELECT 1");
    one.send(b"BLPOP list 0\r\n");
    while !other.ask("INFO clients").contains("blocked_clients:1") {}
    assert_eq!(other.ask("RPUSH list zero"), "(integer) 1");
    assert_eq!(other.ask("MOVE list 1"), "(integer) 1");
    assert_eq!(one.next().expect("an element").to_string(), "1) \"list\"\n2) \"zero\"");
    one.send(b"BLPOP list 0\r\n");
    while !other.ask("INFO clients").contains("blocked_clients:1") {}
    assert_eq!(other.ask("RPUSH list again"), "(integer) 1");
    assert_eq!(other.ask("SWAPDB 0 1"), "OK");
    assert_eq!(one.next().expect("an element").to_string(), "1) \"list\"\n2) \"again\"");
}

#[test]
fn databases_share_maxmemory_and_keys_expire_in_all_of_them() {
    let node = Node::start(&["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru", "--hz", "100"]);
    let mut client = node.connect();
    let value = "x".repeat(10_000);
    for database in [1, 2] {
        assert_eq!(client.ask(&format!("SELECT {database}")), "OK");
        (0..400).for_each(|key| assert_eq!(client.ask(&format!("SET key{key} {value}")), "OK"));
    }
    let figure = |text: &str, name: &str| -> u64 {
        let (_, rest) = text.split_once(name).unwrap_or_else(|| panic!("{name} in {text}"));
        rest.split(|c: char| !c.is_ascii_digit()).next().and_then(|n| n.parse().ok()).expect("a number")
    };
    assert!(
        figure(&client.ask("INFO memory"), "used_memory:") <= (4 << 20) + (4 << 20) / 64 + 20_000,
        "more than the last value above the hard limit"
    );
    let keys = client.ask("INFO keyspace");
    assert!(figure(&keys, "db2:keys=") > 300, "the newer keys stay, in whatever database: {keys}");
    for database in [1, 2] {
        client.ask(&format!("SELECT {database}"));
        assert_eq!(client.ask("SET short v PX 1"), "OK");
    }
    until("keys are still there", || figure(&client.ask("INFO stats"), "expired_keys:") >= 2);
}
