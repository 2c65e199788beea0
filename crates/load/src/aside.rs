//! Cache-aside, as an application does it: GET some keys, then SET those that were missing.

use std::rc::Rc;

use crate::batch::Batch;
use crate::random::Random;
use crate::zipf::Zipf;

/// What a connection remembers between its GETs and its SETs.
pub struct Aside {
    zipf: Rc<Zipf>,
    stores: Batch,
    asked: Vec<u32>,
}

impl Aside {
    /// Asks for keys of `zipf`; `stores` is the SET of one that is missing.
    pub fn new(zipf: Rc<Zipf>, stores: Batch) -> Self {
        Self { zipf, stores, asked: Vec::new() }
    }

    /// Draws keys for at most `limit` of the `lookups`. Gives the bytes to send and how many requests they are.
    pub fn ask<'a>(
        &mut self,
        lookups: &'a mut Batch,
        limit: usize,
        random: &mut Random,
    ) -> (&'a [u8], usize) {
        self.asked.clear();
        lookups.fill(limit, |_, _| {
            let number = self.zipf.key(random.bits());
            self.asked.push(number);
            number
        })
    }

    /// The SETs for the keys at these places of the last batch, and how many replies they get.
    pub fn store(&mut self, missed: &[usize]) -> (&[u8], usize) {
        let replies = self.stores.replies(missed.len());
        (self.stores.fill(missed.len(), |at, _| self.asked[missed[at]]).0, replies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Op;

    fn keys_in(bytes: &[u8]) -> Vec<String> {
        let lines = std::str::from_utf8(bytes).unwrap().lines();
        lines.filter(|line| line.starts_with("key:")).map(String::from).collect()
    }

    #[test]
    fn only_what_the_last_batch_missed_is_stored() {
        let mut aside = Aside::new(Rc::new(Zipf::new(0..1000, 0.5)), Batch::expiring(3, 60, 4));
        let (mut lookups, mut random) = (Batch::new(Op::Zipf, &[], 3, 4), Random::new(0, 0));
        for _ in 0..2 {
            let (bytes, count) = aside.ask(&mut lookups, 9, &mut random);
            assert!(count == 4 && bytes.starts_with(b"*2\r\n$3\r\nGET\r\n"));
            let asked = keys_in(bytes);
            let (bytes, count) = aside.store(&[1, 3]);
            assert!(count == 2 && bytes.ends_with(b"$3\r\nabc\r\n$2\r\nEX\r\n$2\r\n60\r\n"));
            assert_eq!(keys_in(bytes), [asked[1].as_str(), asked[3].as_str()]);
        }
        assert_eq!(aside.store(&[]), (&[][..], 0));
    }
}
