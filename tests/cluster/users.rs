//! Users belong to the cluster: what one node is told holds on all, and after a restart.

use std::time::Instant;

use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::{Login, Options};
use slotcast_testkit::poll;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};

/// Waits until a node answers a request of a user so.
fn until(port: u16, login: &str, request: &str, expected: &str) {
    let answers = || {
        let mut connection = Connection::open(port);
        [login, request].map(|line| (line, connection.ask(line)))
    };
    poll::value(LIMIT, answers, |[_, (_, answer)]| answer.contains(expected));
}

/// Sends lines of bob's to whoever serves them; the first line of each reply.
fn served(cluster: &Cluster, lines: &[&str]) -> Vec<String> {
    let begun = Instant::now();
    for port in cluster.ports.iter().cycle() {
        let mut connection = Connection::open(*port);
        assert_eq!(connection.ask("AUTH bob pw"), "+OK");
        connection.send(&format!("{}\r\n", lines.join("\r\n")));
        let answers: Vec<String> = lines.iter().map(|_| connection.line()).collect();
        let is_served =
            |answer: &String| !answer.starts_with("-MOVED") && !answer.starts_with("-CLUSTERDOWN");
        if answers.iter().all(is_served) {
            return answers;
        }
        assert!(begun.elapsed() < LIMIT, "nobody serves {lines:?}: {answers:?}");
    }
    unreachable!("there are ports")
}

#[test]
fn a_user_made_on_one_node_is_bounded_on_all_and_after_a_restart() {
    let mut cluster = Cluster::start("users", &["--user", "boss on >pw ~* &* +@all"]);
    let ports = cluster.ports.clone();
    assert_eq!(
        ask(ports[0], &["ACL", "SETUSER", "bob", "on", ">pw", "~a*", "+@all", "-@dangerous"]).unwrap(),
        "+OK"
    );
    assert!(
        ask(ports[0], &["ACL", "GETUSER", "bob"]).unwrap().starts_with("*12"),
        "it holds where it was said"
    );
    for port in &ports {
        until(*port, "AUTH bob pw", "PING", "+PONG");
        until(*port, "AUTH bob pw", "SET b 1", "-NOPERM");
    }
    // Consecutive writes go through the log as one piece: each is asked for.
    let lines =
        ["SET a{x} 2", "SET b{x} 1", "SET a{x} 3", "MULTI", "SET a{x} 4", "DEL b{x}", "EXEC", "STRLEN a{x}"];
    let expected = ["+OK", "-NOPERM", "+OK", "+OK", "+QUEUED", "-NOPERM", "-EXECABORT", ":1"];
    let answers = served(&cluster, &lines);
    assert!(
        answers.iter().zip(expected).all(|(answer, expected)| answer.starts_with(expected)),
        "{answers:?}"
    );
    let mut open: Vec<Connection> = ports.iter().map(|port| Connection::open(*port)).collect();
    open.iter_mut().for_each(|connection| assert_eq!(connection.ask("AUTH bob pw"), "+OK"));
    // Taken on another node: it holds for connections that are open.
    assert_eq!(ask(ports[1], &["ACL", "SETUSER", "bob", "-set", "(~c* +set)"]).unwrap(), "+OK");
    assert!(open[1].ask("SET a 1").starts_with("-NOPERM"), "at once where it was said");
    for connection in &mut open {
        poll::until(LIMIT, "it holds for an open connection", || {
            connection.ask("SET a 1").starts_with("-NOPERM")
        });
    }
    // The default user too, which every connection begins as.
    assert_eq!(ask(ports[2], &["ACL", "SETUSER", "default", "resetpass", ">secret"]).unwrap(), "+OK");
    (0..NODES).for_each(|n| until(ports[n], "PING", "PING", "-NOAUTH"));
    let mut boss = Connection::open(ports[0]);
    assert_eq!(boss.ask("AUTH boss pw"), "+OK");
    assert!(boss.ask("CONFIG SET requirepass x").contains("changed for the whole cluster"));
    (0..NODES).for_each(|n| cluster.kill(n));
    (0..NODES).for_each(|n| cluster.run(n));
    for port in &ports {
        poll::spin(LIMIT, "the node answers", || ask(*port, &["PING"]).is_ok());
        until(*port, "PING", "PING", "-NOAUTH");
        until(*port, "AUTH bob pw", "SET a 1", "-NOPERM");
        until(*port, "AUTH bob pw", "PING", "+PONG");
    }
    assert_eq!(served(&cluster, &["EXISTS a{x}"]), [":1"]);
    // Deleted on one node, closed on all.
    let mut open: Vec<Connection> = ports.iter().map(|port| Connection::open(*port)).collect();
    open.iter_mut().for_each(|connection| assert_eq!(connection.ask("AUTH bob pw"), "+OK"));
    let mut boss = Connection::open(ports[1]);
    assert_eq!((boss.ask("AUTH boss pw"), boss.ask("ACL DELUSER bob nobody")), ("+OK".into(), ":1".into()));
    open.iter_mut().for_each(|connection| assert_eq!(connection.line(), "", "closed"));
    // Changes from all nodes at once: none is lost.
    std::thread::scope(|scope| {
        for port in &ports {
            scope.spawn(move || {
                let mut boss = Connection::open(*port);
                boss.ask("AUTH boss pw");
                (0..10).for_each(|n| assert_eq!(boss.ask(&format!("ACL SETUSER many ~{port}:{n}")), "+OK"));
            });
        }
    });
    (0..NODES).for_each(|n| until(ports[n], "AUTH boss pw", "ACL SETUSER many", "+OK"));
    boss.send("ACL GETUSER many\r\n");
    poll::spin(LIMIT, "the patterns are listed", || boss.line().starts_with('~'));
}

