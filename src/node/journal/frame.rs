//! A journal's files are sequences of frames. A frame holds whole units, and is written with one system call.
//!
//! ```text
//! length of the entries: u64 | their CRC-32C: u32 | CRC-32C of these 12 bytes: u32 | entries | '\n'
//! ```
//!
//! The head has its own checksum, so that a damaged length is not taken for a file that ends early. The last byte is never zero, so
//! that damage is not taken for the zeros which a power loss leaves where a file had grown and its data had not arrived.

use std::io::{self, BufRead, Read};

use crc32c::crc32c;
use slotcast_base::codec::{read_u32, take};

const HEAD: usize = 16;
const LAST: u8 = b'\n';

/// Makes a frame of entries.
pub fn seal(mut entries: Vec<u8>) -> Vec<u8> {
    let mut head = Vec::from((entries.len() as u64).to_le_bytes());
    head.extend(crc32c(&entries).to_le_bytes());
    head.extend(crc32c(&head).to_le_bytes());
    entries.reserve_exact(HEAD + 1);
    entries.splice(..0, head);
    entries.push(LAST);
    entries
}

/// The length and the checksum of the entries, if these bytes are a head.
fn open(head: &[u8; HEAD]) -> Option<(u64, u32)> {
    let from = &mut &head[..];
    let (length, sum) = (u64::from_le_bytes(take(from).ok()?), read_u32(from).ok()?);
    (read_u32(from).ok()? == crc32c(&head[..HEAD - 4])).then_some((length, sum))
}

/// What comes next in a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// The entries of a frame.
    Entries(Vec<u8>),
    /// Nothing.
    End,
    /// What a crash has left of the last write.
    Torn,
    /// A frame that was once whole.
    Damaged,
}

/// Reads the frames of a file.
pub struct Frames<R> {
    from: R,
    size: u64,
    /// Where the last good frame ends.
    pub position: u64,
}

impl<R: BufRead> Frames<R> {
    /// From the beginning of a file of this size.
    pub fn new(from: R, size: u64) -> Self {
        Self { from, size, position: 0 }
    }

    /// Not to be called again after anything but entries.
    pub fn read(&mut self) -> io::Result<Next> {
        let Some(left) = (self.size - self.position).checked_sub(HEAD as u64) else {
            return Ok(if self.size == self.position { Next::End } else { Next::Torn });
        };
        let mut head = [0; HEAD];
        self.from.read_exact(&mut head)?;
        let Some((length, sum)) = open(&head) else { return self.behind_bad(head) };
        if length >= left {
            return Ok(Next::Torn);
        }
        let mut entries = vec![0; length as usize + 1];
        self.from.read_exact(&mut entries)?;
        match entries.pop() {
            Some(LAST) if crc32c(&entries) == sum => {
                self.position += HEAD as u64 + length + 1;
                Ok(Next::Entries(entries))
            }
            Some(0) => self.behind_bad([0; HEAD]),
            _ => Ok(Next::Damaged),
        }
    }

    /// Bytes that are no frame are a torn end only if no frame follows. `window`: those that were read last.
    fn behind_bad(&mut self, mut window: [u8; HEAD]) -> io::Result<Next> {
        for byte in self.from.by_ref().bytes() {
            window.rotate_left(1);
            window[HEAD - 1] = byte?;
            if open(&window).is_some() {
                return Ok(Next::Damaged);
            }
        }
        Ok(Next::Torn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: usize = HEAD + 4 + 1;

    /// How many frames are read, and what comes then.
    fn read(file: &[u8]) -> (usize, Next) {
        let mut frames = Frames::new(file, file.len() as u64);
        loop {
            match frames.read().expect("memory") {
                Next::Entries(entries) => assert_eq!(entries, b"abc\0"),
                last => return (frames.position as usize / FRAME, last),
            }
        }
    }

    #[test]
    fn a_file_that_is_cut_or_zeroed_from_anywhere_is_torn() {
        let file = seal(b"abc\0".to_vec()).repeat(3);
        for at in 0..file.len() {
            assert_eq!(read(&file[..at]), (at / FRAME, if at % FRAME == 0 { Next::End } else { Next::Torn }));
            let mut zeroed = file[..at].to_vec();
            zeroed.resize(file.len(), 0);
            assert_eq!(read(&zeroed), (at / FRAME, Next::Torn), "{at}");
        }
    }

    #[test]
    fn a_flipped_bit_is_damage_anywhere_but_in_the_last_head() {
        let file = seal(b"abc\0".to_vec()).repeat(3);
        for (at, bit) in (0..file.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut flipped = file.clone();
            flipped[at] ^= 1 << bit;
            let is_last_head = (2 * FRAME..2 * FRAME + HEAD).contains(&at);
            assert_eq!(read(&flipped), (at / FRAME, if is_last_head { Next::Torn } else { Next::Damaged }));
        }
    }
}
