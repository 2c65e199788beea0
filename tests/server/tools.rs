//! The operator's commands: `status`, `backup`, `restore`, `cluster` and `completions`, and the logins of `--load --to`.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use slotcast_testkit::authority::{Authority, directory};
use slotcast_testkit::client::{Client, connect};
use slotcast_testkit::ports::{next_port, ports};
use slotcast_testkit::proxy::Proxy;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, run_with, succeeds, until};
use crate::saving::folder;
use crate::script::Redis;

pub fn run(words: &[&str]) -> (Option<i32>, String) {
    run_with(|command| command, words)
}

#[track_caller]
pub fn refused(words: &[&str]) -> String {
    let (code, said) = run(words);
    assert_eq!(code, Some(1), "{words:?}: {said}");
    said
}

/// A key that expires, a function and a user with a selector.
fn fill(client: &mut Client) {
    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    for words in [
        &["SET", "a", "1", "PXAT", "4102444800000"][..],
        &["FUNCTION", "LOAD", "REPLACE", library],
        &["ACL", "SETUSER", "shop", "reset", "on", ">secret", "~cart:*", "+get", "(~log:* +set)"],
    ] {
        until("it takes writes", || !client.call(words).contains("(error)"));
    }
}

#[track_caller]
fn assert_filled(client: &mut Client) {
    assert_eq!(client.ask("PEXPIRETIME a"), "(integer) 4102444800000");
    assert_eq!(client.ask("FCALL f 1 a"), "(integer) 7");
    until("the user is there", || client.ask("ACL DRYRUN shop SET log:1 x") == "OK");
    assert_ne!(client.ask("ACL DRYRUN shop SET cart:1 x"), "OK");
}

#[test]
fn a_single_node_is_backed_up_and_restored_with_its_users() {
    let (from, to) = (Node::start(&[]), Node::start(&["--requirepass", "p@ss"]));
    let (mut source, mut target, dir) = (from.connect(), to.connect(), folder("backup-single"));
    fill(&mut source);
    source.ask("SELECT 5");
    source.ask("RPUSH list a b");
    let (from, to) = (format!("127.0.0.1:{}", from.port), format!("redis://:p%40ss@127.0.0.1:{}", to.port));
    assert!(succeeds(&["status", &from]).contains("a single node with 2 keys"));
    let said = succeeds(&["backup", &from, &dir]);
    assert!(
        said.starts_with("2 keys, 1 function libraries and 2 users") && said.lines().count() == 1,
        "{said}"
    );
    assert_eq!(fs::metadata(format!("{dir}/users.acl")).unwrap().permissions().mode() & 0o077, 0);
    assert!(refused(&["backup", &from, &dir]).contains("is not empty"));

    target.ask("AUTH p@ss");
    let file = format!("{dir}/keys-1.rdb");
    let whole = fs::read(&file).unwrap();
    fs::write(&file, [&whole[..whole.len() - 8], b"checksum"].concat()).unwrap();
    assert!(refused(&["restore", &dir, &to]).contains("checksum"));
    fs::remove_file(&file).unwrap();
    assert!(refused(&["restore", &dir, &to]).contains("incomplete"));
    assert_eq!(target.ask("DBSIZE"), "(integer) 0");
    fs::write(&file, whole).unwrap();
    for swapped in [["restore", &to, &dir], ["backup", &dir, &to]] {
        let said = refused(&swapped);
        assert!(said.contains("where the folder belongs") && !said.contains("p%40ss"), "{said}");
    }
    // As an editor on Windows saves it.
    let users = format!("{dir}/users.acl");
    fs::write(&users, format!("\u{feff}{}", fs::read_to_string(&users).unwrap().replace('\n', "\r\n")))
        .unwrap();

    target.ask("SET a newer");
    target.ask("ACL SETUSER shop off");
    assert!(succeeds(&["restore", &dir, &to]).contains("1 keys restored; 1 that exist were kept"));
    assert_eq!(target.ask("GET a"), "\"newer\"");
    assert!(target.ask("AUTH shop secret").contains("WRONGPASS"));
    assert!(succeeds(&["restore", &dir, &to, "--replace"]).contains("the user default differs"));
    assert_filled(&mut target);
    target.ask("SELECT 5");
    assert_eq!(target.ask("LLEN list"), "(integer) 2");
    assert_eq!(target.ask("AUTH shop secret"), "OK");
    let anonymous = to.replace(":p%40ss@", "");
    let (code, said) = run(&["status", &anonymous]);
    assert!(code == Some(2) && said.contains("REDISCLI_AUTH"), "{said}");
    succeeds(&["restore", &dir, &to, "--all-users"]);
    succeeds(&["status", &anonymous]);
}

#[test]
fn status_reads_a_single_redis_too() {
    let Some(redis) = Redis::start() else {
        // Not `eprintln!`, which a test that passes keeps to itself.
        let line = "SKIPPED tools::status_reads_a_single_redis_too: redis-server is not installed\n";
        return std::io::stderr().write_all(line.as_bytes()).expect("it is said");
    };
    connect(redis.port).ask("SET k v");
    assert!(
        succeeds(&["status", &format!("127.0.0.1:{}", redis.port)]).contains("a single node with 1 keys")
    );
}

