//! XNACK: a consumer gives entries back to its group, where they stay pending for anybody to claim at once.

use slotcast_base::id::StreamId;
use slotcast_keyspace::effect::Scope;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};
use crate::stream::stream_group::{MAX_DELIVERIES, nothing_there};
use crate::stream::{GROUP, id};

/// The rows of this file.
pub const ROWS: &[Command] =
    &[Command::write("xnack", -7, xnack).flags(Flags::FAST).keys(&[one_key("RW UPDATE")]).docs(
        GROUP,
        "8.8.0",
        "O(log N) for each ID, with N being the number of pending messages.",
        "Gives pending messages back to their group, so that any consumer can claim them at once.",
    )];

const BAD_MODE: CommandError = CommandError::text("ERR mode must be SILENT, FAIL, or FATAL");
const BAD_COUNT: CommandError = CommandError::text("ERR numids must be a positive integer");
const TOO_FEW_IDS: CommandError = CommandError::text("ERR number of IDs doesn't match numids");
const NO_IDS: CommandError = CommandError::text("ERR syntax error, expected IDS keyword");
const BAD_RETRIES: CommandError = CommandError::text("ERR Invalid RETRYCOUNT value, must be >= 0");

/// What becomes of an entry's delivery count.
#[derive(Clone, Copy)]
enum Deliveries {
    Decrement,
    Keep,
    Set(u64),
}

struct Nack {
    ids: Vec<StreamId>,
    deliveries: Deliveries,
    /// Entries of the stream that are not pending become so.
    force: bool,
}

impl Nack {
    /// `SILENT|FAIL|FATAL`, then `IDS count id…`, `RETRYCOUNT count` and `FORCE` in any order.
    fn parse(words: Args<'_>) -> Result<Self, CommandError> {
        let mut deliveries = match words.at(0) {
            mode if is_word(mode, "silent") => Deliveries::Decrement,
            mode if is_word(mode, "fail") => Deliveries::Keep,
            mode if is_word(mode, "fatal") => Deliveries::Set(MAX_DELIVERIES),
            _ => return Err(BAD_MODE),
        };
        let mut ids = None;
        let mut force = false;
        let mut rest = words.from(1);
        while let Some(word) = rest.get(0) {
            if is_word(word, "ids") && rest.len() > 1 {
                let count = parse_i64(rest.at(1)).filter(|count| *count > 0).ok_or(BAD_COUNT)?;
                let count = usize::try_from(count)
                    .ok()
                    .filter(|count| *count <= rest.len() - 2)
                    .ok_or(TOO_FEW_IDS)?;
                ids = Some(rest.from(2).to(count));
                rest = rest.from(2 + count);
            } else if is_word(word, "retrycount") && rest.len() > 1 {
                deliveries = Deliveries::Set(u64::try_from(integer(rest.at(1))?).map_err(|_| BAD_RETRIES)?);
                rest = rest.from(2);
            } else if is_word(word, "force") {
                force = true;
                rest = rest.from(1);
            } else {
                let word = String::from_utf8_lossy(word);
                return Err(CommandError(format!("ERR Unrecognized XNACK option '{word}'").into()));
            }
        }
        let ids = ids.ok_or(NO_IDS)?.iter().map(|word| id(word, 0)).collect::<Result<_, _>>()?;
        Ok(Self { ids, deliveries, force })
    }

    /// Returns how many entries it has given back.
    fn apply(&self, stream: &mut Stream, group: &[u8]) -> i64 {
        let mut nacked = 0;
        for &id in &self.ids {
            let before = match stream.group(group).and_then(|group| group.pending_at(id)) {
                Some(pending) => pending.times,
                None if self.force && stream.has(id) => 0,
                None => continue,
            };
            let times = match self.deliveries {
                Deliveries::Decrement => before.saturating_sub(1),
                Deliveries::Keep => before,
                Deliveries::Set(times) => times,
            };
            stream.edit_group(group, |group| group.nack(id, times));
            nacked += 1;
        }
        nacked
    }
}

fn xnack(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let group = args.at(2);
    if keys.get::<Stream>(key)?.and_then(|stream| stream.group(group)).is_none() {
        return Err(nothing_there(key, group, ""));
    }
    let nack = Nack::parse(args.from(3))?;
    let nacked = keys.edit_within(key, Scope::Group(group.into()), |stream: &mut Stream| {
        let nacked = nack.apply(stream, group);
        (nacked > 0, nacked)
    })?;
    reply.integer(nacked);
    Ok(())
}
