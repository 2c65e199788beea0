//! Executing one unit on a keyspace: the one function that runs in single-node mode, on the leader and on every
//! follower alike.

use slotcast_base::version::{self, understood};
use slotcast_command::execute::{execute, note_misses};
use slotcast_command::keys::scan::walked;
use slotcast_command::needs::{needs, union_of};
use slotcast_command::reply_limit::share_limit;
use slotcast_command::spec::Command;
use slotcast_keyspace::effect::{Audience, Nobody};
use slotcast_keyspace::journal::unit::commit;
use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::territory::Territory;
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::write_stamp;
use slotcast_wire::position::Position;
use slotcast_wire::reply::Reply;

use crate::Shard;
use crate::asker::{Asker, Held, Occasion};
use crate::forwarding::kept::MAX_SPARE;
use crate::reply_size::estimate;
use crate::stopwatch::Stopwatch;

/// Where the random sequence of a transaction's request begins.
pub fn seed_of(transaction: u64, nth: usize) -> u64 {
    transaction.wrapping_add((nth as u64) << 32)
}

/// One request of a unit, resolved.
pub type Resolved<'a> = (&'static Command, Args<'a>);

impl Shard {
    /// Executes one request that may change keys.
    pub fn write(&self, request: Resolved<'_>, needs: &Needs, occasion: Occasion, reply: &mut Reply<'_>) {
        self.write_locked(self.lock_for(needs, occasion), request, occasion, reply);
        self.attend_unless_logged(occasion);
    }

