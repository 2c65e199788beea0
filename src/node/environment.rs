//! What a node runs on: a clock, a network and a disk. The program gives it the system's, and the simulation its own.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use slotcast_base::time::Clock;
use slotcast_cluster::options::Storage;
use slotcast_cluster::shards::Factory;
use slotcast_cluster::standing::Inspector;
use slotcast_config::setting::Startup;
use slotcast_net::bus::transport::Transport;
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::workers::Workers;
use tokio::runtime::Handle;

use crate::node::hosted::Hosted;
use crate::server::Server;
use crate::server::connection::socket::Listener;

/// All that differs between a real node and a simulated one. Threads belong to the clock, because virtual time has none.
pub trait Environment {
    /// Where time comes from.
    fn clock(&self) -> Clock;

    /// The runtime that the clients' sockets and timers belong to.
    fn reactor(&self) -> Handle;

    /// Who applies a cluster's entries, and cuts and moves its shards.
    fn shard_workers(&self) -> Workers;

    /// Who runs long scripts, and other work that would hold up the task that asks.
    fn blocking_workers(&self) -> Workers;

    /// Starts the threads that look at the process's own memory and files. A single node has no `inspector`.
    fn start_threads(&self, server: &Server, inspector: Option<Inspector>) -> Result<(), String>;

    /// Opens a port for clients or scrapers, on the runtime that the caller has entered.
    fn listen(&self, addr: SocketAddr, backlog: u32) -> io::Result<Box<dyn Listener>>;

    /// The network between nodes, which speak TLS if there are `certificates`.
    fn transport(&self, certificates: Option<Arc<Certificates>>) -> Arc<dyn Transport>;

    /// Opens the `dir` of a cluster's node. The file, if any, keeps other processes out while it is open.
    fn open_storage(&self, startup: &Startup, seed: u64) -> Result<(Storage, Option<File>), String>;

    /// Makes the shards' state machines. The simulation wraps them, to see what each replica applies.
    fn machines(&self, hosted: &Hosted) -> Factory {
        hosted.factory()
    }
}
