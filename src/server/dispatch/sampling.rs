//! Hands the [sampled](slotcast_session::sampling) requests to the node's traffic figures.
//!
//! A request is sampled when it has its reply, so one that is tried again counts once. Those that were answered together
//! after a wait, such as a pipeline's writes in a cluster, are picked together: the others cost nothing each.

use std::time::{Duration, Instant};

use slotcast_session::entry::Entry;
use slotcast_session::sampling::pace;
use slotcast_session::sampling::traffic::Sample;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

use crate::server::connection::Connection;
use crate::server::dispatch::Dispatch;
use crate::server::wait::frames::replies;

impl Dispatch<'_> {
    /// A picked request has been answered at once, at `mark`.
    pub(super) fn sample(&self, entry: &Entry, args: Args<'_>, mark: usize, took: Duration, weight: u32) {
        let (database, reply_bytes) = (self.session.database, self.out.len().saturating_sub(mark));
        let sample = Sample { command: entry.command, args, database, reply_bytes, took: Some(took), weight };
        self.server.context.samples.traffic.note(&sample, self.now);
    }
}

impl Connection {
    /// These requests have been answered after a wait.
    #[inline]
    pub(super) fn sample_answered(&self, requests: &[u8], written: &[u8]) {
        if let Some(weight) = pace::pick() {
            self.sample_each(requests, written, weight);
        }
    }

    #[cold]
    fn sample_each(&self, mut requests: &[u8], written: &[u8], weight: u32) {
        let (context, database) = (&self.server.context, self.session.database);
        let (mut parser, mut request) = (RequestParser::default(), Request::default());
        let (mut replies, mut count, now) = (replies(written), 0, context.clock.now());
        while let Ok(parsed @ (Parsed::Request(length) | Parsed::Blank(length))) =
            parser.parse(requests, &Limits::TRUSTED, &mut request)
        {
            if matches!(parsed, Parsed::Request(_)) {
                let (args, reply_bytes) = (request.args(requests), replies.next().map_or(0, <[u8]>::len));
                if let Ok(&Entry { command, .. }) = entry_of(args) {
                    let sample = Sample { command, args, database, reply_bytes, took: None, weight };
                    context.samples.traffic.note(&sample, now);
                }
                count += 1;
            }
            requests = requests.get(length..).unwrap_or_default();
        }
        pace::charge(usize::saturating_sub(count, 1), weight);
    }

    /// A run that was picked when it was proposed has been answered.
    pub(super) fn sample_replicated(&self, (proposed, weight): (Instant, u32)) {
        self.server.context.samples.traffic.note_replicated(proposed.elapsed(), weight);
    }
}
