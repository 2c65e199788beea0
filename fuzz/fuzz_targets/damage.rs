//! A valid filter for the fuzzer to damage. It does not find one by itself, because a layer's numbers must agree with a logarithm.

use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::filter::head::Head;

/// It has two layers.
pub fn filter() -> Filter {
    let mut filter = Filter::new(&Head::new(2, 0.01, 2, true).unwrap()).unwrap();
    for item in 0..5 {
        filter.add(&[item]).unwrap();
    }
    filter
}

/// `damage` is pairs of an offset and the byte to put there.
pub fn damaged(valid: &[u8], damage: &[u8]) -> Vec<u8> {
    let mut bytes = valid.to_vec();
    for [offset, byte] in damage.as_chunks().0 {
        bytes[usize::from(*offset) % valid.len()] = *byte;
    }
    bytes
}
