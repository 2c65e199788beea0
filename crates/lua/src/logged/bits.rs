//! The `bit` library: arithmetic on 32 bits, signed as in Lua BitOp.

use mlua::{Lua, Table, Value, Variadic};

/// A number as 32 bits: modulo 2^32.
fn bits(number: f64) -> i32 {
    number.round_ties_even().rem_euclid(4_294_967_296.0) as u32 as i32
}

/// Functions of this library answer with no failure first.
type Answer = (Value, f64);

fn answer(bits: i32) -> mlua::Result<Answer> {
    Ok((Value::Nil, bits.into()))
}

type Unary = fn(i32) -> i32;
type Binary = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;

/// Makes it.
pub fn library(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let one: [(&str, Unary); 3] = [("tobit", |a| a), ("bnot", |a| !a), ("bswap", i32::swap_bytes)];
    for (name, f) in one {
        table.raw_set(name, lua.create_function(move |_, a: f64| answer(f(bits(a))))?)?;
    }
    let several: [(&str, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, f) in several {
        let fold = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            answer(rest.iter().fold(bits(first), |a, b| f(a, bits(*b))))
        };
        table.raw_set(name, lua.create_function(fold)?)?;
    }
    let shifts: [(&str, Shift); 5] = [
        ("lshift", |a, n| a << n),
        ("rshift", |a, n| (a as u32 >> n) as i32),
        ("arshift", |a, n| a >> n),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, f) in shifts {
        let shift = move |_: &Lua, (a, n): (f64, f64)| answer(f(bits(a), bits(n) as u32 & 31));
        table.raw_set(name, lua.create_function(shift)?)?;
    }
    let tohex = |_: &Lua, (a, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, bits);
        let hex = format!("{:08x}", bits(a));
        let shown = &hex[8 - digits.unsigned_abs().min(8) as usize..];
        Ok((Value::Nil, if digits < 0 { shown.to_uppercase() } else { shown.to_owned() }))
    };
    table.raw_set("tohex", lua.create_function(tohex)?)?;
    Ok(table)
}
