//! What a user may do, however it asks: on real connections, while its rights change.

use std::path::PathBuf;

use slotcast_testkit::client::Client;
use slotcast_wire::args::OwnedArgs;

use slotcast_wire::frame::Frame;

use crate::node::{Node, until};

const DENIED_KEY: &str =
    "(error) NOPERM this user has no permissions to access one of the keys used as arguments";

/// A node, a connection of its default user, and one of a user with these rules.
fn limited(rules: &str) -> (Node, Client, Client) {
    let node = Node::start(&[]);
    let (mut admin, mut user) = (node.connect(), node.connect());
    assert_eq!(admin.ask(&format!("ACL SETUSER bob on >pw {rules}")), "OK");
    assert_eq!(user.ask("AUTH bob pw"), "OK");
    (node, admin, user)
}

/// Sends all at once; the replies.
fn pipelined(client: &mut Client, requests: &[&str]) -> Vec<String> {
    let bytes = requests.iter().flat_map(|line| line.split(' ').collect::<OwnedArgs>().encoded().to_vec());
    client.send(&bytes.collect::<Vec<u8>>());
    requests.iter().map(|_| client.reply_or_closed()).collect()
}

#[test]
fn pipelines_and_transactions_are_bounded_request_by_request() {
    let (_node, mut admin, mut user) = limited("~a* +@all -@dangerous");
    admin.ask("SET secret 1");
    let replies =
        pipelined(&mut user, &["SET a 1", "GET secret", "gEt a", "MSET a 2 secret 2", "FLUSHALL", "GET a"]);
    assert_eq!(replies[..3], ["OK", DENIED_KEY, "\"1\""]);
    assert_eq!((&*replies[3], &*replies[5]), (DENIED_KEY, "\"1\""));
    assert!(replies[4].contains("run the 'flushall' command"), "{}", replies[4]);
    let replies = pipelined(&mut user, &["MULTI", "SET a 3", "GET secret", "EXEC", "GET a", "WATCH secret"]);
    assert_eq!(replies[2], DENIED_KEY);
    assert!(replies[3].starts_with("(error) EXECABORT"), "{}", replies[3]);
    assert_eq!(replies[4..], ["\"1\"", DENIED_KEY]);
    assert_eq!(admin.ask("GET secret"), "\"1\"");
}

#[test]
fn rights_that_are_taken_do_not_hold_at_exec() {
    let (_node, mut admin, mut user) = limited("~* +@all");
    for request in ["MULTI", "SET a 1", "SET b 1", "PING", "ACL WHOAMI"] {
        user.ask(request);
    }
    admin.ask("ACL SETUSER bob resetkeys ~a -acl");
    let reply = user.ask("EXEC");
    let lines: Vec<&str> = reply.lines().collect();
    assert_eq!((lines[0], lines[2]), ("1) OK", "3) PONG"), "{reply}");
    assert!(
        lines[1].contains("NOPERM ACLs rules changed") && lines[1].ends_with("touch the specified keys"),
        "{reply}"
    );
    assert!(lines[3].ends_with("execute the command or subcommand"), "{reply}");
    assert_eq!(admin.ask("EXISTS a b"), "(integer) 1");
    assert!(admin.ask("ACL LOG 1").contains("\"bob\""));
}

#[test]
fn a_user_that_is_deleted_or_may_not_listen_any_more_is_closed() {
    let (node, mut admin, mut user) = limited("~* &* +@all");
    let mut subscriber = node.connect();
    subscriber.ask("AUTH bob pw");
    subscriber.ask("SUBSCRIBE news");
    assert!(admin.ask("CLIENT LIST").contains("user=bob"));
    admin.ask("ACL SETUSER bob resetchannels &other");
    assert_eq!(subscriber.next(), None, "news is not allowed any more");
    assert_eq!(user.ask("PING"), "PONG");
    assert_eq!(
        pipelined(&mut admin, &["ACL DELUSER bob", "ACL SETUSER bob on >pw +@all"]),
        ["(integer) 1", "OK"]
    );
    assert_eq!(user.ask("PING"), "closed", "another user has its name now");
    let mut again = node.connect();
    assert_eq!(again.ask("AUTH bob pw"), "OK");
    assert_eq!(again.ask("ACL DELUSER bob"), "(integer) 1");
    assert_eq!(again.next(), None, "it has deleted itself");
    assert_eq!(admin.ask("CLIENT KILL USER bob"), "(error) ERR No such user 'bob'");
}

#[test]
fn a_wrong_password_is_noted() {
    let node = Node::start(&["--requirepass", "secret"]);
    let (mut admin, mut stranger) = (node.connect(), node.connect());
    for _ in 0..3 {
        assert!(stranger.ask("AUTH wrong").starts_with("(error) WRONGPASS"));
    }
    assert!(stranger.ask("GET a").starts_with("(error) NOAUTH"));
    admin.ask("AUTH secret");
    let log = admin.ask("ACL LOG");
    assert!(log.contains("(integer) 3") && log.contains("\"auth\""), "{log}");
}

