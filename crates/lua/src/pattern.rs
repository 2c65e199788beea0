//! Lua's patterns (`string.find` and its kin), with bounds.
//!
//! Lua's own matcher calls itself for each part of a pattern and tries for as long as it takes, all within one instruction:
//! a pattern of 200,000 parts ends the process, one of 24 takes seconds. This one has a depth, and charges what it tries.

use memchr::memmem;
use mlua::{IntoLua, Lua, LuaString, MultiValue, Table, Value};

use crate::budget::Budget;

/// Parts of a pattern that are open at once; beyond it, it is "too complex", as in later versions of Lua.
const MAX_DEPTH: usize = 200;
const MAX_CAPTURES: usize = 32;
/// Bytes that are compared in the time of an instruction.
const BYTES_A_STEP: u64 = 32;

/// What stands between brackets.
#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Open,
    /// `()`: the place itself.
    Place,
    /// Where it ends.
    Closed(usize),
}

struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: [Capture; MAX_CAPTURES],
    count: usize,
    /// How much more may be tried.
    left: u64,
}

/// Where it ends, if it matches.
type End = Result<Option<usize>, &'static str>;

impl<'a> Matcher<'a> {
    fn new(text: &'a [u8], pattern: &'a [u8], left: u64) -> Self {
        // As Lua has it, a pattern ends at its first zero (`%z` stands for one).
        let length = pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len());
        let captures = [Capture { start: 0, kind: Kind::Open }; MAX_CAPTURES];
        Matcher { text, pattern: &pattern[..length], captures, count: 0, left }
    }

    /// The first match that begins at `from` or later, or there only.
    fn search(&mut self, from: usize, only_there: bool) -> Result<Option<(usize, usize)>, &'static str> {
        for start in from..=self.text.len() {
            self.count = 0;
            if let Some(end) = self.rest(start, 0, 0)? {
                return Ok(Some((start, end)));
            }
            if only_there {
                break;
            }
        }
        Ok(None)
    }

    fn spend(&mut self, steps: usize) -> Result<(), &'static str> {
        self.left = self.left.saturating_sub(steps as u64);
        // The budget is spent then, and says why.
        if self.left == 0 { Err("") } else { Ok(()) }
    }

    /// Matches the pattern from `part` on.
    fn rest(&mut self, mut at: usize, mut part: usize, depth: usize) -> End {
        if depth > MAX_DEPTH {
            return Err("pattern too complex");
        }
        loop {
            self.spend(1)?;
            let Some(byte) = self.pattern.get(part) else { return Ok(Some(at)) };
            match (byte, self.pattern.get(part + 1)) {
                (b'(', Some(b')')) => return self.open(at, Kind::Place, part + 2, depth),
                (b'(', _) => return self.open(at, Kind::Open, part + 1, depth),
                (b')', _) => return self.close(at, part + 1, depth),
                (b'$', None) => return Ok((at == self.text.len()).then_some(at)),
                (b'%', Some(b'b')) => match self.balanced(at, part + 2)? {
                    Some(end) => (at, part) = (end, part + 4),
                    None => return Ok(None),
                },
                (b'%', Some(b'f')) => match self.frontier(at, part + 2)? {
                    Some(next) => part = next,
                    None => return Ok(None),
                },
                (b'%', Some(digit @ b'0'..=b'9')) => match self.again(at, *digit)? {
                    Some(end) => (at, part) = (end, part + 2),
                    None => return Ok(None),
                },
                _ => {
                    let next = self.end_of(part)?;
                    let single = (part, next);
                    match self.pattern.get(next) {
                        Some(b'?') => {
                            if self.fits(at, single)?
                                && let Some(end) = self.rest(at + 1, next + 1, depth + 1)?
                            {
                                return Ok(Some(end));
                            }
                            part = next + 1;
                        }
                        Some(b'*') => return self.as_many(at, 0, single, depth),
                        Some(b'+') => return self.as_many(at, 1, single, depth),
                        Some(b'-') => return self.as_few(at, single, depth),
                        _ if self.fits(at, single)? => (at, part) = (at + 1, next),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// Repeats a single part as often as possible, then less often until the rest matches.
    fn as_many(&mut self, at: usize, least: usize, single: (usize, usize), depth: usize) -> End {
        let mut count = 0;
        while self.fits(at + count, single)? {
            count += 1;
        }
        for count in (least..=count).rev() {
            if let Some(end) = self.rest(at + count, single.1 + 1, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Repeats a single part until the rest matches.
    fn as_few(&mut self, mut at: usize, single: (usize, usize), depth: usize) -> End {
        loop {
            if let Some(end) = self.rest(at, single.1 + 1, depth + 1)? {
                return Ok(Some(end));
            }
            if !self.fits(at, single)? {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn open(&mut self, at: usize, kind: Kind, next: usize, depth: usize) -> End {
        let free = self.captures.get_mut(self.count).ok_or("too many captures")?;
        *free = Capture { start: at, kind };
        self.count += 1;
        let end = self.rest(at, next, depth + 1)?;
        self.count -= usize::from(end.is_none());
        Ok(end)
    }

    fn close(&mut self, at: usize, next: usize, depth: usize) -> End {
        let open = self.captures[..self.count].iter().rposition(|capture| capture.kind == Kind::Open);
        let open = open.ok_or("invalid pattern capture")?;
        self.captures[open].kind = Kind::Closed(at);
        let end = self.rest(at, next, depth + 1)?;
        if end.is_none() {
            self.captures[open].kind = Kind::Open;
        }
        Ok(end)
    }

    /// `%bxy`: from an x to the y that belongs to it.
    fn balanced(&mut self, at: usize, pair: usize) -> End {
        let Some([open, close]) = self.pattern.get(pair..pair + 2) else { return Err("unbalanced pattern") };
        if self.text.get(at) != Some(open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (passed, byte) in self.text[at + 1..].iter().enumerate() {
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    self.spend(passed)?;
                    return Ok(Some(at + passed + 2));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        self.spend(self.text.len() - at)?;
        Ok(None)
    }

    /// `%f[set]`: a place before which nothing of the set is, and behind which something is; where the pattern goes on.
    fn frontier(&mut self, at: usize, set: usize) -> End {
        if self.pattern.get(set) != Some(&b'[') {
            return Err("missing '[' after '%f' in pattern");
        }
        let next = self.end_of(set)?;
        self.spend(next - set)?;
        let byte = |at: Option<usize>| at.and_then(|at| self.text.get(at)).copied().unwrap_or(0);
        let set = &self.pattern[set + 1..next - 1];
        let is_there = !is_in_set(byte(at.checked_sub(1)), set) && is_in_set(byte(Some(at)), set);
        Ok(is_there.then_some(next))
    }

    /// `%1`: what a capture has found, once more.
    fn again(&mut self, at: usize, digit: u8) -> End {
        let capture =
            (digit as usize).checked_sub(b'1'.into()).and_then(|n| self.captures[..self.count].get(n));
        match capture {
            None | Some(Capture { kind: Kind::Open, .. }) => Err("invalid capture index"),
            Some(Capture { kind: Kind::Place, .. }) => Ok(None),
            Some(Capture { start, kind: Kind::Closed(end) }) => {
                let found = &self.text[*start..*end];
                let there = self.text[at..].starts_with(found).then_some(at + found.len());
                self.spend(found.len() / BYTES_A_STEP as usize)?;
                Ok(there)
            }
        }
    }

    /// Where a part for a single byte ends.
    fn end_of(&self, part: usize) -> Result<usize, &'static str> {
        match self.pattern[part] {
            b'%' if part + 1 == self.pattern.len() => Err("malformed pattern (ends with '%')"),
            b'%' => Ok(part + 2),
            b'[' => {
                let mut at = part + 1 + usize::from(self.pattern.get(part + 1) == Some(&b'^'));
                // A `]` that comes first is one of the set.
                loop {
                    let byte = self.pattern.get(at).ok_or("malformed pattern (missing ']')")?;
                    at += if *byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(part + 1),
        }
    }

    /// Whether the byte at a place matches the part.
    fn fits(&mut self, at: usize, (part, next): (usize, usize)) -> Result<bool, &'static str> {
        self.spend(1 + (next - part) / 8)?;
        let Some(byte) = self.text.get(at) else { return Ok(false) };
        Ok(match self.pattern[part] {
            b'.' => true,
            b'%' => is_of_class(*byte, self.pattern[part + 1]),
            b'[' => is_in_set(*byte, &self.pattern[part + 1..next - 1]),
            itself => itself == *byte,
        })
    }

    /// What a capture has found; without captures, the first is all of it.
    fn capture(&self, lua: &Lua, number: usize, whole: (usize, usize)) -> mlua::Result<Value> {
        let (start, end) = match self.captures[..self.count].get(number) {
            None => whole,
            Some(Capture { start, kind: Kind::Closed(end) }) => (*start, *end),
            Some(Capture { start, .. }) => return Ok(Value::Integer(*start as i64 + 1)),
        };
        lua.create_string(&self.text[start..end]).map(Value::String)
    }
}

fn is_of_class(byte: u8, class: u8) -> bool {
    let is = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == b'\x0b',
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is != class.is_ascii_uppercase()
}

/// Whether a byte is one of a set, as it is written between its brackets.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let (mut set, is_listed) = match set.strip_prefix(b"^") {
        Some(others) => (others, false),
        None => (set, true),
    };
    loop {
        let (is, rest) = match set {
            [] => return !is_listed,
            [b'%', class, rest @ ..] => (is_of_class(byte, *class), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if is {
            return is_listed;
        }
        set = rest;
    }
}

/// Makes `find`, `match`, and `scan` for the sandbox's `gmatch` and `gsub`. They answer with a failure first.
pub fn library(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let counted = budget.clone();
    let find = move |lua: &Lua, (text, pattern, from, plain): (LuaString, LuaString, Option<i64>, Value)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let from = start(from, text.len());
        let is_plain = !matches!(plain, Value::Nil | Value::Boolean(false));
        let special = pattern.iter().take_while(|byte| **byte != 0).any(|byte| b"^$*+?.([%-".contains(byte));
        if is_plain || !special {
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
            let captures = (0..matcher.count).map(|number| matcher.capture(lua, number, (start, end)));
            places.into_iter().map(Ok).chain(captures).collect()
        })
    };
    table.raw_set("find", lua.create_function(find)?)?;
    let counted = budget.clone();
    let first = move |lua: &Lua, (text, pattern, from): (LuaString, LuaString, Option<i64>)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let from = start(from, text.len());
        matched(lua, &counted, (&text, &pattern), (from, true), |matcher, whole| {
            let captures = (0..matcher.count.max(1)).map(|number| matcher.capture(lua, number, whole));
            std::iter::once(Ok(Value::Nil)).chain(captures).collect()
        })
    };
    table.raw_set("match", lua.create_function(first)?)?;
    let counted = budget.clone();
    let scan = move |lua: &Lua, (text, pattern, from, anchors): (LuaString, LuaString, usize, bool)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        matched(lua, &counted, (&text, &pattern), (from - 1, anchors), |matcher, (start, end)| {
            let places = [Value::Nil, Value::Integer(start as i64 + 1), Value::Integer(end as i64)];
            let captures = (0..matcher.count.max(1)).map(|number| matcher.capture(lua, number, (start, end)));
            places.into_iter().map(Ok).chain(captures).collect()
        })
    };
    table.raw_set("scan", lua.create_function(scan)?)?;
    Ok(table)
}

/// Where a search begins: counted from 1, or from the end if negative.
fn start(from: Option<i64>, length: usize) -> usize {
    let from = match from.unwrap_or(1) {
        from @ ..0 => length as i64 + from,
        from => from - 1,
    };
    usize::try_from(from).unwrap_or(0).min(length)
}

/// Searches, and answers with what `found` makes of a match. `anchors`: whether a `^` in front means the beginning.
fn matched(
    lua: &Lua,
    budget: &Budget,
    (text, pattern): (&[u8], &[u8]),
    (from, anchors): (usize, bool),
    found: impl FnOnce(&Matcher<'_>, (usize, usize)) -> mlua::Result<MultiValue>,
) -> mlua::Result<MultiValue> {
    let anchored = pattern.strip_prefix(b"^").filter(|_| anchors);
    let left = budget.left();
    let mut matcher = Matcher::new(text, anchored.unwrap_or(pattern), left);
    let searched = matcher.search(from, anchored.is_some());
    budget.spend(left - matcher.left).map_err(mlua::Error::runtime)?;
    let is_open = matcher.captures[..matcher.count].iter().any(|capture| capture.kind == Kind::Open);
    match searched {
        Err(failure) => Ok(MultiValue::from_iter([failure.into_lua(lua)?])),
        Ok(None) => Ok(MultiValue::from_iter([Value::Nil, Value::Nil])),
        Ok(Some(_)) if is_open => Ok(MultiValue::from_iter(["unfinished capture".into_lua(lua)?])),
        Ok(Some(whole)) => found(&matcher, whole),
    }
}
