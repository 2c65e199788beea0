//! The two framings in which a server sends an RDB file after SYNC or PSYNC: behind its length, or between two copies of a random mark.

/// Bytes of the mark that ends a file whose length was not known.
const MARK_BYTES: usize = 40;

/// Finds the end of a file in the bytes that arrive. It does no I/O.
pub enum Transfer {
    /// So many bytes are still to come.
    Counted(u64),
    /// The file ends before a mark.
    Marked {
        /// As the header has announced it.
        mark: Vec<u8>,
        /// Bytes that are held back, because the mark may begin in them.
        held: Vec<u8>,
    },
}

impl Transfer {
    /// Reads the line before the file: `$LENGTH` or `$EOF:MARK`.
    pub fn announced(line: &str) -> Option<Self> {
        match line.strip_prefix("$EOF:") {
            Some(mark) => {
                (mark.len() == MARK_BYTES).then(|| Self::Marked { mark: mark.into(), held: Vec::new() })
            }
            None => line.strip_prefix('$')?.parse().ok().map(Self::Counted),
        }
    }

    /// Passes the file's bytes to `write`. If the transfer ends within `chunk`, returns what stands behind it.
    pub fn feed<'a, E>(
        &mut self,
        chunk: &'a [u8],
        write: impl FnOnce(&[u8]) -> Result<(), E>,
    ) -> Result<Option<&'a [u8]>, E> {
        match self {
            Self::Counted(left) => {
                let (file, behind) = chunk.split_at((*left).min(chunk.len() as u64) as usize);
                write(file)?;
                *left -= file.len() as u64;
                Ok((*left == 0).then_some(behind))
            }
            Self::Marked { mark, held } => {
                let earlier = held.len();
                held.extend_from_slice(chunk);
                let end = memchr::memmem::find(held, mark);
                let file = end.unwrap_or(held.len().saturating_sub(MARK_BYTES - 1));
                write(&held[..file])?;
                held.drain(..file);
                Ok(end.map(|end| &chunk[end + MARK_BYTES - earlier..]))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn the_end_is_found_wherever_the_chunks_are_cut() {
        let mark = "0123456789".repeat(4);
        let file = format!("REDIS{}x", &mark[..39]);
        for (line, end) in [(format!("$EOF:{mark}"), &*mark), (format!("${}", file.len()), "")] {
            let sent = format!("{file}{end}stream");
            for size in 1..=sent.len() {
                let (mut transfer, mut written) = (Transfer::announced(&line).unwrap(), Vec::new());
                let mut chunks = sent.as_bytes().chunks(size);
                let behind =
                    chunks.find_map(|chunk| transfer.feed(chunk, |bytes| written.write_all(bytes)).unwrap());
                assert_eq!(written, file.as_bytes());
                assert_eq!(Vec::from_iter(behind.into_iter().chain(chunks)).concat(), b"stream");
            }
        }
        assert!(["$EOF:short", "$-1", "-ERR no"].iter().all(|line| Transfer::announced(line).is_none()));
    }
}