#[test]
fn who_may_not_read_all_keys_does_not_hear_of_them() {
    let (_node, mut admin, mut user) = limited("%R~a:* %W~* +@all");
    user.ask("HELLO 3");
    for request in [
        "CLIENT TRACKING ON BCAST",
        "CLIENT TRACKING ON BCAST PREFIX b:",
        "INVALIDATIONS SUBSCRIBE",
        "INVALIDATIONS SUBSCRIBE PREFIX a:x PREFIX a",
        "XREAD STREAMS __inval__:{x} 0",
        "XRANGE __inval__:{x} - +",
        "XREAD PREFIX a: PREFIX b: STREAMS __inval__:{x} 0",
        "XRANGE __inval__:{x} - + PREFIX a",
    ] {
        assert_eq!(user.ask(request), DENIED_KEY, "{request}");
    }
    assert_eq!(user.ask("INVALIDATIONS PREFIXES"), "1) \"a:\"");
    assert_eq!(admin.ask("INVALIDATIONS PREFIXES"), "1) \"\"", "all");
    user.ask("XRANGE __inval__:{x} - + PREFIX a:");
    admin.ask("MSET a:1 x b:1 x");
    for request in ["XREAD PREFIX a: STREAMS __inval__:{x} 0", "XRANGE __inval__:{x} - + PREFIX a:"] {
        let changes = user.ask(request);
        assert!(changes.contains("a:1") && !changes.contains("b:1"), "{changes}");
    }
    assert_eq!(user.ask("CLIENT TRACKING ON BCAST PREFIX a:"), "OK");
    admin.ask("ACL SETUSER bob resetkeys %R~a:x*");
    let drop_all = Frame::Push(vec![Frame::Bulk("invalidate".into()), Frame::Null]);
    assert_eq!(user.next(), Some(drop_all));
    assert_eq!(user.next(), None, "what it hears is not allowed any more");
}

#[test]
fn a_file_of_users_is_read_at_the_start_and_when_asked_and_written() {
    let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("users-{}.acl", std::process::id()));
    let path = file.to_str().expect("text");
    std::fs::write(&file, "user bob on >pw ~a* +get\n\nuser default on >secret ~* &* +@all\n")
        .expect("written");
    let node = Node::start(&["--aclfile", path]);
    let (mut admin, mut user) = (node.connect(), node.connect());
    assert_eq!(admin.ask("PING"), "(error) NOAUTH Authentication required.");
    assert_eq!((admin.ask("AUTH secret"), user.ask("AUTH bob pw")), ("OK".into(), "OK".into()));
    assert_eq!((user.ask("GET a"), user.ask("GET b")), ("(nil)".into(), DENIED_KEY.into()));
    admin.ask("ACL SETUSER eve on nopass");
    assert_eq!(admin.ask("ACL SAVE"), "OK");
    let saved = std::fs::read_to_string(&file).expect("read");
    assert!(saved.contains("user eve on nopass resetchannels -@all\n") && !saved.contains(">pw"), "{saved}");
    std::fs::write(&file, "user bob on +nosuch\nuser bob on").expect("written");
    let refused = admin.ask("ACL LOAD");
    assert!(refused.contains(":1: Error in applying operation '+nosuch'"), "{refused}");
    assert!(admin.ask("ACL USERS").contains("eve"));
    std::fs::write(&file, "user bob on >pw ~b* +get").expect("written");
    assert_eq!(admin.ask("ACL LOAD"), "OK");
    assert_eq!(admin.ask("ACL USERS"), "1) \"bob\"\n2) \"default\"");
    assert_eq!(
        (user.ask("GET a"), user.ask("GET b")),
        (DENIED_KEY.into(), "(nil)".into()),
        "it stays connected"
    );
    std::fs::remove_file(&file).expect("removed");
}

#[test]
fn no_file_of_users_opens_a_protected_node() {
    let file = format!("{}/users.acl", crate::saving::folder("users-protected"));
    std::fs::write(&file, "user default on >secret ~* +@all").expect("written");
    let node = Node::start(&["--aclfile", &file, "--bind", "0.0.0.0"]);
    let mut admin = node.connect();
    admin.ask("AUTH secret");
    std::fs::write(&file, "user bob on >pw").expect("written");
    assert!(admin.ask("ACL LOAD").contains("would then need no password"));
    assert!(node.connect().ask("PING").contains("NOAUTH"));
}

#[test]
fn users_of_the_configuration_are_there() {
    let node = Node::start(&["--user", "bob on >pw ~a* +get", "--requirepass", "secret"]);
    let mut user = node.connect();
    assert_eq!((user.ask("AUTH bob pw"), user.ask("GET b")), ("OK".into(), DENIED_KEY.into()));
    assert_eq!(user.ask("AUTH secret"), "OK");
    assert!(!user.ask("CONFIG GET *").contains(">pw"), "passwords are not shown");
    user.ask("ACL SETUSER bob +set");
    let mut other = node.connect();
    assert_eq!((other.ask("AUTH bob pw"), other.ask("SET a 1")), ("OK".into(), "OK".into()));
    assert_eq!(user.ask("ACL DELUSER bob"), "(integer) 1");
    assert_eq!(other.ask("PING"), "closed");
}

