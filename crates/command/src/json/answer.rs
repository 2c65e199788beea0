//! How JSON values, and the results of a write, appear in a reply.

use std::cell::Cell;

use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::root::Document;
use slotcast_keyspace::types::document::text::{Style, print, print_scalar};
use slotcast_wire::reply::{Proto, Reply};

use crate::error::{CommandError, Outcome};
use crate::reply_limit::MAX_REPLY;

/// Bytes of its text buffer that a thread keeps between requests; a larger one is freed.
const KEPT_BUFFER: usize = 64 << 10;
/// Bytes that a number, or the frame around a text, takes at most in either protocol.
const FRAME: usize = 32;

/// What a write tells of one match.
#[derive(Clone, Copy)]
pub enum Answer<'d> {
    Null,
    Length(usize),
    Bool(bool),
    Number(Shape<'static>),
    Text(Node<'d>),
}

/// An answer that outlasts further edits of its document.
pub enum KeptAnswer {
    Scalar(Answer<'static>),
    Text(Document),
}

impl KeptAnswer {
    pub fn answer(&self) -> Answer<'_> {
        match self {
            Self::Scalar(answer) => *answer,
            Self::Text(value) => Answer::Text(value.root()),
        }
    }
}

impl Answer<'_> {
    pub fn keep(self) -> KeptAnswer {
        KeptAnswer::Scalar(match self {
            Answer::Null => Answer::Null,
            Answer::Length(len) => Answer::Length(len),
            Answer::Bool(value) => Answer::Bool(value),
            Answer::Number(number) => Answer::Number(number),
            Answer::Text(node) => return KeptAnswer::Text(Document::copy_of(node)),
        })
    }

    /// The most that it adds to a reply.
    pub fn size(self) -> usize {
        FRAME + if let Answer::Text(node) = self { node.text_size() } else { 0 }
    }

    fn write(self, is_legacy: bool, reply: &mut Reply<'_>) -> Outcome {
        match self {
            Answer::Null => reply.null(),
            Answer::Length(len) => reply.integer(len as i64),
            Answer::Bool(value) if is_legacy => reply.bulk(if value { b"true" } else { b"false" }),
            Answer::Bool(value) => reply.integer(value.into()),
            Answer::Number(number) => write_number(number, reply),
            Answer::Text(node) => bulk_text(reply, |out| {
                print(node, &Style::default(), 0, out);
                Ok(())
            })?,
        }
        Ok(())
    }
}

/// Writes an array of the answers, where `None` is a match of another type. A legacy path gets only the last answer.
pub fn write_answers(answers: &[Option<Answer<'_>>], is_legacy: bool, reply: &mut Reply<'_>) -> Outcome {
    if is_legacy {
        return answers.iter().flatten().next_back().unwrap_or(&Answer::Null).write(true, reply);
    }
    reply.array(answers.len());
    answers.iter().try_for_each(|answer| answer.unwrap_or(Answer::Null).write(false, reply))
}

/// The same for arithmetic, which gives JSON text in RESP2, and an array for every kind of path in RESP3.
pub fn write_numbers(answers: &[Option<Answer<'_>>], is_legacy: bool, reply: &mut Reply<'_>) -> Outcome {
    if reply.proto() == Proto::Resp3 {
        return write_answers(answers, false, reply);
    }
    let mut numbers = answers.iter().map(|answer| match answer {
        Some(Answer::Number(number)) => *number,
        _ => Shape::Null,
    });
    bulk_text(reply, |out| {
        if is_legacy {
            print_scalar(numbers.rfind(|number| *number != Shape::Null).unwrap_or(Shape::Null), out);
            return Ok(());
        }
        out.push(b'[');
        for (nth, number) in numbers.enumerate() {
            out.extend((nth > 0).then_some(b','));
            print_scalar(number, out);
        }
        out.push(b']');
        Ok(())
    })
}

/// Writes an integer or a double; null for what is no number.
pub fn write_number(number: Shape<'_>, reply: &mut Reply<'_>) {
    match number {
        Shape::Int(number) => reply.integer(number),
        // The protocol's integers are signed.
        Shape::Uint(number) => reply.double(number as f64),
        Shape::Float(number) => reply.double(number),
        _ => reply.null(),
    }
}

/// Writes what `fill` prints as a bulk string. The buffer is reused, so a short reply allocates nothing.
pub fn bulk_text(reply: &mut Reply<'_>, fill: impl FnOnce(&mut Vec<u8>) -> Outcome) -> Outcome {
    thread_local! {
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut text = BUFFER.take();
    let outcome = fill(&mut text).map(|()| reply.bulk(&text));
    if text.capacity() <= KEPT_BUFFER {
        text.clear();
        BUFFER.set(text);
    }
    outcome
}

/// Fails as soon as these sizes, on top of the bytes `written`, exceed the limit of a reply.
pub fn check_size(written: usize, mut sizes: impl Iterator<Item = usize>) -> Outcome {
    let room = MAX_REPLY.checked_sub(written).and_then(|room| sizes.try_fold(room, usize::checked_sub));
    room.map(drop).ok_or(CommandError::REPLY_TOO_LONG)
}

/// The name that JSON.TYPE gives.
pub fn type_name(shape: Shape<'_>) -> &'static str {
    match shape {
        Shape::Null => "null",
        Shape::Bool(_) => "boolean",
        Shape::Int(_) | Shape::Uint(_) => "integer",
        Shape::Float(_) => "number",
        Shape::String(_) => "string",
        Shape::Array => "array",
        Shape::Object => "object",
    }
}
