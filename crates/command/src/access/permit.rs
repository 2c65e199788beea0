//! A user's rights as they go with a script: what it may call.
//!
//! Every copy executes a script, some much later, and all must refuse the same calls. So they don't look the user up: the
//! rights that it had when it asked stand in the log, in front of the script. Categories are spelled out, since what is in
//! them may differ between versions.
//!
//! ```text
//! permit   = (rule* newline)*                a line for each selector; no line at all: everything is allowed
//! rule     = ~keys | %R~keys | %W~keys | &channels | +command | +command|first | +@all | -command, and a blank
//! ```

use std::sync::LazyLock;

use slotcast_base::glob;
use slotcast_wire::args::Args;

use crate::access::rights::{Access, Denied, Rights, admit_by_any};
use crate::spec::Command;
use crate::table::rows;

/// The commands that scripts may call besides those on keys.
pub const WITHOUT_KEYS: [&str; 5] = ["echo", "ping", "publish", "select", "time"];

/// The whole names of the commands that a permit speaks of.
pub fn callable() -> &'static [String] {
    static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
        let names = |row: &Command| match row.subcommands {
            [] => vec![row.name.to_owned()],
            some => some.iter().map(|subcommand| format!("{}|{}", row.name, subcommand.name)).collect(),
        };
        rows().flat_map(names).chain(WITHOUT_KEYS.map(String::from)).collect()
    });
    &NAMES
}

/// Appends a selector: these rules, and the commands that it allows or those that it doesn't, whichever are fewer.
pub fn put_selector(rules: &[Vec<u8>], allows: impl Fn(&str) -> bool, out: &mut Vec<u8>) {
    let mut put = |sign: &[u8], rule: &[u8]| out.extend([sign, rule, b" "].concat());
    // A first argument with a blank in it would be read as two rules. Without it less is allowed.
    rules.iter().filter(|rule| !rule.iter().any(u8::is_ascii_whitespace)).for_each(|rule| put(b"", rule));
    let (allowed, denied): (Vec<_>, Vec<_>) = callable().iter().partition(|name| allows(name));
    if denied.len() < allowed.len() {
        put(b"+", b"@all");
        denied.iter().for_each(|name| put(b"-", name.as_bytes()));
    } else {
        allowed.iter().for_each(|name| put(b"+", name.as_bytes()));
    }
    out.push(b'\n');
}

/// Whether a script with this permit may call a request; `name`: the command's whole name.
pub fn admit(permit: &[u8], name: &str, command: &Command, args: Args<'_>) -> Result<(), Denied> {
    match permit {
        [] => Ok(()),
        _ => admit_by_any(permit.split(|byte| *byte == b'\n').map(Line), name, command, args),
    }
}

/// A selector.
struct Line<'a>(&'a [u8]);

impl Line<'_> {
    /// The rules that begin with a sign, without it.
    fn rules(&self, sign: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.0.split(|byte| *byte == b' ').filter_map(move |rule| rule.strip_prefix(sign))
    }

    /// The patterns of keys that may be touched so.
    fn keys(&self, access: Access) -> impl Iterator<Item = &[u8]> {
        let signs: [(&[u8], bool); 3] = [(b"~", true), (b"%R~", !access.write), (b"%W~", !access.read)];
        signs.into_iter().filter(|(_, fits)| *fits).flat_map(|(sign, _)| self.rules(sign))
    }
}

impl Rights for Line<'_> {
    fn admits_command(&self, name: &str, first: Option<&[u8]>) -> bool {
        self.rules(b"+").any(|rule| match rule.strip_prefix(name.as_bytes()) {
            Some([]) => true,
            Some([b'|', word @ ..]) => first.is_some_and(|first| first.eq_ignore_ascii_case(word)),
            _ => rule == b"@all" && self.rules(b"-").all(|denied| denied != name.as_bytes()),
        })
    }

    fn admits_key(&self, key: &[u8], access: Access) -> bool {
        self.keys(access).any(|pattern| pattern == b"*" || glob::matches(pattern, key))
    }

    fn reads_all(&self) -> bool {
        self.keys(Access { read: true, write: false }).any(|pattern| pattern == b"*")
    }

    fn admits_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        // Scripts only publish.
        !is_pattern && self.rules(b"&").any(|pattern| pattern == b"*" || glob::matches(pattern, channel))
    }
}
