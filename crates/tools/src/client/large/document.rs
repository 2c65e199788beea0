//! Builds a JSON document piece by piece: a large container or string begins empty, and is then filled through its path.
//!
//! The pieces depend on the content alone. JSON.MERGE is of no use here, because it drops members that are null.

use slotcast_command::json::path::error::MAX_PATH;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::text::{Style, print, print_string};

use crate::client::failure::Failure;
use crate::client::large::sink::Sink;

/// Text up to which a value goes whole. Escapes can make a string's piece six times as long, which still fits any request.
const PIECE_BYTES: usize = 128 << 10;
/// Elements of one JSON.ARRAPPEND, at most.
const PIECE_ELEMENTS: usize = 2048;

/// Replaces the document that the key may have.
pub fn fill(sink: &mut dyn Sink, root: Node<'_>) -> Result<(), Failure> {
    set(sink, b"$", root)
}

fn set(sink: &mut dyn Sink, path: &[u8], node: Node<'_>) -> Result<(), Failure> {
    let Some(empty) = empty_form(path, node) else { return sink.push("JSON.SET", &[path, &text(node)]) };
    sink.push("JSON.SET", &[path, empty])?;
    match node.shape() {
        Shape::String(string) => append_string(sink, path, &String::from_utf8_lossy(string)),
        Shape::Array => append_elements(sink, path, node),
        _ => node.children().try_for_each(|member| set(sink, &member_path(path, member), member)),
    }
}

/// What a value begins as; `None` if it goes whole, because it is short or a child's path would be too long.
fn empty_form(path: &[u8], node: Node<'_>) -> Option<&'static [u8]> {
    match node.shape() {
        _ if node.text_size() <= PIECE_BYTES => None,
        Shape::String(_) => Some(b"\"\""),
        Shape::Array if element_path(path, node.len()).len() <= MAX_PATH => Some(b"[]"),
        Shape::Object if node.children().all(|member| member_path(path, member).len() <= MAX_PATH) => {
            Some(b"{}")
        }
        _ => None,
    }
}

fn append_string(sink: &mut dyn Sink, path: &[u8], mut rest: &str) -> Result<(), Failure> {
    while !rest.is_empty() {
        let cut = (1..=PIECE_BYTES.min(rest.len())).rev().find_map(|end| rest.split_at_checked(end));
        let ((piece, behind), mut quoted) = (cut.unwrap_or((rest, "")), Vec::new());
        print_string(piece.as_bytes(), &mut quoted);
        sink.push("JSON.STRAPPEND", &[path, &quoted])?;
        rest = behind;
    }
    Ok(())
}

fn append_elements(sink: &mut dyn Sink, path: &[u8], array: Node<'_>) -> Result<(), Failure> {
    let (mut words, mut bytes, len) = (vec![path.to_vec()], 0, array.len());
    for (position, element) in array.children().enumerate() {
        let size = element.text_size();
        // A large element ends the command, and then replaces its placeholder.
        words.push(if size > PIECE_BYTES { b"null".to_vec() } else { text(element) });
        bytes += size;
        if bytes > PIECE_BYTES || words.len() > PIECE_ELEMENTS || position + 1 == len {
            sink.push("JSON.ARRAPPEND", &Vec::from_iter(words.iter().map(Vec::as_slice)))?;
            words.truncate(1);
            bytes = 0;
        }
        if size > PIECE_BYTES {
            set(sink, &element_path(path, position), element)?;
        }
    }
    Ok(())
}

fn element_path(array: &[u8], position: usize) -> Vec<u8> {
    [array, format!("[{position}]").as_bytes()].concat()
}

/// Only quotes and backslashes are escaped: servers may differ in what they make of other escapes.
fn member_path(object: &[u8], member: Node<'_>) -> Vec<u8> {
    let mut path = [object, b"[\""].concat();
    for byte in member.name() {
        path.extend(matches!(byte, b'"' | b'\\').then_some(b'\\'));
        path.push(*byte);
    }
    path.extend_from_slice(b"\"]");
    path
}

fn text(node: Node<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    print(node, &Style::default(), 0, &mut out);
    out
}
