//! TCP relays between the near caches and the nodes, so that the caches can be cut off without privileges.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::spawn_local;

use crate::caches::Route;

/// One relay per node.
pub struct Relays {
    /// Each node's address, and its relay's.
    pub routes: Vec<Route>,
    is_cut: watch::Sender<bool>,
}

impl Relays {
    /// Listens on loopback ports that the system chooses.
    pub async fn start(nodes: &[SocketAddr]) -> std::io::Result<Relays> {
        let mut relays = Relays { routes: Vec::new(), is_cut: watch::Sender::new(false) };
        for node in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            relays.routes.push((*node, listener.local_addr()?));
            spawn_local(accept(listener, *node, relays.is_cut.subscribe()));
        }
        Ok(relays)
    }

    /// While they are cut, the relays close every connection, old or new.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

async fn accept(listener: TcpListener, node: SocketAddr, is_cut: watch::Receiver<bool>) {
    while let Ok((cache, _)) = listener.accept().await {
        let mut is_cut = is_cut.clone();
        spawn_local(async move {
            tokio::select! {
                biased;
                _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                _ = forward(cache, node) => {}
            }
        });
    }
}

async fn forward(mut cache: TcpStream, node: SocketAddr) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    cache.set_nodelay(true)?;
    node.set_nodelay(true)?;
    copy_bidirectional(&mut cache, &mut node).await.map(drop)
}
