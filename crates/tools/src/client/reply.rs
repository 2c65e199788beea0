//! Another server's replies (RESP2), decoded by the `redis-protocol` crate within limits that the crate does not have.

use std::borrow::Cow;

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;

/// Bytes of a reply, which has a value's DUMP at most; a longer one is an error.
const MAX_BYTES: usize = 2 << 30;
/// Arrays inside each other; more are an error. The decoder recurses, and would overflow its stack.
const MAX_DEPTH: usize = 16;
/// How the record begins with which a TLS port refuses plain text.
const TLS_ALERT: &[u8] = b"\x15\x03";

/// The reply that `bytes` begin with, and its length; `None`: more bytes are needed.
pub fn first_reply(bytes: &[u8]) -> Result<Option<(OwnedFrame, usize)>, String> {
    match decode(&decodable(bytes)?) {
        Ok(None) if bytes.len() > MAX_BYTES => Err("a reply of more than 2 GB".into()),
        Ok(decoded) => Ok(decoded),
        Err(_) if bytes.starts_with(TLS_ALERT) => Err("in TLS; begin the address with rediss://".into()),
        Err(_) => Err("something that is not the Redis protocol".into()),
    }
}

/// If `bytes` begin with a bulk string that is not too long: the length of its first line, and its own.
pub fn bulk_head(bytes: &[u8]) -> Option<(usize, usize)> {
    let digits = bytes.strip_prefix(b"$")?.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let length = std::str::from_utf8(&bytes[1..1 + digits]).ok()?.parse().ok()?;
    (bytes[1 + digits..].starts_with(b"\r\n") && length <= MAX_BYTES).then_some((digits + 3, length))
}

/// Prepares the first reply for the decoder, which recurses, and which takes only errors that are UTF-8. An error may quote a binary
/// argument; its bytes beyond ASCII then become question marks, so that the reply keeps its length.
fn decodable(bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let mut prepared = Cow::Borrowed(bytes);
    let mut rest = bytes;
    // Of each open array, the elements that are still to come.
    let mut missing: Vec<usize> = Vec::new();
    while let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") {
        let (line, after) = (&rest[..end], &rest[end + 2..]);
        let count = line.get(1..).and_then(|digits| std::str::from_utf8(digits).ok()?.parse::<isize>().ok());
        if line.starts_with(b"-") && std::str::from_utf8(line).is_err() {
            let start = bytes.len() - rest.len();
            for byte in prepared.to_mut()[start..start + end].iter_mut().filter(|byte| !byte.is_ascii()) {
                *byte = b'?';
            }
        }
        rest = after;
        match (line.first(), count.and_then(|count| usize::try_from(count).ok())) {
            (Some(b'*'), Some(1..)) if missing.len() == MAX_DEPTH => {
                return Err(format!("more than {MAX_DEPTH} arrays inside each other"));
            }
            (Some(b'*'), Some(count @ 1..)) => {
                missing.push(count);
                continue;
            }
            (Some(b'$'), Some(length)) => rest = after.get(length + 2..).unwrap_or_default(),
            _ => {}
        }
        while missing.pop_if(|count| *count == 1).is_some() {}
        let Some(count) = missing.last_mut() else { break };
        *count -= 1;
    }
    Ok(prepared)
}

/// A string's bytes; empty for any other reply.
pub fn bytes(reply: &OwnedFrame) -> &[u8] {
    match reply {
        OwnedFrame::SimpleString(bytes) | OwnedFrame::BulkString(bytes) => bytes,
        _ => &[],
    }
}

/// An array's elements; empty for any other reply.
pub fn elements(reply: &OwnedFrame) -> &[OwnedFrame] {
    match reply {
        OwnedFrame::Array(elements) => elements,
        _ => &[],
    }
}

/// Text that is safe to print: a server's words must not steer the terminal.
pub fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(char::is_control, " ")
}

/// The value of a `name:value` line of INFO or CLUSTER INFO.
pub fn field(reply: &OwnedFrame, name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(bytes(reply));
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(printable(value.as_bytes()))
}

/// The same, if it is a number and not negative.
pub fn number(reply: &OwnedFrame, name: &str) -> Option<u64> {
    field(reply, name)?.parse().ok()
}

/// The lines of INFO whose names have this prefix: the rest of each name, and the value.
pub fn lines(reply: &OwnedFrame, prefix: &str) -> Vec<(String, String)> {
    let text = String::from_utf8_lossy(bytes(reply));
    let found = text.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once(':'));
    found.map(|(name, value)| (printable(name.as_bytes()), printable(value.as_bytes()))).collect()
}

/// One part of a value such as `keys=3,expires=0`.
pub fn part<T: std::str::FromStr>(value: &str, name: &str) -> Option<T> {
    value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))?.parse().ok()
}

/// The value in the reply to a CONFIG GET of one setting.
pub fn setting<T: std::str::FromStr>(reply: &OwnedFrame) -> Option<T> {
    printable(bytes(elements(reply).get(1)?)).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_may_quote_any_bytes() {
        let input = b"*2\r\n$2\r\n-\xe8\r\n-ERR '\xe8\x03'\r\n";
        let expected = vec![OwnedFrame::BulkString(b"-\xe8".into()), OwnedFrame::Error("ERR '?\x03'".into())];
        assert_eq!(first_reply(input), Ok(Some((OwnedFrame::Array(expected), input.len()))));
    }

    #[test]
    fn nesting_is_limited_and_length_is_not() {
        for level in
            ["*1\r\n", "*2\r\n:1\r\n", "*2\r\n$4\r\n\r\n\r\n\r\n", "*+2\r\n$-0\r\nxx", "*2\r\n*1\r\n*0\r\n"]
        {
            assert!(
                first_reply(level.repeat(100_000).as_bytes()).unwrap_err().contains("inside"),
                "{level:?}"
            );
        }
        let wide = format!("*1000\r\n{}", "*1\r\n$4\r\n*1\r\n\r\n".repeat(1000));
        let (reply, length) = first_reply(wide.as_bytes()).unwrap().unwrap();
        assert_eq!((elements(&reply).len(), length), (1000, wide.len()));
        assert_eq!(first_reply(&wide.as_bytes()[..wide.len() - 1]), Ok(None));
        assert!(first_reply(b"HTTP/1.1 400 Bad Request\r\n").is_err());
    }
}
