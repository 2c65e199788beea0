//! Ports for the nodes that tests start.
//!
//! That nobody listens on a port does not make it free: another process's node may be about to start there, or have been
//! killed for a moment. So a process claims ten ports at a time by holding the first of them by UDP until it ends, as the
//! tests in other languages do (`claim` in scripts/lib/loopback.py).

use std::net::{TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// With their bus ports, these lie below the ports that Linux gives to outgoing connections.
const PORTS: Range<u16> = 11_000..20_000;
/// So many are claimed at a time.
const BLOCK: u16 = 10;
/// A node's bus port is so far above its port.
pub const BUS: u16 = 10_000;
/// What comes with a port: itself, the one that tests take for TLS or as `replica-port`, and its bus port.
const OFFSETS: [u16; 3] = [0, 5_000, BUS];

/// What this process has claimed.
struct Claims {
    held: Vec<UdpSocket>,
    unused: Range<u16>,
}

/// A port that no other test on this machine is given, with those at its `OFFSETS`.
pub fn next_port() -> u16 {
    static CLAIMS: Mutex<Claims> = Mutex::new(Claims { held: Vec::new(), unused: 0..0 });
    let mut claims = CLAIMS.lock().expect("nobody has run out of ports");
    if claims.unused.is_empty() {
        let (first, held) = PORTS.step_by(BLOCK.into()).find_map(claim).expect("free ports");
        claims.held.extend(held);
        claims.unused = first..first + BLOCK;
    }
    claims.unused.next().expect("a port of the block")
}

/// So many of them.
pub fn ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| next_port()).collect()
}

/// Claims the block that begins there, unless somebody has, or listens in it. Listening there to find out would be wrong: a
/// process that another test starts at that moment holds the port for a little longer.
fn claim(first: u16) -> Option<(u16, Vec<UdpSocket>)> {
    let firsts = OFFSETS.map(|offset| first + offset);
    let held = firsts.iter().map(|port| UdpSocket::bind(("127.0.0.1", *port)).ok());
    let held: Vec<UdpSocket> = held.collect::<Option<_>>()?;
    let mut all = firsts.into_iter().flat_map(|first| first..first + BLOCK);
    all.all(|port| TcpStream::connect(("127.0.0.1", port)).is_err()).then_some((first, held))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_was_given_cannot_be_claimed_though_nobody_listens_there() {
        let port = next_port();
        assert!(claim(port - port % BLOCK).is_none());
        assert_ne!(next_port(), port);
    }
}
