//! Finds `FIELDS numfields field …` among the options of HSETEX, HGETEX and the HEXPIRE family.

use slotcast_base::version;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::argument::is_word;

/// The arguments of one command.
pub struct Grammar {
    /// The position of the first option.
    first_option: usize,
    words_per_field: usize,
    options: &'static [&'static str],
}

/// Also HPEXPIRE, HEXPIREAT and HPEXPIREAT.
pub const HEXPIRE: Grammar =
    Grammar { first_option: 3, words_per_field: 1, options: &["nx", "xx", "gt", "lt"] };
pub const HGETEX: Grammar =
    Grammar { first_option: 2, words_per_field: 1, options: &["ex", "px", "exat", "pxat", "persist"] };
pub const HSETEX: Grammar = Grammar {
    first_option: 2,
    words_per_field: 2,
    options: &["ex", "px", "exat", "pxat", "keepttl", "fnx", "fxx", "nx", "xx"],
};

/// A request's arguments, not yet validated.
pub struct Parts<'a> {
    /// The words before FIELDS, and those behind the last field.
    pub options: [Args<'a>; 2],
    /// The number of fields, and the fields.
    pub list: Args<'a>,
}

impl Grammar {
    /// `None` without the word FIELDS. Surplus words that begin with no option stay in the list, so the error is about its length.
    pub fn split<'a>(&self, args: Args<'a>, rules: u16) -> Option<Parts<'a>> {
        let words = args.from(self.first_option);
        let keyword = words.iter().position(|word| is_word(word, "fields"))?;
        let rest = words.from(keyword + 1);
        let end = self
            .trailing_option(rest)
            .filter(|_| rules >= version::TRAILING_HASH_OPTIONS)
            .unwrap_or(rest.len());
        Some(Parts { options: [words.to(keyword), rest.from(end)], list: rest.to(end) })
    }

    /// The position behind the last field, if an option stands there.
    fn trailing_option(&self, list: Args<'_>) -> Option<usize> {
        let count = usize::try_from(parse_i64(list.get(0)?)?).ok()?;
        let end = count.checked_mul(self.words_per_field)?.checked_add(1)?;
        let word = list.get(end)?;
        self.options.iter().any(|option| is_word(word, option)).then_some(end)
    }
}
