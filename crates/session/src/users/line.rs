//! One line of a file of users: its words, and how a user is written so that it is read as the same.
//!
//! Redis's form has no quotes, so it cannot hold every user: not an empty name, nor a blank or a parenthesis in the wrong place.
//! Such a user's line has every word in double quotes, `user` too, with the escapes of a configuration. A selector is one word there.

use slotcast_config::syntax::quoted;

use crate::users::user::{User, join_selectors};
use crate::users::vocabulary::Vocabulary;

/// The words of a line in Redis's form, which stand apart by these blanks.
pub fn plain_words<'l>(line: &'l [u8], blanks: &[u8]) -> Vec<&'l [u8]> {
    line.split(|byte| blanks.contains(byte)).filter(|word| !word.is_empty()).collect()
}

/// The words of a line in quotes; `None`: it is not such.
pub fn quoted_words(mut line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    while !line.is_empty() {
        let mut word = Vec::new();
        line = quoted(line.strip_prefix(b"\"")?, b'"', &mut word).ok()?.trim_ascii_start();
        words.push(word);
    }
    Some(words)
}

/// A user's line, without its end.
pub fn of(name: &[u8], rules: &[Vec<u8>], vocabulary: &Vocabulary) -> Vec<u8> {
    let words: Vec<&[u8]> = [b"user", name].into_iter().chain(rules.iter().map(Vec::as_slice)).collect();
    let plain = words.join(&b' ');
    let read = plain_words(&plain, b" ");
    let is_read_back = !plain.iter().any(u8::is_ascii_control)
        && read.get(1) == Some(&name)
        && join_selectors(read.into_iter().skip(2)).is_ok_and(|read| read == rules)
        // A newer node of the cluster may have taken a rule that this one would refuse.
        && User::takes(rules, vocabulary);
    if is_read_back {
        return plain;
    }
    Vec::from_iter(words.iter().map(|word| format!("\"{}\"", word.escape_ascii()))).join(" ").into_bytes()
}
