//! The console's state and KEYSTATS on a single node, and who sees what of them. tests/console has the page in a browser.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use slotcast_testkit::client::{LIMIT, exchange};

use crate::metrics::{request, scraped};
use crate::node::{Node, until};

const STATE: &str = "/console/state.json";

fn basic(credentials: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(credentials))
}

fn state(port: u16, credentials: &str) -> Value {
    let (status, body) = request(port, "GET", STATE, &basic(credentials));
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).expect("JSON")
}

/// The whole answer, with its headers, to a request for a host of this name.
fn addressed_to(host: &str, port: u16, path: &str) -> String {
    exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n"), LIMIT).expect("an answer")
}

#[test]
fn the_console_has_the_login_of_the_metrics() {
    let (node, port) = scraped(&["--requirepass", "secret"]);
    let mut client = node.connect();
    client.ask("AUTH secret");
    assert_eq!(client.ask("ACL SETUSER app on >pass +get ~*"), "OK");
    for (path, without_info) in [
        ("/", 401),
        ("/console/console.js", 403),
        (STATE, 403),
        ("/console/chart.svg?width=400&start=0&top=1&line=,", 403),
    ] {
        let status = |headers: &str| request(port, "GET", path, headers).0;
        let statuses = ["".to_owned(), basic("default:wrong"), basic("app:pass"), basic("default:secret")];
        assert_eq!(statuses.map(|headers| status(&headers)), [401, 401, without_info, 200], "{path}");
        assert_eq!(request(port, "POST", path, "Content-Length: 0\r\n").0, 405);
    }
}

#[test]
fn key_names_are_shown_only_to_users_who_may_read_them() {
    let (node, port) = scraped(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    for user in ["scraper on >p +info ~*", "shop on >p +@all ~shop:*", "writer on >p +@all %W~*"] {
        assert_eq!(client.ask(&format!("ACL SETUSER {user}")), "OK");
    }
    until("the default user sees both keys everywhere", || {
        for line in ["SET shop:cart 1", "SET payroll:ann 2", "MGET shop:cart payroll:ann", "KEYS payroll:*"] {
            client.ask(line);
        }
        let state = state(port, "default:any");
        let parts = ["hotKeys", "largeKeys", "slowLog"].map(|part| state[part].to_string());
        let shop = self::state(port, "shop:p");
        let own = ["hotKeys", "largeKeys", "slowLog"].map(|part| shop[part].to_string());
        assert!(!shop.to_string().contains("payroll"), "{own:?}");
        parts.iter().all(|part| part.contains("payroll:ann"))
            && own.iter().all(|part| part.contains("shop:cart"))
    });
    for user in ["scraper:p", "writer:p"] {
        let state = state(port, user);
        assert!(
            !state.to_string().contains("payroll") && !state.to_string().contains("shop:cart"),
            "{state}"
        );
        assert_eq!(state["largeKeys"]["withheld"], true);
    }
    let scraper = state(port, "scraper:p");
    assert!(scraper["slowLog"].is_null() && scraper["caches"].is_null(), "{scraper}");

    assert_eq!(client.ask("AUTH shop p"), "OK");
    for line in ["KEYSTATS HOT", "KEYSTATS LARGE"] {
        until(line, || {
            client.ask("GET shop:cart");
            let reply = client.ask(line);
            assert!(!reply.contains("payroll"), "{reply}");
            reply.contains("shop:cart")
        });
    }
}

#[test]
fn a_foreign_host_name_gets_no_key_names_without_a_password() {
    let (node, port) = scraped(&["--cluster-announce-hostname", "cache.test"]);
    node.connect().ask("SET payroll:ann 2");
    for host in ["127.0.0.1", "[::1]", "localhost", "cache.test"] {
        until(host, || addressed_to(host, port, STATE).contains("payroll:ann"));
    }
    let answer = addressed_to("rebound.example", port, STATE);
    assert!(answer.contains("\"foreignHost\":true") && !answer.contains("payroll"), "{answer}");
    let page = addressed_to("localhost", port, "/");
    assert!(page.contains("content-security-policy: default-src 'none'; script-src 'self';"), "{page}");
}

#[test]
fn what_rename_command_hides_is_not_shown() {
    let (_node, port) = scraped(&["--rename-command", "SLOWLOG", ""]);
    let state = state(port, "default:any");
    assert!(state["slowLog"].is_null() && !state["caches"].is_null(), "{state}");
}

#[test]
fn a_single_node_tells_its_health_its_slots_and_its_near_caches() {
    let (node, port) = scraped(&[]);
    let mut client = node.connect();
    for line in ["SET a 1", "SELECT 3", "SETRANGE a 2000000 x", "INVALIDATIONS IDENTIFY 7 shop rust"] {
        assert!(!client.ask(line).contains("ERR"), "{line}");
    }
    let first = state(port, "default:any");
    assert_eq!(first["health"], json!({ "state": "good", "sentences": [] }));
    assert_eq!(first["keys"]["top"], json!([[15495, 2.0]]));
    assert_eq!(first["caches"]["rows"][0]["name"], "shop");
    assert_eq!(client.ask("CONFIG SET maxmemory 1mb maxmemory-policy noeviction"), "OK");
    let health = &state(port, "default:any")["health"];
    assert!(health["state"] == "degraded" && health.to_string().contains("Raise maxmemory"), "{health}");
}

#[test]
fn the_largest_key_is_found_among_many_and_forgotten_when_it_is_gone() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let pairs: String = (0..2_000).map(|number| format!(" small:{number} v")).collect();
    assert_eq!(client.ask(&format!("MSET{pairs}")), "OK");
    client.ask(&format!("RPUSH large{}", " element".repeat(500)));
    until("a pass has ended", || client.ask("KEYSTATS LARGE COUNT 1").contains("\"large\""));
    let (reply, bytes) = (client.ask("KEYSTATS LARGE COUNT 1"), client.ask("MEMORY USAGE large"));
    assert!(reply.contains("\"list\"") && reply.contains(&bytes) && reply.contains("500"), "{reply}");
    assert!(!reply.contains("small"), "{reply}");
    client.ask("DEL large");
    assert!(!client.ask("KEYSTATS LARGE").contains("\"large\""));
    for (line, error) in [("KEYSTATS HOT COUNT 0", "greater than 0"), ("KEYSTATS LARGE 5", "syntax error")] {
        assert!(client.ask(line).contains(error), "{line}");
    }
}

#[test]
fn charts_are_drawn_with_their_gaps_and_nonsense_is_refused() {
    let (_node, port) = scraped(&[]);
    let chart = |query: &str| request(port, "GET", &format!("/console/chart.svg?{query}"), "");
    let (status, svg) = chart("width=400&start=86390&top=50&line=0,1000,,500,,1,2");
    assert_eq!(
        (status, svg.matches("<polygon").count(), svg.matches("<circle").count()),
        (200, 2, 1),
        "{svg}"
    );
    assert!(svg.contains("23:59:50") && svg.contains("00:00:10"), "{svg}");
    let hour = ["1000"; 721].join(",");
    assert_eq!(chart(&format!("width=4000&start=86400&top={}&line={hour}&line=,", 1u64 << 50)).0, 200);
    assert_eq!(chart("width=100&start=0&top=1&line=,").0, 200);
    for rest in [
        "top=0&line=1,2",
        "top=NaN&line=1,2",
        "top=1",
        "top=1&line=1",
        "top=1&line=1,<b>",
        "top=1&line=,&line=,&line=,",
        &format!("top=1&line={hour},1"),
    ] {
        assert_eq!(chart(&format!("width=400&start=0&{rest}")).0, 400, "{rest}");
    }
}
