//! Lua's patterns (`string.find` and its kin), with bounds.
//!
//! Lua's own matcher calls itself for each part of a pattern and tries for as long as it takes, all within one instruction:
//! a pattern of 200,000 parts ends the process, one of 24 takes seconds. This one has a depth, and charges what it tries.

use crate::meter::Meter;

/// Parts of a pattern that are open at once; beyond it, it is "too complex", as in later versions of Lua.
const MAX_DEPTH: usize = 200;
const MAX_CAPTURES: usize = 32;
/// Bytes that are compared in the time of an instruction.
pub const BYTES_A_STEP: u64 = 32;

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

/// What a capture has found.
pub enum Found<'a> {
    /// A part of the text.
    Text(&'a [u8]),
    /// A place in it, counted from 1.
    Place(usize),
}

/// What is said of a capture whose bracket is never closed.
pub const UNFINISHED: &str = "unfinished capture";

/// Matches one pattern against one text. It has nothing to drop, so a Lua error may jump over it.
pub struct Matcher<'a, M> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: [Capture; MAX_CAPTURES],
    count: usize,
    meter: &'a M,
}

/// Where it ends, if it matches.
type End = Result<Option<usize>, &'static str>;

impl<'a, M: Meter> Matcher<'a, M> {
    /// A `^` in front of `pattern` is an ordinary byte.
    pub fn new(text: &'a [u8], pattern: &'a [u8], meter: &'a M) -> Self {
        // As Lua has it, a pattern ends at its first zero (`%z` stands for one).
        let length = pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len());
        let captures = [Capture { start: 0, kind: Kind::Open }; MAX_CAPTURES];
        Matcher { text, pattern: &pattern[..length], captures, count: 0, meter }
    }

    /// The first match that begins at `from` or later, or there only.
    pub fn search(&mut self, from: usize, only_there: bool) -> Result<Option<(usize, usize)>, &'static str> {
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
        self.meter.spend(steps as u64)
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

    /// How many captures the last match has.
    pub fn captures(&self) -> usize {
        self.count
    }

    /// What a capture has found; without captures, the first is the `whole` match.
    pub fn capture(&self, number: usize, whole: (usize, usize)) -> Result<Found<'a>, &'static str> {
        match self.captures[..self.count].get(number) {
            None if number == 0 => Ok(Found::Text(&self.text[whole.0..whole.1])),
            None => Err("invalid capture index"),
            Some(Capture { start, kind: Kind::Closed(end) }) => Ok(Found::Text(&self.text[*start..*end])),
            Some(Capture { start, kind: Kind::Place }) => Ok(Found::Place(start + 1)),
            Some(Capture { kind: Kind::Open, .. }) => Err(UNFINISHED),
        }
    }

    /// Whether a capture of the last match was never closed.
    pub fn is_unfinished(&self) -> bool {
        self.captures[..self.count].iter().any(|capture| capture.kind == Kind::Open)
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

/// Where a search begins: counted from 1, or from the end if negative.
pub fn start(from: Option<i64>, length: usize) -> usize {
    let from = match from.unwrap_or(1) {
        from @ ..0 => length as i64 + from,
        from => from - 1,
    };
    usize::try_from(from).unwrap_or(0).min(length)
}

/// Whether a pattern means only itself.
pub fn is_plain(pattern: &[u8]) -> bool {
    !pattern.iter().take_while(|byte| **byte != 0).any(|byte| b"^$*+?.([%-".contains(byte))
}

#[cfg(test)]
pub(crate) mod tests {
    use mlua::{Function as LuaFunction, Lua, LuaOptions, LuaString, StdLib};

    /// Checks an engine's pattern functions against Lua's own. `run` executes a script on that engine, and `as_reply` gives
    /// what `run` returns for a string.
    pub fn compare_with_lua(run: fn(&str) -> String, as_reply: fn(&str) -> String) {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE, LuaOptions::default()).unwrap();
        let texts = ["", "hello world", "a=1, bb=22,c=", "f(a(b)c)d", "THE (quick) fox", "x\\0y", "  trim  "];
        let patterns = [
            "",
            "o",
            "l+",
            "l-",
            "(%w+)=(%w*)",
            "^%s*(.-)%s*$",
            "%b()",
            "%f[%a]%a+",
            "()o()",
            "(a*(.)%w(%s*))",
            "[^%s,]+",
            "[a-f]?",
            "[]]",
            "[^]]",
            "%z",
            ".-",
            "$",
            "^h",
            "x$",
            "(h)(e)%2?",
            "%",
            "[a",
            ")",
            "%1",
            "[%a-]",
            "l*$",
            "%u%U",
            ".",
            "%.",
            "[a-]",
            "((a))",
            "%bxy",
            "a^",
            "$a",
        ];
        let each = "local s, p = ... local r = {}
            local function add(...) for i = 1, select('#', ...) do r[#r + 1] = tostring((select(i, ...))) end end
            local function try(f, ...) local ok, e = pcall(function(...) add(f(...)) end, ...) if not ok then add((e:gsub('^.-: ', ''))) end end
            try(string.find, s, p) try(string.find, s, p, 3) try(string.find, s, p, -2) try(string.find, s, p, 1, true)
            try(string.match, s, p) try(string.match, s, p, 4) try(string.match, s, p, 99)
            try(function() local n = 0 for a, b in string.gmatch(s, p) do add(a, b) n = n + 1 if n > 50 then break end end end)
            try(string.gsub, s, p, '<%0>') try(string.gsub, s, p, '%1%%', 2) try(string.gsub, s, p, {o = 1, a = false})
            try(string.gsub, s, p, function(a, b) return b end) try(string.gsub, s, p, '-', 0)
            return table.concat(r, '|')";
        let right: LuaFunction = lua.load(each).set_name("@user_script").into_function().unwrap();
        for text in texts {
            for pattern in patterns {
                let expected: LuaString = right.call((lua.create_string(text).unwrap(), pattern)).unwrap();
                let expected = expected.to_string_lossy();
                let script = format!("return (function(...) {each} end)({text:?}, {pattern:?})");
                assert_eq!(run(&script), as_reply(&expected), "{text} {pattern}");
            }
        }
    }
}
