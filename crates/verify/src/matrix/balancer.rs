//! A TCP load balancer in front of the standalone ports, for real client libraries, which know one address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use slotcast_testkit::proxy::{forward, serve};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::matrix::scene::Scene;
use crate::node::standalone_address;

/// Starts one among `tasks`, and returns its address. It prefers the node so far behind the run's entry node, and never closes a
/// connection by itself.
pub async fn start(scene: Rc<Scene>, offset: usize, tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tasks.spawn_local(serve(listener, move |client| {
        forward(client, standalone_address(scene.nodes[scene.balanced(offset)]), Duration::ZERO)
    }));
    Ok(address)
}
