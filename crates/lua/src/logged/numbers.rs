//! What `math` has that isn't Lua's own: random numbers that follow from the call, and functions whose last digit doesn't
//! depend on the machine's C library or its CPU.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, Table, Value};

type Unary = fn(f64) -> f64;
type Binary = fn(f64, f64) -> f64;

/// Makes it. Functions answer with a failure first. `state`: where random numbers stand.
pub fn library(lua: &Lua, state: &Rc<Cell<u64>>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let seed = state.clone();
    let randomseed = move |_: &Lua, new: f64| {
        seed.set(new.to_bits());
        Ok(Value::Nil)
    };
    table.raw_set("randomseed", lua.create_function(randomseed)?)?;
    let state = state.clone();
    let random = move |_: &Lua, (first, last): (Option<f64>, Option<f64>)| {
        state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mixed = (state.get() ^ state.get() >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let fraction = ((mixed ^ mixed >> 31) >> 11) as f64 / (1u64 << 53) as f64;
        let (first, last, position) = match (first, last) {
            (None, _) => return Ok((None, fraction)),
            (Some(last), None) => (1.0, last.floor(), 1),
            (Some(first), Some(last)) => (first.floor(), last.floor(), 2),
        };
        if last < first {
            return Ok((Some(format!("bad argument #{position} to 'random' (interval is empty)")), 0.0));
        }
        Ok((None, first + (fraction * (last - first + 1.0)).floor()))
    };
    table.raw_set("random", lua.create_function(random)?)?;
    let one: [(&str, Unary); 12] = [
        ("acos", libm::acos),
        ("asin", libm::asin),
        ("atan", libm::atan),
        ("cos", libm::cos),
        ("cosh", libm::cosh),
        ("exp", libm::exp),
        ("log", libm::log),
        ("log10", libm::log10),
        ("sin", libm::sin),
        ("sinh", libm::sinh),
        ("tan", libm::tan),
        ("tanh", libm::tanh),
    ];
    for (name, f) in one {
        table.raw_set(name, lua.create_function(move |_, x: f64| Ok((Value::Nil, f(x))))?)?;
    }
    let two: [(&str, Binary); 2] = [("atan2", libm::atan2), ("pow", libm::pow)];
    for (name, f) in two {
        table.raw_set(name, lua.create_function(move |_, (x, y): (f64, f64)| Ok((Value::Nil, f(x, y))))?)?;
    }
    Ok(table)
}
