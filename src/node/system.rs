//! The [`Environment`] of a real process: the system's clock and threads, TCP, and files.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use slotcast_base::time::Clock;
use slotcast_cluster::directory::{lock, node_id};
use slotcast_cluster::options::Storage;
use slotcast_cluster::standing::Inspector;
use slotcast_config::Config;
use slotcast_config::setting::Startup;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{EventLoop, Options, spawn};
use slotcast_keyspace::memory::record::with_pool_spares;
use slotcast_lua::STACK;
use slotcast_net::bus::tls::Tls;
use slotcast_net::bus::transport::{Tcp, Transport};
use slotcast_net::local;
use slotcast_net::tls::certificates::Certificates;
use slotcast_raft::workers::Workers;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::node::environment::Environment;
use crate::node::health;
use crate::node::memory::defrag;
use crate::server::Server;
use crate::server::connection::socket::Listener;

/// The operating system, with the process's event loop.
pub struct System(EventLoop);

impl System {
    /// Starts the event loop.
    pub fn start(config: Arc<Config>) -> Result<Self, String> {
        let threads = config.startup.threads();
        let is_always_wide = Box::new(move || config.live().io_threads_always_active);
        let event_loop = EventLoop::start(Options { threads, stack: STACK, is_always_wide })
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        event_loop.install();
        Ok(Self(event_loop))
    }
}

impl Environment for System {
    fn clock(&self) -> Clock {
        Clock::System
    }

    fn reactor(&self) -> Handle {
        self.0.reactor().clone()
    }

    /// Entries are applied on the event loop. Shards are cut and moved by the reactor's pool for blocking work.
    fn shard_workers(&self) -> Workers {
        let reactor = self.reactor();
        Workers::new(move |work| drop(reactor.spawn_blocking(|| with_pool_spares(work))))
            .with_entries_by(|work| spawn(Class::Apply, async { with_pool_spares(work) }))
    }

    /// The pool of the thread that asks. The loop's runtime is never shut down, so no script keeps the process from ending.
    fn blocking_workers(&self) -> Workers {
        Workers::new(|work| drop(tokio::task::spawn_blocking(work)))
    }

    fn start_threads(&self, server: &Server, inspector: Option<Inspector>) -> Result<(), String> {
        slotcast_base::chores::start();
        defrag::start(server.context.clone())?;
        health::files::start(server, inspector)
    }

    fn listen(&self, addr: SocketAddr, backlog: u32) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(TcpListener::from_std(local::listen(addr, backlog)?)?))
    }

    fn transport(&self, certificates: Option<Arc<Certificates>>) -> Arc<dyn Transport> {
        match certificates {
            Some(certificates) => Arc::new(Tls { certificates }),
            None => Arc::new(Tcp),
        }
    }

    fn open_storage(&self, startup: &Startup, seed: u64) -> Result<(Storage, Option<File>), String> {
        let dir = &startup.dir;
        let lock = lock(Path::new(dir)).map_err(|error| format!("{dir}: {error}"))?;
        let owner = node_id(Path::new(dir), &mut rand::rng()).map_err(|error| format!("{dir}: {error}"))?;
        let storage = Storage::open(startup, owner, seed, Clock::System.machine())
            .map_err(|error| format!("cannot use {dir}: {error}"))?;
        Ok((storage, Some(lock)))
    }
}
