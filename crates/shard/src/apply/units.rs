//! Executes one unit of a log entry: a request, a transaction, a script's writes, a removal or a condition.
//!
//! A unit that this version does not know stops the entry, because a replica that skipped it would diverge.

use std::sync::atomic::Ordering;

use slotcast_base::codec::Malformed;
use slotcast_base::log_clock::Shift;
use slotcast_command::spec::Run;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::reclaim::eviction::Cause;
use slotcast_lua::sources::Origin;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{self, Limits, Request, RequestParser};

use crate::across::Placed;
use crate::apply::entry::Entry;
use crate::apply::lookahead::Parsed;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion};
use crate::log::proposal::{Effects, Unit};
use crate::log::request::parse_logged;
use crate::log::selection::{Selection, Sorted};
use crate::migration::departure::{Departure, SPANNED};
use crate::migration::spanning::note_by_slot;
use crate::stopwatch::Stopwatch;
use crate::unit::Resolved;

impl ShardMachine {
    /// Executes the entry's next unit; what a transaction says of its replies.
    pub(crate) fn unit(
        &self,
        entry: &mut Entry<'_>,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        let occasion = entry.occasion(asker);
        let (Parsed { unit, permit, selection, resolved, .. }, request) =
            entry.units.next(&self.shard.keyspace)?;
        let occasion = Occasion { permit, ..occasion };
        match &unit {
            Ok(_) if entry.is_void => None,
            Ok(Unit::Request(encoded)) => {
                let Some((command, needs)) = resolved else {
                    entry.stop_at(named(encoded));
                    return None;
                };
                let needs = needs?;
                let request = (command, request.args(encoded));
                if let Run::Import = command.run {
                    _ = self.shard.import(request, selection.count, occasion, reply);
                    if self.shard.keyspace.import.is_active() {
                        entry
                            .departure
                            .iter_mut()
                            .for_each(|departure| departure.lose("an import has begun"));
                    }
                    return None;
                }
                entry.refused =
                    self.shard.refused([(selection.database, request)], selection.count, occasion);
                if entry.refused.is_some() {
                    return None;
                }
                if entry.left.is_some()
                    && !command.may_change(request.1)
                    && self.skips_read(request, (selection.database, &needs), occasion)
                {
                    entry.lacks_replies = true;
                    return None;
                }
                if self.shard.reaches_others(command, selection.count) {
                    let placed = self.shard.place([(selection.database, request)], selection.count, true);
                    note_spanning(&mut entry.departure, &placed);
                    _ = self.shard.across(&[], &placed, (None, occasion, &mut Stopwatch::default()), reply);
                    return None;
                }
                self.shard.database(selection.database).write(request, &needs, occasion, reply);
                if let (Some(departure), Ok(unit), 0) = (&mut entry.departure, &unit, selection.database) {
                    departure.note(&self.shard.keyspace, unit, &[request], occasion);
                }
                None
            }
            Ok(Unit::Transaction { watched, requests }) => {
                self.transaction(entry, (watched, requests), (selection, occasion), reply)
            }
            Ok(Unit::Answer(body)) => self.answer(entry, body, asker, reply),
            Ok(Unit::TwoPhase(body)) => self.two_phase(entry, body, occasion, reply),
            Ok(unit) => {
                self.unanswered(entry, unit, (selection, occasion));
                None
            }
            Err(Malformed) => {
                entry.stop_at("an unknown kind of entry".into());
                None
            }
        }
    }

