//! The `cjson` library: Lua values as JSON and back, with lua-cjson's choices and errors.

use mlua::{Lua, Table, Value};

use crate::logged::budget::{Budget, SCANNED};
use crate::meter::VALUE;

/// Tables within tables, and arrays within arrays.
const MAX_DEPTH: usize = 1000;
/// An array may be so much longer than it has elements,
const MAX_SPARSE: i64 = 2;
/// unless it is no longer than this.
const SAFE_LENGTH: i64 = 10;

/// What a host function answers: a failure, or the result.
type Answer<T> = (Option<String>, Option<T>);

fn answer<T>(result: Result<T, String>) -> mlua::Result<Answer<T>> {
    Ok(match result {
        Ok(value) => (None, Some(value)),
        Err(failure) => (Some(failure), None),
    })
}

/// Makes it.
pub fn library(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let counted = budget.clone();
    let encode = move |lua: &Lua, value: Value| {
        let mut writer = Writer { lua, budget: &counted, out: Vec::new() };
        let written = writer.value(&value, 0);
        counted.spend_bytes(SCANNED * writer.out.len());
        answer(written.and_then(|()| lua.create_string(&writer.out).map_err(|error| error.to_string())))
    };
    table.raw_set("encode", lua.create_function(encode)?)?;
    let counted = budget.clone();
    let decode = move |lua: &Lua, text: mlua::LuaString| {
        let text = text.as_bytes();
        counted.spend_bytes(SCANNED * text.len());
        let mut parser = Parser { lua, budget: &counted, text: &text, at: 0 };
        answer(parser.whole())
    };
    table.raw_set("decode", lua.create_function(decode)?)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

/// What a function refuses to write.
fn refused(what: &str, why: &str) -> String {
    format!("Cannot serialise {what}: {why}")
}

struct Writer<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    out: Vec<u8>,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), String> {
        // A table that holds another twice, and that one a third, is written over and over again.
        self.budget.spend(VALUE)?;
        self.budget.hold(self.out.len())?;
        match value {
            Value::Nil => self.out.extend_from_slice(b"null"),
            value if *value == Value::NULL => self.out.extend_from_slice(b"null"),
            Value::Boolean(value) => self.out.extend_from_slice(if *value { b"true" } else { b"false" }),
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Number(number) if !number.is_finite() => {
                return Err(refused("number", "must not be NaN or Inf"));
            }
            // As Lua prints numbers: 14 digits.
            Value::Integer(_) | Value::Number(_) => {
                let text = self.lua.coerce_string(value.clone()).ok().flatten();
                self.out.extend_from_slice(&text.ok_or("a number has no text")?.as_bytes());
            }
            Value::Table(_) if depth == MAX_DEPTH => {
                return Err(format!("Cannot serialise, excessive depth ({})", MAX_DEPTH + 1));
            }
            Value::Table(table) => {
                return match self.length(table)? {
                    Some(length) => self.array(table, length, depth),
                    None => self.object(table, depth),
                };
            }
            other => return Err(refused(other.type_name(), "type not supported")),
        }
        Ok(())
    }

    /// How long a table is as an array, if it is one.
    fn length(&self, table: &Table) -> Result<Option<i64>, String> {
        let (mut longest, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(VALUE)?;
            match pair.map_err(|error| error.to_string())?.0 {
                Value::Integer(index) if index > 0 => {
                    longest = longest.max(index);
                    count += 1;
                }
                _ => return Ok(None),
            }
        }
        if longest > SAFE_LENGTH && longest > count * MAX_SPARSE {
            return Err(refused("table", "excessively sparse array"));
        }
        Ok((longest > 0).then_some(longest))
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<(), String> {
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            let value: Value = table.raw_get(index).map_err(|error| error.to_string())?;
            self.value(&value, depth + 1)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), String> {
        self.out.push(b'{');
        let start = self.out.len();
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair.map_err(|error| error.to_string())?;
            if self.out.len() > start {
                self.out.push(b',');
            }
            match &key {
                Value::String(key) => self.text(&key.as_bytes()),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.value(&key, depth)?;
                    self.out.push(b'"');
                }
                other => return Err(refused(other.type_name(), "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth + 1)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn text(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for byte in text {
            match byte {
                b'"' => self.out.extend_from_slice(b"\\\""),
                b'\\' => self.out.extend_from_slice(b"\\\\"),
                b'/' => self.out.extend_from_slice(b"\\/"),
                b'\x08' => self.out.extend_from_slice(b"\\b"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                b'\x0c' => self.out.extend_from_slice(b"\\f"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                0..0x20 | 0x7f => self.out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
                byte => self.out.push(*byte),
            }
        }
        self.out.push(b'"');
    }
}

struct Parser<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: &'a [u8],
    at: usize,
}

impl Parser<'_> {
    fn whole(&mut self) -> Result<Value, String> {
        let value = self.value(0)?;
        match self.peek() {
            None => Ok(value),
            Some(_) => Err(self.unexpected("the end")),
        }
    }

    /// The next byte that is no space.
    fn peek(&mut self) -> Option<u8> {
        while self.text.get(self.at).is_some_and(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    fn take(&mut self, byte: u8) -> bool {
        let there = self.peek() == Some(byte);
        self.at += usize::from(there);
        there
    }

    fn unexpected(&mut self, expected: &str) -> String {
        let found = match self.peek() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b',') => "T_COMMA",
            Some(b':') => "T_COLON",
            Some(b'"') => "T_STRING",
            Some(b'-' | b'0'..=b'9') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        format!("Expected {expected} but found {found} at character {}", self.at + 1)
    }

    fn value(&mut self, depth: usize) -> Result<Value, String> {
        if depth > MAX_DEPTH {
            return Err(format!("Found too many nested data structures ({})", MAX_DEPTH + 1));
        }
        self.budget.spend(VALUE)?;
        match self.peek() {
            Some(b'{') => self.object(depth),
            Some(b'[') => self.array(depth),
            Some(b'"') => {
                let text = self.string()?;
                self.lua.create_string(&text).map(Value::String).map_err(|error| error.to_string())
            }
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ => {
                let words =
                    [("true", Value::Boolean(true)), ("false", Value::Boolean(false)), ("null", Value::NULL)];
                let rest = self.text.get(self.at..).unwrap_or_default();
                match words.into_iter().find(|(word, _)| rest.starts_with(word.as_bytes())) {
                    Some((word, value)) => {
                        self.at += word.len();
                        Ok(value)
                    }
                    None => Err(self.unexpected("value")),
                }
            }
        }
    }

    fn number(&mut self) -> Result<Value, String> {
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let length = self.text[self.at..].iter().take_while(is_part).count();
        let text = std::str::from_utf8(&self.text[self.at..self.at + length]).unwrap_or_default();
        let number = text.parse().map_err(|_| self.unexpected("value"))?;
        self.at += length;
        Ok(Value::Number(number))
    }

    fn array(&mut self, depth: usize) -> Result<Value, String> {
        let array = self.lua.create_table().map_err(|error| error.to_string())?;
        self.at += 1;
        if !self.take(b']') {
            loop {
                array.raw_push(self.value(depth + 1)?).map_err(|error| error.to_string())?;
                if self.take(b']') {
                    break;
                }
                if !self.take(b',') {
                    return Err(self.unexpected("comma or array end"));
                }
            }
        }
        Ok(Value::Table(array))
    }

    fn object(&mut self, depth: usize) -> Result<Value, String> {
        let object = self.lua.create_table().map_err(|error| error.to_string())?;
        self.at += 1;
        if !self.take(b'}') {
            loop {
                if self.peek() != Some(b'"') {
                    return Err(self.unexpected("object key string"));
                }
                let key = self.string()?;
                if !self.take(b':') {
                    return Err(self.unexpected("colon"));
                }
                let value = self.value(depth + 1)?;
                let key = self.lua.create_string(&key).map_err(|error| error.to_string())?;
                object.raw_set(key, value).map_err(|error| error.to_string())?;
                if self.take(b'}') {
                    break;
                }
                if !self.take(b',') {
                    return Err(self.unexpected("comma or object end"));
                }
            }
        }
        Ok(Value::Table(object))
    }

    /// A string from its first quote on.
    fn string(&mut self) -> Result<Vec<u8>, String> {
        let begin = self.at;
        let invalid = |what: &str| format!("Expected value but found {what} at character {}", begin + 1);
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let byte = *self.text.get(self.at).ok_or_else(|| invalid("unexpected end of string"))?;
            self.at += 1;
            match byte {
                b'"' => return Ok(text),
                b'\\' => {
                    let escaped =
                        *self.text.get(self.at).ok_or_else(|| invalid("unexpected end of string"))?;
                    self.at += 1;
                    match escaped {
                        b'"' | b'\\' | b'/' => text.push(escaped),
                        b'b' => text.push(b'\x08'),
                        b't' => text.push(b'\t'),
                        b'n' => text.push(b'\n'),
                        b'f' => text.push(b'\x0c'),
                        b'r' => text.push(b'\r'),
                        b'u' => {
                            let letter =
                                self.letter().ok_or_else(|| invalid("invalid unicode escape code"))?;
                            text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                        }
                        _ => return Err(invalid("invalid escape code")),
                    }
                }
                byte => text.push(byte),
            }
        }
    }

    /// What stands behind `\u`: four digits, or two times four for what lies beyond them.
    fn letter(&mut self) -> Option<char> {
        let first = self.four_digits()?;
        if !(0xd800..0xdc00).contains(&first) {
            return char::from_u32(first);
        }
        let escape = self.text.get(self.at..self.at + 2)?;
        self.at += 2;
        let second =
            self.four_digits().filter(|second| escape == b"\\u" && (0xdc00..0xe000).contains(second))?;
        char::from_u32(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00))
    }

    fn four_digits(&mut self) -> Option<u32> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        digits.iter().try_fold(0, |number, digit| Some(number << 4 | char::from(*digit).to_digit(16)?))
    }
}
