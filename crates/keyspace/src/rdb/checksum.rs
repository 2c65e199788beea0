//! The checksum of files and payloads: CRC-64 with the polynomial of Jones.

use std::io::{self, BufRead, BufReader, Read, Write};

use crc::{CRC_64_REDIS, Crc, Digest, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of some bytes.
pub fn checksum(bytes: &[u8]) -> u64 {
    CRC.checksum(bytes)
}

/// A checksum of bytes that come one after the other.
pub struct Sum(Digest<'static, u64, Table<16>>);

impl Default for Sum {
    fn default() -> Self {
        Sum(CRC.digest())
    }
}

impl Sum {
    /// Takes further bytes in.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum up to here.
    pub fn get(&self) -> u64 {
        self.0.clone().finalize()
    }
}

/// Sums up and counts what is read or written through it.
pub struct Summed<R> {
    from: R,
    /// Of what was read.
    pub sum: Sum,
    /// Bytes that were read.
    pub count: u64,
}

impl<R> Summed<R> {
    /// Nothing read yet.
    pub fn new(from: R) -> Self {
        Self { from, sum: Sum::default(), count: 0 }
    }
}

impl<R: Read> Summed<BufReader<R>> {
    /// The next bytes, as far as they are in memory.
    pub fn buffered(&self) -> &[u8] {
        self.from.buffer()
    }

    /// Counts so many of those as read.
    pub fn consume(&mut self, count: usize) {
        self.sum.add(&self.from.buffer()[..count]);
        self.count += count as u64;
        self.from.consume(count);
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.sum.add(&into[..count]);
        self.count += count as u64;
        Ok(count)
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.from.write(bytes)?;
        self.sum.add(&bytes[..count]);
        self.count += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.from.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_one_redis_computes() {
        assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let mut read = Vec::new();
        let mut summed = Summed::new(&b"123456789"[..]);
        summed.read_to_end(&mut read).unwrap();
        assert_eq!((summed.sum.get(), summed.count), (0xe9c6_d914_c4b8_d9ca, 9));
    }
}