    /// Executes a unit that has no reply.
    fn unanswered<'a>(
        &self,
        entry: &mut Entry<'a>,
        unit: &Unit<'a>,
        (selection, occasion): (Selection, Occasion),
    ) {
        let at = (selection.database, occasion);
        match unit {
            Unit::Expire(keys) => {
                self.remove(&mut entry.departure, keys.iter().map(|key| (*key, Cause::Expiry)), at);
            }
            Unit::Evict(keys) => {
                self.remove(&mut entry.departure, keys.iter().map(|key| (*key, Cause::Eviction(None))), at);
            }
            Unit::EvictUnchanged(keys) => {
                let keys = keys.iter().map(|(key, version)| (*key, Cause::Eviction(Some(*version))));
                self.remove(&mut entry.departure, keys, at);
            }
            Unit::EvictUpTo(keys) => {
                let keys = keys.iter().map(|(key, version)| (*key, Cause::EvictionUpTo(*version)));
                self.remove(&mut entry.departure, keys, at);
            }
            Unit::BeginHistory { after, lineage } => {
                if self.shard.history.lineage() == *after {
                    self.shard.history.begin(*lineage);
                    self.shard.observer.replaced(*lineage, entry.index);
                    self.shard.history.note_begun();
                }
            }
            Unit::Transfer(step) => self.transfer(entry, step),
            Unit::Fence => {
                self.shard.database(selection.database).fence();
                entry.departure.iter_mut().for_each(|departure| departure.lose("fills may have been lost"));
            }
            Unit::Shift(shift) => self.shift(entry, *shift),
            Unit::Unchanged { shifts, slots } => {
                let holds = match self.has_gap {
                    true => self.shard.may_be_unchanged(*shifts, slots),
                    false => self.shard.is_unchanged(*shifts, slots, entry.rules),
                };
                self.note_condition(entry, holds)
            }
            Unit::Follows { unseen, shifts } => {
                // The last entry that its leader had applied may be missing here, skipped or lost.
                let follows = self.shard.history.applied() < *unseen;
                self.note_condition(entry, follows && *shifts == self.shard.stamp.applied().shifts());
            }
            Unit::Effects(effects) => self.effects(entry, effects, selection, occasion),
            Unit::Tag(tag, messages) if entry.left.is_none() => self.tagged(entry, *tag, messages),
            Unit::Request(_)
            | Unit::Transaction { .. }
            | Unit::Permit(_)
            | Unit::Selection(_)
            | Unit::Tag(..)
            | Unit::TwoPhase(_)
            | Unit::Answer(_) => entry.stop_at("an unknown kind of entry".into()),
        }
    }

    /// Executes a script's writes.
    fn effects(
        &self,
        entry: &mut Entry<'_>,
        effects: &Effects<'_>,
        selection: Selection,
        occasion: Occasion,
    ) {
        let Ok(requests) = effects.requests() else {
            return entry.stop_at("an unknown form of a script's writes".into());
        };
        self.cache_texts(&effects.texts, entry.rules);
        let occasion = Occasion { now: effects.now, seed: effects.seed, ..occasion };
        // They are one request to their client, and get one lap.
        let stopwatch = std::mem::take(&mut entry.stopwatch);
        let mut unread = std::mem::take(&mut entry.unread);
        unread.clear();
        let reply = &mut Reply::new(&mut unread, Proto::Resp2);
        self.transaction(entry, (&[], &requests), (selection, occasion), reply);
        entry.unread = unread;
        entry.stopwatch = stopwatch;
    }

    /// Adds the texts that a script has used to the script cache. A loaded script stays loaded.
    fn cache_texts(&self, texts: &[&[u8]], rules: u16) {
        for text in texts {
            self.shard.keyspace.scripts.add(text, Origin::Eval.under(rules));
        }
    }

    #[allow(clippy::type_complexity)]
    fn transaction(
        &self,
        entry: &mut Entry<'_>,
        (watched, requests): (&[(&[u8], KeyVersion)], &[&[u8]]),
        (selection, occasion): (Selection, Occasion),
        reply: &mut Reply<'_>,
    ) -> Option<Option<Vec<usize>>> {
        let Ok(sorted) = Sorted::of(selection, watched, requests) else {
            entry.stop_at("an unknown form of a transaction".into());
            return None;
        };
        let mut parsed = Vec::with_capacity(requests.len());
        for (_, encoded) in &sorted.requests {
            let mut request = Request::default();
            let Some(command) = parse_logged(encoded, &mut request) else {
                entry.stop_at(named(encoded));
                return None;
            };
            parsed.push((command, request, *encoded));
        }
        let resolved: Vec<Resolved<'_>> =
            parsed.iter().map(|(command, request, encoded)| (*command, request.args(encoded))).collect();
        let databases = sorted.requests.iter().map(|(database, _)| *database);
        entry.refused =
            self.shard.refused(databases.clone().zip(resolved.iter().copied()), sorted.count, occasion);
        if entry.refused.is_some() {
            return None;
        }
        // Only what is outside of the log is ever held.
        if Sorted::is_needed(requests)
            || resolved.iter().any(|(command, _)| self.shard.reaches_others(command, sorted.count))
        {
            let placed = self.shard.place(databases.zip(resolved), sorted.count, true);
            note_spanning(&mut entry.departure, &placed);
            let ends =
                self.shard.across(&sorted.watched, &placed, (None, occasion, &mut entry.stopwatch), reply);
            return Some(entry.note_ends(ends.unwrap_or_default(), placed.len(), occasion));
        }
        let ends = self
            .shard
            .database(selection.database)
            .transaction(watched, &resolved, (occasion, &mut entry.stopwatch), reply)
            .unwrap_or_default();
        if let (Some(departure), 0) = (&mut entry.departure, selection.database) {
            note_by_slot(departure, &self.shard.keyspace, (watched, requests, &resolved), occasion);
        }
        Some(entry.note_ends(ends, resolved.len(), occasion))
    }

    fn note_condition(&self, entry: &mut Entry<'_>, holds: bool) {
        (entry.is_conditional, entry.is_void) = (true, !holds);
        if holds {
            // The entry's own, which its first unit has counted up.
            self.shard.last_fulfilled.store(entry.seed.wrapping_sub(1), Ordering::Release);
        }
    }

    fn shift(&self, entry: &mut Entry<'_>, shift: Shift) {
        if self.shard.shift(self.shard.stamp.applied(), shift) {
            entry.now = self.shard.stamp.applied().millis();
            entry.departure.iter_mut().for_each(|departure| departure.lose("the log's time was shifted"));
        }
    }

    fn remove<'k>(
        &self,
        departure: &mut Option<&mut Departure>,
        keys: impl Iterator<Item = (&'k [u8], Cause)>,
        (database, occasion): (u32, Occasion),
    ) {
        self.shard.database(database).remove(keys, occasion, |key, cause| {
            if let (Some(departure), 0) = (&mut *departure, database) {
                departure.note_removed(&self.shard.keyspace, key, cause, occasion);
            }
        });
    }
}

