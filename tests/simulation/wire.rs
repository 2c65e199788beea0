//! What stands in for a client's socket: requests go in as bytes, and what the server writes comes out as frames.
//!
//! Everything behind it is the server's own. A [`Lie`] falsifies what passes, to prove that the checks would notice.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use slotcast::server::connection::socket::Wire;
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::{Frame, FrameDecoder};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// What clients are told that is not so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// A SET is answered with OK, and never reaches the server.
    SwallowedWrites,
    /// Clients that track keys never hear of changes.
    LostInvalidations,
    /// A heartbeat of the stream of invalidations says that a quorum stands behind it now, whatever the node knows.
    HeartbeatsWithoutQuorum,
}

impl Lie {
    /// All of them, by name, and words of the violation that each must end in.
    pub const ALL: [(&str, Lie, &str); 3] = [
        ("swallowed-writes", Lie::SwallowedWrites, "acknowledged writes lost"),
        ("lost-invalidations", Lie::LostInvalidations, "for ever: it is"),
        ("heartbeats-without-quorum", Lie::HeartbeatsWithoutQuorum, "has overtaken it"),
    ];
}

/// A client's end.
pub struct Stream {
    requests: UnboundedSender<Bytes>,
    pub frames: UnboundedReceiver<Frame>,
    lie: Option<Lie>,
}

impl Stream {
    /// Sends requests in one piece; false: the other end is gone.
    pub fn send(&self, requests: &[OwnedArgs]) -> bool {
        let mut bytes = Vec::new();
        for request in requests {
            let is_set = requests.len() == 1 && request.as_args().name() == b"SET";
            match self.lie {
                Some(Lie::SwallowedWrites) if is_set => bytes.extend_from_slice(b"ECHO OK\r\n"),
                _ => request.encode(&mut bytes),
            }
        }
        self.send_bytes(bytes)
    }

    /// The same in any protocol.
    pub fn send_bytes(&self, bytes: Vec<u8>) -> bool {
        self.requests.send(bytes.into()).is_ok()
    }
}

/// A node's end.
pub struct NodeEnd {
    requests: UnboundedReceiver<Bytes>,
    unread: Bytes,
    frames: UnboundedSender<Frame>,
    /// `None`: the port speaks no RESP, and each write comes out as a bulk string.
    decoder: Option<FrameDecoder>,
    undecoded: Vec<u8>,
    /// What it runs on: a process that has died there sends nothing more.
    machine: SimulatedDisk,
    lie: Option<Lie>,
}

/// Both ends of a new connection to a node on `machine`.
pub fn pair(machine: SimulatedDisk, lie: Option<Lie>, speaks_resp: bool) -> (Stream, NodeEnd) {
    let ((sent, requests), (frames, received)) = (unbounded_channel(), unbounded_channel());
    let (unread, undecoded) = Default::default();
    let decoder = speaks_resp.then(FrameDecoder::default);
    let end = NodeEnd { requests, unread, frames, decoder, undecoded, machine, lie };
    (Stream { requests: sent, frames: received, lie }, end)
}

impl Wire for NodeEnd {
    fn is_abandoned(&self) -> bool {
        self.frames.is_closed()
    }
}

impl AsyncRead for NodeEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            self.unread = ready!(self.requests.poll_recv(task)).unwrap_or_default();
        }
        let length = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for NodeEnd {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.machine.has_crashed() || this.frames.is_closed() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let Some(decoder) = &mut this.decoder else {
            let _ = this.frames.send(Frame::Bulk(bytes.to_vec()));
            return Poll::Ready(Ok(bytes.len()));
        };
        this.undecoded.extend_from_slice(bytes);
        loop {
            let (taken, frame) = decoder.decode(&this.undecoded).expect("the server writes frames");
            this.undecoded.drain(..taken);
            let Some(frame) = frame else { return Poll::Ready(Ok(bytes.len())) };
            if let Some(frame) = told(frame, this.lie) {
                let _ = this.frames.send(frame);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// What a client gets of a frame.
fn told(frame: Frame, lie: Option<Lie>) -> Option<Frame> {
    let Frame::Push(mut parts) = frame else { return Some(frame) };
    match (lie, parts.first().and_then(Frame::as_bytes)) {
        (Some(Lie::LostInvalidations), Some(b"invalidate")) => return None,
        (Some(Lie::HeartbeatsWithoutQuorum), Some(b"inv-hb")) => {
            if let Some(Frame::Array(positions)) = parts.get_mut(1) {
                positions.iter_mut().skip(3).step_by(4).for_each(|age| *age = Frame::Integer(0));
            }
        }
        _ => {}
    }
    Some(Frame::Push(parts))
}
