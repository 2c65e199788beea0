//! The recipes of docs/reference/security.md for a new password and a new cluster secret, while a client logs in and writes.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::{ADMIN, accept, has_no_remarks, is_good, replace, restart, run_all, said};
use crate::nodes::{Cluster, LIMIT, NODES};

const NEW: &[&str] = &["--requirepass", "new"];

/// Its secret is its password.
fn start() -> Cluster {
    let mut cluster = Cluster::planned(NODES, "rotation", &["--user", ADMIN]);
    run_all(&mut cluster, &["--requirepass", "old"]);
    cluster.eventually("it takes writes", || {
        increment(cluster.ports[0], "old", "b").is_ok_and(|reply| reply.starts_with(':'))
    });
    cluster
}

/// On a new connection. Nothing, or an error, from a node that is stopping.
fn increment(port: u16, password: &str, key: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(format!("AUTH {password}\r\nINCR {key}\r\n").as_bytes())?;
    BufReader::new(stream).lines().nth(1).unwrap_or(Ok(String::new()))
}

/// Takes a step while a client counts in all shards through all nodes. It gets no error, and no count goes back.
fn under_load(cluster: &mut Cluster, password: &'static str, step: impl FnOnce(&mut Cluster)) {
    let (ports, (running, stopped)) = (cluster.ports.clone(), channel::<()>());
    let client = std::thread::spawn(move || {
        let mut counts = [("a", 0), ("b", 0), ("c", 0)];
        while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
            for (key, count) in &mut counts {
                let replies = ports.iter().filter_map(|port| increment(*port, password, key).ok());
                for reply in replies.filter(|reply| !reply.is_empty() && !reply.starts_with("-MOVED")) {
                    let next: u64 = reply[1..].parse().unwrap_or_else(|_| panic!("{reply}"));
                    assert!(next > std::mem::replace(count, next), "a write is lost");
                }
            }
        }
        assert!(counts.iter().all(|(_, count)| *count > 0), "{counts:?}");
    });
    step(cluster);
    drop(running);
    client.join().unwrap();
}

fn roll(cluster: &mut Cluster, password: &'static str, flags: &[&str]) {
    under_load(cluster, password, |cluster| (0..NODES).for_each(|n| restart(cluster, n, flags)));
    assert!((0..NODES).all(|n| !cluster.log(n).contains("different secrets")));
}

/// The old password lets in neither a client nor a node.
fn has_revoked(cluster: &mut Cluster) {
    has_no_remarks(cluster);
    accept(cluster, "old", &[]);
    let stranger = cluster.add_with(&["--requirepass", "old"]);
    cluster.says(stranger, "different secrets");
}

#[test]
fn a_password_that_is_the_secret_too_is_changed_under_load() {
    let mut cluster = start();
    assert_eq!(said(&cluster, 0, "ACL SETUSER default >new"), "OK");
    accept(&cluster, "new", &[0, 1, 2]);
    accept(&cluster, "old", &[0, 1, 2]);
    roll(&mut cluster, "new", NEW);
    assert_eq!(said(&cluster, 0, "ACL SETUSER default <old"), "OK");
    has_revoked(&mut cluster);
    assert_eq!(cluster.dir.join("0/cluster-key").metadata().unwrap().permissions().mode() & 0o077, 0);
}

#[test]
fn password_and_secret_are_changed_in_the_files_under_load() {
    let mut cluster = start();
    roll(
        &mut cluster,
        "old",
        &["--user", "default on >old >new ~* &* +@all", "--cluster-secret", "secret", "old"],
    );
    is_good(&cluster, 0, "a former cluster secret is still accepted");
    roll(&mut cluster, "new", &["--requirepass", "new", "--cluster-secret", "secret"]);
    has_revoked(&mut cluster);
}

#[test]
fn after_config_set_requirepass_nodes_return_with_either_password() {
    let mut cluster = start();
    (0..NODES).for_each(|n| assert_eq!(said(&cluster, n, "CONFIG SET requirepass new"), "OK"));
    restart(&mut cluster, 2, &["--requirepass", "old"]);
    is_good(&cluster, 2, "requirepass");
    restart(&mut cluster, 2, NEW);
    replace(&mut cluster, 1, NEW);
}

#[test]
fn a_password_from_acl_setuser_lasts_although_config_set_had_said_the_same() {
    let mut cluster = start();
    (0..NODES).for_each(|n| assert_eq!(said(&cluster, n, "CONFIG SET requirepass new"), "OK"));
    assert_eq!(said(&cluster, 0, "ACL SETUSER default resetpass >new"), "OK");
    restart(&mut cluster, 2, &["--requirepass", "old"]);
    is_good(&cluster, 2, "of these users: default.");
    accept(&cluster, "old", &[]);
}