/// Has a transfer begin anew if requests that execute across databases have used database 0. It cannot repeat them.
fn note_spanning(departure: &mut Option<&mut Departure>, placed: &[Placed<'_>]) {
    if let Some(departure) = departure
        && placed.iter().any(Placed::uses_database_zero)
    {
        departure.lose(SPANNED);
    }
}

/// A request of the log that this version does not know.
fn named(encoded: &[u8]) -> String {
    let mut request = Request::default();
    match RequestParser::default().parse(encoded, &Limits::TRUSTED, &mut request) {
        Ok(request::Parsed::Request(_)) => {
            format!("the command {}", String::from_utf8_lossy(request.args(encoded).name()).to_uppercase())
        }
        _ => "an unknown form of requests".into(),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::locked::Needs;
    use slotcast_raft::machine::Machine;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::apply::machine::tests::{apply, apply_by, machine, text};
    use crate::forwarding::tag::Tag;
    use crate::log::parts::{cut as cut_units, put_unseen};
    use crate::log::proposal;

    #[test]
    fn a_scripts_entry_counts_unless_one_that_its_leader_has_not_seen_precedes_it() {
        // Index 2 is missing, as after a skip.
        for (unseen, shifts, counts) in
            [(2, 0, true), (3, 0, true), (1, 0, false), (0, 0, false), (2, 1, false)]
        {
            for is_part in [false, true] {
                let ((mut machine, shard, _), mut units, mut entry) = (machine(), Vec::new(), Vec::new());
                apply(&mut machine, 1, &["set", "a", "1"]);
                proposal::put_follows(0, shifts, &mut units);
                proposal::put_request(OwnedArgs::from_iter(["del", "a"]).encoded(), &mut units);
                if is_part {
                    entry = cut_units(NEWEST, &units).pop_back().unwrap();
                    put_unseen(unseen, &mut entry);
                } else {
                    proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
                    proposal::set_unseen(&mut units, unseen);
                    entry.extend(units);
                }
                machine.replay(3, 1, &[&entry]).unwrap();
                assert_eq!(text(&shard, "a").is_none(), counts, "{unseen} {shifts} {is_part}");
            }
        }
    }

    #[test]
    fn reads_that_version_5_has_logged_are_replayed_without_their_replies() {
        let request = |words: &[&str], entry: &mut Vec<u8>| {
            proposal::put_request(OwnedArgs::from_iter(words).encoded(), entry)
        };
        let (many, one) = (vec![vec!["get", "page"]; 100], vec![[&["mget"][..], &["page"; 100]].concat()]);
        for (reads, is_kept) in [(&many[..3], true), (&many[..], false), (&one[..], false)] {
            let ((mut machine, shard, _), mut entry) = (machine(), Vec::new());
            let tag = Tag {
                life: 1,
                number: 0,
                floor: 0,
                units: reads.len() as u32 + 2,
                kept: Some(Proto::Resp2),
                is_stamped: false,
                is_tracked: false,
            };
            proposal::begin(5, LogTime(1), 1, &mut entry);
            proposal::put_tag(&tag, &mut entry);
            request(&["setrange", "page", "1000000", "x"], &mut entry);
            reads.iter().for_each(|read| request(read, &mut entry));
            request(&["incr", "n"], &mut entry);
            machine.replay(1, 1, &[&entry]).unwrap();
            assert_eq!(
                (text(&shard, "n").as_deref(), shard.kept.lock().find(tag.id()).is_some()),
                (Some("1"), is_kept)
            );
        }
    }

    #[test]
    fn removals_count_as_the_entry_says_so_that_old_nodes_agree() {
        for (rules, changes) in [(1, [false, false, true]), (2, [true, true, false])] {
            let (mut machine, shard, _) = machine();
            let version = |time| shard.lock(&Needs::Everything, time).version(b"k");
            let mut changes_by = |words: &[&str], time| {
                let before = version(time);
                apply_by(rules, &mut machine, time, words);
                before != version(time)
            };
            let missing = [changes_by(&["del", "k"], 1), changes_by(&["flushall"], 1)];
            changes_by(&["set", "k", "v", "px", "5"], 1);
            let mut bytes = Vec::new();
            proposal::begin(rules, LogTime(9), 1, &mut bytes);
            proposal::put_expire(&[Box::from(*b"k")], &mut bytes);
            let before = version(9);
            machine.apply(1, 1, &bytes.into(), None).unwrap();
            assert_eq!([missing[0], missing[1], before != version(9)], changes, "version {rules}");
        }
    }

    #[test]
    fn a_confirmed_version_holds_in_no_entry_that_old_nodes_apply() {
        for (rules, expected) in [(2, None), (5, None), (6, Some("v"))] {
            let (mut machine, shard, _) = machine();
            apply_by(rules, &mut machine, 1, &["set", "k", "v", "ifversion", "0-vacant-0"]);
            assert_eq!(text(&shard, "k").as_deref(), expected, "version {rules}");
        }
    }

    #[test]
    fn an_eviction_spares_a_key_that_was_written_since_it_was_chosen() {
        let (mut machine, shard, _) = machine();
        let chosen = [&b"cold"[..], b"rewritten"].map(|key| {
            apply(&mut machine, 1, &["set", &String::from_utf8_lossy(key), "old"]);
            (key, shard.lock(&Needs::Everything, 1).live(key).unwrap().version())
        });
        apply(&mut machine, 2, &["set", "rewritten", "new"]);
        let mut entry = Vec::new();
        proposal::begin(NEWEST, LogTime(3), 1, &mut entry);
        proposal::put_evict_unchanged(chosen.into_iter(), &mut entry);
        machine.apply(2, 1, &entry.into(), None).unwrap();
        assert_eq!((text(&shard, "cold"), text(&shard, "rewritten").as_deref()), (None, Some("new")));
    }
}
