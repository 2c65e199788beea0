//! Frames over the two halves of a connection: a reader that cuts, a writer that coalesces.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::bus::frame::{Frame, MAX_FRAME};
use crate::bus::roster::Roster;

/// Bytes asked of the socket at once, unless a frame under way needs more.
const READ_SIZE: usize = 64 << 10;
/// A frame of so many bytes is read into memory of its own.
const LONG_FRAME: usize = 32 << 10;
/// Behind such a frame only so many bytes are asked for at first: they have to be copied if they begin another.
const PEEK: usize = 512;
/// A frame under way reserves at most this much ahead, so that a claimed length costs nothing until bytes come.
const RESERVE_AHEAD: usize = 4 << 20;
/// Frames are gathered into one write up to this many bytes.
const WRITE_SIZE: usize = 64 << 10;
/// A part of a body that is at least this long is written from where it lies instead of being copied into the gathered write.
const SHARED_PART: usize = 4 << 10;
/// The same on a connection that takes a write of its own for that, as one with TLS does.
const SEPARATE_PART: usize = 32 << 10;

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
    /// Whether `input` was made for one long frame.
    is_fitted: bool,
    roster: Arc<Roster>,
}

impl Reader {
    /// Reads from `half`.
    pub fn new(half: Box<dyn AsyncRead + Send + Unpin>, room: Room, roster: Arc<Roster>) -> Reader {
        let input = BytesMut::with_capacity(READ_SIZE);
        Reader { half, input, room, taken: None, is_fitted: false, roster }
    }

