//! Opens the TCP ports for clients and scrapers, at every address of `bind`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use slotcast_config::Config;
use slotcast_config::setting::Startup;
use slotcast_net::local;
use slotcast_topology::PortKind;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tracing::warn;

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

/// Binds all ports for clients.
pub fn listen_for_clients(config: &Config) -> io::Result<Vec<(TcpListener, PortKind)>> {
    let Startup {
        port, tls_port, replica_port, tls_replica_port, standalone_port, tls_standalone_port, ..
    } = config.startup;
    let kind = |tls, replica| PortKind { tls, replica, ..PortKind::default() };
    let sentinel = |tls| PortKind { sentinel: true, ..kind(tls, false) };
    let Startup { sentinel_port, tls_sentinel_port, .. } = config.startup;
    let standalone = |tls| PortKind { standalone: config.startup.cluster_enabled, ..kind(tls, false) };
    let mut listeners = Vec::new();
    for (port, kind, is_open) in [
        // 0: one that the system picks, unless there is another.
        (port, kind(false, false), port != 0 || tls_port == 0 && config.startup.unixsocket.is_empty()),
        (tls_port, kind(true, false), tls_port != 0),
        (replica_port, kind(false, true), replica_port != 0),
        (tls_replica_port, kind(true, true), tls_replica_port != 0),
        (standalone_port, standalone(false), standalone_port != 0),
        (tls_standalone_port, standalone(true), tls_standalone_port != 0),
        (sentinel_port, sentinel(false), sentinel_port != 0),
        (tls_sentinel_port, sentinel(true), tls_sentinel_port != 0),
    ] {
        if is_open {
            listeners.extend(listen(config, port)?.into_iter().map(|listener| (listener, kind)));
        }
    }
    Ok(listeners)
}

/// Binds every address; an optional one that the machine does not have is left out.
pub fn listen(config: &Config, port: u16) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for (address, is_optional) in config.startup.addresses() {
        let addr = SocketAddr::new(address, port);
        match local::listen(addr, config.startup.tcp_backlog) {
            Ok(listener) => listeners.push(TcpListener::from_std(listener)?),
            Err(error) if is_optional => warn!(%addr, %error, "not listening there"),
            Err(error) => return Err(io::Error::new(error.kind(), format!("{addr}: {error}"))),
        }
    }
    Ok(listeners)
}
