//! Ports for the nodes that tests start.

use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// With their bus ports, these lie below the ports that Linux gives to outgoing connections.
const PORTS: Range<u32> = 11_000..20_000;
/// A node's bus port is so much above its own.
const BUS_OFFSET: u16 = 10_000;
/// Processes begin this far apart, so that two test runs on one machine rarely look at the same ports.
const SPACING: u32 = 900;

/// A port that no other test of this process is given, and on which, as on its bus port, nobody listens now. Listening there
/// to find out would be wrong: a process that another test starts at that moment holds the port for a little longer.
pub fn next_port() -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let count = PORTS.end - PORTS.start;
    let first = std::process::id() % count * SPACING;
    let candidate = |_| (PORTS.start + (first + GIVEN.fetch_add(1, Ordering::Relaxed)) % count) as u16;
    let refused = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_err();
    (0..count).map(candidate).find(|port| refused(*port) && refused(port + BUS_OFFSET)).expect("a free port")
}

/// So many of them.
pub fn ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| next_port()).collect()
}
