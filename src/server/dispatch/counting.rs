//! Counting and timing requests: INFO's commandstats, errorstats and latencystats, SLOWLOG and LATENCY.
//!
//! A request is counted as a call when it begins, which is all that GET and SET pay. Errors are counted from the bytes of the
//! replies, whoever has written them: behind a request that is answered at once, behind each request of a transaction, and at
//! the end of a wait. A request that turns out not to have executed is taken back.

use std::ops::Range;
use std::time::{Duration, Instant};

use slotcast_base::metrics::calls::{Calls, Figures, SAMPLED};
use slotcast_base::metrics::latency::Event;
use slotcast_base::metrics::slow::{Slow, shortened};
use slotcast_command::spec::Flags;
use slotcast_session::Session;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::sampling::pace;
use slotcast_session::secrets::redacted;
use slotcast_session::table::{entry_of, find, find_full};
use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

use crate::server::connection::Connection;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::{Dispatch, Step};
use crate::server::wait::frames::{first_reply, replies};
use crate::server::wait::pending::{Deferred, Pending, Run};

/// How the errors begin with which a request is refused before it executes (`rejected_calls`).
const REJECTIONS: [&str; 13] = [
    "NOAUTH ",
    "NOPERM ",
    "MOVED ",
    "ASK ",
    "CROSSSLOT ",
    "CLUSTERDOWN ",
    "TRYAGAIN ",
    "OOM ",
    "READONLY ",
    "BUSY ",
    "ERR Can't execute '",
    "ERR Command not allowed inside a transaction",
    "ERR Transaction is too large",
];

/// A request that is timed, sampled or both.
#[derive(Clone, Copy)]
pub(super) struct Begun {
    at: Instant,
    /// For its command's figures.
    is_timed: bool,
    /// If it is sampled, the requests that it stands for.
    weight: Option<u32>,
}

