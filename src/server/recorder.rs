//! The end of every request: INFO's counters, commandstats, errorstats and latencystats, SLOWLOG, LATENCY, MONITOR and sampling.
//!
//! A request is recorded once, when it has its reply, however often it was tried and whichever way it took. Errors are told from
//! the bytes of the reply, whoever has written them. Most requests need nothing but [`Recorder::count`].

use std::time::{Duration, Instant};

use slotcast_base::metrics::calls::{Calls, Figures};
use slotcast_base::metrics::latency::Event;
use slotcast_base::metrics::slow::{Slow, shortened};
use slotcast_command::spec::Flags;
use slotcast_config::setting::Live;
use slotcast_keyspace::locked::Lookups;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::sampling::traffic::Sample;
use slotcast_session::secrets::redacted;
use slotcast_shard::stopwatch::Times;
use slotcast_wire::args::Args;

use crate::server::Server;
use crate::server::split::Split;
use crate::server::wait::frames::{first_reply, replies};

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

/// A request and its reply.
pub struct Ended<'r> {
    pub entry: &'r Entry,
    pub args: Args<'r>,
    pub reply: &'r [u8],
    /// How long it took to execute, if that is known.
    pub took: Option<Duration>,
    /// If it is [sampled](slotcast_session::sampling), the requests that it stands for.
    pub weight: Option<u32>,
}

/// What a connection remembers of its first unanswered request from one attempt to the next.
#[derive(Clone, Copy, Default)]
pub struct Recorded {
    /// MONITOR has shown it, ahead of a wait or of its script's calls.
    pub is_shown: bool,
    /// It executes as other requests, one for each slot or each key. Those are sampled, and recorded no further.
    pub is_split: bool,
}

impl Recorded {
    /// Ends what held for one request only, and takes its reply at `mark` back if the client wants none (CLIENT REPLY).
    pub fn end_request(&mut self, session: &mut Session, name: &str, (out, mark): (&mut Vec<u8>, usize)) {
        self.is_shown = false;
        session.finish_request(name, out, mark);
    }
}

/// Records the requests of one turn. The node's counters follow when it is dropped.
pub struct Recorder<'a> {
    server: &'a Server,
    calls: &'a [Figures],
    slower_than: Duration,
    /// LATENCY notes those that take as long as this; zero: none.
    notes_from: Duration,
    /// Every request is timed and [finished](Recorder::finish).
    pub looks_at_all: bool,
    pub recorded: Recorded,
    processed: u64,
    /// How long the last request took to come as far as it has, if it was timed.
    took: Option<Duration>,
    /// The keys that the turn's reads looked up.
    pub lookups: Lookups,
}

impl<'a> Recorder<'a> {
    /// One that has recorded nothing yet.
    pub fn new(server: &'a Server, live: &Live, recorded: Recorded) -> Self {
        let (slower_than, notes_from, looks_at_all, processed, lookups) = Default::default();
        let calls = server.context.metrics.calls.here();
        let mut recorder = Self {
            server,
            calls,
            slower_than,
            notes_from,
            looks_at_all,
            recorded,
            processed,
            took: None,
            lookups,
        };
        recorder.follow(live);
        recorder
    }

    /// CONFIG SET and MONITOR hold for the requests right behind them.
    pub fn follow(&mut self, live: &Live) {
        (self.slower_than, self.notes_from) = (live.slowlog_log_slower_than, live.latency_monitor_threshold);
        self.looks_at_all = live.times_every_request() || self.server.monitors.look_on();
    }

    /// Whether the figures of a command want the time of its next call.
    #[inline]
    pub fn wants_time(&self, entry: &Entry) -> bool {
        entry.may_be_slow || self.looks_at_all || Calls::of(self.calls, entry.number).is_due()
    }

    /// Notes how long a request has taken so far, if it was timed from `begun`.
    #[inline]
    pub fn note_time(&mut self, begun: Option<Instant>) {
        self.took = begun.map(|begun| begun.elapsed());
    }

    /// The time that was last [noted](Recorder::note_time).
    #[inline]
    pub fn took(&self) -> Option<Duration> {
        self.took
    }

    /// Whether [`Recorder::count`] is enough for requests that took so long together, and have these replies.
    pub fn are_ordinary(&self, took: Duration, written: &[u8]) -> bool {
        let has_errors = || written.contains(&b'-') && replies(written).any(|reply| reply.starts_with(b"-"));
        !self.looks_at_all && took < self.slower_than && !has_errors()
    }

    /// A request has executed.
    #[inline]
    pub fn count(&mut self, entry: &Entry, took: Option<Duration>) {
        if self.recorded.is_split {
            return;
        }
        let (figures, took) = (Calls::of(self.calls, entry.number), took.filter(|_| self.wants_time(entry)));
        figures.call();
        self.processed += 1;
        if let Some(took) = took {
            figures.took(took, !entry.may_be_slow && !self.looks_at_all);
        }
    }

