//! A request over several slots as one request for each slot, and its reply out of theirs.

use std::collections::BTreeMap;

use slotcast_command::error::CommandError;
use slotcast_command::spec::Command;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::server::wait::frames::{elements, number};

const PARTLY: &str =
    "UNCERTAIN The command was split by slot, and only some parts are known to have taken effect:";

/// The reply to each part of a request; `None`: that part is still to be executed.
pub type PartReplies = Vec<Option<Vec<u8>>>;

/// MGET, MSET, DEL or one of their kin, in parts.
pub struct Split<'a> {
    command: &'a Command,
    args: Args<'a>,
    /// Where the words begin that stand behind the keys, and go with every part.
    behind: usize,
    /// Of each part: the positions of its keys, and its slot.
    parts: Vec<(Vec<usize>, u16)>,
}

impl<'a> Split<'a> {
    /// For a request that is yet to execute under these `rules`. A fault of one part must keep the others from executing too.
    pub fn validated(command: &'a Command, args: Args<'a>, rules: u16) -> Result<Split<'a>, CommandError> {
        let split = Self::of(command, args)?;
        if let Some(validate) = command.validates {
            validate(args, rules)?;
        }
        Ok(split)
    }

    /// An error is the request's reply.
    pub fn of(command: &'a Command, args: Args<'a>) -> Result<Split<'a>, CommandError> {
        let step = command.key_step();
        let last = command.key_positions(args).unwrap_or_default().pop();
        let behind = last.map_or(1, |last| last as usize + step);
        if behind > args.len() {
            return Err(CommandError::arity(command.name));
        }
        let mut places = BTreeMap::<u16, Vec<usize>>::new();
        for at in (1..behind).step_by(step) {
            places.entry(slot_of(args.at(at))).or_default().push(at);
        }
        // Slots in their order would ask one shard after the other.
        let mut parts = Vec::from_iter(places.into_iter().map(|(slot, keys)| (keys, slot)));
        parts.sort_unstable();
        Ok(Split { command, args, behind, parts })
    }

    /// The slot of each part.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.parts.iter().map(|(_, slot)| *slot)
    }

    /// The request of each part.
    pub fn requests(&self) -> impl Iterator<Item = OwnedArgs> {
        let step = self.command.key_step();
        self.parts.iter().map(move |(keys, _)| {
            let own = keys.iter().flat_map(|at| *at..at + step);
            let positions = [0].into_iter().chain(own).chain(self.behind..self.args.len());
            positions.map(|at| self.args.at(at)).collect()
        })
    }

    /// Writes the request's reply, out of those to its parts.
    pub fn merge(&self, answers: &[&[u8]], reply: &mut Reply<'_>) {
        let error = answers.iter().find(|answer| answer.starts_with(b"-"));
        match (error, answers.first().and_then(|first| first.first())) {
            (Some(error), _) if self.command.is_write() && answers.iter().any(|answer| answer != error) => {
                reply.error(&format!("{PARTLY} {}", String::from_utf8_lossy(&error[1..]).trim_end()));
            }
            (Some(error), _) => reply.raw(error),
            (None, Some(b'+')) => reply.ok(),
            (None, Some(b'*')) => {
                let positions = self.parts.iter().flat_map(|(keys, _)| keys);
                let mut values =
                    Vec::from_iter(positions.zip(answers.iter().flat_map(|answer| elements(answer))));
                values.sort_unstable_by_key(|(at, _)| **at);
                reply.array(values.len());
                for (_, value) in values {
                    reply.raw(value);
                }
            }
            (None, _) => reply.integer(answers.iter().filter_map(|answer| number(answer)).sum()),
        }
    }
}
