//! What Redis bounds only by memory is bounded in bytes, by a directive that the error names.

use crate::configuration::Folder;
use crate::count_cases::{self, last_reply, request};
use crate::node::Node;

#[test]
fn a_transaction_takes_any_number_of_commands() {
    count_cases::a_long_transaction_is_applied(&mut Node::start(&[]).connect());
}

#[test]
fn any_number_of_keys_can_be_watched() {
    count_cases::the_last_of_many_watched_keys_counts(&mut Node::start(&[]).connect());
}

#[test]
fn a_request_of_a_million_arguments_is_executed_and_replayed() {
    let folder = Folder::new("million-arguments");
    let flags = ["--dir", folder.0.to_str().unwrap(), "--appendonly", "yes"];
    count_cases::a_million_arguments_are_taken(&mut Node::start(&flags).connect());
    assert_eq!(Node::start(&flags).connect().ask("LLEN list"), "(integer) 1050000");
}

#[test]
fn too_many_arguments_are_refused_for_their_bytes() {
    let node = Node::start(&["--proto-max-bulk-len", "1mb"]);
    let request = [&b"*2000000\r\n"[..], &b"$0\r\n\r\n".repeat(350_000)].concat();
    let reply = last_reply(&mut node.connect(), &request, 1);
    assert!(reply.ends_with("proto-max-bulk-len"), "{reply}");
}

#[test]
fn the_lowest_setting_grants_the_minimum_and_the_named_directive_grants_more() {
    let node = Node::start(&[]);
    let mut operator = node.connect();
    let mut set =
        |limit| assert_eq!(operator.ask(&format!("CONFIG SET client-query-buffer-limit {limit}")), "OK");
    // In parts, because that directive also closes a client whose unanswered requests exceed it.
    let channels = (0..64).map(|part| request("SUBSCRIBE", &format!("{part}:#"), 4096));
    let tracking = "CLIENT TRACKING ON BCAST";
    let cases = [
        (
            vec![[&b"MULTI\r\n"[..], &b"PING\r\n".repeat(1 << 16)].concat()],
            1 + (1 << 16),
            request("PING", "", 0),
        ),
        (vec![request("WATCH", "#", 1 << 14)], 1, request("WATCH", "more", 1)),
        (channels.collect(), 4096, request("SUBSCRIBE", "more", 1)),
        (vec![request(tracking, "PREFIX #:", 1024)], 1, request(tracking, "PREFIX more#:", 2000)),
    ];
    for (minimum, replies, more) in cases {
        let mut client = node.connect();
        set("1mb");
        for part in minimum {
            let reply = last_reply(&mut client, &part, replies);
            assert!(!reply.contains("ERR"), "{reply}");
        }
        let reply = last_reply(&mut client, &more, 1);
        assert!(reply.ends_with("exceed client-query-buffer-limit"), "{reply}");
        set("1gb");
        let reply = last_reply(&mut client, &more, 1);
        assert!(!reply.contains("ERR"), "{reply}");
    }
}

#[test]
fn a_script_publishes_as_much_as_the_named_directive_allows() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let script =
        b"EVAL \"local m = ('x'):rep(2^20) for i = 1, 260 do redis.call('PUBLISH', 'c', m) end\" 0\r\n";
    let reply = last_reply(&mut client, script, 1);
    assert!(reply.contains("proto-max-bulk-len"), "{reply}");
    assert_eq!(client.ask("CONFIG SET proto-max-bulk-len 300mb"), "OK");
    assert_eq!(last_reply(&mut client, script, 1), "(nil)");
}
