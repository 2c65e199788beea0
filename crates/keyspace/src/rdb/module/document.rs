//! A JSON document as one string: read as text or as CBOR, and written as text.

use std::ops::ControlFlow;

use crate::rdb::module::cbor;
use crate::rdb::module::fields::{put_end, put_string_head, read_string_field};
use crate::rdb::module::id::TypeId;
use crate::rdb::source::{Source, put_length};
use crate::rdb::unfit::Unfit;
use crate::types::document::limits::{Invalid, MAX_TEXT};
use crate::types::document::node::{Node, Shape};
use crate::types::document::parse::parse;
use crate::types::document::root::Document;
use crate::types::document::text::{Style, print, print_string};

/// CBOR may be longer than the text: a typed array can take 8 bytes for `0,`.
const MAX_STORED: u64 = 4 * MAX_TEXT as u64;
/// No slice ends within a container whose text is so short.
const UNCUT_BYTES: usize = 2 << 10;

fn refusal(why: Invalid) -> Unfit {
    Unfit::new(format!("it is a JSON document that cannot be loaded: {why}"))
}

fn read_stored(from: &mut Source<'_>) -> Result<Vec<u8>, Unfit> {
    read_string_field(from, MAX_STORED)?.ok_or_else(|| refusal(Invalid::TooLarge))
}

pub(super) fn read_text(from: &mut Source<'_>) -> Result<Document, Unfit> {
    parse(&read_stored(from)?).map_err(refusal)
}

pub(super) fn read_cbor(from: &mut Source<'_>) -> Result<Document, Unfit> {
    cbor::decode(&read_stored(from)?).map_err(refusal)
}

/// Appends a document from node number `first` on, until `out` has about so many bytes. Returns the node to go on with.
pub fn put_document_slice(
    out: &mut Vec<u8>,
    document: &Document,
    first: usize,
    until: usize,
) -> Option<usize> {
    if first == 0 {
        put_length(out, TypeId::JSON_TEXT.0);
        put_string_head(out, document.root().text_size());
    }
    let next = Slice { out, first, until }.put(document.root(), 0).break_value();
    if next.is_none() {
        put_end(out);
    }
    next
}

/// A stretch of the text. It begins and ends in front of a node's comma and name.
struct Slice<'a> {
    out: &'a mut Vec<u8>,
    first: usize,
    until: usize,
}

impl Slice<'_> {
    /// Appends what earlier slices lack of the node with this number.
    fn put(&mut self, node: Node<'_>, number: usize) -> ControlFlow<usize> {
        let is_object = node.shape() == Shape::Object;
        let (start, skipped) = match self.first.checked_sub(number + 1) {
            Some(written) => node.child_holding(written),
            None if !node.is_container()
                || node.text_size() <= self.until.saturating_sub(self.out.len()).max(UNCUT_BYTES) =>
            {
                print(node, &Style::default(), 0, self.out);
                return ControlFlow::Continue(());
            }
            None => {
                self.out.push(if is_object { b'{' } else { b'[' });
                (0, 0)
            }
        };
        let mut next = number + 1 + skipped;
        for (position, child) in (start..).zip(node.children_from(start)) {
            if next > self.first && self.out.len() >= self.until {
                return ControlFlow::Break(next);
            }
            if next >= self.first {
                self.out.extend((position > 0).then_some(b','));
                if is_object {
                    print_string(child.name(), self.out);
                    self.out.push(b':');
                }
            }
            self.put(child, next)?;
            next += child.nodes();
        }
        self.out.push(if is_object { b'}' } else { b']' });
        ControlFlow::Continue(())
    }
}
