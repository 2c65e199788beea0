//! A node for golden scripts: its user may do everything, and of the commands without keys it has the few that they call.

use std::sync::Arc;
use std::time::Duration;

use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::script::caller::Caller;
use slotcast_command::script::run::{NOT_ALLOWED, UNKNOWN, WRONG_NUMBER};
use slotcast_command::script::tally::Statistics;
use slotcast_command::spec::{Command, Flags};
use slotcast_command::table::find;
use slotcast_keyspace::locked::Lookups;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

const WITHOUT_KEYS: &[Command] = &[
    Command::session("echo", 2),
    Command::session("multi", 1).flags(Flags::NOSCRIPT),
    Command::session("ping", 1),
    Command::session("publish", 3),
    Command::session("select", 2),
    Command::session("subscribe", -2).flags(Flags::NOSCRIPT),
    Command::session("time", 1),
];

pub struct Anybody;

impl Statistics for Anybody {
    fn count_calls(&self, _: &[u8], _: u64, _: u64) {}

    fn count_lookups(&self, _: Lookups) {}
}

impl Caller for Anybody {
    fn now_micros(&self) -> u64 {
        0
    }

    fn busy_threshold(&self) -> Duration {
        Duration::MAX
    }

    fn admit(&self, args: Args<'_>, _: u32) -> Result<(&'static Command, &'static str), CommandError> {
        let without_keys =
            || WITHOUT_KEYS.iter().find(|row| args.name().eq_ignore_ascii_case(row.name.as_bytes()));
        let row = find(args.name())
            .or_else(without_keys)
            .ok_or(UNKNOWN)?
            .for_args(args)
            .map_err(|_| WRONG_NUMBER)?;
        if row.flags.has(Flags::NOSCRIPT) && !row.flags.has(Flags::BLOCKING) {
            Err(NOT_ALLOWED)
        } else {
            Ok((row, row.name))
        }
    }

    fn databases(&self) -> u32 {
        1
    }

    fn is_permitted(&self, args: Args<'_>) -> Result<bool, CommandError> {
        self.admit(args, 0).map(|_| true)
    }

    fn answer(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        match args.len() {
            1 => reply.simple("PONG"),
            2 => reply.bulk(args.at(1)),
            _ => reply.integer(0),
        }
        Ok(())
    }

    fn publish(&self, _: usize, _: Args<'_>) {}

    fn recall(&self, _: &[u8]) -> Option<(Arc<str>, Arc<[u8]>)> {
        None
    }
}
