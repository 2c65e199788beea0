//! One connection to a node, shared by all who ask: requests go out as they come, replies are matched in order.
//!
//! A task owns the socket. How many requests may be under way is bounded by permits that travel with the requests; who
//! finds none left waits. If the connection ends, every request learns whether it may have reached the node. A request whose
//! future is dropped before its first byte is written is never sent.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use slotcast_wire::args::encode;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::read_stamp;
use slotcast_wire::position::Position;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::net::socket::{Socket, Way};

/// Requests under way on one connection; more wait.
const MAX_IN_FLIGHT: usize = 1024;
/// Bytes gathered before they are written; more requests wait in their queue.
const MAX_GATHERED: usize = 64 << 10;
/// A node that has said and taken nothing for so long, though it was asked, is taken for dead. Longer than a cluster holds a
/// request through a failover.
const SILENCE: Duration = Duration::from_secs(4);

/// How the text begins with which a connection fails because its node refuses SELECT.
pub const NO_DATABASE: &str = "a numbered database needs a standalone port or a single node that has it";

/// A reply, and as of when it is true.
#[derive(Debug)]
pub struct Answer {
    /// The reply itself.
    pub frame: Frame,
    /// The position, and the key's remaining time as PTTL says it.
    pub stamp: Option<(Position, i64)>,
}

/// Why there is no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The node has certainly not seen the request.
    Unsent,
    /// It may have.
    Sent,
}

type Reply = oneshot::Receiver<Result<Answer, Lost>>;

struct Asked {
    request: Vec<u8>,
    reply: oneshot::Sender<Result<Answer, Lost>>,
    permit: OwnedSemaphorePermit,
}

/// See the module's documentation. When it is dropped, the socket is closed.
#[derive(Clone, Debug)]
pub struct Connection {
    asked: mpsc::Sender<Asked>,
    permits: Arc<Semaphore>,
}

impl Connection {
    /// Connects, says hello, selects the database, and has replies stamped. The text says why not.
    pub async fn open(way: &Way, database: u32) -> Result<Connection, String> {
        let mut socket = Socket::open(way, &[request(&["CLIENT", "STAMP", "ON"])]).await?;
        if database != 0 {
            select(&mut socket, &way.address, database).await?;
        }
        let (asked, queue) = mpsc::channel(MAX_IN_FLIGHT);
        tokio::spawn(Link { socket, queue, output: BytesMut::new(), waiting: VecDeque::new() }.run());
        Ok(Connection { asked, permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) })
    }

    /// Whether it has ended.
    pub fn is_closed(&self) -> bool {
        self.asked.is_closed()
    }

    /// Sends a request, whole, and waits for its reply.
    pub async fn ask(&self, request: Vec<u8>) -> Result<Answer, Lost> {
        self.send(request).await?.await.unwrap_or(Err(Lost::Sent))
    }

    /// Sends requests, one behind the other, and waits for their replies.
    pub async fn ask_all(&self, requests: Vec<Vec<u8>>) -> Vec<Result<Answer, Lost>> {
        let mut sent = Vec::with_capacity(requests.len());
        for request in requests {
            sent.push(self.send(request).await);
        }
        let mut answers = Vec::with_capacity(sent.len());
        for sent in sent {
            answers.push(match sent {
                Ok(answer) => answer.await.unwrap_or(Err(Lost::Sent)),
                Err(lost) => Err(lost),
            });
        }
        answers
    }

    async fn send(&self, request: Vec<u8>) -> Result<Reply, Lost> {
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| Lost::Unsent)?;
        let (reply, answer) = oneshot::channel();
        self.asked.send(Asked { request, reply, permit }).await.map_err(|_| Lost::Unsent)?;
        Ok(answer)
    }
}

async fn select(socket: &mut Socket, address: &str, database: u32) -> Result<(), String> {
    let exchange = async {
        socket.write(&request(&["SELECT", &database.to_string()])).await?;
        socket.frame().await
    };
    let reply = timeout(SILENCE, exchange).await.map_err(|_| format!("{address}: no reply to SELECT"))?;
    match reply.map_err(|error| format!("{address}: {error}"))?.as_error() {
        Some(error) => Err(format!("{NO_DATABASE}: {address} answers SELECT {database} with {error}")),
        None => Ok(()),
    }
}

/// A request's bytes.
pub fn request<T: AsRef<[u8]>>(words: &[T]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(words.iter(), &mut bytes);
    bytes
}

/// The task's side.
struct Link {
    socket: Socket,
    queue: mpsc::Receiver<Asked>,
    output: BytesMut,
    waiting: VecDeque<Waiting>,
}

