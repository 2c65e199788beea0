//! The units of an entry, or of several, parsed a few dozen ahead of their execution.
//!
//! Each request waits for memory: the slot's table, then the record. So those are fetched for all at once while others
//! are still on their way, as `server/connection/batch` does it with what clients send.

use std::collections::VecDeque;

use slotcast_base::codec::{Malformed, read_bytes};
use slotcast_command::needs::{likely_key, needs};
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::{FETCHED_AT_ONCE, Keyspace, prefetch_keys};
use slotcast_wire::request::Request;
use smallvec::SmallVec;

use crate::log::proposal::{Unit, Units};
use crate::log::request::parse_logged;
use crate::log::selection::Selection;

/// Units parsed ahead.
const AHEAD: usize = FETCHED_AT_ONCE;

/// A unit, parsed.
pub struct Parsed<'a> {
    /// The unit.
    pub unit: Result<Unit<'a>, Malformed>,
    /// What its scripts may call.
    pub permit: &'a [u8],
    /// Its database.
    pub selection: Selection,
    /// Its first request's row and the slots that needs; none: a newer version wrote it, or the unit has no request.
    pub resolved: Option<(&'static Command, Option<Needs>)>,
    /// How many entries come after its own.
    later: usize,
}

/// See the module's documentation.
pub struct Lookahead<'a> {
    units: Units<'a>,
    /// Those of the entries after it.
    later: std::vec::IntoIter<Units<'a>>,
    parsed: VecDeque<Parsed<'a>>,
    /// Of those that were parsed last, so many are taken.
    taken: usize,
    /// Their arguments, where they are requests. Used again for the next entry.
    requests: Vec<Request>,
}

impl<'a> Lookahead<'a> {
    /// Over an entry's units. `requests` may hold anything.
    pub fn new(units: Units<'a>, requests: Vec<Request>) -> Self {
        Lookahead { units, later: Default::default(), parsed: VecDeque::new(), taken: 0, requests }
    }

    /// Over those of several entries, so that short ones too have their memory fetched together.
    pub fn of_several(entries: Vec<Units<'a>>, requests: Vec<Request>) -> Self {
        Lookahead { later: entries.into_iter(), ..Lookahead::new(Units::default(), requests) }
    }

    /// How many entries come after that of the next unit; none: no unit is left.
    pub fn later_entries(&mut self, keyspace: &Keyspace) -> Option<usize> {
        if self.parsed.is_empty() {
            self.look(keyspace);
        }
        self.parsed.front().map(|next| next.later)
    }

    /// The next unit, and the arguments if it is a request.
    pub fn next(&mut self, keyspace: &Keyspace) -> Option<(Parsed<'a>, &Request)> {
        self.later_entries(keyspace)?;
        let next = self.parsed.pop_front()?;
        self.taken += 1;
        Some((next, self.requests.get(self.taken - 1)?))
    }

    /// Whether no unit is left.
    pub fn is_done(&self) -> bool {
        self.parsed.is_empty() && self.units.is_done() && self.later.len() == 0
    }

    /// Leaves out what is left.
    pub fn stop(&mut self) {
        self.parsed.clear();
        (self.units, self.later) = Default::default();
    }

    /// Gives back what can be used again.
    pub fn into_requests(self) -> Vec<Request> {
        self.requests
    }

    fn look(&mut self, keyspace: &Keyspace) {
        self.taken = 0;
        self.parsed.reserve(AHEAD);
        let mut places = SmallVec::<_, AHEAD>::new();
        while self.parsed.len() < AHEAD {
            let Some((_, (permit, selection), unit)) = self.units.next_whole() else {
                let Some(units) = self.later.next() else { break };
                self.units = units;
                continue;
            };
            let at = self.parsed.len();
            if self.requests.len() == at {
                self.requests.push(Request::default());
            }
            let request = &mut self.requests[at];
            let mut resolved = None;
            if let Some(encoded) = unit.as_ref().ok().and_then(first_request)
                && let Some(command) = parse_logged(encoded, request)
            {
                let args = request.args(encoded);
                let needs = needs(command, args).ok().map(Needs::closed);
                if let (Some(Needs::Slot(slot)), Some(position)) = (&needs, likely_key(command)) {
                    keyspace.prefetch_slot(*slot);
                    places.push((keyspace, *slot, keyspace.hash(args.at(position))));
                }
                resolved = Some((command, needs));
            }
            self.parsed.push_back(Parsed { unit, permit, selection, resolved, later: self.later.len() });
        }
        if places.len() > 1 {
            prefetch_keys(&places);
        }
    }
}

/// The later requests of a transaction or a script are mostly about the same key, or about keys that many use.
fn first_request<'a>(unit: &Unit<'a>) -> Option<&'a [u8]> {
    let is_no_marker = |first: &&[u8]| first.starts_with(b"*");
    match unit {
        Unit::Request(encoded) => Some(encoded),
        Unit::Transaction { requests, .. } => requests.first().copied().filter(is_no_marker),
        Unit::Effects(effects) => read_bytes(&mut &effects.requests[..]).ok().filter(is_no_marker),
        _ => None,
    }
}
