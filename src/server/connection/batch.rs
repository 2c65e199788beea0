//! The whole requests of one read, parsed ahead of their execution.
//!
//! A pipelined client sends many requests at once, and each waits for memory: the slot's table, then the record. So
//! they are all parsed first, and those two are fetched for all of them at once while others are still on their
//! way. Measured with 64 requests at a time this takes a third off a GET. With one request there is nothing to
//! overlap, and nothing is done.

use slotcast_command::needs::{likely_key, only_key};
use slotcast_command::spec::Command;
use slotcast_keyspace::{FETCHED_AT_ONCE, Keyspace, prefetch_keys};
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, ProtocolError, Request, RequestParser};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

/// Requests parsed ahead.
pub const MAX_BATCH: usize = FETCHED_AT_ONCE;

/// One parsed request.
#[derive(Default)]
pub struct Prepared {
    request: Request,
    /// Bytes without meaning in front of it.
    blank: usize,
    len: usize,
    /// Its row, unless it is unknown or its arguments don't fit.
    pub entry: Option<&'static Entry>,
    /// The slot of its key, if its command always has exactly one.
    pub slot: Option<u16>,
    /// The slot and the position of the key whose memory is fetched ahead.
    fetched: Option<(u16, usize)>,
}

/// See the module's documentation.
pub struct Batch {
    requests: Vec<Prepared>,
    used: usize,
    blank: usize,
    last: bool,
    /// The next parse ends behind its first request if that is a read: one that has to wait would leave all others to be parsed again.
    pub probes: bool,
}

impl Default for Batch {
    fn default() -> Self {
        Self {
            requests: (0..MAX_BATCH).map(|_| Prepared::default()).collect(),
            used: 0,
            blank: 0,
            last: false,
            probes: false,
        }
    }
}

impl Prepared {
    /// Its arguments; `buf` begins where the previous request ended.
    pub fn args<'a>(&'a self, buf: &'a [u8]) -> Args<'a> {
        self.request.args(buf.get(self.blank..).unwrap_or_default())
    }

    /// Its bytes as an array of bulk strings; `buf` as above.
    pub fn encoded<'a>(&'a self, buf: &'a [u8]) -> &'a [u8] {
        self.request.encoded(buf.get(self.blank..).unwrap_or_default())
    }

    /// Bytes it takes.
    pub fn consumed(&self) -> usize {
        self.blank + self.len
    }
}

impl Batch {
    /// Parses what is whole in `buf`, up to [`MAX_BATCH`] requests; `keyspace_of` tells in which keyspace this thread
    /// executes a command on a slot. An error concerns what comes behind them.
    ///
    /// The slots of their keys begin to be fetched at once, so that [`Batch::prefetch`] finds them there.
    pub fn parse<'k>(
        &mut self,
        buf: &[u8],
        parser: &mut RequestParser,
        limits: &Limits,
        keyspace_of: impl Fn(&Command, u16) -> Option<&'k Keyspace>,
    ) -> Option<ProtocolError> {
        (self.used, self.blank, self.last) = (0, 0, false);
        let (mut at, probes) = (0, std::mem::take(&mut self.probes));
        while let Some(prepared) = self.requests.get_mut(self.used) {
            let rest = &buf[at..];
            match parser.parse(rest, limits, &mut prepared.request) {
                Ok(Parsed::Request(len)) => {
                    (prepared.blank, prepared.len) = (std::mem::take(&mut self.blank), len);
                    let args = prepared.request.args(rest);
                    prepared.entry = entry_of(args).ok();
                    (prepared.slot, prepared.fetched) = (None, None);
                    if let Some(Entry { command, .. }) = prepared.entry
                        && let Some(position) = likely_key(command)
                        && let Some(slot) = args.get(position).map(slot_of)
                    {
                        prepared.slot = only_key(command).map(|_| slot);
                        if let Some(keyspace) = keyspace_of(command, slot) {
                            keyspace.prefetch_slot(slot);
                            prepared.fetched = Some((slot, position));
                        }
                    }
                    at += len;
                    self.used += 1;
                    if probes
                        && self.used == 1
                        && prepared.entry.is_some_and(|entry| !entry.command.is_write())
                    {
                        break;
                    }
                }
                Ok(Parsed::Blank(len)) => {
                    self.blank += len;
                    at += len;
                }
                Ok(Parsed::Incomplete) => {
                    self.last = true;
                    break;
                }
                Err(error) => return Some(error),
            }
        }
        None
    }

    /// Starts fetching what the requests will touch: the places in the tables for all, then the records for all.
    /// `written` fetches what a key's change will touch besides.
    pub fn prefetch<'k>(
        &self,
        buf: &[u8],
        keyspace_of: impl Fn(&Command, u16) -> Option<&'k Keyspace>,
        written: impl Fn(&[u8]),
    ) {
        if self.used < 2 {
            return;
        }
        let mut places = SmallVec::<_, MAX_BATCH>::new();
        let mut at = 0;
        for prepared in self.requests() {
            if let (Some((slot, position)), Some(Entry { command, .. })) = (prepared.fetched, prepared.entry)
                && let Some(keyspace) = keyspace_of(command, slot)
            {
                let key = prepared.args(&buf[at..]).at(position);
                places.push((keyspace, slot, keyspace.hash(key)));
                if command.is_write() {
                    written(key);
                }
            }
            at += prepared.consumed();
        }
        prefetch_keys(&places);
    }

    /// The parsed requests, in order.
    pub fn requests(&self) -> &[Prepared] {
        &self.requests[..self.used]
    }

    /// Bytes without meaning behind the last of them.
    pub fn blank(&self) -> usize {
        self.blank
    }

    /// Whether no whole request is left behind them.
    pub fn is_last(&self) -> bool {
        self.last
    }
}
