//! Whose a directory is, and what is on which disk.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use slotcast_testkit::ports::ports;
use slotcast_testkit::server::Server;

use crate::nodes::{Cluster, Connection, LIMIT, NODES, ask};
use crate::standalone::{OFFSET, start};

#[test]
fn waitaof_counts_the_disks_that_have_the_last_write() {
    let mut cluster = Cluster::start("waitaof", &[]);
    let writes =
        |n: &usize| ask(cluster.ports[*n], &["SET", "key", "value"]).is_ok_and(|reply| reply == "+OK");
    let leader = (0..NODES).find(writes).unwrap();
    let mut client = Connection::open(cluster.ports[leader]);
    assert_eq!(client.ask("SET key other"), "+OK");
    assert_eq!([client.ask("WAITAOF 1 2 20000"), client.line(), client.line()], ["*2", ":1", ":2"]);
    cluster.kill((leader + 1) % NODES);
    assert_eq!(client.ask("SET key another"), "+OK");
    assert_eq!([client.ask("WAITAOF 1 2 10000"), client.line(), client.line()], ["*2", ":1", ":1"]);
    let mut client = Connection::open(cluster.ports[leader]);
    assert_eq!(client.ask("SET key third"), "+OK");
    assert_eq!([client.ask("WAITAOF 1 1 20000"), client.line(), client.line()], ["*2", ":1", ":1"]);
}

#[test]
fn waitaof_waits_for_no_disk_where_there_is_none() {
    let cluster = Cluster::start("waitaof-memory", &["--durability", "memory"]);
    let refused = "-ERR WAITAOF cannot be used when numlocal is set but durability is memory.";
    assert_eq!(ask(cluster.ports[0], &["WAITAOF", "1", "0", "0"]).unwrap(), refused);
}

#[test]
fn a_directory_in_use_is_refused_to_a_second_process() {
    let cluster = Cluster::start("lock", &[]);
    let second = Command::new(env!("CARGO_BIN_EXE_slotcast"))
        .args(["--port", &ports(1)[0].to_string()])
        .args(["--dir", &cluster.dir.join("0").to_string_lossy(), "--cluster-enabled", "yes"])
        .args(["--cluster-seeds", &format!("127.0.0.1:{}", cluster.ports[0])])
        .output()
        .unwrap();
    assert!(!second.status.success());
    let said = String::from_utf8_lossy(&second.stdout) + String::from_utf8_lossy(&second.stderr);
    assert!(said.contains("another process uses this directory"), "{said}");
    assert_eq!(cluster.ask(&["SET", "key", "value"]), "+OK");
}

#[test]
fn a_disk_error_on_all_nodes_takes_no_copy_away() {
    let mut cluster = Cluster::start("disk-error", &[]);
    cluster.write(0..20);
    // A copy removes what is left of an unfinished snapshot when it starts, and cannot if that is a directory.
    for (failures, name) in [(1, "1-1-0.part"), (2, "0-1-0.part")] {
        let obstacles: Vec<_> =
            (0..NODES).map(|n| cluster.dir.join(format!("{n}/snapshots/{name}"))).collect();
        (0..NODES).for_each(|n| cluster.kill(n));
        obstacles.iter().for_each(|path| std::fs::create_dir(path).unwrap());
        (0..NODES).for_each(|n| cluster.run(n));
        let has_failed = |n| cluster.log(n).matches("the disk below dir has failed (").count() >= failures;
        cluster.eventually("every disk has failed", || (0..NODES).all(has_failed));
        (0..NODES).for_each(|n| cluster.kill(n));
        obstacles.iter().for_each(|path| std::fs::remove_dir(path).unwrap());
        (0..NODES).for_each(|n| cluster.run(n));
        cluster.serves();
        cluster.has(0..20);
    }
}

/// A small disk of a node's own, with what was in its directory. It is in memory and in a namespace of its own, so that no
/// special rights are needed; it lasts as long as the process that holds it.
pub struct SmallDisk {
    holder: Server,
    filler: PathBuf,
}

