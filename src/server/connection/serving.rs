//! The middle of a turn: whole requests go through the dispatcher, until one has to wait or there are enough replies to write.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotcast_session::entry::Entry;
use slotcast_wire::request::{Limits, ProtocolError, RequestParser};
use tracing::debug;

use crate::server::connection::batch::{Batch, Prepared};
use crate::server::connection::input::Input;
use crate::server::connection::{Connection, Halt, Scratch, WRITE_BYTES};
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::step::{Step, Task};
use crate::server::wait::pending::{Awaited, Deadlines, Pending};

impl Connection {
    /// Executes what is whole of the kept input.
    pub(super) fn serve_kept(&mut self, scratch: &mut Scratch) -> Halt {
        let mut input = std::mem::take(&mut self.input);
        let (mut at, leader) = (0, self.deadlines.leader);
        let halt = loop {
            at = self.conclude_due(&mut input, at, &mut scratch.output);
            if let Some(pending) = Pending::unfinished(&mut input, at) {
                break Halt::Wait(pending);
            }
            let due = input.gap(at);
            let gaps = input.has_replies().then_some(&input);
            let (consumed, halt) =
                self.serve(&input[due.clone()], gaps, &mut scratch.output, &mut scratch.batch);
            at = due.start + consumed;
            if !matches!(halt, Halt::Starved) || at < due.end || !input.has_replies() {
                break halt;
            }
        };
        input.consume(at);
        if input.has_replies() {
            self.deadlines.leader = leader;
        }
        self.input = input;
        // Not while a request waits: what it has submitted is answered first.
        if matches!(halt, Halt::Starved) && self.exceeds_input_limit() { Halt::Close } else { halt }
    }

    /// Executes the whole requests of `buf`, which may be the first of some `gaps`; returns how many bytes they took.
    pub(super) fn serve(
        &mut self,
        buf: &[u8],
        gaps: Option<&Input>,
        out: &mut Vec<u8>,
        batch: &mut Batch,
    ) -> (usize, Halt) {
        let limits = self.limits();
        let Self { session, outbox, parser, confirmed, deadlines, routed_by, refused, recorded, .. } = self;
        let server = &self.server;
        let (shards, stand_ins) =
            (server.shards.load(), session.port.standalone.then(|| server.stand_ins.load()));
        let confirmed = if stand_ins.is_some() { confirmed.clone() } else { std::mem::take(confirmed) };
        let stand_ins = stand_ins.as_deref().map(Arc::as_ref);
        let client = Requester { session, outbox, out };
        let mut dispatch = Dispatch::new(server, client, &shards, stand_ins, confirmed);
        if self.delay.holds(&dispatch.turn, dispatch.client.session, recorded.is_split) {
            return (0, Halt::Held);
        }
        dispatch.client.session.client.last_active.store(dispatch.turn.now, Relaxed);
        dispatch.resume(*recorded, self.queue_head.take());
        dispatch.follows_write = std::mem::take(&mut self.follows_write);
        dispatch.expect_requests(&mut self.written, deadlines);
        let (at, halt) = dispatch_all(&mut dispatch, (buf, gaps), (parser, &limits), batch, refused);
        if at > 0 {
            *deadlines = Deadlines::default();
        }
        *recorded = dispatch.recorder().recorded;
        if halt.keeps_confirmations() {
            self.confirmed = std::mem::take(&mut dispatch.turn.confirmed);
        }
        dispatch.client.session.show();
        *routed_by = dispatch.turn.view.take();
        (at, unless_lease_ran_out(&mut dispatch, halt))
    }
}

