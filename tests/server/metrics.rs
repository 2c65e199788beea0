//! /metrics as Prometheus reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;

use slotcast_testkit::client::{LIMIT, exchange};
use slotcast_testkit::ports::next_port;

use crate::node::Node;

/// A node with /metrics, and the port of that.
pub fn scraped(flags: &[&str]) -> (Node, u16) {
    let port = next_port();
    let flag = port.to_string();
    (Node::start(&[&["--metrics-port", &flag], flags].concat()), port)
}

/// Status and body of what an HTTP request is answered.
pub fn request(port: u16, method: &str, path: &str, headers: &str) -> (u16, String) {
    let request = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
    let answer = exchange(port, &request, LIMIT).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("headers");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_owned())
}

/// The figures of a page, by name and labels.
fn figures(page: &str) -> BTreeMap<&str, f64> {
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| line.rsplit_once(' ').expect("a figure"))
        .map(|(name, n)| (name, n.parse().unwrap()))
        .collect()
}

#[test]
fn a_scrape_tells_what_clients_have_done() {
    let (node, port) = scraped(&["--maxmemory", "1gb"]);
    let mut client = node.connect();
    ["SET k v", "GET k", "GET nowhere", "INCR k", "LRANGE k 0 1"]
        .iter()
        .for_each(|line| drop(client.ask(line)));
    let (status, page) = request(port, "GET", "/metrics", "");
    assert_eq!(status, 200);
    let figures = figures(&page);
    for (name, figure) in [
        ("slotcast_keys", 1.0),
        ("slotcast_hits_total", 2.0),
        ("slotcast_misses_total", 1.0),
        ("slotcast_memory_limit_bytes", (1u64 << 30) as f64),
        ("slotcast_connections", 1.0),
        ("slotcast_errors_total{code=\"WRONGTYPE\"}", 1.0),
        ("slotcast_command_seconds_count{class=\"write\"}", 2.0),
        ("slotcast_command_seconds_bucket{class=\"write\",le=\"+Inf\"}", 2.0),
        ("slotcast_command_seconds_bucket{class=\"read\",le=\"4.294967296\"}", 2.0),
    ] {
        assert_eq!(figures.get(name), Some(&figure), "{name} in\n{page}");
    }
    assert!(page.contains("# TYPE slotcast_replica_behind_entries gauge"), "named even where there is none");
}

#[test]
fn only_who_may_use_info_reads_the_figures() {
    let (node, port) = scraped(&["--requirepass", "secret"]);
    let mut client = node.connect();
    client.ask("AUTH secret");
    assert_eq!(client.ask("ACL SETUSER scraper on >pass +info"), "OK");
    assert_eq!(client.ask("ACL SETUSER other on >pass +get"), "OK");
    let status = |headers: &str| request(port, "GET", "/metrics", headers).0;
    let as_user = |encoded: &str| status(&format!("Authorization: Basic {encoded}\r\n"));
    assert_eq!(status(""), 401);
    assert_eq!(as_user("ZGVmYXVsdDpzZWNyZXQ="), 200, "default:secret");
    assert_eq!(as_user("c2NyYXBlcjpwYXNz"), 200, "scraper:pass");
    assert_eq!(as_user("c2NyYXBlcjp3cm9uZw=="), 401, "scraper:wrong");
    assert_eq!(as_user("b3RoZXI6cGFzcw=="), 403, "other:pass");
    assert_eq!(as_user("%%%"), 401);
    let log = client.ask("ACL LOG");
    assert!(log.contains("\"/metrics\"") && log.contains("\"scraper\""), "{log}");
}

#[test]
fn nothing_else_is_served_there() {
    let (node, port) = scraped(&[]);
    assert_eq!(request(port, "GET", "/console/../Cargo.toml", "").0, 404);
    assert_eq!(request(port, "POST", "/metrics", "Content-Length: 0\r\n").0, 405);
    let mut client = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    client.write_all(b"*1\r\n$4\r\nPING\r\n").expect("sent");
    assert!(client.read_to_end(&mut Vec::new()).is_ok(), "no HTTP: closed");
    assert_eq!(node.connect().ask("PING"), "PONG");
    let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(("127.0.0.1", port))).collect();
    assert_eq!(request(port, "GET", "/metrics", "").0, 200, "whoever asks nothing gives way");
}

/// Every name of the product's in a text.
fn names(text: &str) -> impl Iterator<Item = &str> {
    let is_part = |c: char| c.is_ascii_lowercase() || c == '_';
    text.match_indices("slotcast_").map(move |(at, _)| {
        let name = &text[at..];
        &name[..name.find(|c| !is_part(c)).unwrap_or(name.len())]
    })
}

#[test]
fn the_dashboard_and_the_alerts_name_what_there_is() {
    let (_node, port) = scraped(&[]);
    let (_, page) = request(port, "GET", "/metrics", "");
    let mut known = BTreeSet::new();
    for line in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').expect("a type");
        let parts = if kind == "histogram" { &["_bucket", "_sum", "_count"][..] } else { &[""] };
        known.extend(parts.iter().map(|part| format!("{name}{part}")));
    }
    for (file, text) in [
        ("docs/grafana.json", include_str!("../../docs/grafana.json")),
        ("docs/alerts.yml", include_str!("../../docs/alerts.yml")),
    ] {
        let unknown: Vec<&str> = names(text).filter(|name| !known.contains(*name)).collect();
        assert!(names(text).count() > 5 && unknown.is_empty(), "{file}: {unknown:?} are not in\n{page}");
    }
}
