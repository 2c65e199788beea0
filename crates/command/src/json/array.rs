//! Indexes into JSON arrays, as the commands take them: a negative one counts from the end.

use slotcast_keyspace::types::document::node::{Node, Shape};

/// The number of elements, if it is an array.
pub fn array_len(node: Node<'_>) -> Option<usize> {
    (node.shape() == Shape::Array).then(|| node.len())
}

/// The index counted from the start; it may lie outside the array.
pub fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

/// The position of the element that is nearest to an index; 0 in an empty array.
pub fn nearest_position(index: i64, len: usize) -> usize {
    from_start(index, len).min(len as i64 - 1).max(0) as usize
}
