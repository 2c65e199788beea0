//! Counts the replies in a stream without building them.

/// What one scan over the received bytes found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Whole replies.
    pub replies: usize,
    /// Of these: errors, and nulls (a GET's miss).
    pub errors: usize,
    /// Nulls.
    pub misses: usize,
    /// Bytes they take; the rest is the beginning of the next reply.
    pub used: usize,
}

/// Walks over whole replies at the front of `bytes`; puts the first error's text into `first_error`, and tells `missed`
/// the place of each null among them.
/// An error when the server sends something that isn't a reply in RESP2.
pub fn scan(
    bytes: &[u8],
    first_error: &mut Option<String>,
    mut missed: impl FnMut(usize),
) -> Result<Seen, String> {
    let mut seen = Seen::default();
    while let Some(length) = length_of(&bytes[seen.used..])? {
        let reply = &bytes[seen.used..seen.used + length];
        if reply[0] == b'-' {
            seen.errors += 1;
            first_error.get_or_insert_with(|| String::from_utf8_lossy(&reply[1..length - 2]).into_owned());
        }
        if reply[0] == b'_' || reply.starts_with(b"$-1\r\n") {
            seen.misses += 1;
            missed(seen.replies);
        }
        seen.used += length;
        seen.replies += 1;
    }
    Ok(seen)
}

/// How long the reply is that `bytes` begin with; `None`: it isn't whole.
fn length_of(bytes: &[u8]) -> Result<Option<usize>, String> {
    let Some(line) = line_at(bytes) else { return Ok(None) };
    let count = || digits(&bytes[1..line]).ok_or("a length that is no number");
    let mut length = line + 2;
    match bytes[0] {
        b'+' | b'-' | b':' | b'_' => {}
        b'$' | b'*' if bytes[1] == b'-' => {}
        b'$' => length += count()? + 2,
        b'*' => {
            for _ in 0..count()? {
                let Some(element) = length_of(&bytes[length.min(bytes.len())..])? else { return Ok(None) };
                length += element;
            }
        }
        _ => return Err(format!("unexpected reply: {:?}", String::from_utf8_lossy(&bytes[..line]))),
    }
    Ok((length <= bytes.len()).then_some(length))
}

/// Where the first line ends (at its `\r`), if it is whole. Lines are short, so a plain walk is the fastest.
fn line_at(bytes: &[u8]) -> Option<usize> {
    bytes.windows(2).position(|pair| pair == b"\r\n")
}

fn digits(text: &[u8]) -> Option<usize> {
    text.iter().try_fold(0_usize, |sum, byte| {
        byte.is_ascii_digit().then(|| sum.wrapping_mul(10) + usize::from(byte - b'0'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_whole_replies_only() {
        let stream = b"+OK\r\n$3\r\nabc\r\n$-1\r\n-ERR no\r\n-MOVED 1\r\n$2\r\nx";
        let (mut first, mut missed) = (None, Vec::new());
        let seen = scan(stream, &mut first, |at| missed.push(at));
        assert_eq!(missed, [2]);
        assert_eq!(seen, Ok(Seen { replies: 5, errors: 2, misses: 1, used: stream.len() - 5 }));
        assert_eq!(first.as_deref(), Some("ERR no"));
        assert!(scan(b"?1\r\n", &mut first, drop).is_err());
        let nested = b"*2\r\n*2\r\n$1\r\nx\r\n:1\r\n$3\r\nabc\r\n";
        for whole in [&b"$3\r\nabc\r\n"[..], nested] {
            let used = |bytes: &[u8]| scan(bytes, &mut None, drop).map(|seen| seen.used);
            assert!((0..whole.len()).all(|cut| used(&whole[..cut]) == Ok(0)));
            assert_eq!(used(whole), Ok(whole.len()));
        }
    }
}
