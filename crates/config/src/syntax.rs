//! The syntax of redis.conf: a directive a line, words apart by blanks, quotes, `#` comments. Knows no directives.
//!
//! Inside `"…"` the escapes `\n \r \t \b \a \xHH \"` hold; inside `'…'` only `\'` does; a closing quote must be
//! followed by a blank or the end of the line (`sdssplitargs` in Redis).

/// Where a setting was read: what an error message begins with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A file (or `<stdin>`) and its line, counted from 1.
    Line(String, usize),
    /// A flag of the command line.
    Flag(String),
}

/// One setting as written: the first word names the directive.
#[derive(Clone)]
pub struct Line {
    /// Where.
    pub origin: Origin,
    /// Without their quotes.
    pub words: Vec<String>,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Origin::Line(file, line) => write!(f, "{file}:{line}"),
            Origin::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// The words of one line; none for an empty line or a comment. `Err` says what is wrong with the quoting.
pub fn words(line: &str) -> Result<Vec<String>, &'static str> {
    let mut rest = line.trim();
    let mut words = Vec::new();
    if rest.starts_with('#') {
        return Ok(words);
    }
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

fn word(text: &str) -> Result<(String, &str), &'static str> {
    let at = text.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\'')).unwrap_or(text.len());
    let (plain, rest) = text.split_at(at);
    let Some(quote @ (b'"' | b'\'')) = rest.bytes().next() else { return Ok((plain.to_owned(), rest)) };
    let mut word = plain.as_bytes().to_vec();
    let after = &rest[rest.len() - quoted(&rest.as_bytes()[1..], quote, &mut word)?.len()..];
    if after.starts_with(|next: char| !next.is_whitespace()) {
        return Err("a closing quote must be followed by a blank");
    }
    // CONFIG REWRITE spells every letter beyond ASCII with escapes.
    let word =
        String::from_utf8(word).map_err(|_| "its \\x escapes are not UTF-8: write the character itself")?;
    Ok((word, after))
}

/// Reads up to the closing `quote` into `word`; returns what follows it.
pub fn quoted<'a>(mut text: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Result<&'a [u8], &'static str> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    loop {
        let (byte, rest) = match (text, quote) {
            ([], _) => return Err("unbalanced quotes"),
            ([first, rest @ ..], _) if *first == quote => return Ok(rest),
            ([b'\\', b'x', high, low, rest @ ..], b'"') if digit(high).and(digit(low)).is_some() => {
                (digit(high).unwrap_or(0) << 4 | digit(low).unwrap_or(0), rest)
            }
            ([b'\\', letter, rest @ ..], b'"') => (escaped(*letter), rest),
            ([b'\\', b'\'', rest @ ..], _) => (b'\'', rest),
            ([first, rest @ ..], _) => (*first, rest),
        };
        word.push(byte);
        text = rest;
    }
}

fn escaped(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_as_redis_does() {
        let split = |line: &str| words(line).unwrap();
        assert_eq!(split("  port   7001\t"), ["port", "7001"]);
        assert_eq!(split("# port 7001"), Vec::<String>::new());
        assert_eq!(split(""), Vec::<String>::new());
        assert_eq!(split(r#"save """#), ["save", ""]);
        assert_eq!(split(r#"requirepass "a b\x41\n\"" "#), ["requirepass", "a bA\n\""]);
        assert_eq!(split(r"requirepass 'it\'s \n'"), ["requirepass", r"it's \n"]);
        assert_eq!(split(r#"requirepass "\xc3\xa4\ä\xg""#), ["requirepass", "ääxg"]);
        assert_eq!(split("bind 127.0.0.1 -::1"), ["bind", "127.0.0.1", "-::1"]);
    }

    #[test]
    fn names_broken_quotes() {
        for line in [r#"requirepass "abc"#, "requirepass 'abc", r#"requirepass "a\"#] {
            assert_eq!(words(line), Err("unbalanced quotes"), "{line}");
        }
        assert!(words(r#"requirepass "a"b"#).is_err());
        assert!(words(r#"requirepass "\xff""#).is_err());
    }
}
