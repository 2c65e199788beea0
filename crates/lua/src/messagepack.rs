//! The `cmsgpack` library: Lua values as MessagePack and back.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use crate::meter::{MAX_RESULTS, Meter, NO_MEMORY, TOO_MANY_RESULTS, VALUE};

/// Tables deeper than this are packed as nil, as in Redis.
const MAX_NESTING: usize = 16;

const MISSING: &str = "Missing bytes in input.";
/// The error for what is no MessagePack, or has no Lua value.
pub const BAD: &str = "Bad data format in input.";
/// The error for an offset outside the input.
pub const BEYOND_END: &str = "Start offset greater than input length.";

/// Makes it.
pub fn library(lua: &Lua, meter: &impl Meter) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let counted = meter.clone();
    let pack = move |lua: &Lua, values: Variadic<Value>| {
        if values.is_empty() {
            let failure = "bad argument #0 to 'pack' (MessagePack pack needs input.)";
            return (failure, Value::Nil).into_lua_pair(lua);
        }
        let mut out = Vec::new();
        let packed = values.iter().try_for_each(|value| pack(value, 0, &counted, &mut out));
        counted.spend_bytes(out.len());
        match packed {
            Ok(()) => (Value::Nil, lua.create_string(&out)?).into_lua_pair(lua),
            Err(failure) => (failure, Value::Nil).into_lua_pair(lua),
        }
    };
    table.raw_set("pack", lua.create_function(pack)?)?;
    let counted = meter.clone();
    let all = move |lua: &Lua, text: LuaString| unpack(lua, &counted, &text, (usize::MAX, 0), false);
    table.raw_set("unpack", lua.create_function(all)?)?;
    let counted = meter.clone();
    let one = move |lua: &Lua, (text, from): (LuaString, Option<i64>)| {
        unpack(lua, &counted, &text, (1, from.unwrap_or(0)), true)
    };
    table.raw_set("unpack_one", lua.create_function(one)?)?;
    let counted = meter.clone();
    let some = move |lua: &Lua, (text, most, from): (LuaString, i64, Option<i64>)| {
        let most = usize::try_from(most).unwrap_or(0);
        unpack(lua, &counted, &text, (most, from.unwrap_or(0)), true)
    };
    table.raw_set("unpack_limit", lua.create_function(some)?)?;
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    Ok(table)
}

/// A failure (or none) and a result, as host functions answer.
trait Pair {
    fn into_lua_pair(self, lua: &Lua) -> mlua::Result<MultiValue>;
}

impl<A: mlua::IntoLua, B: mlua::IntoLua> Pair for (A, B) {
    fn into_lua_pair(self, lua: &Lua) -> mlua::Result<MultiValue> {
        Ok(MultiValue::from_iter([self.0.into_lua(lua)?, self.1.into_lua(lua)?]))
    }
}

