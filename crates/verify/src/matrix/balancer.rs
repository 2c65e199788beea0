//! A TCP load balancer in front of the standalone ports, for real client libraries, which know one address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::matrix::scene::Scene;
use crate::node::standalone_address;

/// Starts one among `tasks`, and returns its address. It prefers the node so far behind the run's entry node, and never closes a
/// connection by itself.
pub async fn start(scene: Rc<Scene>, offset: usize, tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tasks.spawn_local(async move {
        let mut connections = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            connections.spawn(forward(client, standalone_address(scene.nodes[scene.balanced(offset)])));
        }
    });
    Ok(address)
}

async fn forward(mut client: TcpStream, node: SocketAddr) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut node).await.map(drop)
}