impl SmallDisk {
    pub fn new(dir: &Path, megabytes: usize) -> SmallDisk {
        let line = r#"cp -a "$0" "$0.before" && mount -t tmpfs -o size="$1"m none "$0" && cp -a "$0.before/." "$0" && echo there && exec cat"#;
        let mut command = Command::new("unshare");
        command
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", line])
            .arg(dir)
            .arg(megabytes.to_string());
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = String::new();
        BufReader::new(holder.stdout.as_mut().unwrap()).read_line(&mut said).unwrap();
        assert_eq!(said, "there\n", "namespaces of users are needed for this test");
        let root = PathBuf::from(format!("/proc/{}/root", holder.id()));
        let filler = root.join(dir.strip_prefix("/").unwrap()).join("filler");
        SmallDisk { holder: holder.into(), filler }
    }

    /// What a command begins with to be run where the disk is.
    pub fn enter(&self) -> Vec<String> {
        let pid = self.holder.id().to_string();
        ["nsenter", "--user", "--mount", "--preserve-credentials", "--target", &pid]
            .map(str::to_owned)
            .to_vec()
    }

    pub fn fill(&self) {
        let mut filler = std::fs::File::options().create(true).append(true).open(&self.filler).unwrap();
        while filler.write_all(&[0; 4096]).is_ok() {}
    }

    pub fn remove_reserve(&self) {
        remove_reserve(&self.filler.with_file_name("wal"));
    }

    pub fn make_room(&self) {
        std::fs::remove_file(&self.filler).unwrap();
    }
}

/// Removes the files with which a node holds room back beside its log.
pub fn remove_reserve(wal: &Path) {
    for file in std::fs::read_dir(wal).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("reserve-") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
}

#[test]
fn with_a_full_disk_the_others_go_on_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start("full", &[]);
    cluster.write(0..20);
    cluster.stop(2);
    let disk = SmallDisk::new(&cluster.dir.join("2"), 40);
    cluster.through.insert(2, disk.enter());
    cluster.run(2);
    cluster.serves();
    disk.fill();
    let (begun, value) = (Instant::now(), "x".repeat(100_000));
    for n in 0.. {
        assert_eq!(cluster.ask(&["SET", &format!("large:{}", n % 30), &value]), "+OK");
        if cluster.log(2).contains("the disk below dir is full") {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "its disk does not become full");
    }
    cluster.write(20..60);
    (0..NODES).for_each(|n| cluster.kill(n));
    disk.make_room();
    (0..NODES).for_each(|n| cluster.run(n));
    cluster.serves();
    cluster.has(0..60);
    assert!(!cluster.log(2).contains("damaged"), "{}", cluster.log(2));
}

#[test]
fn a_client_that_has_shut_its_sending_half_is_told_the_disks_that_have_its_write() {
    let cluster = Cluster::start("waitaof-half-closed", &["--cluster-shards", "1"]);
    cluster.is_led_at_home();
    let mut client = slotcast_testkit::client::connect(cluster.ports[0]);
    assert_eq!(client.ask("SET key 1"), "OK");
    let on_all_disks = client.ask("WAITAOF 1 2 0");
    client.send(b"WAITAOF 1 5 0\r\n");
    client.stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(client.next().unwrap().to_string(), on_all_disks);
}

#[test]
fn an_unblocked_client_is_told_the_disks_that_have_its_write() {
    let cluster = start("waitaof-unblocked", &["--cluster-shards", "1"]);
    cluster.is_led_at_home();
    for port in [cluster.ports[0], cluster.ports[1] + OFFSET] {
        let [mut client, mut other] = [port; 2].map(slotcast_testkit::client::connect);
        let unblock = client.ask("CLIENT ID").replace("(integer)", "CLIENT UNBLOCK");
        assert_eq!(client.ask("SET key 1"), "OK");
        let on_all_disks = client.ask("WAITAOF 1 2 0");
        // Its last round of questions is too short for any disk.
        assert_eq!(client.ask("WAITAOF 1 5 1001"), on_all_disks, "at {port}");
        client.send(b"WAITAOF 1 5 0\r\n");
        // Nothing shows that the disks have answered. Another node asks them in rounds of a second.
        std::thread::sleep(Duration::from_millis(1500));
        assert_eq!(other.ask(&unblock), "(integer) 1");
        assert_eq!(client.next().unwrap().to_string(), on_all_disks, "at {port}");
    }
}
