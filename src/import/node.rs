//! The nodes that keys go to: which serves which slot, and a connection to each.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use slotcast_keyspace::rdb::payload::dump_libraries;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::{Frame, FrameDecoder};
use slotcast_wire::range::slot_range;
use slotcast_wire::slot::SLOTS;

/// Longest wait for a connection, or for further bytes of a reply.
const PATIENCE: Duration = Duration::from_secs(20);

/// A connection that answers in order.
pub struct Node {
    stream: TcpStream,
    decoder: FrameDecoder,
    unread: Vec<u8>,
    /// The database it was told to use.
    pub database: u64,
}

impl Node {
    fn connect(address: SocketAddr, password: &str) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("{address}: {error}");
        let stream = TcpStream::connect_timeout(&address, PATIENCE).map_err(failed)?;
        stream.set_read_timeout(Some(PATIENCE)).map_err(failed)?;
        stream.set_write_timeout(Some(PATIENCE)).map_err(failed)?;
        let mut node = Node { stream, decoder: FrameDecoder::default(), unread: Vec::new(), database: 0 };
        if !password.is_empty() {
            node.command(&["AUTH", password])?;
        }
        Ok(node)
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.stream.write_all(bytes).map_err(|error| error.to_string())
    }

    /// The next reply.
    pub fn reply(&mut self) -> Result<Frame, String> {
        let mut chunk = [0; 64 << 10];
        loop {
            let (used, frame) = self.decoder.decode(&self.unread).map_err(|error| error.to_string())?;
            self.unread.drain(..used);
            if let Some(frame) = frame {
                return Ok(frame);
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err("it has closed the connection".into()),
                Ok(count) => self.unread.extend_from_slice(&chunk[..count]),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// One request, whose answer must be no error.
    pub fn command<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<Frame, String> {
        let args: OwnedArgs = words.iter().collect();
        self.send(args.encoded())?;
        match self.reply()? {
            Frame::Error(error) => Err(error),
            frame => Ok(frame),
        }
    }
}

/// See the module's documentation.
pub struct Nodes {
    asked: SocketAddr,
    password: String,
    /// Of each slot; none: no cluster, the one that was asked has them all.
    slots: Vec<Option<SocketAddr>>,
    open: BTreeMap<SocketAddr, Node>,
}

impl Nodes {
    /// Asks one of them.
    pub fn ask(to: &str, password: &str) -> Result<Self, String> {
        let found = to.to_socket_addrs().map_err(|error| format!("{to}: {error}"))?.next();
        let asked = found.ok_or_else(|| format!("{to} is no host:port"))?;
        let mut nodes =
            Self { asked, password: password.to_owned(), slots: Vec::new(), open: BTreeMap::new() };
        nodes.refresh()?;
        Ok(nodes)
    }

    /// Whether there may be several.
    pub fn is_cluster(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Who serves a slot, as far as that is known.
    pub fn of(&self, slot: u16) -> Option<SocketAddr> {
        if self.is_cluster() { *self.slots.get(slot as usize)? } else { Some(self.asked) }
    }

    /// The connection to one of them.
    pub fn node(&mut self, address: SocketAddr) -> Result<&mut Node, String> {
        if !self.open.contains_key(&address) {
            self.open.insert(address, Node::connect(address, &self.password)?);
        }
        self.open.get_mut(&address).ok_or_else(|| "it has gone".into())
    }

    /// Brings a library of functions to all of them. One that is there already stays, unless it is to be replaced.
    pub fn load_functions(&mut self, text: &[u8], replace: bool) -> Result<(), String> {
        let mut masters: Vec<SocketAddr> = self.slots.iter().flatten().copied().collect();
        masters.sort_unstable();
        masters.dedup();
        if !self.is_cluster() {
            masters.push(self.asked);
        }
        // FUNCTION LOAD refuses some libraries that an earlier release has accepted, and written to a backup.
        let dump = dump_libraries([text].into_iter());
        let words: [&[u8]; 4] =
            [b"FUNCTION", b"RESTORE", &dump, if replace { b"REPLACE" } else { b"APPEND" }];
        for master in masters {
            match self.node(master)?.command(&words) {
                Err(error) if !error.contains("already exists") => return Err(format!("{master}: {error}")),
                _ => {}
            }
        }
        Ok(())
    }

    /// Its connection is of no more use.
    pub fn forget(&mut self, address: SocketAddr) {
        self.open.remove(&address);
    }

    /// Asks again who serves what: the one that was asked first, or another that was known.
    pub fn refresh(&mut self) -> Result<(), String> {
        let mut addresses = vec![self.asked];
        addresses.extend(self.slots.iter().flatten());
        addresses.dedup();
        let mut why = Err("nobody answers".to_owned());
        for address in addresses {
            match self.node(address).and_then(|node| node.command(&["CLUSTER", "SLOTS"])) {
                Ok(Frame::Array(ranges)) => {
                    self.slots = vec![None; SLOTS];
                    for (range, master) in ranges.iter().filter_map(|range| slot_range(range, address)) {
                        range.for_each(|slot| self.slots[slot as usize] = Some(master));
                    }
                    return Ok(());
                }
                Err(error) if error.contains("cluster support disabled") => return Ok(()),
                Ok(other) => why = Err(format!("{address} answers {other}")),
                Err(error) => {
                    self.forget(address);
                    why = Err(format!("{address}: {error}"));
                }
            }
        }
        why
    }
}
