//! A single node on a hung or full disk: only what must be stored waits for it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use slotcast_testkit::authority::Authority;
use slotcast_testkit::bad_disk::BadDisk;
use slotcast_testkit::client::Client;
use slotcast_testkit::ports::next_port;
use slotcast_wire::args::OwnedArgs;

use crate::metrics::request;
use crate::node::{Node, binary, until};
use crate::parking_cases;
use crate::saving::{folder, stop};

/// Logs 6,000 lines of 1 kB, more than the log's queue holds.
const FLOOD: &str = "EVAL for\ti=1,6000\tdo\tredis.log(redis.LOG_WARNING,string.rep('x',1000))end 0";

struct Scene {
    node: Node,
    disk: BadDisk,
    metrics_port: u16,
}

impl Scene {
    fn start(dir: &str, flags: &[&str]) -> Scene {
        let disk = BadDisk::new(Path::new(dir));
        let metrics_port = next_port();
        let command = || {
            let mut command = Command::new(binary());
            command.envs(disk.environment());
            command
        };
        let node = Node::start_by(
            command,
            &[&["--dir", dir, "--metrics-port", &metrics_port.to_string()], flags].concat(),
        );
        Scene { node, disk, metrics_port }
    }

    fn ask(&self, line: &str) -> String {
        self.node.connect().ask(line)
    }

    /// A new connection that has sent a request.
    fn send(&self, line: &str) -> Client {
        let mut client = self.node.connect();
        client.send(OwnedArgs::from_iter(line.split(' ')).encoded());
        client
    }

    fn figure(&self, name: &str) -> usize {
        self.node.connect().figure("default", name)
    }

    fn assert_serves(&self) {
        assert_eq!(
            [self.ask("PING"), self.ask("GET absent"), self.ask("CONFIG SET hz 11")],
            ["PONG", "(nil)", "OK"]
        );
        for path in ["/live", "/metrics"] {
            assert_eq!(request(self.metrics_port, "GET", path, "").0, 200);
        }
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("it exits", || self.node.child.try_wait().expect("its state").is_some());
        self.node.child.wait().expect("its state").code()
    }
}

fn is_unanswered(client: &Client) -> bool {
    let limit = client.stream.read_timeout().expect("a timeout");
    client.stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let is_silent = client.stream.peek(&mut [0]).is_err();
    client.stream.set_read_timeout(limit).expect("a timeout");
    is_silent
}

#[test]
fn only_replies_that_show_an_unlogged_write_wait() {
    for (fsync, write, read) in [
        ("everysec", "SET a 2", "MGET b a"),
        ("always", "RENAME a c", "GET c"),
        ("no", "EVAL redis.call('del','a') 0", "EVAL_RO return(redis.call('get','a')) 0"),
        ("everysec", "FLUSHALL", "GET b"),
    ] {
        let scene = Scene::start(&folder("hung-reads"), &["--appendonly", "yes", "--appendfsync", fsync]);
        assert_eq!(scene.ask("MSET a 1 b 1 {a}b 1"), "OK");
        let mut transaction = scene.node.connect();
        assert_eq!([transaction.ask("MULTI"), transaction.ask("GET a")], ["OK", "QUEUED"]);
        let mut tracker = scene.node.connect();
        for request in ["HELLO 3", "CLIENT TRACKING ON", "GET a"] {
            tracker.ask(request);
        }
        scene.disk.hang();
        let writer = scene.send(write);
        until("the write executes", || scene.figure("mem_aof_buffer") > 0);
        transaction.send(b"EXEC\r\n");
        let waiters = [writer, transaction, tracker, scene.send(read), scene.send("DBSIZE")];
        if write != "FLUSHALL" {
            scene.assert_serves();
            assert_eq!(scene.ask("EXISTS b {a}b"), "(integer) 2");
        }
        assert_eq!(waiters.each_ref().map(is_unanswered), [true; 5], "{write}");
        scene.disk.heal();
        for mut waiter in waiters {
            assert!(!waiter.next().expect("a reply").to_string().contains("error"));
        }
    }
}

#[test]
fn writers_do_not_pile_up_behind_a_hung_log() {
    let scene = Scene::start(&folder("hung-writers"), &["--appendonly", "yes", "--io-threads", "1"]);
    assert_eq!(scene.ask("SET a 1"), "OK");
    let threads = parking_cases::threads(scene.node.child.id());
    scene.disk.hang();
    let large = format!("SET a {}", "x".repeat(1 << 20));
    for _ in 0..100 {
        scene.send(&large);
    }
    // One is inside the write, and one asks.
    until("clients that have gone are closed", || scene.figure("connected_clients") <= 2);
    assert!(scene.figure("mem_aof_buffer") < 70 << 20);
    assert!(parking_cases::threads(scene.node.child.id()) < threads + 10);
    let mut held = scene.send("SET absent 1");
    assert!(is_unanswered(&held));
    scene.assert_serves();
    assert_eq!(scene.ask("CONFIG SET appendonly no"), "OK");
    assert_eq!(held.next().expect("a reply").to_string(), "OK");
}

