//! Clients at the Unix socket.

use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};

use slotcast_testkit::client::LIMIT;

use crate::configuration::Folder;
use crate::node::{Node, binary, until};

/// The replies to inline requests.
fn ask(path: &str, requests: &str) -> std::io::Result<String> {
    let (mut stream, mut replies) = (UnixStream::connect(path)?, String::new());
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(format!("{requests}\r\nQUIT\r\n").as_bytes())?;
    stream.read_to_string(&mut replies).map(|_| replies)
}

#[test]
fn clients_are_served_there_as_at_the_port() {
    let folder = Folder::new("socket");
    let (path, group) = (folder.path("s"), folder.0.metadata().expect("the folder").gid().to_string());
    // What a node has left that was killed.
    drop(UnixListener::bind(&path).expect("a socket"));
    until("no child that is being started holds it", || UnixStream::connect(&path).is_err());
    let mut node =
        Node::start(&["--unixsocket", &path, "--unixsocketperm", "760", "--unixsocketgroup", &group]);
    assert_eq!(std::fs::metadata(&path).expect("the socket").mode() & 0o777, 0o760);
    let replies = ask(&path, "SET k v\r\nCLIENT INFO").expect("served");
    assert!(replies.contains(&format!(" addr={path}:0 ")) && replies.contains(" flags=U "), "{replies}");
    let mut client = node.connect();
    assert_eq!(client.ask("GET k"), "\"v\"");

    let mut waiting = UnixStream::connect(&path).expect("a connection");
    waiting.write_all(b"BLPOP list 0\r\n").expect("sent");
    until("it waits", || client.ask("CLIENT LIST").contains("flags=bU"));
    drop(waiting);
    until("its end is noticed", || !client.ask("CLIENT LIST").contains("flags=bU"));

    assert_eq!(client.ask("CONFIG SET requirepass word"), "OK");
    assert!(ask(&path, "GET k").expect("served").starts_with("-NOAUTH"));
    assert_eq!(client.ask("SHUTDOWN"), "closed");
    assert!(node.child.wait().expect("it ends").success() && !folder.0.join("s").exists());
}

#[test]
fn with_port_0_there_is_no_other_way_in_and_no_other_node_takes_the_socket() {
    let folder = Folder::new("only-socket");
    let command = |name: &str| {
        let mut command = Command::new(binary());
        command.args(["--port", "0", "--save", "", "--dir", &folder.path(""), "--unixsocket", name]);
        command
    };
    let node = Node { child: command("s").stdout(Stdio::null()).spawn().expect("it starts").into(), port: 0 };
    until("it listens", || ask(&folder.path("s"), "PING").is_ok());
    let tcp = std::fs::read_to_string("/proc/net/tcp").expect("the machine's sockets");
    for file in std::fs::read_dir(format!("/proc/{}/fd", node.child.id())).expect("its files").flatten() {
        let target = file.path().read_link().unwrap_or_default().display().to_string();
        let inode = target.strip_prefix("socket:[").map(|inode| inode.trim_end_matches(']'));
        assert!(inode.is_none() || tcp.lines().all(|line| line.split_whitespace().nth(9) != inode));
    }
    folder.write("file", "kept");
    for (name, why) in [("s", "another process listens there"), ("file", "no socket")] {
        let refused = command(name).output().expect("it runs");
        assert!(String::from_utf8_lossy(&refused.stderr).contains(why), "{refused:?}");
    }
    assert!(ask(&folder.path("s"), "PING").is_ok() && folder.read("file") == "kept");
}

#[test]
fn with_an_empty_bind_the_log_says_that_an_import_needs_a_port() {
    let folder = Folder::new("no-bind");
    folder.write("other.rdb", "REDIS0009");
    let mut command = Command::new(binary());
    command.args(["--bind", "", "--dir", &folder.path(""), "--unixsocket", "s", "--logfile", "log"]);
    let _node = Node { child: command.spawn().expect("it starts").into(), port: 0 };
    until("it listens", || ask(&folder.path("s"), "PING").is_ok());
    assert!(
        folder.read("log").contains("other.rdb --to HOST:PORT (this node needs"),
        "{}",
        folder.read("log")
    );
}
