//! A single node's script on a thread of its own. It reserves each database that it comes to, and each call locks what it needs.
//!
//! No other script runs on the node meanwhile, so it never waits for a reservation.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_command::script::run::{Among, Halt, Look, Progress, Setting, Stage, killed, perform};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::journal::unit::Open;
use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_keyspace::reservation::Reservation;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::Sha;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::across::Placed;
use crate::asker::{Asker, Occasion};
use crate::script::running::Running;
use crate::unit::Resolved;

impl Shard {
    /// Brings requests that were interrupted to their end, on the node whose first database this is. Where each reply ends, and the index
    /// as of which they are true. Blocking.
    pub fn go_on(
        self: &Arc<Self>,
        (requests, mut progress): (&[Resolved<'_>], Progress),
        (setting, occasion): (Setting<'_>, Occasion<'_>),
        running: &Running,
        reply: &mut Reply<'_>,
    ) -> (Vec<usize>, u64) {
        progress.move_on();
        let occasion = Occasion { asker: Asker { stamped: false, ..occasion.asker }, ..occasion };
        let own = self.database(setting.database.unwrap_or(0));
        let texts = &mut own.lock_for(&Needs::Nothing, occasion);
        texts.execution = Execution::Alone;
        let unit = Open::resume(&self.keyspace.journal, std::mem::take(&mut progress.noted));
        let others = BTreeSet::new();
        let mut stage =
            Reserving { first: self, own, texts, setting, occasion, running, unit, others, added: 0 };
        // Nothing halts them here but an error, which is one request's reply.
        let _ = perform(requests, &mut stage, (setting, &mut progress), reply);
        self.remember_all(progress.read.iter().flatten(), occasion.asker);
        let index = self.history.applied();
        let Reserving { unit, others, .. } = stage;
        drop(unit);
        running.release();
        for (nth, message) in &progress.messages {
            setting.caller.publish(*nth, message.as_args());
        }
        setting.caller.note_commit();
        own.attend();
        others.iter().for_each(|number| self.database(*number).attend());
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
    /// All its writes are one unit of the journal.
    unit: Open<'a>,
    /// The further databases that it has reserved.
    others: BTreeSet<u32>,
    /// Bytes that it has added to those.
    added: i64,
}

impl<'a> Reserving<'a, '_> {
    /// Whether it did not have this database before.
    fn reserve(&mut self, number: u32) -> bool {
        let is_new = number != self.own.keyspace.number && self.others.insert(number);
        if is_new {
            // Whatever runs there ends first, and whatever comes later looks at the reservation under its lock.
            let database = self.first.database(number);
            let _all = database.lock_for(&Needs::Everything, self.occasion);
            self.running.reserving(&database.keyspace, Reservation::take_all);
        }
        is_new
    }

    /// Reserves all that are in use, also those that clients open meanwhile.
    fn reserve_all(&mut self) -> Vec<u32> {
        loop {
            let all: Vec<u32> = self.first.keyspace.databases().map(|keyspace| keyspace.number).collect();
            if all.iter().filter(|number| self.reserve(**number)).count() == 0 {
                return all;
            }
        }
    }

    /// Of the next call, which has its own random numbers. A write cannot be taken back, so no kill may come after it.
    fn begin(&mut self, (command, args): Resolved<'_>) -> Result<Occasion<'a>, Halt> {
        if command.may_change(args) && !self.running.commits(true) {
            return Err(Halt::Failed(killed(self.running.request.0)));
        }
        self.unit.spill();
        self.occasion.seed = self.occasion.seed.wrapping_add(1);
        Ok(self.occasion)
    }

    fn bytes_of_others(&self) -> i64 {
        self.others.iter().map(|number| self.first.database(*number).keyspace.usage().bytes).sum()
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
    fn execute(
        &mut self,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        let occasion = self.begin(request)?;
        if !request.0.may_change(request.1) {
            return Ok(self.own.read(request, needs, occasion, reply));
        }
        self.own.write_locked(self.own.lock_for(needs, occasion), request, occasion, reply);
        Ok(Lookups::default())
    }

    fn execute_among(
        &mut self,
        among: Among,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        let occasion = self.begin(request)?;
        if !request.0.may_change(request.1) {
            self.reserve(among.selected);
            return Ok(self.first.database(among.selected).read(request, needs, occasion, reply));
        }
        let mut named = BTreeSet::from_iter(among.named.unwrap_or_else(|| self.reserve_all()));
        named.remove(&among.selected);
        let databases: Vec<u32> = [among.selected].into_iter().chain(named).collect();
        databases.iter().for_each(|number| _ = self.reserve(*number));
        let before = self.bytes_of_others();
        self.first.across_reserved(Placed { request, databases }, (self.setting, occasion), reply);
        self.added += self.bytes_of_others() - before;
        Ok(Lookups::default())
    }

    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt> {
        let number = database.unwrap_or(self.own.keyspace.number);
        self.reserve(number);
        look(&self.first.database(number).lock_for(&Needs::Slot(slot_of(key)), self.occasion));
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.texts.bytes() + self.added
    }
}
