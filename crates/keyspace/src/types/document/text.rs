//! Prints values as JSON text.

use crate::types::document::node::{Node, Shape};
use crate::types::document::scalar::{escape, is_plain};

/// The white space of a text. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'a> {
    /// At the beginning of a line, once for each level.
    pub indent: &'a [u8],
    /// At the end of a line.
    pub newline: &'a [u8],
    /// Behind a colon.
    pub space: &'a [u8],
}

impl Style<'_> {
    /// Begins a line at a level.
    #[inline]
    pub fn break_line(&self, level: usize, out: &mut Vec<u8>) {
        if !self.newline.is_empty() {
            out.extend_from_slice(self.newline);
        }
        if !self.indent.is_empty() {
            (0..level).for_each(|_| out.extend_from_slice(self.indent));
        }
    }

    /// Bytes that it adds to a value's compact text.
    fn added(&self, node: Node<'_>, level: usize) -> usize {
        if node.is_empty() {
            return 0;
        }
        let line = self.newline.len() + level * self.indent.len();
        let each =
            line + self.indent.len() + if node.shape() == Shape::Object { self.space.len() } else { 0 };
        node.children()
            .map(|child| self.added(child, level + 1).saturating_add(each))
            .fold(line, usize::saturating_add)
    }
}

/// Appends a value's text, as it stands inside `level` containers.
pub fn print(node: Node<'_>, style: &Style<'_>, level: usize, out: &mut Vec<u8>) {
    let shape = node.shape();
    if node.is_empty() {
        return print_scalar(shape, out);
    }
    let [mut separator, closing] = if shape == Shape::Object { *b"{}" } else { *b"[]" };
    for child in node.children() {
        out.push(std::mem::replace(&mut separator, b','));
        style.break_line(level + 1, out);
        if let Some(name) = child.entry.name {
            print_string(name, out);
            out.push(b':');
            out.extend_from_slice(style.space);
        }
        print(child, style, level + 1, out);
    }
    style.break_line(level, out);
    out.push(closing);
}

/// Bytes that [`print()`] would append.
pub fn printed_size(node: Node<'_>, style: &Style<'_>, level: usize) -> usize {
    let is_compact = style.indent.is_empty() && style.newline.is_empty() && style.space.is_empty();
    node.text_size().saturating_add(if is_compact { 0 } else { style.added(node, level) })
}

/// Appends a scalar or an empty container.
pub fn print_scalar(shape: Shape<'_>, out: &mut Vec<u8>) {
    let mut put = |text: &str| out.extend_from_slice(text.as_bytes());
    match shape {
        Shape::Null => put("null"),
        Shape::Bool(truth) => put(if truth { "true" } else { "false" }),
        Shape::Int(number) => put(itoa::Buffer::new().format(number)),
        Shape::Uint(number) => put(itoa::Buffer::new().format(number)),
        Shape::Float(number) => put(ryu::Buffer::new().format_finite(number)),
        Shape::Array => put("[]"),
        Shape::Object => put("{}"),
        Shape::String(string) => print_string(string, out),
    }
}

/// Appends a string, quoted and escaped.
pub fn print_string(string: &[u8], out: &mut Vec<u8>) {
    out.reserve(string.len() + 2);
    out.push(b'"');
    if is_plain(string) {
        out.extend_from_slice(string);
    } else {
        let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
        for &byte in string {
            match escape(byte) {
                None => out.push(byte),
                Some(b'u') => {
                    out.extend_from_slice(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)])
                }
                Some(letter) => out.extend_from_slice(&[b'\\', letter]),
            }
        }
    }
    out.push(b'"');
}