fn pack(value: &Value, depth: usize, meter: &impl Meter, out: &mut Vec<u8>) -> Result<(), String> {
    meter.spend(VALUE)?;
    meter.hold(out.len())?;
    match value {
        Value::Boolean(value) => out.push(0xc2 + u8::from(*value)),
        Value::Integer(number) => pack_integer(*number, out),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            out.push(0xca);
            out.extend_from_slice(&(*number as f32).to_be_bytes());
        }
        Value::Number(number) => {
            out.push(0xcb);
            out.extend_from_slice(&number.to_be_bytes());
        }
        Value::String(text) => {
            let text = text.as_bytes();
            pack_length(text.len(), (0xa0, 32), [Some(0xd9), Some(0xda), Some(0xdb)], out);
            out.extend_from_slice(&text);
        }
        Value::Table(table) if depth < MAX_NESTING => pack_table(table, depth, meter, out)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

fn pack_integer(number: i64, out: &mut Vec<u8>) {
    let mut put = |kind: u8, bytes: &[u8]| {
        out.push(kind);
        out.extend_from_slice(bytes);
    };
    match number {
        0..=127 => put(number as u8, &[]),
        128..=0xff => put(0xcc, &[number as u8]),
        0x100..=0xffff => put(0xcd, &(number as u16).to_be_bytes()),
        0x1_0000..=0xffff_ffff => put(0xce, &(number as u32).to_be_bytes()),
        0x1_0000_0000.. => put(0xcf, &number.to_be_bytes()),
        -32..=-1 => put(number as u8, &[]),
        -0x80..-32 => put(0xd0, &[number as u8]),
        -0x8000..-0x80 => put(0xd1, &(number as i16).to_be_bytes()),
        -0x8000_0000..-0x8000 => put(0xd2, &(number as i32).to_be_bytes()),
        _ => put(0xd3, &number.to_be_bytes()),
    }
}

/// A length: within its type's byte if it is short, or behind one for its width.
fn pack_length(length: usize, (short, below): (u8, usize), kinds: [Option<u8>; 3], out: &mut Vec<u8>) {
    match (length, kinds) {
        (length, _) if length < below => out.push(short | length as u8),
        (length @ 0..=0xff, [Some(kind), ..]) => out.extend([kind, length as u8]),
        (length @ 0..=0xffff, [_, Some(kind), _]) => {
            out.push(kind);
            out.extend_from_slice(&(length as u16).to_be_bytes());
        }
        (length, [.., kind]) => {
            out.extend(kind);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
    }
}

fn pack_table(table: &Table, depth: usize, meter: &impl Meter, out: &mut Vec<u8>) -> Result<(), String> {
    // Looked at one by one: mlua lends only so many values at once.
    let (mut length, mut greatest) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        meter.spend(VALUE)?;
        let (key, _) = pair.map_err(|error| error.to_string())?;
        length += 1;
        greatest = greatest.max(if let Value::Integer(index @ 1..) = key { index } else { i64::MAX });
    }
    // Keys are never there twice, so as many as the greatest are all of them.
    if greatest == length {
        pack_length(length as usize, (0x90, 16), [None, Some(0xdc), Some(0xdd)], out);
        return (1..=length)
            .try_for_each(|index| pack(&table.raw_get(index).unwrap_or_default(), depth + 1, meter, out));
    }
    pack_length(length as usize, (0x80, 16), [None, Some(0xde), Some(0xdf)], out);
    table.pairs::<Value, Value>().try_for_each(|pair| {
        let (key, value) = pair.map_err(|error| error.to_string())?;
        pack(&key, depth + 1, meter, out)?;
        pack(&value, depth + 1, meter, out)
    })
}

/// Unpacks up to `most` values; in front of them, if asked for, where to go on (-1: that was all).
fn unpack(
    lua: &Lua,
    meter: &impl Meter,
    text: &LuaString,
    (most, from): (usize, i64),
    tells: bool,
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let fail = |failure: &str| (failure, Value::Nil).into_lua_pair(lua);
    let Some(mut rest) = usize::try_from(from).ok().and_then(|from| text.get(from..)) else {
        return fail(BEYOND_END);
    };
    let mut values = MultiValue::new();
    while !rest.is_empty() && values.len() < most {
        match unpack_value(lua, &mut rest, 0, meter) {
            Ok(_) if values.len() > MAX_RESULTS => return fail(TOO_MANY_RESULTS),
            Ok(value) => values.push_back(value),
            Err(failure) => return fail(failure),
        }
    }
    if tells {
        let next = if rest.is_empty() { -1 } else { (text.len() - rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    values.push_front(Value::Nil);
    Ok(values)
}

fn take<'a>(from: &mut &'a [u8], count: usize) -> Result<&'a [u8], &'static str> {
    let (head, rest) = from.split_at_checked(count).ok_or(MISSING)?;
    *from = rest;
    Ok(head)
}

/// The next `width` bytes as a number.
fn unsigned(from: &mut &[u8], width: usize) -> Result<u64, &'static str> {
    Ok(take(from, width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// Values within values; real data is far from it.
pub const MAX_DEPTH: usize = 200;

/// A value, or the number of the elements or pairs that follow.
pub enum Token<'a> {
    Nil,
    Boolean(bool),
    Integer(i64),
    Number(f64),
    Text(&'a [u8]),
    Array(usize),
    Map(usize),
}

impl<'a> Token<'a> {
    /// Takes the next.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, &'static str> {
        let kind = take(from, 1)?[0];
        let text = |from: &mut &'a [u8], width| {
            let length = unsigned(from, width)?;
            take(from, length as usize).map(Token::Text)
        };
        let integer =
            |number: u64| i64::try_from(number).map_or(Token::Number(number as f64), Token::Integer);
        let signed =
            |number: u64, width: u32| Token::Integer((number << (64 - width)) as i64 >> (64 - width));
        Ok(match kind {
            0..0x80 | 0xe0.. => Token::Integer((kind as i8).into()),
            0x80..0x90 => Token::Map(usize::from(kind & 15)),
            0x90..0xa0 => Token::Array(usize::from(kind & 15)),
            0xa0..0xc0 => Token::Text(take(from, usize::from(kind & 31))?),
            0xc0 => Token::Nil,
            0xc2 | 0xc3 => Token::Boolean(kind == 0xc3),
            0xc4 | 0xd9 => text(from, 1)?,
            0xc5 | 0xda => text(from, 2)?,
            0xc6 | 0xdb => text(from, 4)?,
            0xca => Token::Number(f32::from_bits(unsigned(from, 4)? as u32).into()),
            0xcb => Token::Number(f64::from_bits(unsigned(from, 8)?)),
            0xcc..=0xcf => integer(unsigned(from, 1 << (kind - 0xcc))?),
            0xd0..=0xd3 => signed(unsigned(from, 1 << (kind - 0xd0))?, 8 << (kind - 0xd0)),
            0xdc | 0xdd => Token::Array(unsigned(from, 2 << (kind - 0xdc))? as usize),
            0xde | 0xdf => Token::Map(unsigned(from, 2 << (kind - 0xde))? as usize),
            _ => return Err(BAD),
        })
    }
}

fn unpack_value(
    lua: &Lua,
    from: &mut &[u8],
    depth: usize,
    meter: &impl Meter,
) -> Result<Value, &'static str> {
    // An ended script stays so, whatever is said here.
    if depth > MAX_DEPTH || meter.spend(VALUE).is_err() {
        return Err(BAD);
    }
    Ok(match Token::read(from)? {
        Token::Nil => Value::Nil,
        Token::Boolean(value) => Value::Boolean(value),
        Token::Integer(number) => Value::Integer(number),
        Token::Number(number) => Value::Number(number),
        Token::Text(text) => {
            meter.spend_bytes(text.len());
            Value::String(made(meter, lua.create_string(text))?)
        }
        Token::Array(length) => unpack_array(lua, from, length, depth, meter)?,
        Token::Map(length) => unpack_map(lua, from, length, depth, meter)?,
    })
}

/// What can only fail for lack of memory.
fn made<T>(meter: &impl Meter, made: mlua::Result<T>) -> Result<T, &'static str> {
    made.map_err(|_| {
        meter.lack_memory();
        NO_MEMORY
    })
}

fn unpack_array(
    lua: &Lua,
    from: &mut &[u8],
    length: usize,
    depth: usize,
    meter: &impl Meter,
) -> Result<Value, &'static str> {
    let array = made(meter, lua.create_table())?;
    for index in 1..=length {
        made(meter, array.raw_set(index, unpack_value(lua, from, depth + 1, meter)?))?;
    }
    Ok(Value::Table(array))
}

fn unpack_map(
    lua: &Lua,
    from: &mut &[u8],
    length: usize,
    depth: usize,
    meter: &impl Meter,
) -> Result<Value, &'static str> {
    let map = made(meter, lua.create_table())?;
    for _ in 0..length {
        let (key, value) =
            (unpack_value(lua, from, depth + 1, meter)?, unpack_value(lua, from, depth + 1, meter)?);
        if key.is_nil() || key.as_f64().is_some_and(f64::is_nan) {
            return Err(BAD);
        }
        made(meter, map.raw_set(key, value))?;
    }
    Ok(Value::Table(map))
}