#[tokio::test]
async fn a_near_cache_logs_in_and_keeps_what_its_user_may_read() {
    let cluster = Cluster::start("users-near", &["--durability", "memory"]);
    let port = cluster.ports[0];
    assert_eq!(ask(port, &["ACL", "SETUSER", "app", "on", ">pw", "~product:*", "+@all"]).unwrap(), "+OK");
    assert_eq!(ask(port, &["ACL", "SETUSER", "default", "off", "resetpass"]).unwrap(), "+OK");
    (0..NODES).for_each(|n| until(cluster.ports[n], "AUTH app pw", "PING", "+PONG"));
    let login = |password: &str| Some(Login { user: "app".into(), password: password.into() });
    let options = |password| Options {
        login: login(password),
        timeout: std::time::Duration::from_secs(1),
        ..Options::new(cluster.ports.iter().map(|port| format!("127.0.0.1:{port}")))
    };
    assert!(NearCache::connect(options("wrong")).await.is_err());
    let (one, other) =
        (NearCache::connect(options("pw")).await.unwrap(), NearCache::connect(options("pw")).await.unwrap());
    let begun = Instant::now();
    for n in 0..20 {
        other.set("product:1", n.to_string(), None).await.unwrap();
        while one.get("product:1").await.unwrap().as_deref() != Some(n.to_string().as_bytes()) {
            assert!(begun.elapsed() < LIMIT, "the change is not heard of");
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }
    while one.stats().hits == 0 {
        one.get("product:1").await.unwrap();
        assert!(begun.elapsed() < LIMIT, "it is served from this process");
    }
}

/// A connection to a node that has just been started, and its answer to a first request.
fn early(port: u16, request: &str, expected: &str) -> Connection {
    poll::spin(LIMIT, "the node answers", || ask(port, &["PING"]).is_ok());
    let mut connection = Connection::open(port);
    assert_eq!(connection.ask(request), expected, "{request}");
    connection
}

#[test]
fn logins_at_a_node_that_starts_are_checked_again_when_it_has_caught_up() {
    let users = ["boss", "changed", "deleted", "off"].map(|name| format!("{name} on >pw ~* &* +@all"));
    let flags: Vec<&str> = users.iter().flat_map(|user| ["--user", user]).collect();
    let mut cluster = Cluster::start("users-early", &flags);
    let ports = cluster.ports.clone();
    // Its own log has none of the changes, and the others cannot tell it before they are back.
    cluster.kill(0);
    for change in ["SETUSER changed resetpass >new", "SETUSER off off", "SETUSER default resetpass >new"] {
        until(ports[1], "AUTH boss pw", &format!("ACL {change}"), "+OK");
    }
    until(ports[1], "AUTH boss pw", "ACL DELUSER deleted", ":");
    (1..NODES).for_each(|n| cluster.kill(n));
    cluster.run(0);
    let [mut boss, mut changed, mut deleted, mut off] =
        ["boss", "changed", "deleted", "off"].map(|name| early(ports[0], &format!("AUTH {name} pw"), "+OK"));
    let mut default = early(ports[0], "PING", "+PONG");
    let mut subscriber = early(ports[0], "SUBSCRIBE news", "*3");
    assert!(boss.ask("CLUSTER MYID").starts_with('$') && !boss.line().is_empty(), "an operator is served");
    deleted.send("ACL SETUSER evil on nopass +@all\r\n");
    changed.send("ACL SETUSER evil on nopass +@all\r\n");
    (1..NODES).for_each(|n| cluster.run(n));
    for connection in [&mut changed, &mut deleted, &mut off, &mut subscriber] {
        let mut lines = std::iter::repeat_with(|| connection.line()).take_while(|line| !line.is_empty());
        assert!(lines.all(|line| line != "+OK"), "it is closed, and has changed nothing");
    }
    assert!(default.ask("PING").starts_with("-NOAUTH"));
    assert_eq!(default.ask("AUTH new"), "+OK");
    assert_eq!(boss.ask("ACL GETUSER evil"), "$-1");
    // From here on it is as ever: who is in stays.
    until(ports[0], "AUTH new", "ACL SETUSER boss resetpass", "+OK");
    assert_eq!(boss.ask("PING"), "+PONG");
}

#[test]
fn a_file_that_one_node_loads_holds_on_all_and_another_saves_it() {
    fn file(port: u16) -> String {
        format!("{}/users-{}-{port}.acl", env!("CARGO_TARGET_TMPDIR"), std::process::id())
    }
    let cluster = Cluster::start_each("users-file", &["--durability", "memory"], |port| {
        std::fs::write(file(port), "user eve on >pw +ping\n").unwrap();
        vec!["--aclfile".into(), file(port)]
    });
    let ports = &cluster.ports;
    std::fs::write(file(ports[0]), "user bob on >pw ~a* +@all\n").unwrap();
    until(ports[0], "PING", "ACL LOAD", "+OK");
    for port in ports {
        until(*port, "AUTH bob pw", "SET b 1", "-NOPERM");
        assert!(ask(*port, &["AUTH", "eve", "pw"]).unwrap().starts_with("-WRONGPASS"));
    }
    assert_eq!(ask(ports[1], &["ACL", "SAVE"]).unwrap(), "+OK");
    let saved = std::fs::read_to_string(file(ports[1])).unwrap();
    assert!(saved.contains("user bob on #") && !saved.contains("user eve"), "{saved}");
    ports.iter().for_each(|port| std::fs::remove_file(file(*port)).unwrap());
}

#[test]
fn who_came_in_before_a_node_was_given_a_password_stays_when_it_has_caught_up() {
    let mut cluster = Cluster::start("users-configured", &[]);
    (0..NODES).for_each(|n| cluster.kill(n));
    cluster.run(0);
    let mut client = early(cluster.ports[0], "CONFIG SET requirepass new", "+OK");
    (1..NODES).for_each(|n| cluster.run(n));
    until(cluster.ports[0], "AUTH new", "ACL SETUSER bob", "+OK");
    assert_eq!(client.ask("PING"), "+PONG");
}
