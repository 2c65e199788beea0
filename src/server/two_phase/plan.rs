//! How requests that execute as one are divided among the shards, and their replies put together again.
//!
//! A request within one slot executes in its shard, and so does each part of one that may be split, unless its keys are
//! [gathered](super::gathering).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::state::transaction::Watched;
use slotcast_shard::Shard;
use slotcast_shard::two_phase::scratch::{MAX_BYTES, Results};
use slotcast_shard::two_phase::step::{Notification, Part};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;

use crate::server::split::Split;
use crate::server::two_phase::gathering::{is_split, keys_of};

/// Keys that a transaction across shards names at most, each as often as it does. Its slots are held until all have executed.
const MAX_KEYS: usize = 200_000;

/// For a transaction or a command beyond [`MAX_KEYS`] or [`MAX_BYTES`].
pub const TOO_LARGE: CommandError = CommandError::text(
    "ERR Over several slots a transaction or command can name 200,000 keys, and send or copy 32 MiB. \
     Use smaller ones, one hash tag or a numbered database",
);

/// What one shard has to do.
pub struct Share {
    /// The replica or stand-in that takes its steps.
    pub holder: Arc<Shard>,
    slots: Vec<u16>,
    watched: Vec<(Box<[u8]>, KeyVersion)>,
    requests: Vec<(&'static Command, OwnedArgs)>,
    /// The keys of gathered requests, ...
    pub wanted: Vec<Box<[u8]>>,
    /// ... and those that a tracking client reads so.
    tracked: Vec<Box<[u8]>>,
    /// For each of `requests`, how many gathered ones came before it.
    gathered_before: Vec<usize>,
}

impl Share {
    fn new(holder: Arc<Shard>) -> Self {
        let (slots, watched, requests, wanted, tracked, gathered_before) = Default::default();
        Share { holder, slots, watched, requests, wanted, tracked, gathered_before }
    }

    /// The requests that execute in the shard.
    pub fn resolved(&self) -> Vec<Resolved<'_>> {
        self.requests.iter().map(|(command, args)| (*command, args.as_args())).collect()
    }

    /// Whether replies are to come from there.
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Whether a tracking client reads any of its keys.
    pub fn has_reads(&self) -> bool {
        !self.tracked.is_empty() || self.requests.iter().any(|(command, _)| !command.is_write())
    }

    /// As the log has it, with what was computed for it.
    pub fn part<'a>(&'a self, results: Option<&'a Results>) -> Part<'a> {
        let events = results.iter().flat_map(|results| &results.events);
        let notifications = events.map(|(nth, it)| Notification {
            class: it.event.class.letter(),
            name: it.event.name.as_bytes(),
            key: &it.key,
            behind: self.gathered_before.partition_point(|before| before <= nth),
        });
        Part {
            is_resp3: false,
            may_grow: false,
            slots: self.slots.clone(),
            watched: self.watched.iter().map(|(key, version)| (&**key, *version)).collect(),
            requests: self.requests.iter().map(|(_, args)| args.encoded()).collect(),
            results: results.iter().flat_map(|results| &results.requests).map(OwnedArgs::encoded).collect(),
            notifications: notifications.collect(),
            tracked: self.tracked.iter().map(|key| &**key).collect(),
        }
    }
}

/// Where a request within one slot, or a gathered one, executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Shard(GroupId),
    Scratch,
}

/// Where a request's reply comes from.
enum Source {
    Whole(Place),
    /// It is split by slot.
    Parts(Vec<Place>),
    /// It cannot be split, and this is its reply.
    Error(CommandError),
}

/// Where the reply to each request comes from.
#[derive(Default)]
pub struct Layout(Vec<Source>);

/// See the module's documentation.
#[derive(Default)]
pub struct Plan {
    /// In the order of their shards. The last one decides.
    pub shares: Vec<Share>,
    /// What executes on the scratch keyspace.
    pub gathered: Vec<(&'static Command, OwnedArgs)>,
    /// Whether one of those is refused when memory is full.
    pub may_grow: bool,
    /// Whether any request may change a key.
    pub writes: bool,
    /// Bytes of the requests and the watched keys.
    pub bytes: usize,
}

/// Whether requests and watched keys are within the limits, and their bytes.
pub fn measure(requests: &[Resolved<'_>], watched: &[Watched]) -> Result<usize, CommandError> {
    let words = requests.iter().flat_map(|(_, args)| args.iter());
    let bytes = words.chain(watched.iter().map(|watched| &*watched.key)).map(<[u8]>::len).sum();
    let keys = requests.iter().map(|(command, args)| keys_of(command, *args).count()).sum::<usize>();
    if bytes > MAX_BYTES || keys + watched.len() > MAX_KEYS { Err(TOO_LARGE) } else { Ok(bytes) }
}

/// A plan in the making. `holder_of` routes a slot.
pub struct Planner<'r, F> {
    holder_of: F,
    is_tracking: bool,
    shares: BTreeMap<GroupId, Share>,
    gathered_keys: BTreeSet<&'r [u8]>,
    plan: Plan,
}

impl<'r, E, F: FnMut(u16) -> Result<Arc<Shard>, E>> Planner<'r, F> {
    /// `is_tracking`: the client wants to hear of changes of what it reads.
    pub fn new(holder_of: F, gathered_keys: BTreeSet<&'r [u8]>, is_tracking: bool) -> Self {
        Planner { holder_of, is_tracking, shares: BTreeMap::new(), gathered_keys, plan: Plan::default() }
    }

