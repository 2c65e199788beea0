//! The tokens of a path: punctuation, names, strings and numbers.

use std::borrow::Cow;

use slotcast_keyspace::types::document::node::Shape;

use crate::json::path::error::PathError;
use crate::json::semantics::Semantics;

/// The bytes of a name without quotes: all but white space, control characters and what means something in a path.
static IN_NAME: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = b'!' as usize;
    while byte < table.len() {
        table[byte] = true;
        byte += 1;
    }
    let mut reserved: &[u8] = b".[](){}*,?'\"\\=<>!&|\x7f";
    while let [first, rest @ ..] = reserved {
        table[*first as usize] = false;
        reserved = rest;
    }
    table
};

pub(super) struct Scanner<'a> {
    rest: &'a str,
    /// Of the whole path, for the position in an error.
    len: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, len: text.len() }
    }

    #[cold]
    pub(super) fn expected(&self, expected: &'static str) -> PathError {
        PathError::Syntax { offset: self.len - self.rest.len(), expected }
    }

    /// The next byte that is not white space.
    #[inline]
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.bytes().next()
    }

    /// Skips white space, and the token if it is next.
    #[inline]
    pub(super) fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.eat_adjacent(token)
    }

    #[inline]
    pub(super) fn eat_adjacent(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    /// `fits` must treat all bytes beyond ASCII alike, so that no character is split.
    #[inline]
    fn take_while(&mut self, fits: impl Fn(u8) -> bool) -> &'a str {
        let end = self.rest.bytes().position(|byte| !fits(byte)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    /// A name without quotes.
    #[inline]
    pub(super) fn name(&mut self, semantics: Semantics) -> Option<&'a str> {
        let fits = |byte| IN_NAME[usize::from(byte)] && (byte != b'+' || semantics == Semantics::Redis);
        Some(self.take_while(fits)).filter(|name| !name.is_empty())
    }

    /// An index, if one is next. It saturates, since no array is that long.
    pub(super) fn index(&mut self) -> Result<Option<i64>, PathError> {
        let is_negative = self.eat("-");
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if digits.is_empty() {
            return if is_negative { Err(self.expected("a digit")) } else { Ok(None) };
        }
        let magnitude = digits.parse().unwrap_or(i64::MAX);
        Ok(Some(if is_negative { -magnitude } else { magnitude }))
    }

    /// A number, a boolean or null.
    pub(super) fn scalar(&mut self) -> Result<Shape<'static>, PathError> {
        let error = self.expected("'@', '$', a string, a number, true, false or null");
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        let keywords = [("true", Shape::Bool(true)), ("false", Shape::Bool(false)), ("null", Shape::Null)];
        let keyword = keywords.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name));
        keyword
            .map(|(_, shape)| shape)
            .or_else(|| word.parse().ok().map(Shape::Int))
            .or_else(|| word.parse().ok().map(Shape::Uint))
            .or_else(|| word.parse().ok().filter(|number: &f64| number.is_finite()).map(Shape::Float))
            .ok_or(error)
    }

    /// A string in single or double quotes, if one is next.
    pub(super) fn string(&mut self) -> Result<Option<Cow<'a, str>>, PathError> {
        self.quoted(true)
    }

    /// The same for a regular expression, which has escapes of its own: its `\b` is no backspace.
    pub(super) fn pattern(&mut self) -> Result<Option<Cow<'a, str>>, PathError> {
        self.quoted(false)
    }

    fn quoted(&mut self, has_json_escapes: bool) -> Result<Option<Cow<'a, str>>, PathError> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.eat(quote)) else { return Ok(None) };
        let is_literal = |byte: u8| byte != b'\\' && [byte] != quote.as_bytes();
        let mut string = Cow::Borrowed(self.take_while(is_literal));
        while self.eat_adjacent("\\") {
            string.to_mut().push(self.escape(has_json_escapes)?);
            string.to_mut().push_str(self.take_while(is_literal));
        }
        if self.eat_adjacent(quote) { Ok(Some(string)) } else { Err(self.expected("a closing quote")) }
    }

    /// What a backslash stands for, with what follows it. One that begins no escape stands for itself.
    fn escape(&mut self, has_json_escapes: bool) -> Result<char, PathError> {
        let meant = match self.rest.bytes().next() {
            Some(byte @ (b'\\' | b'\'' | b'"' | b'/')) => char::from(byte),
            _ if !has_json_escapes => return Ok('\\'),
            Some(b'b') => '\x08',
            Some(b'f') => '\x0c',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.code_point().ok_or_else(|| self.expected("a valid Unicode escape")),
            _ => return Ok('\\'),
        };
        self.rest = &self.rest[1..];
        Ok(meant)
    }

    fn code_point(&mut self) -> Option<char> {
        let first = self.code_unit("u")?;
        char::from_u32(first.into())
            .or_else(|| char::decode_utf16([first, self.code_unit("\\u")?]).next()?.ok())
    }

    fn code_unit(&mut self, prefix: &str) -> Option<u16> {
        let (digits, rest) = self.rest.strip_prefix(prefix)?.split_at_checked(4)?;
        let unit = digits.chars().try_fold(0, |unit, digit| Some(unit * 16 + digit.to_digit(16)? as u16))?;
        self.rest = rest;
        Some(unit)
    }
}
