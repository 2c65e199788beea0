//! A document as the parts of a snapshot: one for each value, in the order of the text.
//!
//! **This is a stored format, and digests are taken of it: it cannot change.** `docs/internals/documents.md` describes it.

use std::ops::Range;

use slotcast_base::codec::Malformed;

use crate::types::document::limits::MAX_DEPTH;
use crate::types::document::node::{Node, Shape};

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const UINT: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;

/// Shows a range of the parts, which must exist.
pub fn write(root: Node<'_>, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
    let mut bytes = Vec::new();
    let mut put_node = |node: Node<'_>, depth| {
        encode(depth, node.shape(), &mut bytes);
        put(node.name(), &bytes);
    };
    if !parts.is_empty() {
        walk(root, 0, parts.start, &mut parts.len(), &mut put_node);
    }
}

/// Visits a value's nodes but for the first `skip`, until none is `left` to visit.
fn walk(node: Node<'_>, depth: u8, skip: usize, left: &mut usize, visit: &mut impl FnMut(Node<'_>, u8)) {
    if skip == 0 {
        visit(node, depth);
        *left -= 1;
    }
    let skip = skip.saturating_sub(1);
    let (first, mut skip) = node.large.map_or((0, skip), |large| large.children.locate_node(skip));
    for child in node.children_from(first) {
        if *left == 0 {
            return;
        }
        if skip > 0
            && let Some(rest) = skip.checked_sub(child.nodes())
        {
            skip = rest;
        } else {
            walk(child, depth + 1, std::mem::take(&mut skip), left, visit);
        }
    }
}

fn encode(depth: u8, shape: Shape<'_>, out: &mut Vec<u8>) {
    out.clear();
    let mut put = |kind, payload: &[u8]| {
        out.extend_from_slice(&[depth, kind]);
        out.extend_from_slice(payload);
    };
    match shape {
        Shape::Null => put(NULL, &[]),
        Shape::Bool(truth) => put(if truth { TRUE } else { FALSE }, &[]),
        Shape::Int(number) => put(INT, &number.to_le_bytes()),
        Shape::Uint(number) => put(UINT, &number.to_le_bytes()),
        Shape::Float(number) => put(FLOAT, &number.to_le_bytes()),
        Shape::String(string) => put(STRING, string),
        Shape::Array => put(ARRAY, &[]),
        Shape::Object => put(OBJECT, &[]),
    }
}

/// The depth and the value in a part's second string.
pub fn decode(bytes: &[u8]) -> Result<(usize, Shape<'_>), Malformed> {
    let [depth, kind, payload @ ..] = bytes else { return Err(Malformed) };
    let number = payload.try_into().map(u64::from_le_bytes).map_err(|_| Malformed);
    let shape = match (*kind, payload, number) {
        (NULL, [], _) => Shape::Null,
        (FALSE | TRUE, [], _) => Shape::Bool(*kind == TRUE),
        (INT, _, Ok(bits)) => Shape::Int(bits as i64),
        (UINT, _, Ok(number)) if number > i64::MAX as u64 => Shape::Uint(number),
        (FLOAT, _, Ok(bits)) => Shape::Float(f64::from_bits(bits)),
        (STRING, ..) => Shape::String(payload),
        (ARRAY, [], _) => Shape::Array,
        (OBJECT, [], _) => Shape::Object,
        _ => return Err(Malformed),
    };
    let depth = usize::from(*depth);
    let fits = depth + usize::from(matches!(*kind, ARRAY | OBJECT)) <= MAX_DEPTH;
    if fits && shape.is_valid() { Ok((depth, shape)) } else { Err(Malformed) }
}