    /// Divides requests of so many `bytes`. They and the watched keys have one slot at least.
    pub fn plan(
        mut self,
        requests: &[Resolved<'_>],
        watched: &[Watched],
        bytes: usize,
    ) -> Result<(Plan, Layout), E> {
        for Watched { key, stamp, .. } in watched {
            self.share_of(slot_of(key))?.watched.push((key.clone(), *stamp));
        }
        let mut sources = Vec::with_capacity(requests.len());
        for &(command, args) in requests {
            self.plan.writes |= command.may_change(args);
            sources.push(match needs(command, args).ok() {
                Some(Needs::Slot(slot)) => Source::Whole(self.place(slot, command, args.into())?),
                Some(Needs::Slots(_)) if is_split(command) => self.split(command, args)?,
                Some(Needs::Slots(_)) => Source::Whole(self.gather(command, args.into())?),
                // It is about scripts or functions, which all shards have.
                _ => Source::Whole(self.leave_to_shard(0, command, args.into())?),
            });
        }
        for mut share in self.shares.into_values() {
            share.slots.sort_unstable();
            share.slots.dedup();
            share.wanted.sort_unstable();
            share.wanted.dedup();
            self.plan.shares.push(share);
        }
        Ok((Plan { bytes, ..self.plan }, Layout(sources)))
    }

    /// The share of a slot's shard, which is to hold that slot.
    fn share_of(&mut self, slot: u16) -> Result<&mut Share, E> {
        let holder = (self.holder_of)(slot)?;
        let share = self.shares.entry(holder.id).or_insert_with(|| Share::new(holder));
        share.slots.push(slot);
        Ok(share)
    }

    fn place(&mut self, slot: u16, command: &'static Command, args: OwnedArgs) -> Result<Place, E> {
        if !self.gathered_keys.is_empty()
            && keys_of(command, args.as_args()).any(|key| self.gathered_keys.contains(key))
        {
            return self.gather(command, args);
        }
        self.leave_to_shard(slot, command, args)
    }

    fn leave_to_shard(&mut self, slot: u16, command: &'static Command, args: OwnedArgs) -> Result<Place, E> {
        let gathered = self.plan.gathered.len();
        let share = self.share_of(slot)?;
        share.gathered_before.push(gathered);
        share.requests.push((command, args));
        Ok(Place::Shard(share.holder.id))
    }

    fn split(&mut self, command: &'static Command, args: Args<'_>) -> Result<Source, E> {
        let split = match Split::of(command, args) {
            Ok(split) => split,
            // Every plan has a share, also if it has no other request.
            Err(error) => return self.share_of(slot_of(args.at(1))).map(|_| Source::Error(error)),
        };
        let parts = split.slots().zip(split.requests());
        parts.map(|(slot, part)| self.place(slot, command, part)).collect::<Result<_, E>>().map(Source::Parts)
    }

    fn gather(&mut self, command: &'static Command, args: OwnedArgs) -> Result<Place, E> {
        let is_tracked = self.is_tracking && !command.is_write();
        for key in keys_of(command, args.as_args()) {
            let share = self.share_of(slot_of(key))?;
            share.wanted.push(key.into());
            share.tracked.extend(is_tracked.then(|| key.into()));
        }
        self.plan.may_grow |= command.flags.has(Flags::DENYOOM);
        self.plan.gathered.push((command, args));
        Ok(Place::Scratch)
    }
}

impl Layout {
    /// The replies to the requests that were planned, and where each ends. `next` gives the next reply from a place.
    pub fn assemble<'r>(
        &self,
        requests: &[Resolved<'_>],
        proto: Proto,
        mut next: impl FnMut(Place) -> &'r [u8],
    ) -> (Vec<u8>, Vec<usize>) {
        let mut bytes = Vec::new();
        let mut ends = Vec::with_capacity(requests.len());
        let mut reply = Reply::new(&mut bytes, proto);
        for (source, (command, args)) in self.0.iter().zip(requests) {
            match source {
                Source::Whole(place) => reply.raw(next(*place)),
                Source::Parts(places) => {
                    let answers = Vec::from_iter(places.iter().map(|place| next(*place)));
                    if let Ok(split) = Split::of(command, *args) {
                        split.merge(&answers, &mut reply);
                    }
                }
                Source::Error(error) => reply.error(&error.0),
            }
            ends.push(reply.mark());
        }
        (bytes, ends)
    }
}
