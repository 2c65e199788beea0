//! The first copy: from an RDB file, which is read once as it arrives, to requests.
//!
//! The commands for a large value depend on its end, where a stream has its groups. So its bytes are kept in a scratch file, and
//! read from there a second time, part by part.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use slotcast_keyspace::rdb::file::{Item, Reader};

use crate::follow::rewrite::Rewriter;
use crate::follow::rewrite::requests::{Emit, Output};
use crate::follow::rewrite::value::{Header, send_content, send_string};

/// Bytes of one item that are kept in memory; more go to the scratch file.
const MEMORY_BYTES: usize = 2 << 20;

/// Emits all libraries and keys, expired ones too, and adds one to `keys` for each. It reads ahead, so `from` must end with the file.
pub fn copy_file(
    rewriter: &Rewriter,
    from: impl Read,
    scratch_dir: &Path,
    keys: &AtomicU64,
    emit: Emit<'_>,
) -> Result<(), String> {
    let unwritable = |error| format!("{} cannot be written: {error}; see --spool-dir", scratch_dir.display());
    let scratch = &unnamed_file(scratch_dir).map_err(unwritable)?;
    let kept = &RefCell::new(Kept { scratch, bytes: Vec::new(), start: 0, item_start: 0, failure: None });
    let unreadable = |why| match kept.borrow_mut().failure.take() {
        Some(error) => unwritable(error),
        None => format!("the source's snapshot cannot be copied: {why}"),
    };
    let mut reader = Reader::new(Keeping { from, kept }).map_err(unreadable)?.skimming();
    let out = &mut Output::new(0, rewriter.target, emit);
    while let Some(item) = reader.item().map_err(unreadable)? {
        match item {
            Item::Functions(text) => rewriter.send_library(&text, out)?,
            Item::Key(key) if key.is_empty() => {}
            Item::Key(key) => {
                rewriter.direct(key.database, &key.name, out)?;
                if key.place.is_some() {
                    kept.borrow().write().map_err(unwritable)?;
                }
                let header = Header { name: &key.name, deadline: key.deadline, past: key.past };
                send_content(header, &key.content(scratch), out)?;
                keys.fetch_add(1, Ordering::Relaxed);
                if key.place.is_some() || kept.borrow().has_spilled() {
                    scratch.set_len(0).map_err(unwritable)?;
                }
            }
        }
        reader.short_strings(|key| {
            rewriter.direct(key.database, key.name, out)?;
            keys.fetch_add(1, Ordering::Relaxed);
            send_string(Header::new(key.name, key.deadline), key.value, out)
        })?;
        kept.borrow_mut().item_start = reader.position();
    }
    Ok(())
}

/// A file that goes with the process, however that ends.
fn unnamed_file(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!("slotcast-value-{:016x}", rand::random::<u64>()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(path).map(|()| file)
}

/// The bytes from the start of the current item on. The scratch file is sparse: each byte has the position that it has in the RDB file.
struct Kept<'a> {
    scratch: &'a File,
    bytes: Vec<u8>,
    /// The position of the first of `bytes`.
    start: u64,
    item_start: u64,
    /// The reader would report it as a fault of its input.
    failure: Option<io::Error>,
}

impl Kept<'_> {
    fn write(&self) -> io::Result<()> {
        self.scratch.write_all_at(&self.bytes, self.start)
    }

    fn has_spilled(&self) -> bool {
        self.start > self.item_start
    }

    fn forget(&mut self, count: usize) {
        self.bytes.drain(..count);
        self.start += count as u64;
    }

    /// The reader asks for more only when it has used all bytes, so none of a later item are spilled.
    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.forget(self.item_start.saturating_sub(self.start) as usize);
        if self.bytes.len() > MEMORY_BYTES {
            self.write().map_err(|error| self.failure.insert(error).kind())?;
            self.forget(self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

struct Keeping<'a, 'f, R> {
    from: R,
    kept: &'a RefCell<Kept<'f>>,
}

impl<R: Read> Read for Keeping<'_, '_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let most = into.len().min(MEMORY_BYTES);
        let count = self.from.read(&mut into[..most])?;
        self.kept.borrow_mut().add(&into[..count]).map(|()| count)
    }
}
