//! The manifest of an `appendonlydir`: a line such as `file appendonly.aof.1.incr.aof seq 1 type i` for each file.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use slotcast_wire::number::parse_i64;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

/// Bytes of a manifest; a longer file is something else.
const MAX_BYTES: u64 = 1 << 20;

/// The files that count, in the order in which they are loaded: the base, then the increments.
pub fn files(manifest: &Path) -> Result<Vec<PathBuf>, String> {
    let mut text = Vec::new();
    let read = File::open(manifest).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut text));
    if read.map_err(|error| error.to_string())? as u64 == MAX_BYTES {
        return Err("it is too long for a manifest".into());
    }
    Ok(names(&text)?.iter().map(|name| manifest.with_file_name(OsStr::from_bytes(name))).collect())
}

/// The names of those files, from a manifest's text.
pub fn names(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut ordered = BTreeMap::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let (name, kind, sequence) = entry(line).ok_or(format!("line {number} is not that of a manifest"))?;
        let place = match kind {
            b'b' => None,
            b'i' => Some(sequence),
            // History: a rewrite has replaced it, and it may be gone.
            _ => continue,
        };
        if ordered.insert(place, name).is_some() {
            return Err(format!("line {number} names a second base, or repeats a sequence number"));
        }
    }
    if ordered.is_empty() {
        return Err("it lists no file".into());
    }
    Ok(ordered.into_values().collect())
}

/// A file's name, type and sequence number. Further pairs, such as Redis 8's offsets, say nothing about keys.
fn entry(line: &[u8]) -> Option<(Vec<u8>, u8, i64)> {
    // Its words are quoted as those of an inline command.
    let (line, mut request) = ([line, b"\n"].concat(), Request::default());
    let Ok(Parsed::Request(_)) = RequestParser::default().parse(&line, &Limits::DEFAULT, &mut request) else {
        return None;
    };
    let words: Vec<&[u8]> = request.args(&line).iter().collect();
    let value = |name: &[u8]| {
        words.as_chunks::<2>().0.iter().find(|pair| pair[0].eq_ignore_ascii_case(name)).map(|pair| pair[1])
    };
    let name = value(b"file").filter(|name| !name.is_empty() && !name.contains(&b'/'))?;
    let [kind @ (b'b' | b'i' | b'h')] = value(b"type")? else { return None };
    Some((name.to_vec(), *kind, parse_i64(value(b"seq")?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let text = "# note\nfile ten seq 10 type i startoffset 5\r\nfile old seq 1 type h\n\n\
                    type i seq 9 file \"ni ne\"\nfile base seq 12 type b";
        assert_eq!(names(text.as_bytes()), Ok(vec![b"base".to_vec(), b"ni ne".to_vec(), b"ten".to_vec()]));
    }

    #[test]
    fn nonsense_is_refused() {
        let twice = "file a seq 1 type b\nfile b seq 2 type b";
        for text in [
            "",
            "file a seq 1",
            "file ../a seq 1 type i",
            "file a seq x type i",
            "file a seq 1 type z",
            twice,
        ] {
            assert!(names(text.as_bytes()).is_err(), "{text}");
        }
    }
}
