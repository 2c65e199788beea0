//! A node under test.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use slotcast_testkit::client::{Client, LIMIT, connect};
use slotcast_testkit::ports::next_port;

/// Whether a node listens. It answers once it listens on all its ports, and has forgotten this connection when that ends.
fn answers(port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return false };
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stream.write_all(b"QUIT\r\n").is_ok() && stream.read_to_end(&mut Vec::new()).is_ok_and(|read| read > 0)
}

/// Looks again and again, until it is as it should be.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let since = Instant::now();
    while !is_so() {
        assert!(since.elapsed() < LIMIT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The server under test: this build's, unless SLOTCAST_BINARY names another.
pub fn binary() -> String {
    std::env::var("SLOTCAST_BINARY").unwrap_or(env!("CARGO_BIN_EXE_slotcast").into())
}

/// A running node, killed when dropped.
pub struct Node {
    pub child: Child,
    pub port: u16,
}

impl Node {
    /// Starts a node with further flags, and waits until it answers.
    pub fn start(flags: &[&str]) -> Node {
        Node::start_by(|| Command::new(binary()), flags)
    }

    /// The same with a command that ends by executing the server with its further arguments.
    pub fn start_by(command: impl Fn() -> Command, flags: &[&str]) -> Node {
        let since = Instant::now();
        loop {
            assert!(since.elapsed() < LIMIT, "the node does not start with {flags:?}");
            let port = next_port();
            let child = command()
                .args(["--port", &port.to_string(), "--dir", env!("CARGO_TARGET_TMPDIR"), "--save", ""])
                .args(flags)
                .stdout(Stdio::null())
                .spawn()
                .expect("the node starts");
            let mut node = Node { child, port };
            // A node that finds its port taken ends; the next port may be free.
            while node.child.try_wait().expect("its state").is_none() {
                if answers(port) {
                    return node;
                }
                assert!(since.elapsed() < LIMIT, "the node does not listen");
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    pub fn connect(&self) -> Client {
        connect(self.port)
    }

    /// Bytes of memory the process holds.
    pub fn resident(&self) -> usize {
        let statm = std::fs::read_to_string(format!("/proc/{}/statm", self.child.id())).expect("statm");
        statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("pages") * 4096
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