    /// The same for a client of a single node. Asked under the lock: a script may have had it, and let go of it half done.
    #[inline]
    pub fn write_unless_held(
        &self,
        request: Resolved<'_>,
        needs: &Needs,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Result<(), Held> {
        let locked = self.lock_for(needs, occasion);
        if self.keyspace.reserved.is_any() {
            return Err(Held);
        }
        self.write_locked(locked, request, occasion, reply);
        self.attend();
        Ok(())
    }

    #[inline]
    pub(crate) fn write_locked(
        &self,
        mut locked: Locked<'_>,
        (command, args): Resolved<'_>,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) {
        locked.execution = if occasion.index.is_some() { Execution::Replicated } else { Execution::Alone };
        let mark = reply.mark();
        execute(command, &mut locked, args, reply);
        let remaining = occasion.asker.stamped.then(|| remaining(&locked, (command, args)));
        let index = self.conclude(&mut locked, occasion);
        drop(locked);
        if let Some(remaining) = remaining {
            reply.insert(mark, &self.stamp_of(index, remaining));
        }
    }

    /// Executes one request that only reads, remembering its keys for a tracking connection under the same lock.
    pub fn read(
        &self,
        (command, args): Resolved<'_>,
        needs: &Needs,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) -> Lookups {
        let mut locked = Locked::new(&self.keyspace, needs, occasion.now, occasion.seed, &Nobody);
        self.take_time_again(&mut locked);
        self.remember((command, args), occasion);
        locked.counts_uses = !occasion.asker.no_touch;
        if occasion.asker.stamped {
            let remaining = remaining(&locked, (command, args));
            reply.raw(&self.stamp_of(self.history.applied(), remaining));
        }
        execute(command, &mut locked, args, reply);
        let lookups = locked.lookups();
        if lookups.misses > 0 && self.observer.wants_events(true) {
            locked.events.note(true);
            note_misses(command, &mut locked, args);
            self.observer.announce_unlogged(self.keyspace.number, &locked.events.take());
        }
        lookups
    }

    /// Executes a read that walks over the keys of several shards.
    pub fn read_over(
        &self,
        territory: &dyn Territory,
        (command, args): Resolved<'_>,
        needs: &Needs,
        occasion: Occasion,
        reply: &mut Reply<'_>,
    ) {
        let mut locked =
            Locked::new(&self.keyspace, needs, occasion.now, occasion.seed, &Nobody).over(territory);
        execute(command, &mut locked, args, reply);
    }

    /// Executes a transaction: its requests as one, unless a watched key has changed. Writes the replies one after
    /// the other and returns where each ends; `None` (and nothing written): aborted.
    pub fn transaction(
        &self,
        watched: &[(&[u8], KeyVersion)],
        requests: &[Resolved<'_>],
        (occasion, stopwatch): (Occasion, &mut Stopwatch),
        reply: &mut Reply<'_>,
    ) -> Result<Option<Vec<usize>>, Held> {
        let execution = match occasion.index {
            Some(_) => Execution::Replicated,
            // In a cluster, one without a place in the log only reads.
            None if self.proposer().is_some() => Execution::Read,
            None => Execution::Alone,
        };
        let mut locked = self.lock_for(&needs_of_all(watched, requests, execution), occasion);
        locked.execution = execution;
        if execution == Execution::Alone && self.keyspace.reserved.is_any() {
            return Err(Held);
        }
        if watched.iter().any(|(key, stamp)| locked.stamp(key) != *stamp) {
            return Ok(None);
        }
        let ends = self.execute_each(&mut locked, requests, (occasion, stopwatch), reply, |_, _| {});
        self.conclude(&mut locked, occasion);
        self.remember_again(requests.iter().copied(), occasion);
        drop(locked);
        self.attend_unless_logged(occasion);
        Ok(Some(ends))
    }

    /// Executes a transaction's requests, and returns where each reply ends. `before_each` gets the number of the next one.
    #[inline]
    pub(crate) fn execute_each(
        &self,
        locked: &mut Locked<'_>,
        requests: &[Resolved<'_>],
        (occasion, stopwatch): (Occasion, &mut Stopwatch),
        reply: &mut Reply<'_>,
        mut before_each: impl FnMut(&mut Locked<'_>, usize),
    ) -> Vec<usize> {
        let start = reply.mark();
        let mut ends = Vec::with_capacity(requests.len());
        let are_apart = occasion.rules >= version::SEED_PER_REQUEST;
        let mut is_answered = occasion.index.is_none() || occasion.asker.author.is_some();
        for (nth, (command, args)) in requests.iter().enumerate() {
            before_each(locked, nth);
            if are_apart {
                locked.reseed(seed_of(occasion.seed, nth));
            }
            is_answered =
                is_answered && is_affordable(locked, (command, *args), occasion, reply.mark() - start);
            // An entry's EVAL_RO changes which texts are known.
            if are_apart && !is_answered && !command.may_change(*args) && !command.runs_scripts() {
                note_misses(command, locked, *args);
                continue;
            }
            if !command.is_write() {
                self.remember((command, *args), occasion);
            }
            let mark = reply.mark();
            let before = begin_lookups(locked, command, occasion);
            execute(command, locked, *args, reply);
            self.count_lookups(locked, before);
            stopwatch.lap();
            share_limit(reply, (start, mark), command.is_write());
            note_misses(command, locked, *args);
            if is_answered { ends.push(reply.mark() - start) } else { reply.truncate(mark) }
        }
        ends
    }

    /// Counts what a request of a transaction has looked up since [`begin_lookups`].
    pub(crate) fn count_lookups(&self, locked: &Locked<'_>, before: Option<Lookups>) {
        if let (Some(before), Lookups { hits, misses }) = (before, locked.lookups()) {
            self.observer.looked_up(Lookups { hits: hits - before.hits, misses: misses - before.misses });
        }
    }

    /// Asks those who have waited for what was brought just now. In a cluster that waits for the entry's end.
    #[inline]
    pub(crate) fn attend_unless_logged(&self, occasion: Occasion) {
        if occasion.index.is_none() {
            self.attend();
        }
    }

    #[inline]
    pub(super) fn lock_for<'a>(&'a self, needs: &Needs, occasion: Occasion<'a>) -> Locked<'a> {
        self.keyspace.give_way(needs);
        let is_new = occasion.repeated.is_none();
        let audience: &dyn Audience = if is_new { self } else { &Nobody };
        let mut locked = Locked::new(&self.keyspace, needs, occasion.now, occasion.seed, audience);
        if occasion.index.is_none() {
            self.take_time_again(&mut locked);
        }
        (locked.lineage, locked.rules, locked.permit) = (occasion.repeated, occasion.rules, occasion.permit);
        locked.events.note(is_new && self.observer.wants_events(occasion.here));
        locked
    }

    /// Hands the effects over while the locks are still held; returns the index as of which they are there.
    pub(super) fn conclude(&self, locked: &mut Locked<'_>, occasion: Occasion) -> u64 {
        if occasion.repeated.is_some() {
            return occasion.index.unwrap_or_default();
        }
        if locked.has_noted {
            commit(&self.keyspace.journal);
        }
        // DBSIZE and INFO take no locks, and a client may ask them as soon as it hears of the change.
        locked.publish_counts();
        let events = locked.events.take();
        if !events.is_empty() {
            match occasion.index {
                None if occasion.here => self.observer.announce_unlogged(self.keyspace.number, &events),
                index => {
                    self.observer.announce(index.unwrap_or(0), self.keyspace.number, occasion.here, &events)
                }
            }
        }
        if !locked.messages.is_empty() {
            self.observer.publish(occasion.here, &locked.messages);
        }
        let effects = locked.effects();
        self.waiters.observe(locked, effects);
        match occasion.index {
            Some(index) if effects.is_empty() => index,
            None if effects.is_empty() => self.history.applied(),
            Some(index) => {
                self.observer.observe(index, self.keyspace.number, occasion.asker.author, effects);
                index
            }
            None => self.history.number(|index| {
                self.observer.observe(index, self.keyspace.number, occasion.asker.author, effects);
                self.observer.applied(index);
            }),
        }
    }

    /// The attribute in front of a reply that is true as of this entry.
    pub fn stamp_of(&self, index: u64, remaining: i64) -> Vec<u8> {
        let position = Position { shard: self.id.0, lineage: self.history.lineage(), index };
        let mut stamp = Vec::with_capacity(64);
        write_stamp(&mut stamp, position, remaining);
        stamp
    }

    /// The same for a request whose keys are not locked.
    pub fn stamp_for(&self, (command, args): Resolved<'_>, index: u64) -> Vec<u8> {
        let needs = needs(command, args).map_or(Needs::Nothing, Needs::closed);
        self.stamp_of(index, remaining(&self.lock(&needs, self.stamp.now()), (command, args)))
    }

    /// Remembers keys that a script has read for a tracking connection.
    pub(super) fn remember_all<'k>(&self, keys: impl IntoIterator<Item = &'k Box<[u8]>>, asker: Asker) {
        let Some(author) = asker.author else { return };
        keys.into_iter().for_each(|key| self.observer.remember(author, key));
    }

    /// Behind a transaction's effects, which have taken its keys out of the tracking table. A client that does not hear of its own
    /// changes would else keep for ever what it has read behind one.
    #[inline]
    pub(super) fn remember_again<'r>(
        &self,
        requests: impl Iterator<Item = Resolved<'r>>,
        occasion: Occasion,
    ) {
        if occasion.asker.no_loop {
            for request in requests.filter(|(command, _)| !command.is_write()) {
                self.remember(request, occasion);
            }
        }
    }

    pub(super) fn remember(&self, (command, args): Resolved<'_>, occasion: Occasion) {
        let (true, Some(author)) = (occasion.asker.tracking, occasion.asker.author) else { return };
        for position in command.key_positions(args).unwrap_or_default() {
            self.observer.remember(author, args.at(position as usize));
        }
    }
}

/// Whether a request's reply is made behind so many bytes of others. Only spare ones are not, where they would be too long.
#[inline]
pub(crate) fn is_affordable(
    locked: &Locked<'_>,
    (command, args): Resolved<'_>,
    occasion: Occasion,
    written: usize,
) -> bool {
    let expected = || if command.may_change(args) { 0 } else { estimate(locked, command, args) };
    !occasion.is_spare() || written.saturating_add(expected()) <= MAX_SPARE
}

/// Lets a read in a transaction use its keys as it would by itself. `None`: its lookups are not counted here.
pub(crate) fn begin_lookups(
    locked: &mut Locked<'_>,
    command: &Command,
    occasion: Occasion,
) -> Option<Lookups> {
    locked.counts_uses = command.is_write() || !occasion.asker.no_touch;
    // Every replica answers a relayed transaction, as connection 0.
    let is_asked_here = occasion.asker.author.is_some_and(|author| author > 0 || occasion.here);
    (is_asked_here && !command.is_write() && !command.runs_scripts()).then(|| locked.lookups())
}

/// How long a request's keys stay as they are, as PTTL says it: until they or some of their elements expire; of several the
/// least.
fn remaining(locked: &Locked<'_>, (command, args): Resolved<'_>) -> i64 {
    let now = locked.now();
    let positions = command.key_positions(args).unwrap_or_default();
    let records = positions.iter().filter_map(|position| locked.live(args.at(*position as usize)));
    let each =
        records.map(|record| record.lasts_until().map_or(i64::MAX, |at| at.saturating_sub(now) as i64));
    match each.min() {
        None => -2,
        Some(i64::MAX) => -1,
        Some(remaining) => remaining,
    }
}

/// Whether a request is about all keys of its database.
pub(crate) fn walks((command, args): Resolved<'_>) -> bool {
    walked(command, args, understood()).is_some()
}

/// The slots of all keys of a transaction; everything if a request of it walks the keyspace.
pub(crate) fn needs_of_all(
    watched: &[(&[u8], KeyVersion)],
    requests: &[Resolved<'_>],
    execution: Execution,
) -> Needs {
    // Each would see a moment of its own.
    if requests.iter().filter(|request| request.0.keys.is_empty() && walks(**request)).count() > 1 {
        return Needs::Everything;
    }
    let watched = watched.iter().map(|(key, _)| Needs::Slot(slotcast_wire::slot::slot_of(key)));
    let requests = requests.iter().filter_map(|(command, args)| {
        let needs = needs(command, *args).ok()?;
        match execution {
            Execution::Alone => Some(needs),
            // Without keys a script comes to none.
            _ if command.runs_scripts() => {
                Some(needs.closed()).filter(|needs| !matches!(needs, Needs::Nothing))
            }
            _ => Some(needs),
        }
    });
    union_of(watched.chain(requests))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_base::id::GroupId;
    use slotcast_base::time::Clock;
    use slotcast_command::table::row_of;
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::reply::Proto;

    use super::*;

    #[test]
    fn a_transaction_s_reads_are_executed_only_where_they_are_answered() {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        shard.put_back(&OwnedArgs::from_iter(["SETRANGE", "{a}long", "100000", "x"]));
        let words = [&["get", "{a}long"][..], &["incr", "{a}n"]].map(OwnedArgs::from_iter);
        let requests = words.each_ref().map(|words| (row_of(words.as_args()).unwrap(), words.as_args()));
        for author in [None, Some(7)] {
            let local = Occasion::local(1, 1, Asker { author, ..Asker::default() });
            let occasion = Occasion { index: Some(2), here: false, ..local };
            let mut replies = Vec::new();
            let reply = &mut Reply::new(&mut replies, Proto::Resp2);
            assert!(shard.transaction(&[], &requests, (occasion, &mut Stopwatch::default()), reply).is_ok());
            // A reply that is made and dropped leaves its buffer large.
            assert_eq!(replies.capacity() > 100_000, author.is_some());
        }
    }
}