    /// A request has its reply.
    pub fn finish(&mut self, session: &Session, Ended { entry, args, reply, took, weight }: Ended<'_>) {
        let context = &self.server.context;
        // A script that passes on the refusal of one of its calls has executed.
        let is_rejection = |line: &String| {
            REJECTIONS.iter().any(|start| line.starts_with(start)) && !line.contains(" script: ")
        };
        if error_of(reply).as_ref().is_some_and(is_rejection) {
            return self.reject(Some(entry), reply);
        }
        if let (Some(weight), None) = (weight, entry.session) {
            let (command, database, reply_bytes) = (entry.command, session.database, reply.len());
            let sample = Sample { command, args, database, reply_bytes, took, weight };
            context.samples.traffic.note(&sample, context.clock.now());
        }
        if self.recorded.is_split {
            return;
        }
        self.count(entry, took);
        self.note_failure(entry, reply);
        self.note_slow(session, (entry, args), took.unwrap_or_default());
        if !self.recorded.is_shown {
            self.show(session, entry, args);
        }
    }

    /// A request over several slots counts once, and each of its parts is a sample of its own slot.
    pub fn finish_split(&mut self, session: &Session, ended: Ended<'_>) {
        self.finish(session, Ended { weight: None, ..ended });
        let Some(Ok(split)) = ended.weight.map(|_| Split::of(ended.entry.command, ended.args)) else {
            return;
        };
        let reply = &ended.reply[..ended.reply.len() / split.slots().count().max(1)];
        let was_split = std::mem::replace(&mut self.recorded.is_split, true);
        for part in split.requests() {
            self.finish(session, Ended { args: part.as_args(), reply, ..ended });
        }
        self.recorded.is_split = was_split;
    }

    /// Counts the reply of an executed request, if it is an error.
    pub fn note_failure(&self, entry: &Entry, reply: &[u8]) {
        if let Some(line) = error_of(reply) {
            self.server.context.metrics.note_error(&line);
            Calls::of(self.calls, entry.number).fail();
        }
    }

    /// A request was refused before it could execute; `entry`: the command that it names, if any.
    #[cold]
    pub fn reject(&self, entry: Option<&Entry>, reply: &[u8]) {
        if let Some(line) = error_of(reply).filter(|_| !self.recorded.is_split) {
            self.server.context.metrics.note_error(&line);
            entry.iter().for_each(|entry| Calls::of(self.calls, entry.number).reject());
        }
    }

    /// Shows the monitors admitted requests before their end, once.
    pub fn show_ahead<'r>(
        &mut self,
        session: &Session,
        all: impl IntoIterator<Item = (&'r Entry, Args<'r>)>,
    ) {
        if self.looks_at_all && !self.recorded.is_split && !self.recorded.is_shown {
            self.recorded.is_shown = true;
            all.into_iter().for_each(|(entry, args)| self.show(session, entry, args));
        }
    }

    fn show(&self, session: &Session, entry: &Entry, args: Args<'_>) {
        self.server.show_call(session.database, &session.client.addr, entry, args);
    }

    fn note_slow(&self, session: &Session, (entry, args): (&Entry, Args<'_>), took: Duration) {
        let context = &self.server.context;
        if took >= self.notes_from && !self.notes_from.is_zero() {
            let event = if entry.may_be_slow { Event::Command } else { Event::FastCommand };
            context.metrics.latencies.note(event, took, self.notes_from, context.clock.machine() / 1000);
        }
        if took >= self.slower_than && !entry.command.flags.has(Flags::SKIP_SLOWLOG) {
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
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.server.context.metrics.note_turn(self.processed, self.lookups.hits, self.lookups.misses);
    }
}

/// The line of a reply that is an error.
fn error_of(reply: &[u8]) -> Option<String> {
    let reply = if reply.starts_with(b"|") { first_reply(reply).0 } else { reply };
    let line = reply.strip_prefix(b"-")?.split(|byte| *byte == b'\r').next()?;
    Some(String::from_utf8_lossy(line).into_owned())
}

/// Requests that execute together: how many they are, and how many of them may be slow.
#[derive(Clone, Copy, Default)]
pub struct Sharers {
    pub all: u32,
    pub slow: u32,
}

impl Sharers {
    /// With one more.
    pub fn and(self, entry: &Entry) -> Self {
        Sharers { all: self.all + 1, slow: self.slow + u32::from(entry.may_be_slow) }
    }

    /// The time of the `nth`. Where only their total is known, it is shared among those that may be slow, or else among all.
    pub fn time_of(self, times: &Times, nth: usize, entry: &Entry) -> Option<Duration> {
        match self.slow {
            _ if !times.each.is_empty() => times.each.get(nth).copied(),
            0 => times.total.checked_div(self.all),
            slow => entry.may_be_slow.then(|| times.total / slow),
        }
    }
}
