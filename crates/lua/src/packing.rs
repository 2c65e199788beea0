//! The `struct` library: numbers and strings as bytes of a given layout.
//!
//! A format is a row of letters: `<` `>` `=` choose the order of bytes, `!n` alignment, `b B h H l L T i I` (with a width
//! behind `i` and `I`) integers, `f d` floating point numbers, `s` a string that ends with a zero, `cn` one of n bytes, `x`
//! a byte of padding.

use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};

use crate::meter::{MAX_RESULTS, TOO_MANY_RESULTS};

/// One letter of a format, with what holds for it.
#[derive(Clone, Copy)]
struct Part {
    kind: u8,
    size: usize,
    little: bool,
    padding: usize,
}

/// Reads a format; `at` is where the next part would lie.
struct Format<'a> {
    text: &'a [u8],
    little: bool,
    align: usize,
}

impl Format<'_> {
    fn new(text: &[u8]) -> Format<'_> {
        Format { text, little: cfg!(target_endian = "little"), align: 1 }
    }

    fn number(&mut self) -> Option<usize> {
        let digits = self.text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.text.split_at(digits);
        self.text = rest;
        std::str::from_utf8(number).ok()?.parse().ok()
    }

    fn next(&mut self, at: usize) -> Result<Option<Part>, String> {
        while let Some((kind, rest)) = self.text.split_first() {
            self.text = rest;
            let size = match kind {
                b'<' | b'>' | b'=' => {
                    self.little = if *kind == b'=' { cfg!(target_endian = "little") } else { *kind == b'<' };
                    continue;
                }
                b' ' => continue,
                b'!' => {
                    self.align = self.number().unwrap_or(8);
                    if !self.align.is_power_of_two() {
                        return Err("alignment is not a power of 2".to_owned());
                    }
                    continue;
                }
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => match self.number().unwrap_or(4) {
                    size @ 1..=32 => size,
                    size => return Err(format!("integral size {size} is larger than limit of 32")),
                },
                b'c' => self.number().unwrap_or(1),
                b's' => 0,
                other => return Err(format!("invalid format option '{}'", char::from(*other))),
            };
            let fits = size > 0 && !matches!(kind, b'c' | b'x');
            let align = if fits { size.min(self.align) } else { 1 };
            let padding = if align.is_power_of_two() { at.wrapping_neg() & (align - 1) } else { 0 };
            return Ok(Some(Part { kind: *kind, size, little: self.little, padding }));
        }
        Ok(None)
    }
}

/// Makes it. Functions answer with a failure first.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let answer = |lua: &Lua, result: Result<MultiValue, String>| match result {
        Ok(mut values) => {
            values.push_front(Value::Nil);
            Ok(values)
        }
        Err(failure) => Ok(MultiValue::from_iter([failure.into_lua(lua)?])),
    };
    let packed = move |lua: &Lua, (format, values): (LuaString, MultiValue)| {
        let bytes = pack(lua, &format.as_bytes(), values);
        answer(lua, bytes.and_then(|bytes| Ok(MultiValue::from_iter([string(lua, &bytes)?]))))
    };
    table.raw_set("pack", lua.create_function(packed)?)?;
    let unpacked = move |lua: &Lua, (format, data, from): (LuaString, LuaString, Option<i64>)| {
        answer(lua, unpack(lua, &format.as_bytes(), &data.as_bytes(), from.unwrap_or(1)))
    };
    table.raw_set("unpack", lua.create_function(unpacked)?)?;
    let size = move |lua: &Lua, format: LuaString| {
        answer(
            lua,
            size_of_format(&format.as_bytes())
                .map(|size| MultiValue::from_iter([Value::Integer(size as i64)])),
        )
    };
    table.raw_set("size", lua.create_function(size)?)?;
    Ok(table)
}

fn string(lua: &Lua, bytes: &[u8]) -> Result<Value, String> {
    lua.create_string(bytes).map(Value::String).map_err(|error| error.to_string())
}

fn size_of_format(format: &[u8]) -> Result<usize, String> {
    let (mut format, mut size) = (Format::new(format), 0usize);
    while let Some(part) = format.next(size)? {
        if part.kind == b's' || part.kind == b'c' && part.size == 0 {
            return Err("variable-size format in struct.size".to_owned());
        }
        size = size.saturating_add(part.padding + part.size);
    }
    Ok(size)
}

