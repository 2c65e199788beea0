//! Opens the ports for clients and scrapers at every address of `bind`, and the Unix socket.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use slotcast_config::setting::Startup;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{spawn, spawn_boxed};
use slotcast_topology::PortKind;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::node::environment::Environment;
use crate::server::Server;
use crate::server::admin::scraping;
use crate::server::connection::listener::accept;
use crate::server::connection::socket::Listener;
use crate::server::connection::unix::{self, SocketFile};

/// How long a name in `bind` is waited for. Not for ever: until then the node answers nobody, not even to say why.
const NAME_PATIENCE: Duration = Duration::from_secs(60);
/// Between two lookups.
const NAME_PAUSE: Duration = Duration::from_millis(250);

/// Waits until each name in `bind` stands for an address of this machine.
pub async fn await_names(startup: &mut Startup) -> Result<(), String> {
    let until = Instant::now() + NAME_PATIENCE;
    for bind in startup.bind.iter_mut().filter(|bind| bind.addresses.is_empty()) {
        let missing = format!("bind {bind}: the name resolves to no address of this machine");
        match bind.optional {
            true => warn!("{missing}; not listening there"),
            false => warn!("{missing}; waiting for that, {} seconds at most", NAME_PATIENCE.as_secs()),
        }
        while bind.is_awaited() {
            if Instant::now() >= until {
                return Err(format!("cannot listen: {missing}"));
            }
            sleep(NAME_PAUSE).await;
            let asked = bind.clone();
            *bind =
                tokio::task::spawn_blocking(|| asked.resolved()).await.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

/// Open ports, at which nobody accepts yet.
pub struct Ports {
    clients: Vec<(Box<dyn Listener>, PortKind)>,
    scrapers: Vec<Box<dyn Listener>>,
}

impl Ports {
    /// Opens all. Scrapers are served by the caller's runtime, so that probes are answered while the event loop is busy.
    pub fn open(
        startup: &Startup,
        environment: &dyn Environment,
    ) -> Result<(Self, Option<SocketFile>), String> {
        let reactor = environment.reactor();
        let entered = reactor.enter();
        let mut clients = Vec::new();
        for (port, kind) in client_ports(startup) {
            clients.extend(listen(startup, environment, port)?.into_iter().map(|listener| (listener, kind)));
        }
        let (local, file) = unix::listen(startup)?.unzip();
        if let Some(listener) = local {
            clients.push((Box::new(listener), PortKind::default()));
        }
        drop(entered);
        let scrapers = match startup.metrics_port {
            0 => Vec::new(),
            port => listen(startup, environment, port)?,
        };
        Ok((Self { clients, scrapers }, file))
    }

    /// Accepts at all of them from now on.
    pub fn serve(self, server: &Arc<Server>) {
        for (listener, port) in self.clients {
            spawn(Class::Client, accept(listener, port, server.clone()));
        }
        for listener in self.scrapers {
            spawn_boxed(scraping::answer(listener, server.clone()));
        }
    }
}

fn client_ports(startup: &Startup) -> impl Iterator<Item = (u16, PortKind)> {
    let Startup {
        port, tls_port, replica_port, tls_replica_port, standalone_port, tls_standalone_port, ..
    } = *startup;
    let kind = |tls, replica| PortKind { tls, replica, ..PortKind::default() };
    let sentinel = |tls| PortKind { sentinel: true, ..kind(tls, false) };
    let Startup { sentinel_port, tls_sentinel_port, .. } = *startup;
    let standalone = |tls| PortKind { standalone: startup.cluster_enabled, ..kind(tls, false) };
    let all = [
        // 0: one that the system picks, unless there is another.
        (port, kind(false, false), port != 0 || tls_port == 0 && startup.unixsocket.is_empty()),
        (tls_port, kind(true, false), tls_port != 0),
        (replica_port, kind(false, true), replica_port != 0),
        (tls_replica_port, kind(true, true), tls_replica_port != 0),
        (standalone_port, standalone(false), standalone_port != 0),
        (tls_standalone_port, standalone(true), tls_standalone_port != 0),
        (sentinel_port, sentinel(false), sentinel_port != 0),
        (tls_sentinel_port, sentinel(true), tls_sentinel_port != 0),
    ];
    all.into_iter().filter_map(|(port, kind, is_open)| is_open.then_some((port, kind)))
}

/// Binds every address; an optional one that the machine does not have is left out.
fn listen(
    startup: &Startup,
    environment: &dyn Environment,
    port: u16,
) -> Result<Vec<Box<dyn Listener>>, String> {
    let mut listeners = Vec::new();
    for (address, is_optional) in startup.addresses() {
        let addr = SocketAddr::new(address, port);
        match environment.listen(addr, startup.tcp_backlog) {
            Ok(listener) => listeners.push(listener),
            Err(error) if is_optional => warn!(%addr, %error, "not listening there"),
            Err(error) => return Err(format!("cannot listen: {addr}: {error}")),
        }
    }
    Ok(listeners)
}
