//! Transactions and commands across shards that follow each other in a connection's input execute as one, with the plain requests
//! between them. Each would otherwise wait for the three commits of the one before, which a shared connection cannot afford.

use std::collections::BTreeSet;

use slotcast_command::keys::databases::Side;
use slotcast_command::needs::needs;
use slotcast_command::spec::Flags;
use slotcast_command::vacancy::version_position;
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_wire::args::Args;
use slotcast_wire::request::RequestParser;

use crate::server::connection::batch::Batch;
use crate::server::dispatch::gather::{Gather, MAX_BYTES};
use crate::server::dispatch::queued::entries;
use crate::server::dispatch::spanning::{Joiner, Joint, plan_spanning};
use crate::server::dispatch::step::Task;
use crate::server::two_phase::gathering::is_split;

/// Reads among them. Their replies are all held at once.
const MAX_READS: usize = 256;
/// Slots of all together. Other clients wait for them.
const MAX_SLOTS: usize = 1024;

/// The slots that some requests use, and those of them that are [gathered](crate::server::two_phase::gathering).
#[derive(Default)]
struct Footprint {
    used: BTreeSet<u16>,
    gathered: BTreeSet<u16>,
    reads: usize,
}

impl Footprint {
    /// `None`: a request has no keys, or might execute otherwise than by itself.
    fn of(queued: &Queued) -> Option<Footprint> {
        let mut footprint = Footprint::default();
        for (entry, args) in entries(queued).zip(&queued.requests) {
            let command = entry.command;
            match needs(command, args.as_args()).ok().filter(|_| entry.session.is_none())? {
                Needs::Slot(slot) => _ = footprint.used.insert(slot),
                Needs::Slots(slots) if command.may_span_shards() => {
                    footprint.gathered.extend(slots.iter().filter(|_| !is_split(command)));
                    footprint.used.extend(slots);
                }
                _ => return None,
            }
            footprint.reads += usize::from(!command.is_write());
        }
        Some(footprint)
    }

    /// Adds that of a further joiner. `None`: one's requests would be gathered for the other's sake, or it is too much.
    fn add(&mut self, next: Footprint) -> Option<()> {
        self.reads += next.reads;
        let are_apart = self.gathered.is_disjoint(&next.used) && self.used.is_disjoint(&next.gathered);
        self.used.extend(next.used);
        self.gathered.extend(next.gathered);
        (are_apart && self.reads <= MAX_READS && self.used.len() <= MAX_SLOTS).then_some(())
    }
}

impl Gather<'_, '_> {
    /// Joins the batch's request number `first`, which is planned across shards as `task`, with those behind it. `None`: it goes alone.
    pub fn join_spanning(
        mut self,
        task: &Task,
        buf: &[u8],
        batch: &mut Batch,
        first: usize,
    ) -> Option<Joint> {
        if let Some(left) = self.session.unjoined.checked_sub(1) {
            self.session.unjoined = left;
            return None;
        }
        let prepared =
            self.begin(buf, batch, first).filter(|_| self.may_join() && self.at.end <= MAX_BYTES)?;
        let (requests, is_transaction) = match task {
            Task::Spanning(_) => (vec![prepared.args(buf).into()], false),
            Task::Transaction(planned) => {
                let Queued { requests, watched, denied, .. } = &planned.queued;
                let bytes = requests.iter().map(|args| args.encoded().len()).sum::<usize>();
                (watched.is_empty() && denied.is_empty() && bytes <= MAX_BYTES)
                    .then(|| (requests.clone(), true))?
            }
            _ => return None,
        };
        let queued = Queued { requests, ..Queued::default() };
        let footprint = Footprint::of(&queued)?;
        let mut joiners = vec![Joiner {
            bytes: self.at.clone(),
            entry: prepared.entry?,
            queued,
            is_transaction,
            spans: true,
            multi: None,
        }];
        self.take_joiners(&buf[self.at.end..], (batch, first + 1), footprint, &mut joiners);
        // Those behind the last one that spans slots need no hold.
        joiners.truncate(joiners.iter().rposition(|joiner| joiner.spans)? + 1);
        if joiners.len() < 2 {
            return None;
        }
        let requests = Vec::from_iter(joiners.iter().flat_map(Joiner::resolved));
        let planned = plan_spanning(self.turn, self.session, (self.router, self.admission), &requests, &[]);
        let spanning =
            planned.inspect_err(|_| self.session.unjoined = Joiner::count_spanning(&joiners)).ok()?;
        drop(requests);
        Some(Joint { spanning, joiners })
    }

    /// Whether every request would be executed and answered as the first is.
    fn may_join(&self) -> bool {
        let session = &*self.session;
        self.rules.gaps.is_none()
            && session.database == 0
            && session.is_undisturbed()
            && !session.stamped
            && !session.tracking.caching
            && session.transaction.watched().is_empty()
    }

    /// Takes whole requests and transactions out of `rest`, whose first request is the batch's number `next`.
    fn take_joiners(
        &mut self,
        mut rest: &[u8],
        (batch, mut next): (&mut Batch, usize),
        mut footprint: Footprint,
        joiners: &mut Vec<Joiner>,
    ) {
        let mut multi = None;
        let mut queued = Queued::default();
        self.at.start = self.at.end;
        loop {
            if next == batch.requests().len() && !batch.is_last() {
                batch.parse(rest, &mut RequestParser::default(), self.rules.limits, |_, _| None);
                next = 0;
            }
            let Some(prepared) = batch.requests().get(next) else { return };
            let args = prepared.args(rest);
            self.at.end += prepared.consumed();
            let entry = prepared
                .entry
                .filter(|entry| self.at.end <= MAX_BYTES && self.session.admits(entry, args).is_ok());
            let Some(entry) = entry else { return };
            match (entry.name, multi) {
                ("multi", None) => multi = Some(entry),
                ("exec", Some(_)) => {}
                _ if self.may_be_joiner(entry, args) => queued.requests.push(args.into()),
                _ => return,
            }
            rest = &rest[prepared.consumed()..];
            next += 1;
            if multi.is_some() && entry.name != "exec" {
                continue;
            }
            let Some(own) = Footprint::of(&queued) else { return };
            // A lone MGET or MSET is split, which is faster.
            let spans = own.used.len() > 1 && (multi.is_some() || !is_split(entry.command));
            if footprint.add(own).is_none() {
                return;
            }
            let queued = std::mem::take(&mut queued);
            joiners.push(Joiner {
                bytes: self.at.clone(),
                entry,
                queued,
                is_transaction: multi.is_some(),
                spans,
                multi: multi.take(),
            });
            self.at.start = self.at.end;
        }
    }

    /// A pop would not wait, no leader would confirm the version of an absent key, and all would be let into the room that is left.
    fn may_be_joiner(&self, entry: &Entry, args: Args<'_>) -> bool {
        let command = entry.command;
        entry.session.is_none()
            && entry.why_unbatched(false).is_none()
            && !command.flags.has(Flags::BLOCKING)
            && !command.flags.has(Flags::NO_MULTI)
            && version_position(args).is_none()
            && command.grows.is_none()
            && !command.may_allocate()
            && Side::of(0, command, args, self.turn.databases()) == Side::Zero
            && (!command.splits || is_split(command))
    }
}