/// Bytes that are packed at once, about.
const MAX_BYTES: usize = 128 << 20;

fn pack(lua: &Lua, format: &[u8], mut values: MultiValue) -> Result<Vec<u8>, String> {
    let (mut format, mut out, mut argument) = (Format::new(format), Vec::new(), 1);
    while let Some(Part { kind, size, little, padding }) = format.next(out.len())? {
        if out.len() > MAX_BYTES {
            return Err("the result is too long".to_owned());
        }
        out.resize(out.len() + padding, 0);
        if kind == b'x' {
            out.push(0);
            continue;
        }
        argument += 1;
        let value = values.pop_front().unwrap_or_default();
        let wrong = |expected: &str| {
            format!("bad argument #{argument} ({expected} expected, got {})", value.type_name())
        };
        if let b's' | b'c' = kind {
            let text = lua.coerce_string(value.clone()).ok().flatten().ok_or_else(|| wrong("string"))?;
            let text = text.as_bytes();
            let taken = if kind == b'c' && size > 0 { size } else { text.len() };
            out.extend_from_slice(
                text.get(..taken).ok_or_else(|| format!("bad argument #{argument} (string too short)"))?,
            );
            out.extend((kind == b's').then_some(0));
            continue;
        }
        let number = lua.coerce_number(value.clone()).ok().flatten().ok_or_else(|| wrong("number"))?;
        let mut bytes = match kind {
            b'f' => (number as f32).to_le_bytes().to_vec(),
            b'd' => number.to_le_bytes().to_vec(),
            _ => {
                let whole = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                let sign = if number < 0.0 { 0xff } else { 0 };
                let mut bytes = whole.to_le_bytes().to_vec();
                bytes.resize(size, sign);
                bytes
            }
        };
        if !little {
            bytes.reverse();
        }
        out.extend_from_slice(&bytes);
    }
    Ok(out)
}

fn unpack(lua: &Lua, format: &[u8], data: &[u8], from: i64) -> Result<MultiValue, String> {
    let short = || "bad argument #2 (data string too short)".to_owned();
    let mut at = usize::try_from(from - 1).map_err(|_| "offset must be 1 or greater".to_owned())?;
    let (mut format, mut values) = (Format::new(format), Vec::new());
    while let Some(Part { kind, size, little, padding }) = format.next(at)? {
        if values.len() > MAX_RESULTS {
            return Err(TOO_MANY_RESULTS.to_owned());
        }
        at += padding;
        let rest = data.get(at..).ok_or_else(short)?;
        if kind == b's' {
            let length = rest.iter().position(|byte| *byte == 0).ok_or("unfinished string in data")?;
            values.push(string(lua, &rest[..length])?);
            at += length + 1;
            continue;
        }
        let size = match (kind, size) {
            // `c0`: the number before it says how long.
            (b'c', 0) => match values.pop() {
                Some(Value::Integer(size @ 0..)) => size as usize,
                _ => return Err("format 'c0' needs a previous size".to_owned()),
            },
            _ => size,
        };
        let bytes = rest.get(..size).ok_or_else(short)?;
        at += size;
        match kind {
            b'x' => {}
            b'c' => values.push(string(lua, bytes)?),
            _ => values.push(read_number(kind, bytes, little)),
        }
    }
    values.push(Value::Integer(at as i64 + 1));
    Ok(MultiValue::from_iter(values))
}

fn read_number(kind: u8, bytes: &[u8], little: bool) -> Value {
    let mut ordered = [0; 8];
    let lowest =
        |at: usize| if little { bytes.get(at) } else { bytes.len().checked_sub(at + 1).map(|at| &bytes[at]) };
    ordered.iter_mut().enumerate().for_each(|(at, byte)| *byte = lowest(at).copied().unwrap_or(0));
    let bits = u64::from_le_bytes(ordered);
    let unused = 64 - 8 * bytes.len().min(8) as u32;
    match kind {
        b'f' => Value::Number(f32::from_bits(bits as u32).into()),
        b'd' => Value::Number(f64::from_bits(bits)),
        b'b' | b'h' | b'l' | b'i' => Value::Integer((bits << unused) as i64 >> unused),
        _ => i64::try_from(bits).map_or(Value::Number(bits as f64), Value::Integer),
    }
}
