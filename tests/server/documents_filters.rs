//! JSON documents and Bloom filters on a single node. Their commands are in the golden scripts.

use crate::document_filter_cases::{
    LIMITED, changes_are_announced, check, room_is_given_once, room_is_made_first,
    what_never_fits_is_refused, write,
};
use crate::import_cases::Importer as Client;
use crate::node::{Node, until};
use crate::saving::folder;

#[test]
fn they_outlive_a_kill_in_the_journal_and_in_a_saved_file() {
    for (journal, save) in [("yes", "BGREWRITEAOF"), ("no", "SAVE")] {
        let dir = folder(&format!("documents-{journal}"));
        let start = || Node::start(&["--dir", &dir, "--appendonly", journal]);
        let node = start();
        let client = &mut Client::at(node.port);
        write(client, "saved");
        assert!(!client.ask(save).starts_with('-'));
        until("it is saved", || {
            let report = client.ask("INFO persistence");
            !report.contains("aof_rewrite_in_progress:1") && !report.contains("aof_rewrite_scheduled:1")
        });
        write(client, "logged");
        drop(node);
        let node = start();
        check(&mut Client::at(node.port), "saved");
        if journal == "yes" {
            check(&mut Client::at(node.port), "logged");
        }
    }
}

#[test]
fn short_requests_keep_to_maxmemory() {
    let node = Node::start(&LIMITED);
    let choose = |policy| Client::at(node.port).says(&format!("CONFIG SET maxmemory-policy {policy}"), "OK");
    choose("noeviction");
    room_is_given_once(&[node.port]);
    for policy in ["noeviction", "allkeys-lru", "volatile-lru"] {
        choose(policy);
        what_never_fits_is_refused(node.port);
    }
    room_is_made_first(node.port, || ());
}

#[test]
fn caches_and_subscribers_hear_of_changes() {
    let node = Node::start(&["--notify-keyspace-events", "Kd"]);
    changes_are_announced(node.port, node.port);
}

#[test]
fn clients_and_operators_find_them_by_the_names_that_redis_uses() {
    let node = Node::start(&[]);
    let client = &mut Client::at(node.port);
    client.says("JSON.SET doc $ [1]; BF.RESERVE filter 0.01 100000; SET text v", "OK; OK; OK");
    client.says("SCAN 0 TYPE ReJSON-RL; SCAN 0 TYPE mbbloom--", "[0 [doc]]; [0 [filter]]");
    for (request, part) in [
        ("MODULE LIST", "[name ReJSON ver 80800"),
        ("INFO", "module:name=bf,ver=80800,"),
        ("INFO commandstats", "cmdstat_json.set:calls=1,"),
        ("COMMAND INFO json.get", "@json"),
        ("COMMAND DOCS bf.add", "module bf arguments"),
        ("COMMAND LIST FILTERBY MODULE ReJSON", "json.debug|memory"),
        ("COMMAND GETKEYS JSON.MGET a b $", "[a b]"),
        ("KEYSTATS LARGE", "MBbloom--"),
    ] {
        until(request, || client.ask(request).contains(part));
    }
    client.says("ACL SETUSER u on nopass allkeys +@all -@json +json.get -json.numpowby", "OK");
    client.says("ACL SETUSER v on nopass allkeys +@bloom -@write; ACL SETUSER v -jsonn.set", "OK; -ERR");
    client.says("AUTH u x; JSON.GET doc; JSON.DEL doc; BF.ADD filter x", "OK; [1]; -NOPERM; 1");
    client.says("EVAL return~redis.pcall('json.del','doc') 0", "-ERR");
    client.says("AUTH v x; BF.EXISTS filter x; BF.ADD filter y; JSON.GET doc", "OK; 1; -NOPERM; -NOPERM");
}
