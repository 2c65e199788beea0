//! Lua values as replies, by Redis's rules.

use mlua::{LuaString, Table, Value};
use slotcast_wire::reply::{Proto, Reply};

use crate::logged::budget::Budget;
use crate::meter::VALUE;

/// Tables within tables of a result.
const MAX_DEPTH: usize = 100;

/// Writes a script's result. `Err`: it is too deep, or longer than `limit` bytes.
pub fn write(value: &Value, budget: &Budget, limit: usize, reply: &mut Reply<'_>) -> Result<(), String> {
    let limit = reply.mark() + limit;
    Writer { budget, limit }.value(value, 0, reply)
}

struct Writer<'a> {
    budget: &'a Budget,
    /// How long the buffer may become.
    limit: usize,
}

impl Writer<'_> {
    fn value(&self, value: &Value, depth: usize, reply: &mut Reply<'_>) -> Result<(), String> {
        self.budget.spend(VALUE).map_err(|why| format!("ERR {why}"))?;
        if depth > MAX_DEPTH {
            return Err("ERR reached lua stack limit".to_owned());
        }
        match value {
            Value::String(text) => reply.bulk(&text.as_bytes()),
            Value::Integer(number) => reply.integer(*number),
            Value::Number(number) => reply.integer(*number as i64),
            Value::Boolean(true) => reply.integer(1),
            Value::Table(table) => self.table(table, depth, reply)?,
            _ => reply.null(),
        }
        if reply.mark() > self.limit {
            return Err("ERR reply exceeds 1 GiB; ask for less at a time".to_owned());
        }
        Ok(())
    }

    fn table(&self, table: &Table, depth: usize, reply: &mut Reply<'_>) -> Result<(), String> {
        let text = |field: &str| table.raw_get::<LuaString>(field).ok();
        if let Some(error) = text("err") {
            reply.error(&one_line(&error));
        } else if let Some(status) = text("ok") {
            reply.simple(&one_line(&status));
        } else if let Ok(Value::Number(number)) = table.raw_get("double") {
            reply.double(number);
        } else if let Ok(Value::Table(map)) = table.raw_get("map") {
            reply.map(pairs(&map).count());
            for part in pairs(&map).flat_map(|(key, value)| [key, value]) {
                self.value(&part, depth + 1, reply)?;
            }
        } else if let Ok(Value::Table(set)) = table.raw_get("set") {
            reply.set(pairs(&set).count());
            pairs(&set).try_for_each(|(member, _)| self.value(&member, depth + 1, reply))?;
        } else {
            let (mark, mut count) = (reply.mark(), 0);
            while let Ok(value) = table.raw_get::<Value>(count + 1)
                && !value.is_nil()
            {
                self.value(&value, depth + 1, reply)?;
                count += 1;
            }
            reply.array_at(mark, count);
        }
        Ok(())
    }
}

/// One at a time: the host can hold only some thousands of Lua's values.
fn pairs(table: &Table) -> impl Iterator<Item = (Value, Value)> {
    table.pairs().map_while(Result::ok)
}

/// Text without ends of lines, which would end the reply.
fn one_line(text: &LuaString) -> String {
    String::from_utf8_lossy(&text.as_bytes()).replace(['\r', '\n'], " ")
}

/// The protocol that `redis.setresp` chooses.
pub fn proto(version: i64) -> Option<Proto> {
    match version {
        2 => Some(Proto::Resp2),
        3 => Some(Proto::Resp3),
        _ => None,
    }
}
