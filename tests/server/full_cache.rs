//! A single node at `maxmemory`: which keys go, how soon expired ones do, and what the memory is used for.

use std::process::{Command, Stdio};

use crate::full_cache_cases as cases;
use crate::full_cache_client::{Cache, MB, VALUE, is_ok, named};
use slotcast_testkit::client::figure;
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
fn the_gaps_of_removed_keys_are_closed_unless_that_is_switched_off() {
    let node = Node::start(&["--activedefrag", "no"]);
    let mut cache = Cache::at(&[node.port]);
    let keys = named("key", 0..24_000);
    cache.write(&keys, 2400, &[]);
    let kept = Vec::from_iter(keys.iter().step_by(8).cloned());
    cache.each("DEL", &Vec::from_iter(keys.chunks(8).flat_map(|eight| &eight[1..]).cloned()), &[]);
    let values = cache.each("GET", &kept, &[]);
    assert_eq!(node.connect().ask("MEMORY PURGE"), "OK");
    let before = cache.info(node.port);
    assert!(figure(&before, "allocator_frag_bytes") > 40 * MB, "{before}");
    assert_eq!(figure(&before, "active_defrag_hits"), 0);

    assert_eq!(node.connect().ask("CONFIG SET activedefrag yes"), "OK");
    until("the memory returns to the system, and the work ends", || {
        let info = cache.info(node.port);
        figure(&info, "used_memory_rss") + 36 * MB < figure(&before, "used_memory_rss")
            && figure(&info, "active_defrag_running") == 0
    });
    let after = cache.info(node.port);
    assert!(figure(&after, "active_defrag_key_hits") > kept.len() / 2, "{after}");
    assert!(figure(&after, "total_active_defrag_time") > 0, "{after}");
    assert!(after.contains("used_cpu_defrag:") && !after.contains("used_cpu_defrag:0.000000"), "{after}");
    assert!(cache.each("GET", &kept, &[]) == values);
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
    let mut refused = Node { child: command.spawn().unwrap().into(), port };
    until("a node that is given 101% ends", || refused.child.try_wait().unwrap().is_some());
    assert!(!refused.child.wait().unwrap().success());
}
