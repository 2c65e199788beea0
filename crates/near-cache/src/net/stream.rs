//! One connection to one node, on which the node tells what has changed.
//!
//! A task owns the socket: it passes on what arrives, and sends what it is given. What arrives waits in a queue that is
//! bounded; while it is full nothing is read, and the node then tells less exactly.
//!
//! A heartbeat says how long ago a quorum stood behind the stream, by the server's clock, as of when it was *written*; it
//! may have been on its way for long. So the cache asks now and then (INVALIDATIONS CONFIRM, or ACK) and counts a heartbeat's age
//! from when it asked the last question that was answered before it: then no delay makes old news look new.

use std::collections::VecDeque;
use std::time::Duration;

use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::{Push, read_push};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::follow::Node;
use crate::hits::evictions::EvictionRate;
use crate::net::connection::request;
use crate::net::socket::{Socket, Way};

/// A node must have answered within this.
const ANSWER: Duration = Duration::from_secs(2);
/// Requests that may wait to be sent; a node that takes none is given up.
const MAX_UNSENT: usize = 16;

/// What a request on a stream's connection asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The changes of these shards.
    Subscribe(Vec<u32>),
    /// A proof at once, and the count of evictions.
    Confirm,
    /// Only a reply, from which the next heartbeat counts.
    Ack,
    /// No more pushes.
    Unsubscribe,
}

/// What a stream tells whoever follows it.
#[derive(Debug)]
pub struct Told {
    /// By which node.
    pub node: Node,
    /// On which of the connections to it.
    pub stream: u64,
    /// What.
    pub what: What,
}

/// See [`Told`].
#[derive(Debug)]
pub enum What {
    /// Something has changed, or not.
    Push(Push),
    /// The reply to a request.
    Reply(Frame),
    /// The node has refused the cache's name, for this reason.
    Unnamed(String),
    /// The connection has ended, or could not be made. Why doesn't matter: what was missed is told by the next node.
    Lost,
}

/// See the module's documentation. When it is dropped, the connection is closed.
#[derive(Debug)]
pub struct Stream {
    /// Tells it from others to the same node.
    pub id: u64,
    /// The node knows only the options of SUBSCRIBE that earlier releases have.
    pub is_basic: bool,
    /// The node knows CONFIRM and the user may send it, as far as is known.
    pub confirms: bool,
    /// The node's evictions.
    pub evictions: EvictionRate,
    unsent: mpsc::Sender<Request>,
    task: JoinHandle<()>,
    /// Each request that isn't answered yet, and when it was made.
    asked: VecDeque<(Question, Duration)>,
    /// When the last one was that is.
    answered: Duration,
}

struct Request {
    bytes: Vec<u8>,
    /// From now on the node is to send heartbeats, so that silence means its end.
    expects_pushes: bool,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Stream {
    /// Begins to connect to `node`, where it first sends `identify`. After `silence` it is taken for dead.
    pub fn open(
        (node, id): (Node, u64),
        (way, identify): (Way, Vec<u8>),
        silence: Duration,
        told: mpsc::Sender<Told>,
        now: Duration,
    ) -> Stream {
        let (unsent, requests) = mpsc::channel(MAX_UNSENT);
        let task = tokio::spawn(async move {
            let link = Link { node, stream: id, told, requests, expects_pushes: true };
            // What became of it is told; if nobody listens any more, all is over.
            let _ = link.run(&way, &identify, silence).await;
        });
        let evictions = EvictionRate::default();
        Stream {
            id,
            is_basic: false,
            confirms: true,
            evictions,
            unsent,
            task,
            asked: VecDeque::new(),
            answered: now,
        }
    }

    /// Sends a request. False: the node takes none.
    pub fn send<T: AsRef<[u8]>>(&mut self, question: Question, words: &[T], now: Duration) -> bool {
        let expects_pushes = question != Question::Unsubscribe;
        self.asked.push_back((question, now));
        self.unsent.try_send(Request { bytes: request(words), expects_pushes }).is_ok()
    }

    /// A reply has come. Gives what it answers.
    pub fn answer(&mut self) -> Option<Question> {
        let (question, asked_at) = self.asked.pop_front()?;
        self.answered = asked_at;
        Some(question)
    }

    /// All that was asked is answered.
    pub fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// A time before which the node has not written what it tells now.
    pub fn answered(&self) -> Duration {
        self.answered
    }

    /// The node hasn't answered for too long.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.asked.front().is_some_and(|(_, asked)| now.saturating_sub(*asked) > ANSWER)
    }
}

/// The task's side.
struct Link {
    node: Node,
    stream: u64,
    told: mpsc::Sender<Told>,
    requests: mpsc::Receiver<Request>,
    expects_pushes: bool,
}

impl Link {
    async fn run(
        mut self,
        way: &Way,
        identify: &[u8],
        silence: Duration,
    ) -> Result<(), mpsc::error::SendError<Told>> {
        if let Ok(mut socket) = Socket::open(way, &[]).await
            && socket.write(identify).await.is_ok()
        {
            let mut is_identified = false;
            while let Ok(frame) = self.next(&mut socket, silence).await {
                let what = match read_push(&frame) {
                    Some(push) => What::Push(push),
                    None if matches!(frame, Frame::Push(_)) => continue,
                    None if std::mem::replace(&mut is_identified, true) => What::Reply(frame),
                    None => match frame.as_error() {
                        // A node of an earlier release doesn't know the request, and streams all the same.
                        Some(error) if !error.to_lowercase().contains("unknown subcommand") => {
                            What::Unnamed(error.into_owned())
                        }
                        _ => continue,
                    },
                };
                self.tell(what).await?;
            }
        }
        self.tell(What::Lost).await
    }

    async fn tell(&self, what: What) -> Result<(), mpsc::error::SendError<Told>> {
        self.told.send(Told { node: self.node.clone(), stream: self.stream, what }).await
    }

    /// What arrives next. Meanwhile sends what there is to be sent.
    async fn next(&mut self, socket: &mut Socket, silence: Duration) -> std::io::Result<Frame> {
        let mut deadline = Instant::now() + silence;
        loop {
            tokio::select! {
                // After a pause of this process, what has arrived counts before the deadline does.
                biased;
                request = self.requests.recv() => {
                    let request = request.ok_or(std::io::ErrorKind::BrokenPipe)?;
                    if !std::mem::replace(&mut self.expects_pushes, request.expects_pushes) {
                        deadline = Instant::now() + silence;
                    }
                    timeout_at(deadline, socket.write(&request.bytes)).await??;
                }
                frame = socket.frame() => return frame,
                () = sleep_until(deadline), if self.expects_pushes => return Err(std::io::ErrorKind::TimedOut.into()),
            }
        }
    }
}
