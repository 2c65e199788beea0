//! A batch of requests as the bytes to send, made once; before each sending only the digits of the numbers change.

use std::ops::Range;

use slotcast_wire::args::encode;

use crate::Op;

/// `key:` and twelve digits.
pub const KEY_BYTES: usize = 16;
const DIGITS: usize = 12;
/// What stands for a digit in the words of a request.
const PLACE: u8 = b'#';
/// The word between the commands of a request that has several, such as a transaction.
pub const SEPARATOR: &str = ";";
const ANY_KEY: &str = "key:############";

/// `pipeline` requests of one kind, ready to write.
pub struct Batch {
    /// What is sent.
    pub op: Op,
    bytes: Vec<u8>,
    /// Where a request's digits stand, and how far the next request is from it.
    places: Vec<Range<usize>>,
    stride: usize,
    pipeline: usize,
    /// How many commands one request has.
    commands: usize,
}

impl Batch {
    /// A batch of `pipeline` requests of these words; none: GET, or SET with a value of `value_bytes`.
    pub fn new(op: Op, words: &[String], value_bytes: usize, pipeline: usize) -> Self {
        let mut one = Vec::new();
        let commands: Vec<&[String]> = words.split(|word| word == SEPARATOR).collect();
        if !words.is_empty() {
            for command in &commands {
                encode(command.iter(), &mut one);
            }
        } else if matches!(op, Op::Get | Op::Zipf) {
            encode(["GET", ANY_KEY].iter(), &mut one);
        } else {
            encode(["SET", ANY_KEY, &value(value_bytes)].iter(), &mut one);
        }
        let mut places: Vec<Range<usize>> = Vec::new();
        for at in (0..one.len()).filter(|at| one[*at] == PLACE) {
            match places.last_mut().filter(|place| place.end == at) {
                Some(place) => place.end += 1,
                None => places.push(at..at + 1),
            }
        }
        Self {
            op,
            places,
            stride: one.len(),
            bytes: one.repeat(pipeline),
            pipeline,
            commands: commands.len(),
        }
    }

    /// A batch of `pipeline` SETs of values that live for `seconds`.
    pub fn expiring(value_bytes: usize, seconds: u32, pipeline: usize) -> Self {
        let words = ["SET", ANY_KEY, &value(value_bytes), "EX", &seconds.to_string()].map(String::from);
        Self::new(Op::Set, &words, value_bytes, pipeline)
    }

    /// Ends the batch with a WAIT for so many `replicas`. One is enough: it covers all earlier writes of its connection.
    pub fn waiting_for(mut self, replicas: Option<u32>) -> Self {
        if let Some(replicas) = replicas {
            // Without a timeout, any reply but an error says that they have the writes.
            encode(["WAIT", &replicas.to_string(), "0"].iter(), &mut self.bytes);
        }
        self
    }

    /// How many replies come for `count` requests of this batch.
    pub fn replies(&self, count: usize) -> usize {
        count * self.commands + usize::from(self.bytes.len() > self.pipeline * self.stride)
    }

    /// Puts numbers into the batch, for at most `limit` requests: what `number` gives for a request of the batch and so many
    /// digits. Gives the bytes to send and how many requests they are.
    pub fn fill(&mut self, limit: usize, mut number: impl FnMut(usize, usize) -> u32) -> (&[u8], usize) {
        let count = self.pipeline.min(limit);
        // A short batch leaves out the first requests, so that a WAIT still follows the last.
        let bytes = &mut self.bytes[(self.pipeline - count) * self.stride..];
        for (at, request) in bytes.chunks_exact_mut(self.stride).take(count).enumerate() {
            for place in &self.places {
                write_digits(&mut request[place.clone()], number(at, place.len()));
            }
        }
        (if count == 0 { &[] } else { bytes }, count)
    }
}

/// The key of that number.
pub fn key(number: u32) -> [u8; KEY_BYTES] {
    let mut key = *b"key:000000000000";
    write_digits(&mut key[KEY_BYTES - DIGITS..], number);
    key
}

fn value(bytes: usize) -> String {
    ('a'..='z').cycle().take(bytes).collect()
}

fn write_digits(place: &mut [u8], mut number: u32) {
    for digit in place.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_well_formed() {
        let mut batch = Batch::new(Op::Set, &[], 3, 2);
        let mut numbers = [7, 123_456].into_iter();
        let (bytes, count) = batch.fill(9, |_, _| numbers.next().unwrap());
        assert_eq!(count, 2);
        let expected = "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$3\r\nabc\r\n*3\r\n$3\r\nSET\r\n$16\r\nkey:000000123456\r\n$3\r\nabc\r\n";
        assert_eq!(std::str::from_utf8(bytes), Ok(expected));
        assert_eq!(batch.fill(1, |_, _| 1).1, 1);
        assert_eq!(&key(123_456), b"key:000000123456");
    }

    #[test]
    fn one_wait_follows_a_batch_of_any_length() {
        let mut batch = Batch::new(Op::Set, &[], 3, 4).waiting_for(Some(1));
        let mut plain = Batch::new(Op::Set, &[], 3, 4);
        for count in [4, 1, 3] {
            let sets = plain.fill(count, |at, _| at as u32).0;
            let expected = [sets, b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"].concat();
            assert_eq!(batch.fill(count, |at, _| at as u32), (&expected[..], count));
            assert_eq!((batch.replies(count), plain.replies(count)), (count + 1, count));
        }
        assert_eq!(batch.fill(0, |_, _| 0), (&[][..], 0));
    }

    #[test]
    fn a_request_may_have_several_commands() {
        let words = ["MULTI", ";", "INCR", "#", ";", "EXEC"].map(String::from);
        let mut batch = Batch::new(Op::Call, &words, 0, 2);
        let one = b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\n7\r\n*1\r\n$4\r\nEXEC\r\n";
        assert_eq!(batch.fill(9, |_, _| 7), (&one.repeat(2)[..], 2));
        assert_eq!(batch.replies(2), 6);
    }

    #[test]
    fn every_run_of_signs_gets_a_number() {
        let words = ["SADD", "set:###", "#", "x"].map(String::from);
        let mut batch = Batch::new(Op::Call, &words, 0, 1);
        let (bytes, _) = batch.fill(1, |_, digits| 10 + digits as u32);
        assert_eq!(
            std::str::from_utf8(bytes),
            Ok("*4\r\n$4\r\nSADD\r\n$7\r\nset:013\r\n$1\r\n1\r\n$1\r\nx\r\n")
        );
    }
}
