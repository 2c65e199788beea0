//! A relay that records all that passes between a cache and the nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_near_cache::options::Options;
use slotcast_testkit::proxy::{ANY_PORT, listen};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// Clones share the record.
#[derive(Clone, Default)]
pub struct Tap {
    record: Arc<Mutex<String>>,
    /// Words that the nodes are not to know, like those of an earlier release.
    unknown: &'static [&'static str],
}

impl Tap {
    pub fn without(unknown: &'static [&'static str]) -> Tap {
        Tap { unknown, ..Tap::default() }
    }

    /// The same options for a cache that reaches its seeds through this.
    pub fn around(&self, mut options: Options) -> Options {
        for node in options.seeds.clone() {
            let tap = self.clone();
            let target = node.parse().unwrap();
            let address = listen(ANY_PORT, move |client| tap.clone().forward(client, target));
            options.addresses.push((node, address.unwrap().to_string()));
        }
        options
    }

    /// How often this word has passed, in either direction.
    pub fn count(&self, word: &str) -> usize {
        self.record.lock().matches(&format!("\n{word}\r")).count()
    }

    /// All that has passed since the last call.
    pub fn take(&self) -> String {
        std::mem::take(&mut self.record.lock())
    }

    async fn forward(self, mut client: TcpStream, node: SocketAddr) -> io::Result<()> {
        let mut node = TcpStream::connect(node).await?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_node, to_node) = node.split();
        tokio::select! {
            ended = self.carry(from_client, to_node) => ended,
            ended = self.carry(from_node, to_client) => ended,
        }
    }

    async fn carry(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut chunk = vec![0; 64 << 10];
        while let count @ 1.. = from.read(&mut chunk).await? {
            let mut text = String::from_utf8(chunk[..count].to_vec()).expect("the tests' values are text");
            self.record.lock().push_str(&text);
            for word in self.unknown {
                text = text.replace(word, &"X".repeat(word.len()));
            }
            to.write_all(text.as_bytes()).await?;
        }
        Ok(())
    }
}
