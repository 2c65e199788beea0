//! Encoded requests on their way to a shard.

use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::refusals::Refusals;
use slotcast_wire::args::encode;

/// Takes a shard's number, a database, and whole encoded requests. It may block, and its error is passed on.
pub type Emit<'a> = &'a mut dyn FnMut(usize, u64, &[u8]) -> Result<(), String>;

/// The requests of one shard's next batch, which begins in database 0.
#[derive(Default)]
pub struct Requests {
    bytes: Vec<u8>,
    database: u64,
}

impl Requests {
    /// Appends requests, behind a SELECT if they need one.
    pub fn push(&mut self, database: u64, encoded: &[u8]) {
        if std::mem::replace(&mut self.database, database) != database {
            encode(["SELECT", &database.to_string()].iter(), &mut self.bytes);
        }
        self.bytes.extend_from_slice(encoded);
    }

    /// Appends the directives that add these counts to the shard's.
    pub fn push_refusals(&mut self, refusals: &Refusals) {
        for (kind, refused) in refusals.iter() {
            let [count, need] = [refused.count, refused.need].map(|number| number.to_string());
            let words = [b"REFUSED", kind, count.as_bytes(), need.as_bytes(), &refused.example];
            encode(words.iter(), &mut self.bytes);
        }
    }

    /// Their bytes so far.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Ends the batch, and begins the next.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(self).bytes
    }
}

/// Encodes requests for a shard and a database, which the caller may change in between.
pub(super) struct Output<'a> {
    pub shard: usize,
    pub database: u64,
    /// What the target takes.
    pub target: Dialect,
    emit: Emit<'a>,
    buffer: Vec<u8>,
    /// Encoded; see [`Output::send_checked`].
    directives: Vec<u8>,
}

impl<'a> Output<'a> {
    pub fn new(database: u64, target: Dialect, emit: Emit<'a>) -> Self {
        Self { shard: 0, database, target, emit, buffer: Vec::with_capacity(256), directives: Vec::new() }
    }

    pub fn add_directive(&mut self, name: &str, value: &str) {
        encode([name, value].iter(), &mut self.directives);
    }

    /// Sends the source's own request behind the directives, as one unit that no batch divides.
    pub fn send_checked<T: AsRef<[u8]>>(
        &mut self,
        words: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    ) -> Result<(), String> {
        self.buffer.clone_from(&self.directives);
        encode(words.into_iter(), &mut self.buffer);
        (self.emit)(self.shard, self.database, &self.buffer)
    }

    pub fn send<T: AsRef<[u8]>>(
        &mut self,
        words: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    ) -> Result<(), String> {
        self.buffer.clear();
        encode(words.into_iter(), &mut self.buffer);
        (self.emit)(self.shard, self.database, &self.buffer)
    }
}
