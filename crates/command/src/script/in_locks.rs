//! The simplest [`Stage`]: a script runs on the keys themselves, under the locks that are held or can be had.

use std::sync::Arc;

use slotcast_keyspace::locked::{Execution, Locked, Lookups, Needs};
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::{Origin, Sha, sha_of};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::execute::{execute, note_misses};
use crate::script::run::{Halt, Look, Stage};
use crate::script::source::Texts;
use crate::spec::Command;

impl Texts for Locked<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        match self.execution {
            Execution::Alone => self.keyspace().scripts.add(text, Origin::Eval),
            // What a shard knows changes only by its log.
            _ => sha_of(text).into(),
        }
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        self.keyspace().scripts.find(sha, self.execution == Execution::Alone)
    }

    fn libraries(&self) -> Option<&Libraries> {
        Some(&self.keyspace().libraries)
    }
}

impl Stage for Locked<'_> {
    fn execute(
        &mut self,
        (command, args): (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        if !self.reach(needs) {
            return Err(Halt::Elsewhere);
        }
        let before = self.lookups();
        execute(command, self, args, reply);
        let Lookups { hits, misses } = self.lookups();
        note_misses(command, self, args);
        Ok(Lookups { hits: hits - before.hits, misses: misses - before.misses })
    }

    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt> {
        let is_here = database.is_none() && self.reach(&Needs::Slot(slot_of(key)));
        is_here.then(|| look(self)).ok_or(Halt::Elsewhere)
    }

    fn bytes(&self) -> i64 {
        self.keyspace().usage().bytes
    }

    fn holds_locks(&self) -> bool {
        true
    }
}
