//! Frames over the two halves of a connection: a reader that cuts, a writer that coalesces.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::bus::frame::{Frame, MAX_FRAME};

/// Bytes asked of the socket at once, unless a frame under way needs more.
const READ_SIZE: usize = 64 << 10;
/// A frame under way reserves at most this much ahead, so that a claimed length costs nothing until bytes come.
const RESERVE_AHEAD: usize = 4 << 20;
/// Frames are gathered into one write up to this many bytes.
const WRITE_SIZE: usize = 64 << 10;
/// A body at least this long is written from where it lies instead of being copied into the gathered write.
const BIG_BODY: usize = 32 << 10;

/// Time the other node has to take one write; then the connection is given up (its host may be gone without a word).
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Room for long frames under way, over all connections of a node: three of the longest. A connection that finds none
/// is not read from until there is.
const ROOM: usize = 3 * MAX_FRAME;
/// Room is counted in these units, as a semaphore counts no higher than `u32`.
const ROOM_UNIT: usize = 1 << 10;

/// The room for long frames under way. A cheap handle.
#[derive(Clone)]
pub struct Room(Arc<Semaphore>);

impl Room {
    /// All of it.
    pub fn new() -> Room {
        Room(Arc::new(Semaphore::new(ROOM / ROOM_UNIT)))
    }
}

/// Reads frames.
pub struct Reader {
    half: Box<dyn AsyncRead + Send + Unpin>,
    input: BytesMut,
    room: Room,
    /// What the frame under way takes of it.
    taken: Option<OwnedSemaphorePermit>,
}

impl Reader {
    /// Reads from `half`.
    pub fn new(half: Box<dyn AsyncRead + Send + Unpin>, room: Room) -> Reader {
        Reader { half, input: BytesMut::with_capacity(READ_SIZE), room, taken: None }
    }

    /// The next frame that has already come in, if a whole one has.
    pub fn buffered(&mut self) -> io::Result<Option<Frame>> {
        let frame = Frame::take(&mut self.input)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if frame.is_some() {
            self.taken = None;
        }
        Ok(frame)
    }

    /// Waits for more bytes. Cancelling loses none.
    pub async fn fill(&mut self) -> io::Result<()> {
        let missing = Frame::missing(&self.input);
        if missing > READ_SIZE && self.taken.is_none() {
            let room = (missing / ROOM_UNIT) as u32;
            self.taken = self.room.0.clone().acquire_many_owned(room).await.ok();
        }
        self.input.reserve(missing.clamp(READ_SIZE / 4, RESERVE_AHEAD));
        match self.half.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Writes frames.
pub struct Writer {
    half: Box<dyn AsyncWrite + Send + Unpin>,
    output: BytesMut,
    progress: Arc<AtomicUsize>,
}

impl Writer {
    /// Writes to `half`.
    pub fn new(half: Box<dyn AsyncWrite + Send + Unpin>) -> Writer {
        Writer { half, output: BytesMut::with_capacity(WRITE_SIZE), progress: Arc::default() }
    }

    /// Counts the writes that stood still until the peer had taken something: a long frame on a slow network is no
    /// silence.
    pub fn progress(&self) -> Arc<AtomicUsize> {
        self.progress.clone()
    }

    /// Takes a frame; writes what has gathered once it is worth a write.
    pub async fn feed(&mut self, frame: &Frame) -> io::Result<()> {
        frame.put_head(&mut self.output);
        let body = frame.body();
        if body.len() < BIG_BODY {
            self.output.put_slice(body);
        } else {
            self.flush().await?;
            timeout(WRITE_TIMEOUT, write_all(&mut self.half, body, &self.progress)).await??;
        }
        if self.output.len() >= WRITE_SIZE { self.flush().await } else { Ok(()) }
    }

    /// Writes what has gathered.
    pub async fn flush(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            timeout(WRITE_TIMEOUT, write_all(&mut self.half, &self.output, &self.progress)).await??;
            self.output.clear();
        }
        Ok(())
    }
}

async fn write_all(
    half: &mut (dyn AsyncWrite + Send + Unpin),
    mut bytes: &[u8],
    progress: &AtomicUsize,
) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = match half.write(bytes).now_or_never() {
            Some(written) => written?,
            None => {
                let written = half.write(bytes).await?;
                progress.fetch_add(1, Ordering::Relaxed);
                written
            }
        };
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = &bytes[written..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex, split};

    use super::*;

    /// A connection on which a frame of the longest kind has begun.
    async fn begun(room: &Room) -> (Reader, DuplexStream) {
        let (end, mut other) = duplex(1 << 10);
        other.write_all(&(MAX_FRAME as u32).to_be_bytes()).await.unwrap();
        let mut reader = Reader::new(Box::new(split(end).0), room.clone());
        reader.fill().await.unwrap();
        assert_eq!(reader.buffered().unwrap(), None);
        (reader, other)
    }

    #[tokio::test]
    async fn long_frames_under_way_share_a_room_and_what_finds_none_is_not_read() {
        let (room, mut held) = (Room::new(), Vec::new());
        for _ in 0..3 {
            let (mut reader, mut other) = begun(&room).await;
            other.write_all(b"x").await.unwrap();
            reader.fill().await.unwrap();
            held.push((reader, other));
        }
        let (mut late, mut other) = begun(&room).await;
        other.write_all(b"x").await.unwrap();
        assert!(late.fill().now_or_never().is_none(), "there is no room");
        held.pop();
        late.fill().await.unwrap();
    }
}
