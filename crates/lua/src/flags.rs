//! What a script asks for in its first line (`#!lua flags=no-writes`), or a function when it is registered.

use slotcast_wire::inline;

/// Redis's script flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// It only reads.
    pub no_writes: bool,
    /// It may run and write when memory is full.
    pub allow_oom: bool,
    /// It may run on a stale replica.
    pub allow_stale: bool,
    /// It must not run in a cluster.
    pub no_cluster: bool,
    /// It may access keys of several slots.
    pub allow_cross_slot_keys: bool,
}

/// The flags as scripts spell them, in the order in which FUNCTION LIST gives them.
pub const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl Flags {
    /// These and one more; `None`: there is none of that name.
    pub(crate) fn with(mut self, name: &[u8]) -> Option<Flags> {
        let Flags { no_writes, allow_oom, allow_stale, no_cluster, allow_cross_slot_keys } = &mut self;
        let flags = [no_writes, allow_oom, allow_stale, no_cluster, allow_cross_slot_keys];
        *NAMES.iter().zip(flags).find(|(known, _)| known.as_bytes() == name)?.1 = true;
        Some(self)
    }
}

/// The flags of a script; `None` without a `#!` line. `Err`: what is wrong with that line, for the client.
pub fn flags_of(text: &[u8]) -> Result<Option<Flags>, String> {
    let Some(rest) = text.strip_prefix(b"#!") else { return Ok(None) };
    let line = &rest[..memchr::memchr(b'\n', rest).ok_or("ERR Invalid script shebang")?];
    // This is asked for each call, and only quotes need a copy.
    if memchr::memchr2(b'"', b'\'', line).is_none() {
        return read(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())).map(Some);
    }
    let words = inline::split(line).ok_or("ERR Invalid engine in script shebang")?;
    read(words.iter().map(Vec::as_slice)).map(Some)
}

fn read<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Result<Flags, String> {
    let refuse = |what: &str, word: &[u8]| format!("ERR {what}{}", String::from_utf8_lossy(word));
    let engine = words.next().unwrap_or_default();
    if engine != b"lua" {
        return Err(refuse("Unexpected engine in script shebang: #!", engine));
    }
    let mut flags = Flags::default();
    for word in words {
        let names =
            word.strip_prefix(b"flags=").ok_or_else(|| refuse("Unknown lua shebang option: ", word))?;
        for name in names.split(|byte| *byte == b',').filter(|name| !name.is_empty()) {
            flags = flags.with(name).ok_or_else(|| refuse("Unexpected flag in script shebang: ", name))?;
        }
    }
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_says_what_a_script_asks_for() {
        let none = Flags::default();
        for (line, flags) in [
            ("-- flags=no-writes", None),
            ("#!lua", Some(none)),
            ("#!lua flags=", Some(none)),
            (
                "#!lua flags=no-writes,allow-stale\r",
                Some(Flags { no_writes: true, allow_stale: true, ..none }),
            ),
            (
                "#!lua flags=\"allow-oom\" flags=no-cluster",
                Some(Flags { allow_oom: true, no_cluster: true, ..none }),
            ),
            ("#!lua flags=allow-cross-slot-keys", Some(Flags { allow_cross_slot_keys: true, ..none })),
        ] {
            assert_eq!(flags_of(format!("{line}\nreturn 1").as_bytes()), Ok(flags), "{line}");
        }
        for (text, error) in [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!foo\n", "ERR Unexpected engine in script shebang: #!foo"),
            ("#!lua \"x\n", "ERR Invalid engine in script shebang"),
            ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
            ("#!lua flags=NO-WRITES\n", "ERR Unexpected flag in script shebang: NO-WRITES"),
        ] {
            assert_eq!(flags_of(text.as_bytes()), Err(error.to_owned()));
        }
    }
}
