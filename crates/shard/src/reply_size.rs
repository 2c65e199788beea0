//! How long a read's reply will be, judged by its keys without executing it. For reads that run while an entry is applied, where a
//! reply cannot be sent before the next one is made.

use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

/// Bytes of replies that the reads of one write batch may add up to. Further reads wait until those replies are sent.
pub const BATCH_REPLY_BYTES: usize = 1 << 20;

/// What an element takes in a reply beyond its memory, about: its framing, and the digits of a number.
const ELEMENT_BYTES: usize = 8;

/// With a negative count these name the same element many times.
const DRAWS: [&str; 3] = ["srandmember", "hrandfield", "zrandmember"];

/// About the bytes of the reply. A command that may walk a value is taken to return all of it.
pub fn estimate(locked: &Locked<'_>, command: &Command, args: Args<'_>) -> usize {
    let is_fast = command.flags.has(Flags::FAST);
    let of_key = |position: &_| {
        let Some(record) = locked.live(args.at(*position as usize)) else { return 0 };
        let elements = record.value().len();
        let bytes = record.memory() + elements * ELEMENT_BYTES;
        match bytes.checked_div(elements) {
            _ if is_fast && matches!(command.group, "generic" | "bitmap" | "bf") => 0,
            // Each path may match the whole document.
            _ if command.name == "json.get" => bytes.saturating_mul(args.len().saturating_sub(2).max(1)),
            Some(each) if DRAWS.contains(&command.name) => {
                let count = args.get(2).and_then(parse_i64).unwrap_or(1);
                let count =
                    if count < 0 { count.unsigned_abs() } else { count.unsigned_abs().min(elements as u64) };
                each.saturating_mul(usize::try_from(count).unwrap_or(usize::MAX))
            }
            Some(each) if is_fast => each.saturating_mul(args.len().saturating_sub(2)),
            _ => bytes,
        }
    };
    command.key_positions(args).unwrap_or_default().iter().map(of_key).fold(0, usize::saturating_add)
}
