//! The pattern functions that the sandbox builds `string.find` and its kin from.

use memchr::memmem;
use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};

use crate::logged::budget::Budget;
use crate::pattern::{self, BYTES_A_STEP, Found, Matcher, UNFINISHED, start};

/// Makes `find`, `match`, and `scan` for the sandbox's `gmatch` and `gsub`. They answer with a failure first.
pub fn library(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let counted = budget.clone();
    let find = move |lua: &Lua, (text, pattern, from, plain): (LuaString, LuaString, Option<i64>, Value)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let from = start(from, text.len());
        let is_plain = !matches!(plain, Value::Nil | Value::Boolean(false));
        if is_plain || pattern::is_plain(&pattern) {
            counted.spend((text.len() - from) as u64 / BYTES_A_STEP).map_err(mlua::Error::runtime)?;
            let found = memmem::find(&text[from..], &pattern).map(|at| from + at);
            let ends = found.map(|at| (at as i64 + 1, (at + pattern.len()) as i64));
            return Ok(match ends {
                Some((first, last)) => {
                    MultiValue::from_iter([Value::Nil, Value::Integer(first), Value::Integer(last)])
                }
                None => MultiValue::from_iter([Value::Nil, Value::Nil]),
            });
        }
        matched(lua, &counted, (&text, &pattern), (from, true), |matcher, (start, end)| {
            let places = [Value::Nil, Value::Integer(start as i64 + 1), Value::Integer(end as i64)];
            let captures = (0..matcher.captures()).map(|number| capture(lua, matcher, number, (start, end)));
            places.into_iter().map(Ok).chain(captures).collect()
        })
    };
    table.raw_set("find", lua.create_function(find)?)?;
    let counted = budget.clone();
    let first = move |lua: &Lua, (text, pattern, from): (LuaString, LuaString, Option<i64>)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let from = start(from, text.len());
        matched(lua, &counted, (&text, &pattern), (from, true), |matcher, whole| {
            let captures = (0..matcher.captures().max(1)).map(|number| capture(lua, matcher, number, whole));
            std::iter::once(Ok(Value::Nil)).chain(captures).collect()
        })
    };
    table.raw_set("match", lua.create_function(first)?)?;
    let counted = budget.clone();
    let scan = move |lua: &Lua, (text, pattern, from, anchors): (LuaString, LuaString, usize, bool)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        matched(lua, &counted, (&text, &pattern), (from - 1, anchors), |matcher, (start, end)| {
            let places = [Value::Nil, Value::Integer(start as i64 + 1), Value::Integer(end as i64)];
            let captures =
                (0..matcher.captures().max(1)).map(|number| capture(lua, matcher, number, (start, end)));
            places.into_iter().map(Ok).chain(captures).collect()
        })
    };
    table.raw_set("scan", lua.create_function(scan)?)?;
    Ok(table)
}

/// Searches, and answers with what `found` makes of a match. `anchors`: whether a `^` in front means the beginning.
fn matched(
    lua: &Lua,
    budget: &Budget,
    (text, pattern): (&[u8], &[u8]),
    (from, anchors): (usize, bool),
    found: impl FnOnce(&Matcher<'_, Budget>, (usize, usize)) -> mlua::Result<MultiValue>,
) -> mlua::Result<MultiValue> {
    let anchored = pattern.strip_prefix(b"^").filter(|_| anchors);
    let mut matcher = Matcher::new(text, anchored.unwrap_or(pattern), budget);
    let searched = matcher.search(from, anchored.is_some());
    // A search that has used up the budget ends the script.
    budget.spend(0).map_err(mlua::Error::runtime)?;
    match searched {
        Err(failure) => Ok(MultiValue::from_iter([failure.into_lua(lua)?])),
        Ok(None) => Ok(MultiValue::from_iter([Value::Nil, Value::Nil])),
        Ok(Some(_)) if matcher.is_unfinished() => Ok(MultiValue::from_iter([UNFINISHED.into_lua(lua)?])),
        Ok(Some(whole)) => found(&matcher, whole),
    }
}

fn capture(
    lua: &Lua,
    matcher: &Matcher<'_, Budget>,
    number: usize,
    whole: (usize, usize),
) -> mlua::Result<Value> {
    match matcher.capture(number, whole).map_err(mlua::Error::runtime)? {
        Found::Text(text) => lua.create_string(text).map(Value::String),
        Found::Place(place) => Ok(Value::Integer(place as i64)),
    }
}
