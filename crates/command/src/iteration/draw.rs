//! Drawing positions of a collection at random, from the request's seed: equal on every replica.

use std::collections::HashMap;

use slotcast_keyspace::locked::Locked;

use crate::error::CommandError;
use crate::reply_limit::MAX_REPLY;

/// Bytes of the shortest element of a reply.
const MIN_ELEMENT: usize = 6;

/// Checks a count of random elements; negative: they may come more than once. `paired`: each with what belongs to it.
pub fn check_count(count: i64, paired: bool) -> Result<(), CommandError> {
    if count == i64::MIN {
        return Err(CommandError::not_between(-i64::MAX, i64::MAX));
    }
    if paired && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(CommandError::OUT_OF_RANGE);
    }
    Ok(())
}

/// How many elements a request wants that may come more than once; refused if no reply could hold them.
pub fn repeats(count: i64) -> Result<usize, CommandError> {
    let fits = usize::try_from(count.unsigned_abs()).ok().filter(|count| *count <= MAX_REPLY / MIN_ELEMENT);
    fits.ok_or(CommandError::REPLY_TOO_LONG)
}

/// A position below `len`, which is not 0.
pub fn draw(keys: &Locked<'_>, len: usize) -> usize {
    (keys.random() % len.max(1) as u64) as usize
}

/// `count` distinct positions below `len`, or all of them.
pub fn distinct(keys: &Locked<'_>, len: usize, count: usize) -> Vec<usize> {
    if count >= len { (0..len).collect() } else { shuffled(keys, len).take(count).collect() }
}

/// The positions below `len` in a random order: a Fisher–Yates shuffle, of which only what was moved is kept.
pub fn shuffled(keys: &Locked<'_>, len: usize) -> impl Iterator<Item = usize> {
    let mut moved: HashMap<usize, usize> = HashMap::new();
    (0..len).map(move |at| {
        let other = at + draw(keys, len - at);
        let picked = moved.get(&other).copied().unwrap_or(other);
        let here = moved.get(&at).copied().unwrap_or(at);
        moved.insert(other, here);
        picked
    })
}

#[cfg(test)]
mod tests {
    use slotcast_keyspace::Keyspace;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::Needs;

    use super::*;

    #[test]
    fn positions_are_distinct_and_all_are_drawn() {
        let keyspace = Keyspace::new();
        let mut seen = [0; 10];
        for seed in 0..500 {
            let locked = Locked::new(&keyspace, &Needs::Nothing, 0, seed, &Nobody);
            let mut drawn = distinct(&locked, 10, 4);
            drawn.iter().for_each(|position| seen[*position] += 1);
            drawn.sort_unstable();
            drawn.dedup();
            assert_eq!(drawn.len(), 4);
        }
        assert!(seen.iter().all(|times| (120..280).contains(times)), "{seen:?}");
    }
}
