//! A single node's script on a thread of its own. It reserves each database that it comes to, and each call locks what it needs.
//!
//! Two scripts may each want the other's database. One that has not written gives its own back and begins again when it can have all.
//! Others wait, which is safe only in ascending order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::script::run::{Among, Halt, Progress, Setting, Stage, killed, perform};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::reservation::Reservation;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::Sha;
use slotcast_wire::reply::Reply;

use crate::Shard;
use crate::across::Placed;
use crate::asker::{Asker, Occasion};
use crate::script::job::Job;
use crate::script::running::Running;
use crate::unit::Resolved;

/// Between two looks at a database that another script has.
const LOOK: Duration = Duration::from_millis(1);
/// Looks of a script that waits out of order; then it is ended.
const MAX_LOOKS: usize = 5_000;

const CROSSED: CommandError =
    CommandError::text("ERR Script was ended: it has waited too long for a database that another script has");

impl Shard {
    /// Brings a job that was interrupted to its end, on the node whose first database this is. Where each reply ends, and the index
    /// as of which they are true. Blocking.
    pub fn go_on(
        self: &Arc<Self>,
        (job, mut progress): (&Job, Progress),
        (setting, occasion): (Setting<'_>, Occasion<'_>),
        running: &Running,
        reply: &mut Reply<'_>,
    ) -> (Vec<usize>, u64) {
        progress.move_on();
        let occasion = Occasion { asker: Asker { stamped: false, ..occasion.asker }, ..occasion };
        let (requests, number) = (job.resolved(), setting.database.unwrap_or(0));
        let own = self.database(number);
        let texts = &mut own.lock_for(&Needs::Nothing, occasion);
        texts.execution = Execution::Alone;
        let may_begin_again = job.watched.is_none() && !progress.has_written;
        let (wanted, added) = (BTreeSet::from([number]), 0);
        let mut stage =
            Reserving { first: self, own, texts, setting, occasion, running, wanted, may_begin_again, added };
        // Any other halt is one request's reply.
        while perform(&requests, &mut stage, (setting, &mut progress), reply) == Err(Halt::Elsewhere) {
            progress = Progress::new(false, occasion.asker.tracking);
            if !stage.reserve_anew() {
                reply.error(&killed(running.request.0).0);
                progress.ends.push(reply.mark());
            }
        }
        self.remember_all(progress.read.iter().flatten(), occasion.asker);
        let index = self.history.applied();
        running.release();
        progress.messages.iter().for_each(|message| setting.caller.publish(message.as_args()));
        stage.wanted.iter().for_each(|number| self.database(*number).attend());
        (progress.ends, index)
    }
}

struct Reserving<'a, 'k> {
    first: &'a Arc<Shard>,
    /// The database of the request.
    own: &'a Shard,
    /// Holds nothing.
    texts: &'a mut Locked<'k>,
    setting: Setting<'a>,
    occasion: Occasion<'a>,
    running: &'a Running,
    /// The databases that it has come to.
    wanted: BTreeSet<u32>,
    /// Nothing has happened yet that relies on its reservations.
    may_begin_again: bool,
    /// Bytes that it has added to other databases than its own.
    added: i64,
}

impl Reserving<'_, '_> {
    /// Whether it has a database now.
    fn try_reserve(&self, number: u32) -> bool {
        let database = self.first.database(number);
        let keyspace = &database.keyspace;
        if self.running.has(keyspace, 0) {
            return true;
        }
        // Whatever runs there ends first, and whatever comes later looks at the reservation under its lock.
        let all = (!keyspace.reserved.is_any()).then(|| database.lock_for(&Needs::Everything, self.occasion));
        all.is_some()
            && !keyspace.reserved.is_any()
            && self.running.reserving(keyspace, Reservation::take_all)
    }

    fn reserve(&mut self, number: u32) -> Result<(), Halt> {
        self.wanted.insert(number);
        let mut looks = 0;
        while !self.try_reserve(number) {
            looks += usize::from(self.wanted.last() != Some(&number));
            if self.may_begin_again {
                return Err(Halt::Elsewhere);
            } else if self.running.is_killed() || looks > MAX_LOOKS {
                return Err(Halt::Failed(CROSSED));
            }
            std::thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Waits, with none of them, until it can have all databases that it wants. False: it was killed.
    fn reserve_anew(&self) -> bool {
        loop {
            self.running.release();
            // Waiters that it has kept from their elements.
            self.wanted.iter().for_each(|number| self.first.database(*number).attend());
            std::thread::sleep(LOOK);
            if self.running.is_killed() || self.wanted.iter().all(|number| self.try_reserve(*number)) {
                return !self.running.is_killed();
            }
        }
    }

    /// Before a write, which cannot be taken back.
    fn commit(&mut self) -> Result<(), Halt> {
        self.may_begin_again = false;
        if self.running.commits(true) { Ok(()) } else { Err(Halt::Failed(killed(self.running.request.0))) }
    }

    fn bytes_of_others(&self) -> i64 {
        let others = self.wanted.iter().filter(|number| **number != self.own.keyspace.number);
        others.map(|number| self.first.database(*number).keyspace.usage().bytes).sum()
    }
}

impl Texts for Reserving<'_, '_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.texts.remember(text)
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        self.texts.recall(sha)
    }

    fn libraries(&self) -> Option<&Libraries> {
        self.texts.libraries()
    }
}

impl Stage for Reserving<'_, '_> {
    fn execute(&mut self, request: Resolved<'_>, needs: &Needs, reply: &mut Reply<'_>) -> Result<(), Halt> {
        if request.0.may_change(request.1) {
            self.commit()?;
            self.own.write_locked(self.own.lock_for(needs, self.occasion), request, self.occasion, reply);
        } else {
            self.own.read(request, needs, self.occasion, reply);
        }
        Ok(())
    }

    fn execute_among(
        &mut self,
        among: Among,
        request: Resolved<'_>,
        _: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        let opened = || self.first.keyspace.databases().map(|keyspace| keyspace.number).collect();
        let mut all = BTreeSet::from_iter(among.named.unwrap_or_else(opened));
        all.insert(among.selected);
        all.iter().try_for_each(|number| self.reserve(*number))?;
        if request.0.may_change(request.1) {
            self.commit()?;
        }
        all.remove(&among.selected);
        let (databases, before) = ([among.selected].into_iter().chain(all).collect(), self.bytes_of_others());
        self.first.across_reserved(Placed { request, databases }, (self.setting, self.occasion), reply);
        self.added += self.bytes_of_others() - before;
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.texts.bytes() + self.added
    }
}