#[test]
fn expiry_on_a_slow_disk_starves_no_write() {
    let scene = Scene::start(&folder("slow-syncs"), &["--appendonly", "yes", "--appendfsync", "always"]);
    assert_eq!(scene.ask("EVAL for\ti=1,600\tdo\tredis.call('set',i,1,'px',i*100)end 0"), "(nil)");
    scene.disk.delay_syncs(Duration::from_millis(2200));
    assert_eq!([scene.ask("SET a 1"), scene.ask("SET a 2")], ["OK", "OK"]);
}

#[test]
fn a_stop_that_must_save_serves_until_the_disk_is_back() {
    let dir = folder("hung-save");
    let mut scene = Scene::start(&dir, &[]);
    scene.disk.hang();
    assert_eq!([scene.ask("SET a 1"), scene.ask("BGSAVE")], ["OK", "Background saving started"]);
    assert_eq!(scene.ask("SHUTDOWN SAVE"), "closed");
    until("it is stopping", || request(scene.metrics_port, "GET", "/ready", "").0 == 503);
    scene.node.child.signal(Signal::SIGTERM);
    // Longer than the interval of the node's looks at its files.
    std::thread::sleep(Duration::from_millis(1500));
    scene.assert_serves();
    assert_eq!(scene.ask("SET a 2"), "OK");
    scene.disk.heal();
    assert_eq!(scene.exit_code(), Some(0));
    assert_eq!(Node::start(&["--dir", &dir]).connect().ask("GET a"), "\"2\"");
}

#[test]
fn a_stop_that_need_not_save_gives_up_on_the_disk() {
    let dir = folder("hung-stop");
    let mut scene =
        Scene::start(&dir, &["--appendonly", "yes", "--shutdown-on-sigterm", "save", "--pidfile", "pid"]);
    assert_eq!(scene.ask("SET a 1"), "OK");
    scene.disk.hang();
    scene.node.child.signal(Signal::SIGTERM);
    until("it is stopping", || request(scene.metrics_port, "GET", "/ready", "").0 == 503);
    assert_eq!(scene.ask("SHUTDOWN NOSAVE"), "closed");
    assert_eq!(scene.exit_code(), Some(1));
    assert_eq!(Node::start(&["--dir", &dir]).connect().ask("GET a"), "\"1\"");
}

#[test]
fn commands_on_small_files_time_out() {
    let dir = folder("hung-files");
    let ca = Authority::new(Path::new(&dir), "ca");
    let me = ca.sign("node");
    fs::write(format!("{dir}/users"), "").expect("a file");
    let port = next_port().to_string();
    let tls = ["--tls-cert-file", &me.certificate, "--tls-key-file", &me.key, "--tls-ca-cert-file", &ca.file];
    let scene = Scene::start(&dir, &[&["--aclfile", "users", "--tls-port", &port], &tls[..]].concat());
    let requests = ["ACL SAVE", "ACL LOAD", "CONFIG SET tls-auth-clients no"];
    scene.disk.hang();
    for request in requests.repeat(20) {
        assert!(scene.ask(request).contains("ERR"), "{request}");
    }
    scene.assert_serves();
    scene.disk.heal();
    for request in requests {
        until(request, || scene.ask(request) == "OK");
    }
}

#[test]
fn log_lines_that_the_disk_does_not_take_are_counted() {
    for fault in [BadDisk::hang, BadDisk::fill] {
        let dir = folder("bad-logfile");
        let scene = Scene::start(&dir, &["--logfile", "log"]);
        let log = || fs::read_to_string(format!("{dir}/log")).expect("a log");
        until("the start is logged", || log().contains("ready to accept"));
        fault(&scene.disk);
        assert_eq!(scene.ask(FLOOD), "(nil)");
        scene.assert_serves();
        scene.disk.heal();
        until("every line is written or counted", || {
            let count = |line: &str| match line.split_once("dropped=") {
                Some((_, count)) => count.parse().unwrap_or(0),
                None => usize::from(line.contains("xxx")),
            };
            log().contains("dropped=") && log().lines().map(count).sum::<usize>() >= 6000
        });
        stop(scene.node);
        assert!(log().ends_with("bye\n"));
    }
}

#[test]
fn a_pipe_that_nobody_reads_stops_nothing() {
    let pipe = format!("{}/pipe", folder("unread-pipe"));
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    let command = || {
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$@\" 1<>\"$0\" 2>&1", &pipe, &binary()]);
        command
    };
    let node = Node::start_by(command, &[]);
    assert_eq!(node.connect().ask(FLOOD), "(nil)");
    stop(node);
}
