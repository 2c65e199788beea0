//! What a service manager and logrotate expect: `supervised`, `pidfile` and `logfile`.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use slotcast_testkit::client::LIMIT;

use crate::configuration::Folder;
use crate::node::{Node, binary, until};

#[test]
fn systemd_is_told_when_the_node_is_ready_and_when_it_stops() {
    let folder = Folder::new("systemd");
    let manager = UnixDatagram::bind(folder.path("notify")).expect("a socket");
    manager.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let told = || {
        let mut message = [0; 200];
        let length = manager.recv(&mut message).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let command = || {
        let mut command = Command::new(binary());
        command.env("NOTIFY_SOCKET", folder.path("notify"));
        command
    };
    let mut node = Node::start_by(command, &["--supervised", "systemd", "--pidfile", &folder.path("pid")]);
    assert!(told().lines().any(|line| line == "READY=1"));
    assert_eq!(folder.read("pid"), format!("{}\n", node.child.id()));
    assert_eq!(node.connect().ask("SHUTDOWN"), "closed");
    assert_eq!(told().trim(), "STOPPING=1");
    assert!(node.child.wait().expect("it ends").success() && !folder.0.join("pid").exists());
}

#[test]
fn the_log_is_appended_to_a_file_in_dir_that_may_be_moved_away() {
    let folder = Folder::new("logfile");
    folder.write("log", "earlier\n");
    let node = Node::start(&["--dir", &folder.path(""), "--logfile", "log"]);
    until("the start is logged", || folder.read("log").contains("ready to accept connections"));
    std::fs::rename(folder.path("log"), folder.path("log.1")).expect("moved");
    assert_eq!(node.connect().ask("SHUTDOWN"), "closed");
    until("the end is logged", || folder.read("log").contains("bye"));
    assert!(folder.read("log.1").starts_with("earlier\n") && !folder.read("log.1").contains("bye"));
}

#[test]
fn files_that_cannot_be_written_keep_no_node_from_starting() {
    let node =
        Node::start(&["--logfile", "/nowhere/log", "--pidfile", "/nowhere/pid", "--appendfsync", "often"]);
    assert!(node.connect().ask("CONFIG GET appendfsync").contains("always"));
}
