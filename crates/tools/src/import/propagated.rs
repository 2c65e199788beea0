//! What Redis and Valkey write for replicas and into append-only files, where slotcast does not take it as it is.

use slotcast_command::argument::is_word;
use slotcast_command::stream::idempotence::REPLAY;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;

/// Commands that change no value. PFDEBUG changes only a HyperLogLog's encoding.
const WITHOUT_EFFECT: [&str; 5] = ["ping", "publish", "spublish", "replconf", "pfdebug"];

/// What has the effect here that a command had at its source.
#[derive(Debug, PartialEq)]
pub enum Equivalent {
    /// The command as it is.
    Same,
    /// It had none.
    Nothing,
    /// This request.
    Other(OwnedArgs),
}

/// A malformed command stays as it is, and fails when it is executed.
pub fn equivalent(args: Args<'_>, target: Dialect) -> Equivalent {
    let is = |name| is_word(args.name(), name);
    let changed = match () {
        _ if WITHOUT_EFFECT.into_iter().any(is) => Some(Equivalent::Nothing),
        _ if is("xadd") || is("xtrim") => with_stream_outcome(args, target),
        _ if (is("xcfgset") || is("xidmprecord")) && !target.has_extended_streams() => {
            Some(Equivalent::Nothing)
        }
        // XIDMPRECORD itself would fail if the iid's earlier use has expired only at the source.
        _ if is("xidmprecord") && args.len() == 5 => Some(Equivalent::Other(OwnedArgs::from_iter([
            b"XADD",
            args.at(1),
            REPLAY.as_bytes(),
            b"IDMP",
            args.at(2),
            args.at(3),
            args.at(4),
            b"",
            b"",
        ]))),
        _ if is("hsetex") => with_fields_last(args, 2),
        _ if is("hpexpireat") => with_fields_last(args, 1),
        // A source also passes on an item that a full filter has refused. BF.MADD tells of that without failing.
        _ if is("bf.add") && args.len() == 3 => {
            Some(Equivalent::Other(OwnedArgs::from_iter([b"BF.MADD", args.at(1), args.at(2)])))
        }
        _ => None,
    };
    changed.unwrap_or(Equivalent::Same)
}

/// The `~` of XADD and XTRIM comes as `=` with the outcome, and the LIMIT behind it no longer counts. The source has also decided
/// about IDMP: it passes a duplicate on as well, but with `*` still in place of an id.
fn with_stream_outcome(args: Args<'_>, target: Dialect) -> Option<Equivalent> {
    let mut options = Vec::new();
    let mut is_idempotent = false;
    let mut at = 2;
    while let Some(word) = args.get(at).filter(|word| word.first().is_some_and(u8::is_ascii_alphabetic)) {
        let is = |name| is_word(word, name);
        let (length, is_kept) = match () {
            _ if is("maxlen") || is("minid") => {
                (2 + usize::from(matches!(args.at(at + 1), b"=" | b"~")), true)
            }
            _ if is("limit") => (2, false),
            _ if is("idmp") || is("idmpauto") => {
                is_idempotent = true;
                (2 + usize::from(is("idmp")), target.has_extended_streams())
            }
            _ => (1, true),
        };
        if at + length > args.len() {
            return None;
        }
        if is_kept {
            options.extend(args.from(at).to(length));
        }
        at += length;
    }
    if is_idempotent && target.has_extended_streams() {
        options.push(REPLAY.as_bytes());
    } else if is_idempotent && args.at(at) == b"*" {
        return Some(Equivalent::Nothing);
    } else if options.len() == at - 2 {
        return None;
    }
    Some(Equivalent::Other(args.to(2).iter().chain(options).chain(args.from(at)).collect()))
}

/// Redis 8 allows options behind the fields, each of which has so many words.
fn with_fields_last(args: Args<'_>, words: usize) -> Option<Equivalent> {
    let first = (2..args.len()).find(|at| is_word(args.at(*at), "fields"))?;
    let count = usize::try_from(parse_i64(args.at(first + 1))?).ok()?;
    let end = count.checked_mul(words)?.checked_add(first + 2).filter(|end| *end < args.len())?;
    Some(Equivalent::Other(
        args.to(first).iter().chain(args.from(end)).chain(args.to(end).from(first)).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> String {
        match equivalent(OwnedArgs::from_iter(line.split(' ')).as_args(), Dialect::Redis) {
            Equivalent::Same => line.into(),
            Equivalent::Nothing => String::new(),
            Equivalent::Other(other) => {
                Vec::from_iter(other.as_args().iter().map(String::from_utf8_lossy)).join(" ")
            }
        }
    }

    #[test]
    fn options_are_told_from_keys_and_fields() {
        for (line, expected) in [
            (
                "XADD s NOMKSTREAM MAXLEN = 5 LIMIT 100 1-0 limit 2",
                "XADD s NOMKSTREAM MAXLEN = 5 1-0 limit 2",
            ),
            ("xtrim limit minid = 7-0 limit 9", "xtrim limit minid = 7-0"),
            ("XADD s IDMP limit * MAXLEN 5 1-0 idmp 2", "XADD s MAXLEN 5 1-0 idmp 2"),
            ("XADD s MAXLEN ~ 5 IDMPAUTO p * a 1", ""),
            ("HSETEX fields FXX FIELDS 1 fields 1 PXAT 5", "HSETEX fields FXX PXAT 5 FIELDS 1 fields 1"),
            ("HPEXPIREAT h 5 FIELDS 2 a nx GT", "HPEXPIREAT h 5 GT FIELDS 2 a nx"),
        ] {
            assert_eq!(rewritten(line), expected);
        }
        for line in
            ["XADD s 1-0 limit 2", "XADD s * a 1", "XTRIM s MAXLEN", "HSETEX h FIELDS 9223372036854775807 a"]
        {
            assert_eq!(rewritten(line), line);
        }
    }
}
