//! The requests that took longest lately: SLOWLOG. Newest first, bounded in number and in what is kept of each.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

/// Arguments kept of a request, and bytes of each, as in Redis; what is left out is counted.
pub const MOST_ARGUMENTS: usize = 32;
/// See [`MOST_ARGUMENTS`].
pub const MOST_BYTES: usize = 128;

/// One of them.
#[derive(Clone, Debug)]
pub struct Slow {
    /// Ascending, never used twice.
    pub id: u64,
    /// When it was executed (Unix seconds).
    pub at: u64,
    /// How long that took.
    pub took: Duration,
    /// Its arguments, shortened.
    pub args: Vec<Vec<u8>>,
    /// Who sent it, `ip:port`.
    pub address: String,
    /// That connection's name.
    pub name: String,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct SlowLog(Mutex<(u64, VecDeque<Slow>)>);

impl SlowLog {
    /// Takes a request in, under the next id; `most` are kept.
    pub fn note(&self, slow: Slow, most: usize) {
        let (next, log) = &mut *self.0.lock();
        log.push_front(Slow { id: *next, ..slow });
        *next += 1;
        log.truncate(most);
    }

    /// The newest, at most so many.
    pub fn newest(&self, most: usize) -> Vec<Slow> {
        self.0.lock().1.iter().take(most).cloned().collect()
    }

    /// How many are kept.
    pub fn len(&self) -> usize {
        self.0.lock().1.len()
    }

    /// Whether none is kept.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Forgets them.
    pub fn reset(&self) {
        self.0.lock().1.clear();
    }
}

/// What is kept of a request's arguments.
pub fn shortened<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
    let count = args.len();
    let kept = if count > MOST_ARGUMENTS { MOST_ARGUMENTS - 1 } else { count };
    let short = |arg: &[u8]| match arg.len().checked_sub(MOST_BYTES) {
        None | Some(0) => arg.to_vec(),
        Some(more) => [&arg[..MOST_BYTES], format!("... ({more} more bytes)").as_bytes()].concat(),
    };
    let mut args: Vec<Vec<u8>> = args.take(kept).map(short).collect();
    if kept < count {
        args.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_requests_are_shortened_as_in_redis() {
        let args: Vec<Vec<u8>> = (0..40).map(|n| vec![b'x'; 100 + n]).collect();
        let kept = shortened(args.iter().map(|arg| &arg[..]));
        assert_eq!((kept.len(), kept[28].len()), (32, 128));
        assert!(kept[30].ends_with(b"x... (2 more bytes)"));
        assert_eq!(kept[31], b"... (9 more arguments)");
    }

    #[test]
    fn the_newest_are_kept() {
        let log = SlowLog::default();
        let slow = || Slow {
            id: 0,
            at: 1,
            took: Duration::ZERO,
            args: Vec::new(),
            address: String::new(),
            name: String::new(),
        };
        (0..5).for_each(|_| log.note(slow(), 3));
        assert_eq!(log.newest(2).iter().map(|slow| slow.id).collect::<Vec<_>>(), [4, 3]);
        assert_eq!(log.len(), 3);
        log.reset();
        assert!(log.is_empty());
    }
}
