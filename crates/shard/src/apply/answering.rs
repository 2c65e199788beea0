//! Answering a connection's write batch while its entry is applied: the replies to its writes, and the reads between them.

use std::sync::Arc;

use slotcast_command::needs::needs;
use slotcast_command::reply_limit::share_limit;
use slotcast_command::table;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::{Priority, is_contended};
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};

use crate::apply::entry::Entry;
use crate::apply::machine::ShardMachine;
use crate::asker::{Asker, Occasion, PieceReply, RELAYED};
use crate::blocking::waiters::Waiter;
use crate::forwarding::answered::publish;
use crate::forwarding::kept::MAX_SPARE;
use crate::forwarding::trailing::{MAX_REPLY_BYTES, TrailingReads};
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::Unit;
use crate::reply_size::{BATCH_REPLY_BYTES, estimate};
use crate::script::job::Performed;
use crate::script::renewal::lapses_between;
use crate::stopwatch::Stopwatch;

/// Bytes that most replies to writes fit in.
const SHORT_REPLY: usize = 8;

/// Replaces the step's reply at `mark` by an error if the piece's replies are too long together. A transaction gets one for each
/// of its `requests`, since its connection counts them.
#[inline]
fn limit_replies(bytes: &mut Vec<u8>, mark: usize, is_write: bool, requests: Option<usize>) {
    let length = bytes.len();
    share_limit(&mut Reply::new(bytes, Proto::Resp2), (0, mark), is_write);
    let error = mark..bytes.len();
    for _ in 1..requests.filter(|_| error.end < length).unwrap_or(1) {
        bytes.extend_from_within(error.clone());
    }
}

impl ShardMachine {
    /// Executes a piece; whom to answer, and what.
    pub(super) fn piece(&self, mut piece: Piece, entry: &mut Entry<'_>) -> (ReturnAddress, PieceReply) {
        let mut bytes = Vec::with_capacity(SHORT_REPLY * piece.steps.len());
        let asker = piece.asker;
        let (mut transaction, mut refused, mut answered) = (None, Vec::new(), 0);
        let (count, reads_from) = (piece.steps.len(), piece.last_reads());
        let most = if !entry.here && asker.author == Some(RELAYED) { MAX_SPARE } else { usize::MAX };
        entry.stopwatch = asker.author.map(|_| Stopwatch::start()).unwrap_or_default();
        for step in std::mem::take(&mut piece.steps) {
            let (asker, database) = piece.setting_of(answered);
            let (mark, is_write) = (bytes.len(), !matches!(step, PieceStep::Read(_)));
            let mut reply = Reply::new(&mut bytes, piece.proto);
            let mut ends = None;
            match step {
                _ if entry.is_void || is_write && entry.left == Some(0) => break,
                // Their connection executes them when it has sent these replies.
                _ if mark > most || mark > BATCH_REPLY_BYTES && answered >= reads_from => break,
                PieceStep::Tagged(_) => {
                    self.tag(piece.trailing.take(), entry, &mut reply);
                    answered = count;
                    break;
                }
                PieceStep::Logged | PieceStep::Condition(_) => ends = self.step(entry, asker, &mut reply),
                PieceStep::Fills(count) => self.fills(count, entry, &mut reply),
                PieceStep::Awaited(waiter) => {
                    if !self.awaited(&waiter, entry, asker, &mut reply) {
                        return (piece.reply, PieceReply::Nothing);
                    }
                }
                PieceStep::Read(args) => {
                    let read = (args.as_args(), database);
                    let can_wait = answered >= reads_from || entry.left == Some(0);
                    if can_wait && self.is_put_off(read, asker, mark, entry) {
                        break;
                    }
                    self.read(read, entry, asker, &mut reply);
                }
                PieceStep::Rehearsed(performed) => {
                    ends = self.rehearsed(*performed, entry, asker, &mut bytes)
                }
                PieceStep::Refused(slot) => entry.refused = Some(slot),
                PieceStep::Script(job) if entry.left.is_some() => {
                    ends = self.step(entry, asker, &mut reply);
                    publish(&*job.caller, &std::mem::take(&mut entry.messages));
                    let mut stamp = Vec::new();
                    self.shard.database(database).put_stamp(&job, (asker, entry.index), &mut stamp);
                    bytes.splice(mark..mark, stamp.into_iter().filter(|_| entry.refused.is_none()));
                }
                PieceStep::Script(_) | PieceStep::Cut => break,
            }
            limit_replies(&mut bytes, mark, is_write, ends.iter().flatten().map(Vec::len).next());
            transaction = ends.or(transaction);
            // The other replicas know of no read, so a refused one holds no message back.
            match entry.refused.take().inspect(|_| refused.push(answered)) {
                Some(_) if is_write => piece.reply.note_refusal(answered),
                _ => piece.reply.note_step(answered, matches!(transaction, Some(Some(_)))),
            }
            if count > 1 && !asker.is_quick {
                entry.stopwatch.end_step(answered);
            }
            answered += 1;
        }
        let times = std::mem::take(&mut entry.stopwatch).stop();
        // A condition stands at the beginning of a piece.
        if entry.is_void || count > 0 && refused.len() == answered {
            return (piece.reply, PieceReply::NotLeader);
        }
        let reply = PieceReply::Applied { bytes, transaction, index: entry.index, refused, times };
        (piece.reply, reply.up_to(answered, count))
    }

