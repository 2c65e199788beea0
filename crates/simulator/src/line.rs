//! The lines from one application to the nodes: a proxy in front of each node, where connections can be cut.
//!
//! A client says first what a connection is for: near caches ask for stamps where they read and write data (CLIENT STAMP). All
//! others are streams: of invalidations, of tracking's pushes, of pub/sub's messages.

use std::net::SocketAddr;
use std::time::Duration;

use slotcast_testkit::proxy::{ANY_PORT, forward, listen, switched};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// What a data connection's first bytes have in them.
const DATA: &[u8] = b"STAMP";
/// And how far it is looked for.
const FIRST_BYTES: usize = 256;

/// What becomes of what is sent.
pub type Way = slotcast_testkit::proxy::Line;

/// Both kinds of connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// Those that tell what has changed.
    pub stream: Way,
    /// Those for reads and writes.
    pub data: Way,
}

/// See the module's documentation.
pub struct Line {
    /// Each node as it calls itself, and where this application reaches it.
    pub addresses: Vec<(String, String)>,
    cut: watch::Sender<Cut>,
}

impl Line {
    /// To all nodes, open.
    pub fn new(nodes: &[String]) -> std::io::Result<Line> {
        let (cut, is_cut) = watch::channel(Cut::default());
        let mut addresses = Vec::new();
        for node in nodes {
            let target = node.parse().map_err(std::io::Error::other)?;
            let is_cut = is_cut.clone();
            let address = listen(ANY_PORT, move |client| carry(client, target, is_cut.clone()))?;
            addresses.push((node.clone(), address.to_string()));
        }
        Ok(Line { addresses, cut })
    }

    /// What is open in `cut` stays as it is.
    pub fn cut(&self, cut: Cut) {
        self.cut.send_modify(|now| {
            let worse = |now: &mut Way, way| *now = if way == Way::Open { *now } else { way };
            worse(&mut now.stream, cut.stream);
            worse(&mut now.data, cut.data);
        });
    }

    /// All is open.
    pub fn mend(&self) {
        self.cut.send_replace(Cut::default());
    }

    /// How it is.
    pub fn state(&self) -> Cut {
        *self.cut.borrow()
    }
}

async fn carry(client: TcpStream, node: SocketAddr, cut: watch::Receiver<Cut>) -> std::io::Result<()> {
    let mut first = [0; FIRST_BYTES];
    let length = client.peek(&mut first).await?;
    let is_data = first[..length].windows(DATA.len()).any(|bytes| bytes == DATA);
    switched(cut, |now| if is_data { now.data } else { now.stream }, forward(client, node, Duration::ZERO))
        .await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    /// A node that says everything back.
    async fn echo() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = client.into_split();
                    tokio::io::copy(&mut from, &mut to).await
                });
            }
        });
        address
    }

    async fn said(client: &mut TcpStream, text: &[u8]) -> std::io::Result<Vec<u8>> {
        client.write_all(text).await?;
        let mut answer = vec![0; text.len()];
        client.read_exact(&mut answer).await?;
        Ok(answer)
    }

    #[tokio::test]
    async fn streams_are_cut_and_data_goes_on() {
        let line = Line::new(&[echo().await]).unwrap();
        let reached = &line.addresses[0].1;
        let mut data = TcpStream::connect(reached).await.unwrap();
        let mut stream = TcpStream::connect(reached).await.unwrap();
        assert_eq!(said(&mut data, b"CLIENT STAMP ON").await.unwrap(), b"CLIENT STAMP ON");
        assert_eq!(said(&mut stream, b"SUBSCRIBE").await.unwrap(), b"SUBSCRIBE");

        line.cut(Cut { stream: Way::Silent, data: Way::Open });
        let silent = timeout(Duration::from_millis(50), said(&mut stream, b"lost?")).await;
        assert!(silent.is_err(), "nothing comes, and the connection stays: {silent:?}");
        line.mend();
        let mut late = [0; 5];
        stream.read_exact(&mut late).await.unwrap();
        assert_eq!(&late, b"lost?", "it was on its way");

        line.cut(Cut { stream: Way::Cut, data: Way::Open });
        assert!(said(&mut stream, b"closed").await.is_err());
        assert_eq!(said(&mut data, b"still here").await.unwrap(), b"still here");
    }
}
