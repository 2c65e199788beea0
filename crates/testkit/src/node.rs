//! A single node under test.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::client::{Client, LIMIT, connect};
use crate::poll;
use crate::ports::next_port;
use crate::server::Server;

/// Whether a node listens. It answers once it listens on all its ports, and has forgotten this connection when that ends.
fn answers(port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return false };
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stream.write_all(b"QUIT\r\n").is_ok() && stream.read_to_end(&mut Vec::new()).is_ok_and(|read| read > 0)
}

/// Looks again and again, until it is as it should be.
#[track_caller]
pub fn until(what: &str, is_so: impl FnMut() -> bool) {
    poll::until(LIMIT, what, is_so);
}

/// The server under test: this build's, unless SLOTCAST_BINARY names another.
pub fn binary() -> String {
    std::env::var("SLOTCAST_BINARY")
        .unwrap_or_else(|_| profile_folder().join("slotcast").display().to_string())
}

/// Runs a command of the binary to its end, and returns its exit code and all its output.
pub fn run_with(prepare: impl FnOnce(&mut Command) -> &mut Command, words: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new("timeout");
    command
        .args(["--foreground", "300", &binary()])
        .args(words)
        .env_remove("REDISCLI_AUTH")
        .stdin(Stdio::null());
    let ended = prepare(&mut command).output().expect("it runs");
    (ended.status.code(), String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned())
}

/// The output of a command of the binary, which must succeed.
#[track_caller]
pub fn succeeds(words: &[&str]) -> String {
    let (code, said) = run_with(|command| command, words);
    assert_eq!(code, Some(0), "{words:?}: {said}");
    said
}

/// Where nodes keep their data: cargo's `CARGO_TARGET_TMPDIR`, which it does not tell a library.
pub(crate) fn scratch() -> PathBuf {
    profile_folder().with_file_name("tmp")
}

/// The folder with the server's binary. How deep cargo puts test programs below it is cargo's affair, so its lock file tells.
fn profile_folder() -> PathBuf {
    let program = std::env::current_exe().expect("the test program's path");
    let locked = program.ancestors().find(|folder| folder.join(".cargo-lock").exists());
    locked.or(program.parent()).expect("the program's folder").to_owned()
}

/// A running node, killed when dropped.
pub struct Node {
    /// Its process.
    pub child: Server,
    /// Where clients reach it.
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
                .args(["--port", &port.to_string(), "--save", "", "--dir"])
                .arg(scratch())
                .args(flags)
                .stdout(Stdio::null())
                .spawn()
                .expect("the node starts");
            let mut node = Node { child: child.into(), port };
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

    /// A new connection.
    pub fn connect(&self) -> Client {
        connect(self.port)
    }

    /// Bytes of memory the process holds.
    pub fn resident(&self) -> usize {
        let statm = std::fs::read_to_string(format!("/proc/{}/statm", self.child.id())).expect("statm");
        statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("pages") * 4096
    }
}
