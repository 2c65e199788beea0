//! Counting and timing requests as they execute: INFO's commandstats, errorstats and latencystats, SLOWLOG and LATENCY.

use std::time::{Duration, Instant};

use slotcast_base::metrics::calls::{Calls, SAMPLED};
use slotcast_base::metrics::latency::Event;
use slotcast_base::metrics::slow::{Slow, shortened};
use slotcast_session::entry::Entry;
use slotcast_wire::args::Args;

use crate::server::dispatch::Dispatch;

impl Dispatch<'_> {
    /// A request begins: counts it, and looks at the clock if it is to be timed.
    #[inline]
    pub(super) fn begin(&self, entry: &Entry) -> Option<Instant> {
        let before = Calls::of(self.calls, entry.number).call();
        (entry.may_be_slow || before.is_multiple_of(SAMPLED) || self.times_all).then(Instant::now)
    }

    /// It is over, and was timed or answered with an error: at `mark`, after `noted` errors were counted.
    #[cold]
    pub(super) fn end(
        &mut self,
        entry: &Entry,
        args: Args<'_>,
        begun: Option<Instant>,
        (mark, noted): (usize, u64),
    ) {
        let figures = Calls::of(self.calls, entry.number);
        if let Some(took) = begun.map(|begun| begun.elapsed()) {
            figures.took(took, !entry.may_be_slow && !self.times_all);
            if took >= self.notes_from && !self.notes_from.is_zero() {
                let event = if entry.may_be_slow { Event::Command } else { Event::FastCommand };
                self.server.context.metrics.latencies.note(
                    event,
                    took,
                    self.notes_from,
                    self.server.context.clock.machine() / 1000,
                );
            }
            // The session's own may hold passwords.
            if took >= self.slower_than && entry.session.is_none() {
                self.note_slow(args, took);
            }
        }
        let reply = self.out.get(mark..).unwrap_or_default();
        if let Some(error) = reply.strip_prefix(b"-") {
            figures.fail();
            if self.errors_noted == noted {
                // A data command's own: those of the dispatcher are counted where they arise.
                let line = error.split(|byte| *byte == b'\r').next().unwrap_or_default();
                self.server.context.metrics.note_error(&String::from_utf8_lossy(line));
            }
        }
    }

    fn note_slow(&self, args: Args<'_>, took: Duration) {
        let (context, client) = (&self.server.context, &self.session.client);
        let slow = Slow {
            id: 0,
            at: context.clock.machine() / 1000,
            took,
            args: shortened(args.iter()),
            address: client.addr.to_string(),
            name: client.profile.lock().name.clone(),
        };
        context.metrics.slow.note(slow, context.config.live().slowlog_max_len);
    }
}
