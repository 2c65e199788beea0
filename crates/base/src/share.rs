//! Dividing one budget among several buffers that grow by themselves.

/// The size to which each may grow, so that together they stay within `budget`: the small ones keep what they have, and the
/// large ones share the rest evenly.
pub fn cap(budget: usize, sizes: impl IntoIterator<Item = usize>) -> usize {
    let mut sizes: Vec<usize> = sizes.into_iter().collect();
    sizes.sort_unstable();
    let mut left = budget;
    for (at, size) in sizes.iter().enumerate() {
        let even = left / (sizes.len() - at);
        if *size >= even || at + 1 == sizes.len() {
            return even;
        }
        left -= size;
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_one_takes_what_the_others_leave_and_gives_it_back() {
        assert_eq!(cap(100, []), 100);
        assert_eq!(cap(100, [0, 5, 30]), 95);
        assert_eq!(cap(100, [10, 90, 30]), 60);
        assert_eq!(cap(100, [10, 60, 70]), 45);
        assert_eq!(cap(90, [500, 500, 500]), 30);
    }
}
