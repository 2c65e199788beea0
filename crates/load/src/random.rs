//! A connection's random numbers: xorshift64*.

/// The generator's state, never zero.
pub struct Random(u64);

impl Random {
    /// The sequence of one `connection` in the run with this `seed`.
    pub fn new(seed: u32, connection: u32) -> Self {
        let both = u64::from(seed) << 32 | u64::from(connection);
        Self(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(both.wrapping_add(1)) | 1)
    }

    /// The next 64 bits.
    pub fn bits(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    /// The next number, spread over `0..total` by multiplication.
    pub fn below(&mut self, total: usize) -> usize {
        ((u128::from(self.bits()) * total as u128) >> 64) as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn runs_and_connections_do_not_repeat_each_other() {
        let mut seen = HashSet::new();
        for (seed, connection) in (0..20).flat_map(|seed| (0..50).map(move |connection| (seed, connection))) {
            let mut random = Random::new(seed, connection);
            assert!((0..20).all(|_| seen.insert(random.bits())));
        }
    }
}
