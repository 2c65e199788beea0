//! What ends a run: the clock, or the program that started this one, where only that knows what time is to be measured.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// When connections stop sending. By default: never.
#[derive(Clone, Default)]
pub struct Limit {
    /// The moment, where it is known beforehand.
    pub end: Option<Instant>,
    is_closed: Arc<AtomicBool>,
}

impl Limit {
    /// At this moment.
    pub fn at(end: Instant) -> Self {
        Self { end: Some(end), ..Self::default() }
    }

    /// Blocks until a line comes from `input`; the limit is reached when that is closed.
    pub fn gated(mut input: impl BufRead + Send + 'static) -> io::Result<Self> {
        input.read_line(&mut String::new())?;
        let limit = Self::default();
        let is_closed = limit.is_closed.clone();
        std::thread::spawn(move || {
            // An input that fails is as closed as one that ends.
            let _ = io::copy(&mut input, &mut io::sink());
            is_closed.store(true, Ordering::Relaxed);
        });
        Ok(limit)
    }

    /// Whether nothing is to be sent `now`.
    pub fn is_reached(&self, now: Instant) -> bool {
        self.end.is_some_and(|end| now >= end) || self.is_closed.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Write};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_gated_run_lasts_until_its_input_is_closed() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"\n").unwrap();
        let limit = Limit::gated(BufReader::new(reader)).unwrap();
        assert!(!limit.is_reached(Instant::now()));
        drop(writer);
        let closed = Instant::now();
        while !limit.is_reached(Instant::now()) {
            assert!(closed.elapsed() < Duration::from_secs(30));
            std::thread::yield_now();
        }
    }
}
