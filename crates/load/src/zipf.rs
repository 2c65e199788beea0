//! Keys by Zipf's law: key number `n` is asked for in proportion to `1 / (n + 1)^exponent`.
//!
//! By Walker's alias method, so that a draw is one random number and one look into a table, whatever the number of keys.

/// One of as many equally likely columns as there are keys. Its own key fills it up to `edge`, the other one the rest.
struct Column {
    edge: u32,
    own: u32,
    other: u32,
}

/// Draws from some keys, each as often as its place among all keys says: a master gets its part of one distribution.
pub struct Zipf {
    columns: Vec<Column>,
    weight: f64,
}

impl Zipf {
    /// For the keys with these numbers, of which there is at least one.
    pub fn new(numbers: impl Iterator<Item = u32>, exponent: f64) -> Self {
        let mut columns: Vec<_> = numbers.map(|own| Column { edge: u32::MAX, own, other: own }).collect();
        let mut heights: Vec<_> =
            columns.iter().map(|column| (f64::from(column.own) + 1.0).powf(-exponent)).collect();
        let weight: f64 = heights.iter().sum();
        heights.iter_mut().for_each(|height| *height *= columns.len() as f64 / weight);
        let (mut low, mut high): (Vec<_>, Vec<_>) = (0..columns.len()).partition(|at| heights[*at] < 1.0);
        while let (Some(taker), Some(&giver)) = (low.pop(), high.last()) {
            columns[taker].edge = (heights[taker] * f64::from(u32::MAX)) as u32;
            columns[taker].other = columns[giver].own;
            heights[giver] -= 1.0 - heights[taker];
            if heights[giver] < 1.0 {
                low.extend(high.pop());
            }
        }
        Self { columns, weight }
    }

    /// How often these keys are asked for, to be compared with the weight of others.
    pub fn weight(&self) -> f64 {
        self.weight
    }

    /// The key's number that 64 random bits stand for.
    pub fn key(&self, random: u64) -> u32 {
        // The whole part of the product is the column, its fraction the height in it.
        let spread = u128::from(random) * self.columns.len() as u128;
        let column = &self.columns[(spread >> 64) as usize];
        if ((spread >> 32) as u32) < column.edge { column.own } else { column.other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn keys_come_as_often_as_their_numbers_say() {
        const DRAWS: usize = 400_000;
        for (numbers, exponent) in [((0..50).collect(), 1.0), (vec![1, 4, 30], 0.7), (vec![2, 3], 0.0)] {
            let zipf = Zipf::new(numbers.iter().copied(), exponent);
            let (mut random, mut counts) = (Random::new(0, 0), [0_usize; 50]);
            (0..DRAWS).for_each(|_| counts[zipf.key(random.bits()) as usize] += 1);
            for (number, count) in (0..).zip(counts) {
                let weight =
                    if numbers.contains(&number) { f64::from(number + 1).powf(-exponent) } else { 0.0 };
                let expected = DRAWS as f64 * weight / zipf.weight();
                assert!(
                    (count as f64 - expected).abs() <= 5.0 * expected.sqrt(),
                    "{number}: {count}, {expected}"
                );
            }
        }
    }

    #[test]
    fn a_single_key_is_always_drawn() {
        let zipf = Zipf::new([7].into_iter(), 1.0);
        assert_eq!([0, 1 << 63, u64::MAX].map(|random| zipf.key(random)), [7; 3]);
    }
}