#[test]
fn a_script_may_do_what_its_user_may() {
    let (_node, mut admin, mut user) = limited("~a* %R~r* &news +@all -@dangerous +sort -xinfo|groups -time");
    let library = "#!lua name=all\nredis.register_function('any', function(_, words) return redis.call(unpack(words)) end)";
    assert_eq!(admin.call(["FUNCTION", "LOAD", library]), "\"all\"");
    let (key, command) = ("can't access at least one of the keys", "can't run this command");
    for (words, part) in [
        ("set a 1", "OK"),
        ("get r", "(nil)"),
        ("blpop alist 0", "(nil)"),
        ("publish news 1", "(integer) 0"),
        ("set r 1", key),
        ("GET secret", key),
        ("sort alist get secret*", key),
        ("flushall", command),
        ("xinfo GROUPS a", command),
        ("time", command),
        ("publish other 1", "can't publish"),
    ] {
        for script in ["EVAL return(redis.call(unpack(ARGV))) 0", "FCALL any 0"] {
            let request = format!("{script} {words}");
            let replies =
                pipelined(&mut user, &[&request, "MULTI", "SELECT 1", &request, "SELECT 0", "EXEC"]);
            assert!(replies[0].contains(part) && replies[5].contains(part), "{request}: {replies:?}");
        }
    }
    let check = "EVAL return(tostring(redis.acl_check_cmd(unpack(ARGV)))) 0";
    for (words, part) in [
        ("set a 1", "true"),
        ("flushall", "false"),
        ("publish other 1", "false"),
        ("what", "Invalid command"),
    ] {
        assert!(user.ask(&format!("{check} {words}")).contains(part), "{words}");
    }
    admin.ask("ACL SETUSER bob -set");
    assert!(user.ask("FCALL any 0 set a 2").contains(command));
}

/// Sends a request that waits, and sees that it is the only one that does.
fn wait(user: &mut Client, admin: &mut Client, request: &str) {
    user.send(format!("{request}\r\n").as_bytes());
    until("it does not wait", || admin.ask("INFO clients").contains("blocked_clients:1"));
}

#[test]
fn who_waits_for_an_element_does_so_only_while_it_has_the_right() {
    let (_node, mut admin, mut user) = limited("~* +@all");
    wait(&mut user, &mut admin, "XREAD BLOCK 0 STREAMS s $");
    pipelined(&mut admin, &["ACL SETUSER bob -get", "XADD s * a entry"]);
    assert!(user.reply_or_closed().contains("entry"), "another change of its user costs it nothing");
    for request in ["BLPOP q 0", "XREAD BLOCK 0 STREAMS s $"] {
        wait(&mut user, &mut admin, request);
        admin.ask("ACL SETUSER bob resetkeys");
        assert_eq!(user.reply_or_closed(), DENIED_KEY);
        admin.ask("ACL SETUSER bob ~*");
    }
    wait(&mut user, &mut admin, "BLPOP q 0");
    pipelined(&mut admin, &["ACL DELUSER bob", "RPUSH q secret"]);
    assert_eq!(user.reply_or_closed(), "closed");
    until("the element is lost", || admin.ask("LLEN q") == "(integer) 1");
}

#[test]
fn monitor_ends_with_reset_and_with_the_right_to_it() {
    let (_node, mut admin, mut user) = limited("+@all");
    admin.ask("ACL SETUSER default >secret");
    assert_eq!((user.ask("MONITOR"), user.ask("RESET")), ("OK".into(), "RESET".into()));
    admin.ask("SET secret 1");
    // A line would come before the second answer at the latest.
    (0..2).for_each(|_| assert_eq!(user.ask("PING"), "(error) NOAUTH Authentication required."));
    assert_eq!((user.ask("AUTH bob pw"), user.ask("MONITOR")), ("OK".into(), "OK".into()));
    pipelined(&mut admin, &["ACL SETUSER bob -monitor", "SET secret 2"]);
    assert_eq!(user.reply_or_closed(), "closed");
}

#[test]
fn a_monitor_is_not_shown_the_password_of_migrate() {
    let (_node, mut admin, mut user) = limited("+@all");
    assert_eq!(user.ask("MONITOR"), "OK");
    for (options, shown) in [
        ("COPY auth pw KEYS auth k", r#""COPY" "auth" "(redacted)" "KEYS" "auth" "k""#),
        ("AUTH2 keys pw REPLACE", r#""AUTH2" "(redacted)" "(redacted)" "REPLACE""#),
    ] {
        admin.ask(&format!("MIGRATE 127.0.0.1 1  0 10 {options}"));
        let line = user.reply_or_closed();
        assert!(line.ends_with(shown), "{line}");
    }
}

#[test]
fn a_long_request_may_follow_auth_in_one_write() {
    let node = Node::start(&["--requirepass", "pw"]);
    let long = "MSET a 1 b 2 c 3 d 4 e 5 f 6";
    assert_eq!(pipelined(&mut node.connect(), &["AUTH pw", long]), ["OK", "OK"]);
    assert!(
        pipelined(&mut node.connect(), &["AUTH other", long])[1].contains("unauthenticated multibulk length")
    );
}