    /// The next frame that has already come in, if a whole one has.
    pub fn buffered(&mut self) -> io::Result<Option<Frame>> {
        let frame = Frame::take(&mut self.input)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if frame.is_some() {
            self.taken = None;
            self.roster.received.add(1);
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
        self.make_room(missing);
        match self.half.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// For the next read, while the frame under way lacks so many bytes.
    fn make_room(&mut self, missing: usize) {
        let free = self.input.capacity() - self.input.len();
        let whole = self.input.len() + missing;
        if (LONG_FRAME..=RESERVE_AHEAD).contains(&whole) {
            if free < missing {
                let mut fitted = BytesMut::with_capacity(whole + PEEK);
                fitted.extend_from_slice(&self.input);
                self.input = fitted;
                self.is_fitted = true;
            }
        } else if whole > RESERVE_AHEAD {
            self.input.reserve(missing.clamp(READ_SIZE / 4, RESERVE_AHEAD));
        } else if !self.is_fitted {
            self.input.reserve(missing.max(READ_SIZE / 4));
        } else if free < missing {
            // `reserve` would keep the size of the long frame's memory.
            let mut fresh = BytesMut::with_capacity(READ_SIZE);
            fresh.extend_from_slice(&self.input);
            self.input = fresh;
            self.is_fitted = false;
        }
    }
}

/// Writes frames.
pub struct Writer {
    half: Box<dyn AsyncWrite + Send + Unpin>,
    output: BytesMut,
    /// The parts that are not copied into `output`, each with its place there.
    shared: Vec<(usize, Bytes)>,
    progress: Arc<AtomicUsize>,
    roster: Arc<Roster>,
}

impl Writer {
    /// Writes to `half`.
    pub fn new(half: Box<dyn AsyncWrite + Send + Unpin>, roster: Arc<Roster>) -> Writer {
        Writer {
            half,
            output: BytesMut::with_capacity(WRITE_SIZE),
            shared: Vec::new(),
            progress: Arc::default(),
            roster,
        }
    }

    /// Counts the writes that stood still until the peer had taken something: a long frame on a slow network is no
    /// silence.
    pub fn progress(&self) -> Arc<AtomicUsize> {
        self.progress.clone()
    }

    /// Takes a frame; writes what has gathered once it is worth a write.
    pub async fn feed(&mut self, frame: &Frame) -> io::Result<()> {
        self.feed_parts(frame, &[]).await
    }

    /// The same for a frame whose body goes on in further parts.
    pub async fn feed_parts(&mut self, frame: &Frame, rest: &[Bytes]) -> io::Result<()> {
        self.roster.sent.add(1);
        frame.put_head(rest.iter().map(Bytes::len).sum(), &mut self.output);
        let least_shared = if self.half.is_write_vectored() { SHARED_PART } else { SEPARATE_PART };
        for part in frame.body().into_iter().chain(rest) {
            if self.output.len() >= WRITE_SIZE {
                self.flush().await?;
            }
            if part.len() < least_shared {
                self.output.put_slice(part);
            } else {
                self.shared.push((self.output.len(), part.clone()));
            }
        }
        let gathered = self.output.len() + self.shared.iter().map(|(_, part)| part.len()).sum::<usize>();
        if gathered >= WRITE_SIZE { self.flush().await } else { Ok(()) }
    }

    /// Writes what has gathered.
    pub async fn flush(&mut self) -> io::Result<()> {
        if self.output.is_empty() && self.shared.is_empty() {
            return Ok(());
        }
        let mut slices = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut start = 0;
        for (at, part) in &self.shared {
            slices.extend([IoSlice::new(&self.output[start..*at]), IoSlice::new(part)]);
            start = *at;
        }
        slices.push(IoSlice::new(&self.output[start..]));
        slices.retain(|slice| !slice.is_empty());
        timeout(WRITE_TIMEOUT, write_all(&mut self.half, &mut slices, &self.progress)).await??;
        self.output.clear();
        self.shared.clear();
        Ok(())
    }
}

async fn write_all(
    half: &mut (dyn AsyncWrite + Send + Unpin),
    mut slices: &mut [IoSlice<'_>],
    progress: &AtomicUsize,
) -> io::Result<()> {
    while !slices.is_empty() {
        let mut has_waited = false;
        let write = poll_fn(|task| {
            let written = match &*slices {
                // A socket takes this with less ado.
                [only] => Pin::new(&mut *half).poll_write(task, only),
                all => Pin::new(&mut *half).poll_write_vectored(task, all),
            };
            has_waited |= written.is_pending();
            written
        });
        let written = write.await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        if has_waited {
            progress.fetch_add(1, Ordering::Relaxed);
        }
        IoSlice::advance_slices(&mut slices, written);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex, split};

    use super::*;

    /// A connection on which a frame of the longest kind has begun.
    async fn begun(room: &Room) -> (Reader, DuplexStream) {
        let (end, mut other) = duplex(1 << 10);
        other.write_all(&(MAX_FRAME as u32).to_be_bytes()).await.unwrap();
        let mut reader = Reader::new(Box::new(split(end).0), room.clone(), Arc::default());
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

    #[tokio::test]
    async fn a_body_in_parts_arrives_whole_through_a_narrow_connection() {
        let (end, other) = duplex(1000);
        let sizes = [3, SHARED_PART, 0, SEPARATE_PART, 3 * WRITE_SIZE, 7].into_iter().chain([3000; 50]);
        let parts = Vec::from_iter(sizes.zip(0..).map(|(size, byte)| Bytes::from(vec![byte; size])));
        let request = |body| Frame::Request { id: 1, service: 2, body };
        let write = async {
            let mut writer = Writer::new(Box::new(end), Arc::default());
            writer.feed_parts(&request(parts[0].clone()), &parts[1..]).await.unwrap();
            writer.feed(&Frame::Ping).await.unwrap();
            writer.flush().await.unwrap();
        };
        let read = async {
            let mut reader = Reader::new(Box::new(other), Room::new(), Arc::default());
            let mut frames = Vec::new();
            while reader.fill().await.is_ok() {
                frames.extend(std::iter::from_fn(|| reader.buffered().unwrap()));
            }
            frames
        };
        assert!(tokio::join!(write, read).1 == [request(parts.concat().into()), Frame::Ping]);
    }
}
