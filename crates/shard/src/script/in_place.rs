//! Scripts that run on the keys themselves: all of a single node, and in a cluster those that only read.
//!
//! They begin on their connection's thread, under the locks of their slots. One of a single node that takes too long for that reserves
//! its database, lets go of the locks and [goes on](crate::script::going_on) on a thread of its own, so that the others can be told BUSY.

use std::sync::Arc;

use slotcast_command::error::CommandError;
use slotcast_command::script::caller::Caller;
use slotcast_command::script::run::{Among, Halt, Look, Progress, Setting, Stage, perform};
use slotcast_command::script::source::Texts;
use slotcast_command::script::tally::Tally;
use slotcast_keyspace::journal::unit::suspend;
use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::reservation::Reservation;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::Sha;
use slotcast_wire::reply::Reply;

use crate::Shard;
use crate::asker::Occasion;
use crate::unit::{Resolved, needs_of_all};

/// In a transaction that holds several databases a script cannot leave its thread.
const CANNOT_MOVE: CommandError = CommandError::text(
    "ERR Script was ended: in a transaction over several databases it cannot run for long, ask about the server or go to another database",
);

/// How far requests with scripts have come on their connection's thread.
pub enum Ran {
    /// To their end: where each reply ends (`None`: a watched key has changed), the index as of which they are true, and what is
    /// to be reported if their replies count.
    Through(Option<Vec<usize>>, u64, Tally),
    /// Nowhere: another script has the keys.
    Held,
    /// They have to begin again [aside](crate::script::aside).
    Halted,
    /// They have to [go on](Shard::go_on), for which the database is reserved.
    Interrupted(Box<Progress>, Reservation),
}

impl Shard {
    /// Executes requests with scripts among them as one, unless a watched key has changed.
    pub fn run_in_place(
        &self,
        (watched, requests): (&[(&[u8], KeyVersion)], &[Resolved<'_>]),
        (setting, occasion): (Setting<'_>, Occasion<'_>),
        reply: &mut Reply<'_>,
    ) -> Ran {
        let is_alone = setting.database.is_some();
        let execution = if is_alone { Execution::Alone } else { Execution::Read };
        let needs = needs_of_all(watched, requests, execution);
        let mut locked = self.lock_for(&needs, occasion);
        (locked.execution, locked.counts_uses) = (execution, !occasion.asker.no_touch);
        if is_alone && self.keyspace.reserved.is_any() {
            return Ran::Held;
        }
        if watched.iter().any(|(key, version)| locked.stamp(key) != *version) {
            return Ran::Through(None, self.history.applied(), Tally::default());
        }
        let mut progress = Progress::new(is_alone, occasion.asker.tracking);
        let setting = Setting { now: locked.now(), ..setting };
        let mut stage =
            Locking { shard: self, locked: &mut locked, occasion, caller: setting.caller, can_move: true };
        let ended = match needs {
            // With all slots locked, keys of other shards would seem to be absent.
            Needs::Everything if !is_alone => Err(Halt::Elsewhere),
            _ => perform(requests, &mut stage, (setting, &mut progress), reply),
        };
        if ended.is_err() && locked.has_noted {
            progress.noted = suspend();
        }
        let index = self.conclude(&mut locked, occasion);
        self.remember_all(progress.read.iter().flatten(), occasion.asker);
        match ended {
            Ok(()) => {
                drop(locked);
                for (nth, message) in &progress.messages {
                    setting.caller.publish(*nth, message.as_args());
                }
                self.attend();
                Ran::Through(Some(progress.ends), index, progress.tally)
            }
            Err(_) if !is_alone => Ran::Halted,
            Err(_) => {
                // No other script is in this keyspace: this one has the gate, or all slots.
                let mut reservation = Reservation::new(self.keyspace.clone());
                reservation.take_all();
                Ran::Interrupted(Box::new(progress), reservation)
            }
        }
    }

    /// Runs a script that is the `nth` request of a transaction over several databases, in the selected one.
    pub(crate) fn run_across(
        &self,
        nth: usize,
        (request, locked): (Resolved<'_>, &mut Locked<'_>),
        (setting, occasion): (Setting<'_>, Occasion<'_>),
        reply: &mut Reply<'_>,
    ) {
        let setting = Setting { database: Some(locked.keyspace().number), now: locked.now(), ..setting };
        let (mut stage, mut progress) = (
            Locking { shard: self, locked, occasion, caller: setting.caller, can_move: false },
            Progress::default(),
        );
        if perform(&[request], &mut stage, (setting, &mut progress), reply).is_err() {
            reply.error(&CANNOT_MOVE.0);
        }
        for (_, message) in &progress.messages {
            setting.caller.publish(nth, message.as_args());
        }
    }
}

/// The stage on a connection's thread.
struct Locking<'a, 'k> {
    shard: &'a Shard,
    locked: &'a mut Locked<'k>,
    occasion: Occasion<'a>,
    caller: &'a dyn Caller,
    /// Whether its script may go on on another thread.
    can_move: bool,
}

impl Texts for Locking<'_, '_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.locked.remember(text)
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        self.locked.recall(sha).or_else(|| self.caller.recall(sha))
    }

    fn libraries(&self) -> Option<&Libraries> {
        self.locked.libraries()
    }
}

impl Stage for Locking<'_, '_> {
    fn execute(
        &mut self,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        let lookups = self.locked.execute(request, needs, reply)?;
        if !request.0.is_write() {
            self.shard.remember(request, self.occasion);
        }
        Ok(lookups)
    }

    fn execute_among(
        &mut self,
        among: Among,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        // Where it has to stay, a command for all databases finds only this one.
        match !self.can_move && among.named.is_none() && among.selected == self.locked.keyspace().number {
            true => self.execute(request, needs, reply),
            false => Err(Halt::Elsewhere),
        }
    }

    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt> {
        self.locked.inspect(database, key, look)
    }

    fn bytes(&self) -> i64 {
        self.locked.bytes()
    }

    fn holds_locks(&self) -> bool {
        true
    }
}