/// Parses and dispatches the requests of `buf`: the bytes that are done with, and how the turn ends. Sets `refused` at bytes that
/// are no request.
#[inline]
fn dispatch_all(
    dispatch: &mut Dispatch<'_>,
    (buf, gaps): (&[u8], Option<&Input>),
    (parser, limits): (&mut RequestParser, &Limits),
    batch: &mut Batch,
    refused: &mut bool,
) -> (usize, Halt) {
    let server = dispatch.turn.server;
    let was_logged_in = dispatch.client.session.login.is_authenticated();
    let mut at = 0;
    let halt = 'turn: loop {
        let keyspace_of = |command: &_, slot| dispatch.router().keyspace_of(&dispatch.turn, command, slot);
        let error = batch.parse(&buf[at..], parser, limits, keyspace_of);
        let tracked = server.invalidation.table();
        batch.prefetch(&buf[at..], keyspace_of, |key| tracked.prefetch(key));
        for (number, prepared) in batch.requests().iter().enumerate() {
            let consumed = prepared.consumed();
            if dispatch.follows_write
                && let Some(entry) = ahead_of_write(dispatch, &batch.requests()[number..])
            {
                *parser = RequestParser::default();
                let run = dispatch.gather(limits, gaps).submit_ahead_of_write(&buf[at..], batch, number);
                let pending =
                    |run| Pending { entry, length: consumed, took: None, awaited: Awaited::Run(run) };
                break 'turn run.map(pending).map_or(Halt::Full, Halt::Wait);
            }
            match dispatch.request(prepared, &buf[at..]) {
                Step::Done if dispatch.client.out.len() < WRITE_BYTES => at += consumed,
                Step::Done => {
                    // Enough to write first; what was parsed ahead is parsed again.
                    *parser = RequestParser::default();
                    at += consumed;
                    break 'turn Halt::Full;
                }
                step => {
                    // The parser has run ahead of what is executed: it begins anew behind it.
                    *parser = RequestParser::default();
                    let (taken, halt) = defer(dispatch, step, &buf[at..], (batch, number), limits, gaps);
                    at += taken;
                    break 'turn halt;
                }
            }
        }
        at += batch.blank();
        match error {
            // It was parsed within a stranger's limits, behind the AUTH that has lifted them.
            Some(_) if !was_logged_in && dispatch.client.session.login.is_authenticated() => {
                *parser = RequestParser::default();
                break Halt::Full;
            }
            Some(error) => {
                *refused = true;
                break refuse(dispatch, error);
            }
            None if batch.is_last() => break Halt::Starved,
            None if dispatch.client.out.len() >= WRITE_BYTES => break Halt::Full,
            None => {}
        }
    };
    (at, halt)
}

/// The row of the first request, if that can share the round of a write behind it. It then waits for that write's disks, so this is
/// only for requests that were pipelined behind a write anyway.
fn ahead_of_write(dispatch: &mut Dispatch<'_>, requests: &[Prepared]) -> Option<&'static Entry> {
    let entry = requests.first()?.entry.filter(|entry| dispatch.may_precede_write(entry))?;
    dispatch.follows_write = false;
    dispatch.client.session.last_command = entry.name;
    requests.iter().filter_map(|next| next.entry).any(|next| next.command.is_write()).then_some(entry)
}

/// What follows from a request that was not finished at once: the bytes that are done with, and how the turn ends.
fn defer(
    dispatch: &mut Dispatch<'_>,
    step: Step,
    rest: &[u8],
    (batch, number): (&mut Batch, usize),
    limits: &Limits,
    gaps: Option<&Input>,
) -> (usize, Halt) {
    let (entry, length) = (batch.requests()[number].entry, batch.requests()[number].consumed());
    let (entry, awaited) = match (entry, step) {
        (_, Step::Close) => return (length, Halt::Close),
        (None, _) | (_, Step::Done) => return (length, Halt::Full),
        (Some(entry), Step::Propose(shard)) => {
            (entry, Awaited::Run(dispatch.gather(limits, gaps).submit(&shard, rest, batch, number)))
        }
        (Some(entry), Step::Wait(task @ Task::Afar(Afar::Split(_)))) => {
            let run = dispatch.gather(limits, gaps).submit_split(rest, batch, number);
            (entry, run.map_or(Awaited::Task(task), Awaited::Run))
        }
        (Some(entry), Step::Wait(task)) if task.spans_slots() => {
            let joint = dispatch.gather(limits, gaps).join_spanning(&task, rest, batch, number);
            (entry, joint.map_or(Awaited::Task(task), |joint| Awaited::Joint(Box::new(joint))))
        }
        (Some(entry), Step::Wait(Task::Transaction(mut planned))) => {
            let run = dispatch.gather(limits, gaps).submit_transaction(&mut planned, rest, batch, number);
            (entry, run.map_or(Awaited::Task(Task::Transaction(planned)), Awaited::Run))
        }
        (Some(entry), Step::Retry(obstacle)) => (entry, Awaited::Obstacle(obstacle)),
        (Some(entry), Step::Wait(task)) => (entry, Awaited::Task(task)),
    };
    (0, Halt::Wait(Pending { entry, length, took: dispatch.recorder().took(), awaited }))
}

/// Takes a turn's replies back, and closes its connection, if they may be stale.
#[inline]
fn unless_lease_ran_out(dispatch: &mut Dispatch<'_>, halt: Halt) -> Halt {
    if dispatch.client.out.is_empty() || !dispatch.router().leases().has_any_expired() {
        return halt;
    }
    debug!(client = dispatch.client.session.client.id, "closed: the lease ran out during its reads");
    dispatch.client.out.clear();
    dispatch.client.outbox.amendments.take();
    Halt::Close
}

fn refuse(dispatch: &mut Dispatch<'_>, error: ProtocolError) -> Halt {
    dispatch.client.reply().error(&format!("ERR {error}"));
    Halt::Close
}
