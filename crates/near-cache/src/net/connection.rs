//! One connection to a node, shared by all who ask: requests go out as they come, replies are matched in order.
//!
//! A task owns the socket. How many requests may be under way is bounded by permits that travel with the requests; who
//! finds none left waits. If the connection ends, every request learns whether it may have reached the node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use slotcast_wire::args::encode;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::read_stamp;
use slotcast_wire::position::Position;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::net::socket::{Socket, Way};

/// Requests under way on one connection; more wait.
const MAX_IN_FLIGHT: usize = 1024;
/// Bytes gathered before they are written; more requests wait in their queue.
const MAX_GATHERED: usize = 64 << 10;
/// A node that has said and taken nothing for so long, though it was asked, is taken for dead. Longer than a cluster holds a
/// request through a failover.
const SILENCE: Duration = Duration::from_secs(4);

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
    /// Connects, says hello, and that replies are to be stamped. The text says why not.
    pub async fn open(way: &Way) -> Result<Connection, String> {
        let socket = Socket::open(way, &[request(&["CLIENT", "STAMP", "ON"])]).await?;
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
    waiting: VecDeque<(oneshot::Sender<Result<Answer, Lost>>, OwnedSemaphorePermit)>,
}

impl Link {
    async fn run(mut self) {
        // The reason doesn't matter: who asked tries again, or tells the caller that it is unknown.
        let _ = self.serve().await;
        self.queue.close();
        while let Ok(asked) = self.queue.try_recv() {
            let _ = asked.reply.send(Err(Lost::Unsent));
        }
        self.waiting.drain(..).for_each(|(reply, _)| drop(reply.send(Err(Lost::Sent))));
    }

    async fn serve(&mut self) -> std::io::Result<()> {
        let mut heard = Instant::now();
        loop {
            let Link { socket, queue, output, waiting } = self;
            let has_room = output.len() < MAX_GATHERED;
            tokio::select! {
                exchanged = socket.exchange(output) => {
                    let has_come = exchanged?;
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
                    if waiting.is_empty() {
                        heard = Instant::now();
                    }
                    self.send(asked);
                }
                _ = sleep_until(heard + SILENCE), if !waiting.is_empty() => return Ok(()),
            }
        }
    }

    fn send(&mut self, first: Asked) {
        let mut next = Some(first);
        while let Some(Asked { request, reply, permit }) = next {
            self.output.extend_from_slice(&request);
            self.waiting.push_back((reply, permit));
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
            let (reply, _) = self.waiting.pop_front().ok_or_else(unasked)?;
            // Whoever asked may have given up.
            let _ = reply.send(Ok(answer));
        }
        Ok(())
    }
}
