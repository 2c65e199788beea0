//! A socket to a node, with TLS or without, that frames are read from.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{Error, ErrorKind};
use std::pin::{Pin, pin};
#[cfg(feature = "tls")]
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use slotcast_wire::frame::{Frame, FrameDecoder};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
#[cfg(feature = "tls")]
use tokio_rustls::{TlsConnector, rustls::ClientConfig, rustls::pki_types::ServerName};

const CONNECT: Duration = Duration::from_secs(1);
/// For the replies to what is said first.
const GREETED: Duration = Duration::from_secs(4);
const READ_AT_ONCE: usize = 64 << 10;

/// How a node is reached.
#[derive(Clone)]
pub struct Way {
    /// `host:port`.
    pub address: String,
    /// What is said first.
    pub hello: Vec<u8>,
    /// With what the rest is encrypted.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ClientConfig>>,
}

trait Carrier: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin> Carrier for T {}

/// See the module's documentation.
#[derive(Debug)]
pub struct Socket {
    carrier: Box<dyn Carrier>,
    /// What has been read and not taken.
    input: BytesMut,
    decoder: FrameDecoder,
    /// TLS may still have to pass on what was written.
    holds_back: bool,
}

impl Way {
    async fn connect(&self) -> std::io::Result<Box<dyn Carrier>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        // What was on its way when this is given up must not arrive later, behind what others have written since.
        stream.set_zero_linger()?;
        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
            let name =
                ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(Error::other)?;
            return Ok(Box::new(TlsConnector::from(config.clone()).connect(name, stream).await?));
        }
        Ok(Box::new(stream))
    }
}

impl Socket {
    /// Connects, says hello, and `more`. The text says why not.
    pub async fn open(way: &Way, more: &[Vec<u8>]) -> Result<Socket, String> {
        let address = &way.address;
        let carrier = timeout(CONNECT, way.connect()).await;
        let carrier = carrier.map_err(|_| format!("{address} does not answer"))?;
        let carrier = carrier.map_err(|error| format!("{address}: {error}"))?;
        let (input, decoder) = (BytesMut::new(), FrameDecoder::default());
        let mut socket = Socket { carrier, input, decoder, holds_back: false };
        let greeted = timeout(GREETED, socket.greet(&way.hello, more)).await;
        greeted.map_err(|_| format!("{address}: no reply to HELLO"))??;
        Ok(socket)
    }

    async fn greet(&mut self, hello: &[u8], more: &[Vec<u8>]) -> Result<(), String> {
        let requests = [hello, &more.concat()].concat();
        self.write(&requests).await.map_err(|error| error.to_string())?;
        for _ in 0..=more.len() {
            let frame = self.frame().await.map_err(|error| error.to_string())?;
            if let Some(error) = frame.as_error() {
                return Err(error.into_owned());
            }
        }
        Ok(())
    }

    /// The next frame. Nothing is lost when this is dropped midway.
    pub async fn frame(&mut self) -> std::io::Result<Frame> {
        loop {
            if let Some(frame) = self.parsed()? {
                return Ok(frame);
            }
            self.exchange(&mut BytesMut::new()).await?;
        }
    }

    /// The next frame if it is here.
    pub fn parsed(&mut self) -> std::io::Result<Option<Frame>> {
        let (taken, frame) = self.decoder.decode(&self.input).map_err(Error::other)?;
        self.input.advance(taken);
        Ok(frame)
    }

    /// Writes all of it.
    pub async fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.carrier.write_all(bytes).await?;
        self.carrier.flush().await
    }

    /// Waits until something has come, or some of `output` could be written, which is then taken from it; whether something
    /// has come. Nothing is lost when this is dropped midway.
    pub async fn exchange(&mut self, output: &mut BytesMut) -> std::io::Result<bool> {
        let Socket { carrier, input, holds_back, .. } = self;
        input.reserve(READ_AT_ONCE);
        poll_fn(|task| {
            let mut written = false;
            while !output.is_empty()
                && let Poll::Ready(count) = Pin::new(&mut *carrier).poll_write(task, output)?
            {
                if count == 0 {
                    return Poll::Ready(Err(ErrorKind::WriteZero.into()));
                }
                output.advance(count);
                (written, *holds_back) = (true, true);
            }
            if *holds_back && Pin::new(&mut *carrier).poll_flush(task)?.is_ready() {
                *holds_back = false;
            }
            match pin!(carrier.read_buf(input)).poll(task)? {
                Poll::Ready(0) => Poll::Ready(Err(ErrorKind::UnexpectedEof.into())),
                Poll::Ready(_) => Poll::Ready(Ok(true)),
                Poll::Pending if written => Poll::Ready(Ok(false)),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn what_was_on_its_way_does_not_arrive_after_it_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        #[cfg(feature = "tls")]
        let way = Way { address, hello: Vec::new(), tls: None };
        #[cfg(not(feature = "tls"))]
        let way = Way { address, hello: Vec::new() };
        let mut carrier = way.connect().await.unwrap();
        let (mut node, _) = listener.accept().await.unwrap();
        let much = vec![0; 64 << 20];
        assert!(timeout(Duration::from_millis(100), carrier.write_all(&much)).await.is_err(), "nobody reads");
        drop(carrier);
        let ended = node.read_to_end(&mut Vec::new()).await;
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}
