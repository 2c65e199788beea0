//! A connection on which a node tells something: tracking's pushes, or pub/sub's messages. For the caches that slotcast's are
//! compared with.

use std::io::{Error, Result};
use std::time::Duration;

use slotcast_testkit::client::Client;
use slotcast_wire::args::encode;
use slotcast_wire::frame::Frame;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// A node must have answered within this.
const ANSWER: Duration = Duration::from_millis(500);
/// Between two attempts to connect.
const RECONNECT: Duration = Duration::from_millis(100);

/// See the module's documentation.
pub struct Channel(Client<TcpStream>);

/// What comes of listening.
pub enum Heard {
    /// A node listens to us, and we to it.
    Begun,
    /// It says something.
    Push(Vec<Frame>),
    /// The connection is lost.
    Lost,
}

impl Channel {
    /// Connects, with RESP3.
    pub async fn open(address: &str) -> Result<Channel> {
        let stream = timeout(ANSWER, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        let mut channel = Channel(Client::over(stream));
        channel.ask(&["HELLO", "3"]).await?;
        Ok(channel)
    }

    /// The reply to a request. Pushes that come before it are lost.
    pub async fn ask(&mut self, words: &[&str]) -> Result<Frame> {
        let mut request = Vec::new();
        encode(words.iter(), &mut request);
        let asked = async {
            self.0.stream.write_all(&request).await?;
            loop {
                match self.0.receive().await? {
                    Frame::Push(push) if !is_confirmation(&push) => {}
                    reply => return Ok::<_, Error>(reply),
                }
            }
        };
        let reply = timeout(ANSWER, asked).await??;
        reply.as_error().map_or(Ok(()), |error| Err(Error::other(error.into_owned())))?;
        Ok(reply)
    }
}

/// SUBSCRIBE is answered by a push.
fn is_confirmation(push: &[Frame]) -> bool {
    push.first().and_then(Frame::as_bytes) == Some(b"subscribe")
}

/// Listens to one node after the other, for ever: to the next when a connection is lost.
pub async fn listen(nodes: &[String], request: &[&str], mut heard: impl AsyncFnMut(Heard)) {
    for node in nodes.iter().cycle() {
        if let Ok(mut channel) = Channel::open(node).await
            && channel.ask(request).await.is_ok()
        {
            heard(Heard::Begun).await;
            while let Ok(frame) = channel.0.receive().await {
                if let Frame::Push(push) = frame {
                    heard(Heard::Push(push)).await;
                }
            }
            heard(Heard::Lost).await;
        }
        sleep(RECONNECT).await;
    }
}