#[test]
fn an_import_logs_in_by_url_user_and_variable_and_checks_certificates() {
    let (ca, stranger) =
        (Authority::new(&directory("tools"), "ca"), Authority::new(&directory("tools"), "other"));
    let (me, port) = (ca.sign("node"), next_port().to_string());
    let identity = ["--tls-cert-file", &me.certificate, "--tls-key-file", &me.key];
    let trusting = [&identity[..], &["--tls-ca-cert-file", &ca.file]].concat();
    let node = Node::start(&[&trusting[..], &["--tls-port", &port, "--requirepass", "secret"]].concat());
    let mut client = node.connect();
    client.ask("AUTH secret");
    client.ask("ACL SETUSER loader on >other ~* +@all");
    let file = format!("{}/appendonly.aof", folder("logins"));
    fs::write(&file, ["SET", "a", "1"].iter().collect::<OwnedArgs>().encoded()).unwrap();
    let (plain, secure) = (format!("127.0.0.1:{}", node.port), format!("rediss://loader@localhost:{port}"));
    let distrusting = [&identity[..], &["--tls-ca-cert-file", &stranger.file]].concat();
    for (password, to, flags, outcome) in [
        ("secret", &plain, &[] as &[&str], "restored=1"),
        ("other", &plain, &["--user", "loader"], "restored=1"),
        ("other", &secure, &trusting, "restored=1"),
        ("other", &plain, &[], "WRONGPASS"),
        ("other", &secure, &distrusting, "invalid peer certificate"),
    ] {
        let words = [&["--load", &file, "--to", to], flags].concat();
        let (code, said) = run_with(|command| command.env("REDISCLI_AUTH", password), &words);
        assert!(said.contains(outcome), "{words:?}: {said}");
        assert_eq!(client.ask("DEL a") == "(integer) 1", code == Some(0), "{words:?}");
    }
}

/// The folder of a cluster that is stopped when this is dropped.
struct Trial(String);

impl Drop for Trial {
    fn drop(&mut self) {
        run(&["cluster", "down", "--dir", &self.0]);
    }
}

#[test]
fn a_trial_cluster_comes_up_is_backed_up_and_goes_down() {
    let in_a_row = || Some(ports(9)).filter(|ports| ports[8] == ports[0] + 8);
    let base = std::iter::repeat_with(in_a_row).flatten().next().expect("ports")[0];
    let [first, standalone, console] = [0, 3, 6].map(|offset| (base + offset).to_string());
    let (trial, backups) = (Trial(folder("trial")), folder("trial-backups"));
    let cluster = |words: &[&str]| run(&[&["cluster", "--dir", &trial.0], words].concat());
    let up = ["up", "--base-port", &first, "--sentinel-port", "0", "--standalone-port", &standalone];
    let (code, said) = cluster(&[&up[..], &["--metrics-port", "0", "--", "--maxmemory", "x"]].concat());
    assert!(code == Some(1) && said.contains("ended at its start") && said.contains("maxmemory"), "{said}");
    let (code, said) = cluster(&[&up[..], &["--metrics-port", &console]].concat());
    assert_eq!(code, Some(0), "{said}");
    for words in ["3 shards: job queues", "need a numbered database", "/1\n"] {
        assert!(said.contains(words), "no {words:?} in {said}");
    }
    let is_named =
        |(code, said): (_, String)| code == Some(0) && said.contains(&format!("http://127.0.0.1:{console}/"));
    until("the console is named", || is_named(cluster(&["status"])));
    let [url, plain] = [&first, &standalone].map(|port| format!("redis://127.0.0.1:{port}"));
    until("the nodes are listed", || run(&["status", &url]).1.contains(&format!(":{first}  up")));
    let proxy = Proxy::start(base + 3);
    let mapped = proxy.address.to_string();
    until("a standalone port tells its cluster's health", || {
        let (code, said) = run(&["status", &mapped]);
        code == Some(0) && said.contains("standalone port") && said.contains("health: good")
    });
    let other_port = (base + 1).to_string();
    let (code, said) = cluster(&["up", "--base-port", &other_port]);
    assert!(code == Some(1) && said.contains(&first), "{said}");
    // The plain `up` below shows that they are not remembered either.
    for new in [&["up", "--", "--maxmemroy", "100mb"][..], &["up", "--metrics-port", "0"]] {
        let (code, said) = cluster(new);
        assert!(code == Some(1) && said.contains("other settings, and keep them: 1, 2, 3"), "{said}");
    }
    assert_eq!(cluster(&[&up[..], &["--quiet"]].concat()), (Some(0), String::new()));

    let mut client = connect(base + 3);
    fill(&mut client);
    for number in 0..20 {
        until("it is written", || client.ask(&format!("SET key:{number} {number}")) == "OK");
    }
    for (name, url) in [("synced", &url), ("scanned", &plain)] {
        assert!(
            succeeds(&["backup", url, &format!("{backups}/{name}")])
                .contains("21 keys, 1 function libraries")
        );
    }
    for request in ["FLUSHALL", "FUNCTION FLUSH", "ACL DELUSER shop"] {
        until(request, || !client.ask(request).contains("(error)"));
    }
    succeeds(&["restore", &format!("{backups}/synced"), &url, "--replace"]);
    assert_filled(&mut client);

    assert!(cluster(&["down"]).1.starts_with("3 nodes"));
    assert_eq!((cluster(&["status"]).0, run(&["status", &url]).0), (Some(2), Some(2)));
    assert_eq!(cluster(&["up", "--quiet"]), (Some(0), String::new()));
    until("keys and ports are as before", || connect(base + 3).ask("GET key:19") == "\"19\"");
    cluster(&["down"]);
    let full = ["up", "--quiet", "--", "--maxmemory", "1"];
    assert_eq!(cluster(&full), (Some(0), String::new()), "a full cluster serves too");
    until("it is full", || connect(base + 3).ask("SET key:19 other").contains("OOM"));
}