/// A request that is in the output, or was written.
struct Waiting {
    length: usize,
    reply: oneshot::Sender<Result<Answer, Lost>>,
    _permit: OwnedSemaphorePermit,
}

/// Takes the requests that nobody waits for out of the output, except one that is partly written; whether there were any.
fn withdraw(output: &mut BytesMut, waiting: &mut VecDeque<Waiting>) -> bool {
    let (before, mut end) = (waiting.len(), output.len());
    for at in (0..before).rev() {
        let Some(start) = end.checked_sub(waiting[at].length) else { break };
        if waiting[at].reply.is_closed() {
            output.copy_within(end.., start);
            output.truncate(output.len() - (end - start));
            waiting.remove(at);
        }
        end = start;
    }
    waiting.len() < before
}

impl Link {
    async fn run(mut self) {
        // The reason doesn't matter: who asked tries again, or tells the caller that it is unknown.
        let _ = self.serve().await;
        self.queue.close();
        while let Ok(asked) = self.queue.try_recv() {
            let _ = asked.reply.send(Err(Lost::Unsent));
        }
        self.waiting.drain(..).for_each(|waiting| drop(waiting.reply.send(Err(Lost::Sent))));
    }

    async fn serve(&mut self) -> std::io::Result<()> {
        let mut heard = Instant::now();
        loop {
            let Link { socket, queue, output, waiting } = self;
            let (has_room, is_idle) = (output.len() < MAX_GATHERED, waiting.is_empty());
            // Checked at each poll: the socket may have taken nothing for seconds.
            let exchange = poll_fn(|task| match withdraw(output, waiting) {
                true => Poll::Ready(None),
                false => pin!(socket.exchange(output)).poll(task).map(Some),
            });
            tokio::select! {
                exchanged = exchange => {
                    let Some(has_come) = exchanged.transpose()? else { continue };
                    // Who takes of a long request only as it can isn't silent.
                    if has_come || !self.output.is_empty() {
                        heard = Instant::now();
                    }
                    if has_come {
                        self.take_replies()?;
                    }
                }
                asked = queue.recv(), if has_room => {
                    let Some(asked) = asked else { return Ok(()) };
                    if is_idle {
                        heard = Instant::now();
                    }
                    self.send(asked);
                }
                _ = sleep_until(heard + SILENCE), if !is_idle => return Ok(()),
            }
        }
    }

    fn send(&mut self, first: Asked) {
        let mut next = Some(first);
        while let Some(Asked { request, reply, permit }) = next {
            self.output.extend_from_slice(&request);
            self.waiting.push_back(Waiting { length: request.len(), reply, _permit: permit });
            next = if self.output.len() < MAX_GATHERED { self.queue.try_recv().ok() } else { None };
        }
    }

    fn take_replies(&mut self) -> std::io::Result<()> {
        while let Some(frame) = self.socket.parsed()? {
            let answer = match frame {
                Frame::Push(_) => continue,
                Frame::Attributed(attributes, frame) => {
                    Answer { frame: *frame, stamp: read_stamp(&attributes) }
                }
                frame => Answer { frame, stamp: None },
            };
            let unasked = || std::io::Error::other("a reply to nothing");
            let Waiting { reply, .. } = self.waiting.pop_front().ok_or_else(unasked)?;
            // Whoever asked may have given up.
            let _ = reply.send(Ok(answer));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::options::Options;

    #[tokio::test]
    async fn a_request_that_is_dropped_before_it_is_written_is_never_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let way = Options::new([address.clone()]).way(&address);
        let greet = async {
            let (mut node, _) = listener.accept().await.unwrap();
            node.write_all(b"+OK\r\n+OK\r\n").await.unwrap();
            node
        };
        let (connection, mut node) = tokio::join!(Connection::open(&way, 0), greet);
        let connection = connection.unwrap();
        // More than the socket takes while the node reads nothing.
        let _large = connection.send(vec![b'.'; 32 << 20]).await.unwrap();
        assert!(timeout(Duration::from_millis(20), connection.ask(b"dropped".to_vec())).await.is_err());
        let last = connection.send(b"last".to_vec()).await.unwrap();
        let mut seen = Vec::new();
        while !seen.ends_with(b"last") {
            assert!(node.read_buf(&mut seen).await.unwrap() > 0);
        }
        assert!(seen.ends_with(b".last"));
        node.write_all(b":1\r\n:2\r\n").await.unwrap();
        assert_eq!(last.await.unwrap().unwrap().frame, Frame::Integer(2));
    }
}
