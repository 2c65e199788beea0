//! `rename-command`: a command is found under its new name alone, by clients and by scripts.

use slotcast_testkit::client::Client;
use slotcast_wire::args::OwnedArgs;

use crate::configuration::{Folder, checked};
use crate::node::Node;

const RENAMES: [&str; 3] =
    ["--rename-command FLUSHALL ''", "--rename-command set Put", "--rename-command CONFIG tune"];

fn replies(client: &mut Client, count: usize) -> Vec<String> {
    (0..count).map(|_| client.reply_or_closed()).collect()
}

#[test]
fn only_the_new_name_is_known() {
    let node = Node::start(&RENAMES);
    let mut client = node.connect();
    assert_eq!(
        client.ask("FlushAll sync"),
        "(error) ERR unknown command 'FlushAll', with args beginning with: 'sync' "
    );
    assert!(client.ask("SET k 1").contains("unknown command 'SET'"));
    assert_eq!((client.ask("PUT k 2"), client.ask("TUNE SET hz 20")), ("OK".into(), "OK".into()));
    assert!(!client.ask("TUNE GET *").contains("tune"));
    client.send(b"MULTI\r\nput k 3\r\nEXEC\r\n\r\nMULTI\r\nflushall\r\nEXEC\r\nGET k\r\n");
    let replies = replies(&mut client, 7);
    assert!(
        replies[2] == "1) OK" && replies[5].contains("EXECABORT") && replies[6] == "\"3\"",
        "{replies:?}"
    );

    assert_eq!(client.ask("EVAL return(redis.call('put','k',4)) 0"), "OK");
    for call in ["call('set','k',5)", "call('flushall')", "call('flushall\\0')"] {
        assert!(
            client.ask(&format!("EVAL return(redis.{call}) 0")).contains("Unknown Redis command"),
            "{call}"
        );
    }
    assert_eq!(client.ask("EVAL return(redis.acl_check_cmd('put','k',1)) 0"), "(integer) 1");
    assert!(client.ask("EVAL return(redis.acl_check_cmd('flushall')) 0").contains("Invalid command"));
    assert_eq!(client.ask("GET k"), "\"4\"");

    assert_eq!(client.ask("ACL SETUSER default -set"), "OK");
    assert!(client.ask("PUT k 6").contains("NOPERM"));
}

#[test]
fn requests_may_come_in_any_pieces_and_bad_ones_are_refused_in_their_turn() {
    let node = Node::start(&[&RENAMES[..], &["--requirepass", "word"]].concat());
    let mut client = node.connect();
    // Longer than a request may be before AUTH, and than one read.
    let put = OwnedArgs::from_iter(["PUT", "k", &"v".repeat(300_000)]);
    client.send(&[b"AUTH word\r\n", put.encoded()].concat());
    b"*1\r\n$8\r\nflushall\r\n".chunks(1).for_each(|byte| client.send(byte));
    client.send(b"BLPOP none 0.01\r\nSTRLEN k\r\n*1\r\n$x\r\nflushall\r\n");
    let answers = replies(&mut client, 7);
    assert_eq!([&answers[1], &answers[4], &answers[6]], ["OK", "(integer) 300000", "closed"]);
    assert!(
        answers[2].contains("unknown command") && answers[5].contains("invalid bulk length"),
        "{answers:?}"
    );

    let mut stranger = node.connect();
    stranger.send(b"*3\r\n$3\r\nPUT\r\n$1\r\nk\r\n$300000\r\n");
    assert!(replies(&mut stranger, 1)[0].contains("unauthenticated bulk length"));
}

#[test]
fn the_append_only_log_does_not_depend_on_the_names() {
    let folder = Folder::new("renamed-log");
    let flags = ["--dir", &folder.path(""), "--appendonly", "yes"];
    let node = Node::start(&[&flags[..], &RENAMES].concat());
    let mut client = node.connect();
    assert_eq!(
        (client.ask("PUT a 1"), client.ask("EVAL return(redis.call('put','b',2)) 0")),
        ("OK".into(), "OK".into())
    );
    drop(node);
    assert_eq!(Node::start(&flags).connect().ask("MGET a b"), "1) \"1\"\n2) \"2\"");
}

#[test]
fn names_are_checked_against_the_commands() {
    let rename = |old, new| checked(&["--rename-command", old, new]);
    assert!(rename("FLUSHAL", "").unwrap_err().contains("No such command"));
    assert!(rename("get", "SET").unwrap_err().contains("already exists"));
    assert_eq!(rename("PSYNC", ""), Ok(String::new()));
}
