//! A network that takes its time: a node listens at one address and is known by another, where a relay is.

use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use slotcast_testkit::client::read_some;

use crate::nodes::Cluster;

const HOST: &str = "127.0.0.2";
/// The flags of a node behind a relay.
pub const RELAYED: [&str; 4] = ["--bind", "127.0.0.1", "--cluster-announce-ip", HOST];
/// A node's bus port is so far above its clients'.
const BUS: u16 = 10_000;

/// Carries the connections that other nodes open to one node, until it is dropped.
pub struct Relay {
    port: u16,
    line: Arc<Line>,
}

struct Line {
    one_way: Duration,
    is_cut: AtomicBool,
    is_over: AtomicBool,
}

impl Relay {
    /// In front of a node that has yet to be run, with `RELAYED`.
    pub fn before(cluster: &mut Cluster, n: usize, round_trip: Duration) -> Relay {
        cluster.names.insert(n, HOST.to_owned());
        let (port, (is_cut, is_over)) = (cluster.ports[n], Default::default());
        let line = Arc::new(Line { one_way: round_trip / 2, is_cut, is_over });
        for port in [port, port + BUS] {
            let (listener, line) = (TcpListener::bind((HOST, port)).unwrap(), line.clone());
            spawn(move || accept(&listener, port, &line));
        }
        Relay { port, line }
    }

    /// Nothing arrives from now on, and no connection is closed for it.
    pub fn cut(&self) {
        self.line.is_cut.store(true, Ordering::SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.line.is_over.store(true, Ordering::SeqCst);
        // Wakes the threads that accept.
        drop([self.port, self.port + BUS].map(|port| TcpStream::connect((HOST, port))));
    }
}

fn accept(listener: &TcpListener, port: u16, line: &Arc<Line>) {
    for near in listener.incoming().flatten().take_while(|_| !line.is_over.load(Ordering::SeqCst)) {
        if let Ok(far) = TcpStream::connect(("127.0.0.1", port)) {
            carry(near.try_clone().unwrap(), far.try_clone().unwrap(), line.clone());
            carry(far, near, line.clone());
        }
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, line: Arc<Line>) {
    let ((sender, under_way), one_way) = (channel(), line.one_way);
    spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = read_some(&mut from, &mut buffer) {
            let _ = sender.send((Instant::now() + one_way, buffer[..count].to_vec()));
        }
    });
    spawn(move || {
        let _ = to.set_nodelay(true);
        for (due, bytes) in under_way {
            sleep(due.saturating_duration_since(Instant::now()));
            if !line.is_cut.load(Ordering::SeqCst) && to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
