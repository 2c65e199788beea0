//! A single node at `maxmemory`: which keys go, how soon expired ones do, and what the memory is used for.

use std::process::{Command, Stdio};

use crate::full_cache_cases as cases;
use crate::full_cache_client::{Cache, MB, VALUE, figure, is_ok, named};
use slotcast_testkit::ports::next_port;

use crate::node::{Node, binary, until};

fn on_a_node(flags: &[&str], case: impl FnOnce(&mut Cache)) {
    let node = Node::start(flags);
    case(&mut Cache::at(&[node.port]));
}

#[test]
fn keys_that_expire_at_once_go_unread() {
    on_a_node(&[], |cache| cases::keys_that_expire_at_once_go_unread(cache, "token"));
}

#[test]
fn keys_of_one_hash_tag_that_expire_at_once_go_unread() {
    on_a_node(&[], |cache| cases::keys_that_expire_at_once_go_unread(cache, "{token}"));
}

#[test]
fn expired_keys_go_before_live_ones() {
    on_a_node(&["--hz", "1"], cases::expired_keys_go_before_live_ones);
}

#[test]
fn volatile_policies_refuse_writes_without_volatile_keys() {
    on_a_node(&[], cases::volatile_policies_refuse_writes_without_volatile_keys);
}

#[test]
fn lru_keeps_read_keys_while_the_cache_turns_over() {
    on_a_node(&[], cases::lru_keeps_read_keys_while_the_cache_turns_over);
}

#[test]
fn adaptive_keeps_through_a_scan_what_lru_loses() {
    on_a_node(&[], cases::adaptive_keeps_through_a_scan_what_lru_loses);
}

#[test]
fn volatile_adaptive_takes_no_key_without_a_deadline() {
    on_a_node(&[], cases::volatile_adaptive_takes_no_key_without_a_deadline);
}

#[test]
fn what_is_resident_is_accounted_for() {
    on_a_node(&[], cases::what_is_resident_is_accounted_for);
}

#[test]
fn read_keys_stay_beside_a_large_hash_tag_that_nobody_reads() {
    on_a_node(&["--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru"], |cache| {
        let hot = named("login", 0..3000);
        cache.write(&named("{reports}", 0..20_000), VALUE, &[]);
        cache.write(&hot, VALUE, &[]);
        for new in named("{reports}", 20_000..35_000).chunks(500) {
            cache.read(&hot);
            cache.write(new, VALUE, &[]);
        }
        let left = cache.percent_left(&hot);
        assert!(cache.has_evicted() && left >= 90, "{left} % of the keys that are read are left");
    });
}

#[test]
fn writes_to_one_database_evict_the_cold_keys_of_another() {
    const LIMIT: usize = 16 * MB;
    on_a_node(&[], |first| {
        cases::limit(first, LIMIT, "allkeys-lru");
        let mut second = Cache::at(&first.ports);
        assert!(is_ok(&second.ask(first.ports[0], &["SELECT", "1"])));
        let cold = first.fill("cold", VALUE, &[], LIMIT * 6 / 10);
        let recent = named("recent", 0..cold.len() * 7 / 6);
        second.write(&recent, VALUE, &[]);
        let (cold, recent) = (first.percent_left(&cold), second.percent_left(&recent));
        assert!(cold < 70 && recent >= 90, "{cold} % of the cold keys are left, {recent} % of the recent");
    });
}

#[test]
fn maxmemory_may_be_a_share_of_the_machine() {
    let node = Node::start(&["--maxmemory", "50%"]);
    let (mut client, mut cache) = (node.connect(), Cache::at(&[node.port]));
    let mut maxmemory = || {
        let reply = node.connect().ask("CONFIG GET maxmemory");
        let shown = figure(&cache.info(node.port), "maxmemory");
        assert!(reply.contains(&shown.to_string()) && !reply.contains('%'), "{reply}; INFO says {shown}");
        shown
    };
    // A container's limit may be below the machine's memory.
    let (half, machine) = (maxmemory(), Cache::at(&[node.port]).figures("total_system_memory")[0]);
    assert!(half > 0 && half <= machine / 2, "{half} of {machine} bytes");

    let refusal = client.ask("CONFIG SET maxmemory 101%");
    assert!(refusal.contains("ERR"), "{refusal}");
    assert_eq!(maxmemory(), half);
    assert_eq!(client.ask("CONFIG SET maxmemory 25%"), "OK");
    assert!(maxmemory().abs_diff(half / 2) < MB);

    let port = next_port();
    let mut command = Command::new(binary());
    command.args(["--port", &port.to_string(), "--dir", env!("CARGO_TARGET_TMPDIR"), "--save", ""]);
    command.args(["--maxmemory", "101%"]).stdout(Stdio::null()).stderr(Stdio::null());
    let mut refused = Node { child: command.spawn().unwrap(), port };
    until("a node that is given 101% ends", || refused.child.try_wait().unwrap().is_some());
    assert!(!refused.child.wait().unwrap().success());
}
