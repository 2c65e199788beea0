//! Taking apart replies that this server has written.

use slotcast_wire::number::parse_i64;

/// Replies that stand one after the other, without their attributes.
pub fn replies(mut written: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let reply;
        (reply, written) = first_reply(written);
        Some(reply).filter(|reply| !reply.is_empty())
    })
}

/// The elements of an array.
pub fn elements(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    replies(array.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default())
}

/// An integer's value, or an array's length.
pub fn number(reply: &[u8]) -> Option<i64> {
    parse_i64(reply.get(1..)?.split(|byte| *byte == b'\r').next()?)
}

/// Whether a reply says that there is nothing.
pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
}

/// Bytes of the first reply with its attribute.
pub fn reply_length(written: &[u8]) -> usize {
    written.len() - first_reply(written).1.len()
}

/// The first reply without its attribute, and what is behind it.
pub fn first_reply(written: &[u8]) -> (&[u8], &[u8]) {
    let split = |bytes| <[u8]>::split_at_checked(bytes, frame_length(bytes)?);
    match split(written) {
        Some(([b'|', ..], rest)) => split(rest),
        first => first,
    }
    .unwrap_or_default()
}

/// Bytes of the first frame with all that is nested in it, found without copying any.
fn frame_length(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut left) = (0, 1);
    while left > 0 {
        let rest = bytes.get(at..)?;
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        // -1 is a null.
        let count = || usize::try_from(parse_i64(rest.get(1..end - 1)?)?).ok();
        (at, left) = (at + end + 1, left - 1);
        match rest[0] {
            b'$' | b'=' => at += count().map_or(0, |length| length + 2),
            b'*' | b'~' => left += count().unwrap_or(0),
            b'%' | b'|' => left += 2 * count().unwrap_or(0),
            _ => {}
        }
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_told_apart_whatever_they_hold() {
        let each =
            [":-1\r\n", "$6\r\n\r\n-ERR\r\n", "$-1\r\n", "*2\r\n*-1\r\n%1\r\n+a\r\n-ERR b\r\n", "-ERR c\r\n"];
        let stamped = each.map(|reply| format!("|1\r\n+at\r\n*2\r\n:1\r\n:-2\r\n{reply}"));
        for written in [each.concat(), stamped.concat()] {
            assert_eq!(replies(written.as_bytes()).collect::<Vec<_>>(), each.map(str::as_bytes));
        }
        assert_eq!(replies(b"$5\r\nab").count(), 0);
    }
}
