//! TCP relays between the near caches and the nodes, so that the caches can be cut off, and their requests delayed, without
//! privileges.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use slotcast_testkit::proxy::{Line, Link, serve, switched};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::caches::Route;

/// A node gets so long to execute a trapped request before it can learn that the client has gone.
pub const LINGER: Duration = Duration::from_millis(300);

/// What the relays do. A trap is sprung by a marker in a request, so it lets pass whatever a library sends to prepare that request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They forward everything.
    Open,
    /// They close every connection, old or new.
    Cut,
    /// A trap: the connection stands still until the relays are open. The request then arrives, even if its client has gone.
    Hold(&'static str),
    /// A trap: the request arrives, and the relays are cut before its reply does.
    LoseReply(&'static str),
}

/// One relay per node. They end when this is dropped.
pub struct Relays {
    /// Each node's address, and its relay's.
    pub routes: Vec<Route>,
    switches: Switches,
    listeners: JoinSet<()>,
}

#[derive(Clone)]
struct Switches {
    mode: watch::Sender<Mode>,
    has_trapped: watch::Sender<bool>,
}

impl Relays {
    /// Listens on loopback ports that the system chooses.
    pub async fn start(nodes: &[SocketAddr]) -> io::Result<Relays> {
        let switches =
            Switches { mode: watch::Sender::new(Mode::Open), has_trapped: watch::Sender::new(false) };
        let mut relays = Relays { routes: Vec::new(), switches, listeners: JoinSet::new() };
        for node in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            relays.routes.push((*node, listener.local_addr()?));
            relays.listeners.spawn(accept(listener, *node, relays.switches.clone()));
        }
        Ok(relays)
    }

    pub fn set(&self, mode: Mode) {
        self.switches.mode.send_replace(mode);
    }

    /// Cuts the relays, or opens them.
    pub fn set_cut(&self, is_cut: bool) {
        self.set(if is_cut { Mode::Cut } else { Mode::Open });
    }

    /// Waits until a request has sprung a trap.
    pub async fn trapped(&self) {
        let _ = self.switches.has_trapped.subscribe().wait_for(|has_trapped| *has_trapped).await;
    }
}

impl Switches {
    async fn until(&self, wanted: Mode) {
        let _ = self.mode.subscribe().wait_for(|mode| *mode == wanted).await;
    }

    /// The trap that these bytes spring.
    fn sprung_by(&self, bytes: &[u8]) -> Option<Mode> {
        let mode = *self.mode.borrow();
        let (Mode::Hold(marker) | Mode::LoseReply(marker)) = mode else { return None };
        bytes.windows(marker.len()).any(|window| window == marker.as_bytes()).then_some(mode)
    }
}

async fn accept(listener: TcpListener, node: SocketAddr, switches: Switches) {
    let line = |mode: &Mode| if *mode == Mode::Cut { Line::Cut } else { Line::Open };
    serve(listener, |cache| {
        switched(switches.mode.subscribe(), line, forward(cache, node, switches.clone()))
    })
    .await;
}

async fn forward(cache: TcpStream, node: SocketAddr, switches: Switches) -> io::Result<()> {
    let mut link = Link::open(cache, node).await?;
    loop {
        let mut sprung = None;
        let springs = |request: &[u8]| {
            sprung = switches.sprung_by(request);
            sprung.is_some()
        };
        // Replies flow only here, so none does while a request is trapped.
        let request = link.carry_until(springs, |_| false).await?;
        let Some((request, trap)) = request.zip(sprung) else { return Ok(()) };
        switches.has_trapped.send_replace(true);
        if let Mode::Hold(_) = trap {
            switches.until(Mode::Open).await;
        }
        link.server.write_all(&request).await?;
        sleep(LINGER).await;
        if let Mode::LoseReply(_) = trap {
            switches.mode.send_replace(Mode::Cut);
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Relays in a mode, and both ends of a connection through them that has carried a byte without the marker.
    async fn connected(mode: Mode) -> (Relays, TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let relays = Relays::start(&[listener.local_addr().unwrap()]).await.unwrap();
        relays.set(mode);
        let mut cache = TcpStream::connect(relays.routes[0].1).await.unwrap();
        let (mut node, _) = listener.accept().await.unwrap();
        cache.write_u8(b'a').await.unwrap();
        assert_eq!(node.read_u8().await.unwrap(), b'a');
        (relays, cache, node)
    }

    #[tokio::test]
    async fn a_held_request_arrives_after_its_client_has_gone() {
        let (relays, mut cache, mut node) = connected(Mode::Hold("!")).await;
        cache.write_u8(b'!').await.unwrap();
        drop(cache);
        relays.trapped().await;
        assert!(tokio::time::timeout(LINGER, node.read_u8()).await.is_err());
        relays.set(Mode::Open);
        assert_eq!(node.read_u8().await.unwrap(), b'!');
    }

    #[tokio::test]
    async fn a_request_arrives_and_its_reply_is_lost() {
        let (relays, mut cache, mut node) = connected(Mode::LoseReply("!")).await;
        cache.write_u8(b'!').await.unwrap();
        assert_eq!(node.read_u8().await.unwrap(), b'!');
        node.write_u8(b'+').await.unwrap();
        assert!(cache.read_u8().await.is_err());
        assert_eq!(*relays.switches.mode.borrow(), Mode::Cut);
    }
}