#[test]
fn the_nodes_of_a_trial_cluster_are_stopped_restarted_added_and_removed() {
    let in_a_row = || Some(ports(8)).filter(|ports| ports[7] == ports[0] + 7);
    let base = std::iter::repeat_with(in_a_row).flatten().next().expect("ports")[0];
    let trial = Trial(folder("trial-verbs"));
    let cluster = |line: &str| run(&[vec!["cluster", "--dir", &trial.0], line.split(' ').collect()].concat());
    let check = |line: &str, code: i32, text: &str| {
        let (ended, said) = cluster(line);
        assert!(ended == Some(code) && said.contains(text), "{line}: {ended:?}, {said}");
    };
    let shows =
        |state: &str| cluster("status").1.lines().any(|row| row.starts_with("2  ") && row.contains(state));
    let id = |number: u16| connect(base + number - 1).ask("CLUSTER MYID");
    let file = |number: u16, end: &str| format!("{}/{}{end}", trial.0, base + number - 1);
    check("kill 1", 1, "there is no cluster");
    let further = format!("--standalone-port {} --sentinel-port 0 --metrics-port 0", base + 4);
    check(&format!("up --base-port {base} {further} -- --hz 1{{node}}"), 0, "");
    until("it is written", || connect(base + 4).ask("SET key value") == "OK");
    check("kill 4", 1, "there is no node 4");
    let before = id(2);
    for (line, state) in [("pause 2", "paused"), ("resume 2", "running"), ("kill 2", "stopped")] {
        check(line, 0, "");
        until(state, || shows(state));
    }
    // As if the system had given the node's pid to this test.
    fs::write(file(2, ".pid"), format!("{} 1\n", std::process::id())).unwrap();
    check("kill 2", 1, "node 2 is not running");
    check("logs 2", 0, &fs::read_to_string(file(2, ".log")).unwrap());
    check("restart 2 -- --hz x", 1, "ended at its start");
    check("restart 2", 0, "");

    until("it is healthy", || cluster("status").0 == Some(0));
    check("replace 2 --dry-run", 0, "an empty node");
    assert_eq!(id(2), before);
    check("add", 0, "");
    check("remove 1 --dry-run", 0, &format!(":{base} leaves the cluster"));
    check("remove 1", 0, "");
    assert!(!fs::exists(file(1, "")).unwrap());
    check("stop 2", 0, "");
    assert!(shows("stopped"));
    check("replace 2 -- --hz x", 1, "has kept its data");
    assert!(fs::exists(file(2, "/wal")).unwrap());
    check("replace 2", 0, "");
    assert_ne!(id(2), before);
    assert!(connect(base + 1).ask("CONFIG GET hz").contains("12"), "node 2 keeps its number and flags");
    until("it has the key and its port", || connect(base + 5).ask("GET key") == "\"value\"");

    check("clean", 0, "");
    assert!(TcpStream::connect(("127.0.0.1", base + 1)).is_err());
    assert_eq!(fs::read_dir(&trial.0).unwrap().count(), 1, "only the log of the removed node stays");
    fs::create_dir_all(file(1, "/photos")).unwrap();
    check("clean", 1, "cannot be removed");
    assert!(fs::exists(file(1, "/photos")).unwrap());
}

#[test]
fn completions_know_commands_and_directives() {
    for shell in ["bash", "zsh", "fish"] {
        let script = succeeds(&["completions", shell]);
        assert!(
            ["restore", "all-users", "dry-run", "maxmemory-policy"].iter().all(|word| script.contains(word)),
            "{shell}"
        );
    }
    assert!(refused(&["completions", "cmd"]).contains("bash"));
    assert!(succeeds(&["--help"]).contains("slotcast backup"));
}

#[test]
fn a_configuration_file_may_have_the_name_of_a_command() {
    let dir = folder("named");
    for name in ["cluster", "status", "backup", "help"] {
        fs::write(format!("{dir}/{name}"), "port 7000\n").unwrap();
        let (code, said) = run_with(|command| command.current_dir(&dir), &[name, "--check-config"]);
        assert_eq!((code, said.as_str()), (Some(0), "the configuration is good\n"));
    }
}
