//! MIGRATE: keys on their way to another server.

use slotcast_testkit::client::Client;
use slotcast_wire::frame::Frame;

use crate::node::Node;

fn migrate(client: &mut Client, to: &Node, rest: &str) -> String {
    client.ask(&format!("MIGRATE 127.0.0.1 {} {rest}", to.port))
}

#[test]
fn keys_move_as_they_are() {
    let (from, to) = (Node::start(&[]), Node::start(&["--requirepass", "secret"]));
    let (mut here, mut there) = (from.connect(), to.connect());
    assert_eq!(there.ask("AUTH secret"), "OK");
    for request in ["SET s 1 PX 100000", "RPUSH l a b", "ZADD z 1.5 m", "XADD x 5-1 f v", "SET t 2"] {
        assert!(!here.ask(request).starts_with("(error)"), "{request}");
    }
    assert!(migrate(&mut here, &to, "s 0 5000").contains("replied with error: NOAUTH"));
    assert!(migrate(&mut here, &to, "s 0 5000 AUTH wrong").contains("replied with error: WRONGPASS"));
    let all = " 3 5000 AUTH2 default secret KEYS s l none z x";
    assert_eq!(migrate(&mut here, &to, all), "OK");
    assert_eq!((here.ask("KEYS *"), migrate(&mut here, &to, all)), ("1) \"t\"".into(), "NOKEY".into()));
    assert_eq!((there.ask("SELECT 3"), there.ask("DBSIZE")), ("OK".into(), "(integer) 4".into()));
    assert!(there.ask("PTTL s").trim_start_matches("(integer) ").parse::<u32>().expect("a time") > 50_000);
    assert_eq!(there.ask("ZSCORE z m"), "\"1.5\"");

    assert_eq!(migrate(&mut here, &to, "t 3 5000 COPY AUTH secret"), "OK");
    assert!(migrate(&mut here, &to, "t 3 5000 AUTH secret").contains("replied with error: BUSYKEY"));
    assert_eq!(here.ask("GET t"), "\"2\"");
    assert_eq!(migrate(&mut here, &to, "t 3 5000 REPLACE AUTH secret"), "OK");
    assert_eq!((here.ask("GET t"), there.ask("GET t")), ("(nil)".into(), "\"2\"".into()));

    here.ask("SET t 3");
    assert_eq!(
        here.ask("MIGRATE 127.0.0.1 1 t 0 500"),
        "(error) IOERR error or timeout connecting to the client"
    );
    assert!(here.ask("MIGRATE 127.0.0.1 1 t 0 500 KEYS t").contains("must be set to the empty string"));
    assert_eq!(here.ask("GET t"), "\"3\"");
    assert!(migrate(&mut here, &from, "t 0 5000 REPLACE").contains("this is the same one"));
    assert_eq!(here.ask("GET t"), "\"3\"");
}

#[test]
fn what_changes_on_its_way_is_not_lost() {
    const ROUNDS: i64 = 200;
    let (from, to) = (Node::start(&[]), Node::start(&[]));
    let (mut mover, mut there) = (from.connect(), to.connect());
    let mut total = 0;
    let writer = {
        let mut client = from.connect();
        std::thread::spawn(move || (0..ROUNDS * 20).for_each(|_| drop(client.ask("INCR n"))))
    };
    while !writer.is_finished() || mover.ask("EXISTS n") == "(integer) 1" {
        if migrate(&mut mover, &to, "n 0 5000") == "OK" {
            there.send(b"GETDEL n\r\n");
            let Some(Frame::Bulk(count)) = there.next() else { panic!("a number") };
            total += String::from_utf8_lossy(&count).parse::<i64>().expect("a number");
        }
    }
    assert_eq!(total, ROUNDS * 20);
}
