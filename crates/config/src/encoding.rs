//! From a file's bytes to its lines, however an editor has saved it. For configurations and files of users alike.
//!
//! UTF-16 becomes UTF-8. All other bytes stay as they are, since a comment may be in any encoding.

use std::borrow::Cow;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// What DOS's `copy` puts at the end of a file.
const END_OF_FILE: &[u8] = b"\x1a";

/// The lines, without blanks at their ends. `Err` says why this is no text.
pub fn lines(file: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let text = narrowed(file)?;
    let text = text.strip_suffix(END_OF_FILE).unwrap_or(&text);
    let end = if text.trim_ascii_end().contains(&b'\n') { b'\n' } else { b'\r' };
    // Files that were joined have a mark each.
    let line = |line: &[u8]| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii().to_vec();
    Ok(text.split(|byte| *byte == end).map(line).collect())
}

/// For the error on a line that looks right: what a web page or a word processor has left in it.
pub fn lookalike(line: &[u8]) -> Option<String> {
    let text = match std::str::from_utf8(line) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => line.iter().copied().map(char::from).collect(), // as Latin-1
    };
    text.chars().find_map(|character| {
        let what = match character {
            '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => "a space that separates no words",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => "an invisible character",
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a dash that is no hyphen",
            _ => return None,
        };
        Some(format!("the line has {what}, U+{:04X}", u32::from(character)))
    })
}

/// Without a mark UTF-16 shows by its first letter, which is ASCII in both kinds of file.
fn narrowed(file: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
    let unit: fn([u8; 2]) -> u16 = match file {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, ..] | [_, 0, 0, 0, ..] => {
            return Err("it is UTF-32, or no text at all: save it as UTF-8");
        }
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return Ok(file.into()),
    };
    let (units, rest) = file.as_chunks();
    let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(unit)).collect();
    // Single bytes that a tool has appended would pass for letters behind the last line end.
    let is_mixed = matches!(units.last(), Some([1..=255, b'\n']));
    match text {
        Ok(text) if rest.is_empty() && !is_mixed => Ok(text.into_bytes().into()),
        _ => Err("it begins as UTF-16 and does not go on so: save it as UTF-8"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wide(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_file_has_the_same_lines_however_it_is_saved() {
        for file in [
            "a ä\nb".into(),
            "\u{feff}a ä\r\n\u{feff}\tb \x1a".into(),
            "a ä\rb".into(),
            wide("\u{feff}a ä\r\nb", u16::to_le_bytes),
            wide("\u{feff}a ä\nb", u16::to_be_bytes),
            wide("a ä\nb", u16::to_le_bytes),
            wide("a ä\nb", u16::to_be_bytes),
        ] {
            assert_eq!(lines(&file), Ok(vec!["a ä".into(), "b".into()]), "{file:?}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        assert!(lines(b"\xff\xfe\0\0a\0\0\0").unwrap_err().contains("UTF-32"));
        for appended in ["port 1\n", "port 12\n"] {
            let file = [&wide("\u{feff}# comment", u16::to_le_bytes), appended.as_bytes()].concat();
            assert!(lines(&file).unwrap_err().contains("UTF-16"));
        }
    }
}