    /// Executes a tag that this node has proposed, with its batch. That takes no trailing reads if it has counted before.
    fn tag(&self, trailing: Option<Box<TrailingReads>>, entry: &mut Entry<'_>, reply: &mut Reply<'_>) {
        entry.trailing = trailing;
        self.unit(entry, Asker::default(), reply);
        entry.trailing = None;
    }

    /// Executes the effects of a job that has run on this node, and appends its replies.
    fn rehearsed(
        &self,
        performed: Performed,
        entry: &mut Entry<'_>,
        asker: Asker,
        out: &mut Vec<u8>,
    ) -> Option<Option<Vec<usize>>> {
        entry.stopwatch.add(performed.answer.took);
        if performed.has_unit {
            self.unit(entry, asker, &mut Reply::new(out, Proto::Resp2));
        }
        self.shard.remember_all(&performed.answer.read, asker);
        self.shard.put_stamp(&performed.job, (asker, entry.index), out);
        performed.job.answer(performed.answer, out)
    }

    /// Executes early fills, whose clients have their replies already.
    fn fills(&self, count: usize, entry: &mut Entry<'_>, reply: &mut Reply<'_>) {
        let mark = reply.mark();
        for _ in 0..count {
            self.unit(entry, Asker::default(), reply);
            reply.truncate(mark);
        }
    }

    /// Executes the request of somebody who has waited for an element; false: there was none.
    fn awaited(
        &self,
        waiter: &Arc<Waiter>,
        entry: &mut Entry<'_>,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) -> bool {
        let occasion = entry.occasion(asker);
        let (request, unit) = (waiter.request(), Unit::Request(waiter.encoded()));
        let database =
            entry.units.next(&self.shard.keyspace).map_or(0, |(parsed, _)| parsed.selection.database);
        let shard = self.shard.database(database);
        entry.refused = self.shard.refused([(database, request)], 1, occasion);
        if entry.refused.is_some() {
            shard.waiters.answered(waiter, false);
            return true;
        }
        let is_served = shard.serve(waiter, occasion, reply);
        if let (Some(departure), 0) = (&mut entry.departure, database) {
            departure.note(&self.shard.keyspace, &unit, &[request], occasion);
        }
        is_served
    }

    /// Whether a read that no write follows is left to its connection, behind so many bytes of replies.
    fn is_put_off(&self, read: (Args<'_>, u32), asker: Asker, written: usize, entry: &Entry<'_>) -> bool {
        // The probe comes first, since the look at deadlines locks the slot.
        asker.author == Some(RELAYED) && !self.is_prompt(read, written) || self.may_be_renewed(read, entry)
    }

    /// Whether a trailing read would not hold up apply. Its sender could neither probe its locks nor weigh its keys.
    fn is_prompt(&self, (args, database): (Args<'_>, u32), written: usize) -> bool {
        let Some(command) = table::row_of(args) else { return false };
        let Ok(needs) = needs(command, args).map(Needs::closed) else { return false };
        let shard = self.shard.database(database);
        if is_contended() && shard.keyspace.probe(needs.locks(), Priority::New).is_err() {
            return false;
        }
        written.saturating_add(estimate(&shard.lock(&needs, 0), command, args)) <= MAX_REPLY_BYTES
    }

    /// Whether a read would find a key expired that a script [may still renew](crate::script::renewal). Only the leader knows its scripts.
    fn may_be_renewed(&self, (args, database): (Args<'_>, u32), entry: &Entry<'_>) -> bool {
        let lapses = |command| {
            lapses_between(self.shard.database(database), (command, args), (0, entry.now), |_| true)
        };
        (!entry.here || self.shard.keyspace.reserved.is_any()) && table::row_of(args).is_some_and(lapses)
    }

    /// Executes a read that stands between writes.
    fn read(
        &self,
        (args, database): (Args<'_>, u32),
        entry: &mut Entry<'_>,
        asker: Asker,
        reply: &mut Reply<'_>,
    ) {
        let Some(command) = table::row_of(args) else { return };
        let occasion =
            Occasion { rules: entry.rules, ..Occasion::local(entry.now, self.shard.stamp.seed(), asker) };
        if let Ok(needs) = needs(command, args).map(Needs::closed) {
            let shard = self.shard.database(database);
            entry.refused = shard.unavailable(&needs);
            if entry.refused.is_none() {
                shard.observer.looked_up(shard.read((command, args), &needs, occasion, reply));
            }
        }
    }
}