impl Dispatch<'_> {
    /// A request begins: counts it unless [`Self::end`] does, and looks at the clock if it is to be timed or sampled.
    #[inline]
    pub(super) fn begin(&self, entry: &Entry) -> Option<Begun> {
        let is_timed = entry.may_be_slow
            || Calls::of(self.calls, entry.number).call().is_multiple_of(SAMPLED)
            || self.times_all;
        let weight = pace::pick();
        (is_timed || weight.is_some()).then(|| Begun { at: Instant::now(), is_timed, weight })
    }

    /// It has come as far as `step`, and was timed, sampled or answered with an error at `mark`.
    #[cold]
    pub(super) fn end(
        &mut self,
        entry: &Entry,
        args: Args<'_>,
        begun: Option<Begun>,
        mark: usize,
        step: &mut Step,
    ) {
        let (took, figures) = (begun.map(|begun| begun.at.elapsed()), Calls::of(self.calls, entry.number));
        if entry.may_be_slow {
            figures.call();
        }
        if entry.name == "config|set" {
            let live = self.server.context.config.live();
            (self.slower_than, self.notes_from) =
                (live.slowlog_log_slower_than, live.latency_monitor_threshold);
            self.times_all = live.times_every_request();
        }
        let is_rejected = count_error(&self.server.context, Some(figures), self.written(mark));
        let is_queued = self.session.transaction.is_open() && !entry.at_once;
        let Some((begun, took)) = begun.zip(took).filter(|_| !is_rejected) else { return };
        if let (Some(weight), Step::Done, None) = (begun.weight, &*step, entry.session) {
            self.sample(entry, args, mark, took, weight);
        }
        if is_queued || !begun.is_timed {
            return;
        }
        match step {
            Step::Park(_) | Step::AwaitMove | Step::AwaitRoom | Step::AwaitScript | Step::Confirm(_) => {}
            Step::Queue(place) => {
                self.note_time(entry, took);
                place.took = Some(took);
            }
            step => {
                let took = if let Step::Sleep(time) = step { took.saturating_add(*time) } else { took };
                self.note_time(entry, took);
                if took >= self.slower_than {
                    note_slow(&self.server.context, self.session, entry, args, took);
                }
            }
        }
    }

    /// Answers a request that names no command, or has too few or too many arguments.
    #[cold]
    pub(super) fn malformed(&mut self, args: Args<'_>) -> Step {
        let (mark, named) = (self.out.len(), find(args.name()));
        let step = self.request(args);
        count_error(&self.server.context, None, self.written(mark));
        let entry = match args.get(1) {
            Some(word) => named
                .and_then(|entry| if entry.subcommands.is_empty() { named } else { entry.subcommand(word) }),
            None => named,
        };
        if let Some(figures) = entry.map(|entry| Calls::of(self.calls, entry.number)) {
            figures.call();
            figures.reject();
        }
        step
    }

    /// The reply at `mark` is about to be dropped (CLIENT REPLY).
    pub(super) fn count_muted(&self, entry: Option<&Entry>, mark: usize) {
        count_error(
            &self.server.context,
            entry.map(|entry| Calls::of(self.calls, entry.number)),
            self.written(mark),
        );
    }

    /// A request has been queued: it counts if its transaction executes.
    pub(super) fn count_queued(&self, entry: &Entry) {
        Calls::of(self.calls, entry.number).withdraw();
    }

    /// A request of a transaction has executed, and its reply is at `mark`.
    pub(super) fn count_executed(&self, entry: &Entry, args: Args<'_>, mark: usize) {
        self.count_untimed(entry, args);
        count_error(&self.server.context, Some(Calls::of(self.calls, entry.number)), self.written(mark));
    }

    /// A request goes to the log behind another, without passing [`Self::prepared`].
    #[inline]
    pub(super) fn count_gathered(&self, entry: &Entry, args: Args<'_>) {
        self.count_untimed(entry, args);
        if self.is_attended {
            self.show(entry, args);
        }
    }

    /// Whether somebody would see a request twice that is counted, taken back and counted again.
    pub(super) fn shows_each(&self) -> bool {
        self.is_attended || self.slower_than.is_zero()
    }

    /// Only a slow log that keeps every request keeps one whose time is not known.
    #[inline]
    fn count_untimed(&self, entry: &Entry, args: Args<'_>) {
        Calls::of(self.calls, entry.number).call();
        if self.slower_than.is_zero() {
            note_slow(&self.server.context, self.session, entry, args, Duration::ZERO);
        }
    }

    fn note_time(&self, entry: &Entry, took: Duration) {
        Calls::of(self.calls, entry.number).took(took, !entry.may_be_slow && !self.times_all);
        if took >= self.notes_from && !self.notes_from.is_zero() {
            let (context, event) =
                (&self.server.context, if entry.may_be_slow { Event::Command } else { Event::FastCommand });
            context.metrics.latencies.note(event, took, self.notes_from, context.clock.machine() / 1000);
        }
    }

    fn written(&self, mark: usize) -> &[u8] {
        self.out.get(mark..).unwrap_or_default()
    }
}

