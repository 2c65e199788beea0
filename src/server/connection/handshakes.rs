//! TLS handshakes under way: bounded in time and in number, because whoever has not finished one is a stranger.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_net::tls::certificates::Certificates;
use slotcast_session::shared::clients::Client;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::server::connection::socket::{Secure, Socket};

/// Time for a handshake.
const PATIENCE: Duration = Duration::from_secs(5);
/// Handshakes at once. One more ends the oldest: most clients need a few milliseconds, so those who are honest find room
/// even while others only come to take it.
const MOST: usize = 1000;

/// See the module's documentation.
pub struct Handshakes {
    certificates: Arc<Certificates>,
    under_way: Mutex<BTreeMap<u64, Arc<Client>>>,
}

impl Handshakes {
    /// None yet.
    pub fn new(certificates: Arc<Certificates>) -> Self {
        Self { certificates, under_way: Mutex::default() }
    }

    /// Makes the socket of `client` one that speaks TLS.
    pub async fn shake(&self, stream: TcpStream, client: &Arc<Client>) -> io::Result<Socket> {
        enter(&mut self.under_way.lock(), client);
        let (config, failures) =
            (self.certificates.now().clients.clone(), self.certificates.failures.clone());
        let mut stream = Box::new(Secure::accept(stream, client.addr.ip(), config, failures)?);
        let finished = std::future::poll_fn(|task| {
            client.register(task.waker());
            match client.is_killed() {
                true => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                false => stream.poll_handshake(task),
            }
        });
        let finished = timeout(PATIENCE, finished).await;
        self.under_way.lock().remove(&client.id);
        finished??;
        Ok(Socket::Secure(stream))
    }
}

fn enter(under_way: &mut BTreeMap<u64, Arc<Client>>, client: &Arc<Client>) {
    under_way.insert(client.id, client.clone());
    if under_way.len() > MOST
        && let Some((_, oldest)) = under_way.pop_first()
    {
        oldest.kill();
    }
}

#[cfg(test)]
mod tests {
    use slotcast_session::shared::clients::Clients;

    use super::*;

    #[test]
    fn one_too_many_ends_the_oldest() {
        let (mut under_way, clients, nowhere) = (BTreeMap::new(), Clients::default(), ([0; 4], 0).into());
        let all: Vec<_> = (0..MOST + 3).map(|_| clients.register(nowhere, nowhere, 0)).collect();
        all.iter().for_each(|client| enter(&mut under_way, client));
        assert!(all.iter().enumerate().all(|(at, client)| client.is_killed() == (at < 3)));
        assert_eq!(under_way.len(), MOST);
    }
}
