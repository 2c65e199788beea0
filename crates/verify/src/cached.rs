//! The keys that caches read and authors change, and what a value says of itself.

/// Keys that caches read and authors write: as many as make each entry live for some reads, and be overtaken soon.
pub const KEYS: usize = 600;

/// The name of a key. A tenth are not UTF-8, and all the same to a cache that decodes them as text. Another tenth contain
/// U+FFFD, which is what a client sends for a string with an unpaired surrogate.
pub fn name(key: usize) -> Vec<u8> {
    match key % 10 {
        1 => [&b"cached:"[..], &[0x80 + (key / 10) as u8]].concat(),
        2 => format!("cached:\u{fffd}{key}").into_bytes(),
        _ => format!("cached:{key}").into_bytes(),
    }
}

/// What a write of a key puts there: it says which write it was.
pub fn value(key: usize, number: u32) -> String {
    format!("{key}:{number}")
}

/// Which write of a key a value is of; `None`: of none.
pub fn number(key: usize, value: Option<&[u8]>) -> Option<u32> {
    let Some(value) = value else { return Some(0) };
    let (of, number) = std::str::from_utf8(value).ok()?.split_once(':')?;
    (of.parse() == Ok(key)).then(|| number.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_differ_as_bytes_but_not_as_text() {
        let names = std::collections::BTreeSet::from_iter((0..KEYS).map(name));
        assert_eq!(names.len(), KEYS);
        assert_eq!(names.iter().filter(|name| std::str::from_utf8(name).is_err()).count(), KEYS / 10);
        assert_eq!(String::from_utf8_lossy(&name(1)), String::from_utf8_lossy(&name(11)));
    }

    #[test]
    fn a_value_tells_which_write_of_its_key_it_was() {
        assert_eq!(number(7, Some(value(7, 12).as_bytes())), Some(12));
        assert_eq!(number(7, None), Some(0));
        assert_eq!(number(8, Some(value(7, 12).as_bytes())), None);
        assert_eq!(number(7, Some(b"7:x")), None);
    }
}
