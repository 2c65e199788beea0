//! The requests of a batch that change no key: they count refusals, or ask for a check that needs the value which the next write meets.

use slotcast_command::argument::{is_word, natural};
use slotcast_command::dialect::origin::{Origin, Translation};
use slotcast_command::dialect::translate;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::refusals::{Refusals, TOO_LONG};
use slotcast_wire::args::Args;

/// Bytes of a key that an example quotes.
const QUOTED_BYTES: usize = 100;

/// What is checked before one write.
#[derive(Clone, Copy, Default)]
pub struct Checks {
    /// `DIALECT origin`: the write is translated or refused if it meant something else there.
    origin: Option<Origin>,
    /// `WITHIN limit`: it is counted if this `proto-max-bulk-len` refuses it. The batch names the limit, as replicas' settings may differ.
    limit: Option<usize>,
}

impl Checks {
    /// Runs them on the keys as the write finds them.
    pub fn run(
        self,
        command: &Command,
        args: Args<'_>,
        keys: &Locked<'_>,
        refusals: &mut Refusals,
    ) -> Translation {
        if let Some((limit, within)) = self.limit.zip(command.grows) {
            let key = args.at(1);
            let length = keys.string(key).ok().flatten().map_or(0, <[u8]>::len);
            if within(args, length, limit).is_err()
                && let Ok(need) = within(args, length, usize::MAX)
            {
                let key = key[..key.len().min(QUOTED_BYTES)].escape_ascii();
                let example = || format!("{} {key}", command.name.to_uppercase()).into_bytes();
                refusals.add(TOO_LONG.as_bytes(), 1, need as u64, example);
            }
        }
        self.origin.map_or(Ok(None), |origin| translate(origin, command, args, keys))
    }
}

/// What the directives of a batch have said so far.
#[derive(Default)]
pub struct Directives {
    /// Whether there was any.
    pub are_used: bool,
    /// For the next write.
    pub checks: Checks,
    /// From `REFUSED kind count need example`.
    pub refusals: Refusals,
}

impl Directives {
    /// Whether a request with this name is a directive.
    pub fn include(name: &[u8]) -> bool {
        ["dialect", "within", "refused"].iter().any(|known| is_word(name, known))
    }

    /// Takes the next directive.
    pub fn read(&mut self, args: Args<'_>) -> Outcome {
        self.are_used = true;
        match args.len() {
            2 if is_word(args.name(), "dialect") => {
                self.checks.origin = Some(Origin::named(args.at(1)).ok_or(CommandError::SYNTAX)?);
            }
            2 if is_word(args.name(), "within") => self.checks.limit = Some(natural(args.at(1))?),
            5 if is_word(args.name(), "refused") => {
                let count = natural(args.at(2))? as u64;
                let need = natural(args.at(3))? as u64;
                self.refusals.add(args.at(1), count, need, || args.at(4).into());
            }
            _ => return Err(CommandError::SYNTAX),
        }
        Ok(())
    }
}