impl Connection {
    /// A wait is over: its replies are in the output from `mark` on, and its requests are still in the input.
    pub(crate) fn count_settled(&self, pending: &Pending, deferred: &Deferred, mark: usize) {
        let context = &*self.server.context;
        let figures = |entry: &Entry| Calls::of(context.metrics.calls.here(), entry.number);
        let answered = match (pending, deferred) {
            // It was held back before it was counted.
            (Pending::Step(Step::Pause, _), _) | (_, Deferred::Later | Deferred::Close) => return,
            (_, Deferred::Again) => 0,
            (_, Deferred::Answered { consumed }) => *consumed,
        };
        let (Pending::Run(Run { consumed, .. }) | Pending::Step(_, consumed)) = *pending;
        if answered < consumed {
            self.input
                .unexecuted(answered..consumed)
                .flat_map(entries)
                .for_each(|entry| figures(entry).withdraw());
        }
        match pending {
            _ if matches!(deferred, Deferred::Again) => return,
            Pending::Step(Step::Queue(place), _) => {
                let args = place.waiter.request().1;
                if let Some(took) =
                    place.took.filter(|took| *took >= context.config.live().slowlog_log_slower_than)
                    && let Ok(entry) = entry_of(args)
                {
                    note_slow(context, &self.session, entry, args, took);
                }
            }
            Pending::Run(Run { sampled: Some(sampled), .. }) => self.sample_replicated(*sampled),
            _ => {}
        }
        let written = self.output.get(mark..).unwrap_or_default();
        if answered > 0 && matches!(pending, Pending::Step(Step::Afar(Afar::Split), _)) {
            // Its parts have been sampled.
            self.count_errors(0..answered, written);
        } else if answered > 0 {
            self.count_answered(0..answered, written);
        } else if written.contains(&b'-') {
            // Its request has left the input.
            let entry = find_full(self.session.last_command.as_bytes());
            count_error(context, entry.map(figures), first_reply(written).0);
        }
    }

    /// So many requests of a run were executed. The turn has counted the first.
    pub(crate) fn count_run(&self, executed: usize) {
        if executed > 1 {
            self.server.context.metrics.commands_processed.add(executed as u64 - 1);
        }
    }

    /// A part of the input has these replies.
    pub(crate) fn count_answered(&self, requests: Range<usize>, written: &[u8]) {
        self.sample_answered(self.input.get(requests.clone()).unwrap_or_default(), written);
        self.count_errors(requests, written);
    }

    /// Counts the errors among the replies to a part of the input.
    fn count_errors(&self, requests: Range<usize>, written: &[u8]) {
        let context = &*self.server.context;
        if written.contains(&b'-') && replies(written).any(|reply| reply.starts_with(b"-")) {
            for (entry, reply) in entries(self.input.get(requests).unwrap_or_default()).zip(replies(written))
            {
                count_error(context, Some(Calls::of(context.metrics.calls.here(), entry.number)), reply);
            }
        }
    }
}

/// Counts a reply if it is an error; whether its request was rejected, and so has not executed.
fn count_error(context: &Context, figures: Option<&Figures>, reply: &[u8]) -> bool {
    let Some(error) = reply.strip_prefix(b"-") else { return false };
    let line = String::from_utf8_lossy(error.split(|byte| *byte == b'\r').next().unwrap_or_default());
    context.metrics.note_error(&line);
    // A script that passes on the refusal of one of its calls has executed.
    let is_rejected = REJECTIONS.iter().any(|start| line.starts_with(start)) && !line.contains(" script: ");
    figures.into_iter().for_each(if is_rejected { Figures::reject } else { Figures::fail });
    is_rejected
}

#[cold]
fn note_slow(context: &Context, session: &Session, entry: &Entry, args: Args<'_>, took: Duration) {
    if entry.command.flags.has(Flags::SKIP_SLOWLOG) {
        return;
    }
    let slow = Slow {
        id: 0,
        at: context.clock.machine() / 1000,
        took,
        args: shortened(redacted(entry, args)),
        address: session.client.addr.to_string(),
        name: session.client.profile.lock().name.clone(),
    };
    context.metrics.slow.note(slow, context.config.live().slowlog_max_len);
}

/// The commands of requests that have been dispatched already.
fn entries(mut requests: &[u8]) -> impl Iterator<Item = &'static Entry> {
    let (mut parser, mut request) = (RequestParser::default(), Request::default());
    std::iter::from_fn(move || {
        loop {
            let here = requests;
            match parser.parse(here, &Limits::TRUSTED, &mut request).ok()? {
                Parsed::Incomplete => return None,
                Parsed::Blank(length) => requests = here.get(length..)?,
                Parsed::Request(length) => {
                    requests = here.get(length..)?;
                    return entry_of(request.args(here)).ok();
                }
            }
        }
    })
}
