//! What follows the key in SORT and SORT_RO, and which keys besides that one it comes to: asked for the locks and by the
//! router, before the command runs.

use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::argument::{integer, is_word};
use crate::error::CommandError;

/// See the module's documentation.
#[derive(Default)]
pub struct SortOptions<'a> {
    /// The names of the keys to sort by; without a `*`: the order stays as it is.
    pub by: Option<&'a [u8]>,
    /// The names of the keys to return; none: the elements.
    pub get: Vec<&'a [u8]>,
    /// Elements to leave out at the beginning.
    pub offset: i64,
    /// Elements to return; negative: all.
    pub count: i64,
    /// The greatest first.
    pub descending: bool,
    /// By bytes, not by numbers.
    pub alpha: bool,
    /// Position of the key that takes the result.
    pub store: Option<usize>,
}

impl<'a> SortOptions<'a> {
    /// Reads a whole request; only SORT `stores`.
    pub fn parse(args: Args<'a>, stores: bool) -> Result<Self, CommandError> {
        let mut options = Self { count: -1, ..Self::default() };
        let mut at = 2;
        while let Some(word) = args.get(at) {
            let left = args.len() - at - 1;
            at += 1;
            if is_word(word, "asc") || is_word(word, "desc") {
                options.descending = word.len() == 4;
            } else if is_word(word, "alpha") {
                options.alpha = true;
            } else if is_word(word, "limit") && left >= 2 {
                (options.offset, options.count) = (integer(args.at(at))?, integer(args.at(at + 1))?);
                at += 2;
            } else if left == 0 {
                return Err(CommandError::SYNTAX);
            } else {
                match word {
                    _ if is_word(word, "by") => options.by = Some(args.at(at)),
                    _ if is_word(word, "get") => options.get.push(args.at(at)),
                    _ if is_word(word, "store") && stores => options.store = Some(at),
                    _ => return Err(CommandError::SYNTAX),
                }
                at += 1;
            }
        }
        Ok(options)
    }

    /// The option whose keys may lie in other slots than `key`.
    pub fn reaches_beyond(&self, key: &[u8]) -> Option<&'static str> {
        let beyond = |pattern: &&[u8]| slot_of_all(pattern) != Some(slot_of(key));
        if self.by.filter(|by| by.contains(&b'*')).as_ref().is_some_and(beyond) {
            return Some("BY");
        }
        self.get.iter().filter(|get| **get != b"#").any(beyond).then_some("GET")
    }
}

/// The slot of all keys whose names a pattern makes, if they share one: what its hash tag says, if that ends before the
/// first `*`.
fn slot_of_all(pattern: &[u8]) -> Option<u16> {
    let fixed = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let Some(fixed) = fixed else { return Some(slot_of(pattern)) };
    let open = pattern[..fixed].iter().position(|byte| *byte == b'{')?;
    let length = pattern[open + 1..fixed].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| slot_of(&pattern[..fixed]))
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;

    #[test]
    fn patterns_stay_in_a_slot_if_a_hash_tag_in_front_of_the_star_says_so() {
        for (request, beyond) in [
            ("sort {a}1", None),
            ("sort {a}1 by nosort", None),
            ("sort {a}1 by w* get #", Some("BY")),
            ("sort {a}1 by {a}w*->f get #", None),
            ("sort {a}1 by {a}w* get {b}*", Some("GET")),
            ("sort {a}1 get *{a}", Some("GET")),
            ("sort {a}1 get {a*}", Some("GET")),
            ("sort {a}1 get {}{a}*", Some("GET")),
            ("sort {a}1 get b", Some("GET")),
        ] {
            let args: OwnedArgs = request.split(' ').collect();
            let options = SortOptions::parse(args.as_args(), true).unwrap();
            assert_eq!(options.reaches_beyond(args.as_args().at(1)), beyond, "{request}");
        }
    }
}
