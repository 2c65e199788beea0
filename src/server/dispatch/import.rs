//! Routes IMPORT, which names its shard by a slot's number instead of a key.

use slotcast_base::version::NEWEST;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::import::{Action, slot};
use slotcast_command::spec::Command;
use slotcast_shard::asker::Held;
use slotcast_shard::import::batch::Batch;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::server::SINGLE;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::step::{Position, Refusal, Step};

impl Dispatch<'_> {
    /// Executes it on a single node, or sends it through the shard's log. IMPORT STATUS goes there too, which makes it linearizable.
    #[cold]
    pub(super) fn import(&mut self, command: &'static Command, args: Args<'_>) -> Result<Step, Step> {
        let slot = slot(args.at(2)).map_err(|error| self.error(&error))?;
        let action = Action::parse(command, args).map_err(|error| self.error(&error))?;
        let shard = if self.is_standalone() { self.holder_of(slot) } else { self.shard_of(slot, false) }?;
        if self.is_too_new(command, args) {
            return Err(self.error(&CommandError::too_new("import")));
        }
        self.check_topology(&action, slot).map_err(|error| self.error(&error))?;
        if let Err(refusal) = self.admit(shard, &[(command, args)], Position::First) {
            if matches!(&refusal, Refusal::Lasting(error) if *error == CommandError::OUT_OF_MEMORY) {
                self.server.context.import_watch.note_full(self.now);
            }
            return Err(self.refused(refusal));
        }
        if self.view.is_some() {
            return Ok(Step::Propose(shard.clone()));
        }
        let first = self.shards.get(&SINGLE).ok_or(Step::PARK)?;
        let (count, occasion) = (self.importable_databases(), self.occasion(first));
        let executed =
            first.import((command, args), count, occasion, &mut Reply::new(self.out, self.session.proto));
        executed.map(|()| Step::Done).map_err(|Held| self.refused(self.held(|_| true)))
    }

    /// How many databases a batch can name, at any port.
    pub(super) fn importable_databases(&self) -> u32 {
        let is_undivided = self.view.as_ref().is_none_or(|view| view.topology.undivided().is_some());
        if is_undivided { self.server.context.config.startup.databases } else { 1 }
    }

    /// A full shard still takes batches that only remove keys or move a position. Without them no import could finish there.
    #[cold]
    pub(crate) fn import_needs_room(&self, command: &Command, args: Args<'_>) -> bool {
        let Ok(Action::Apply(_, advance)) = Action::parse(command, args) else { return false };
        Batch::parse(&advance.requests(), self.importable_databases()).is_ok_and(|batch| batch.needs_room())
    }

    /// What a shard cannot tell from its own log.
    fn check_topology(&self, action: &Action<'_>, slot: u16) -> Outcome {
        let Some(topology) = self.view.as_ref().map(|view| &view.topology) else { return Ok(()) };
        let owner = topology.slots.owner(slot);
        if let Action::Apply(_, advance) = action
            && topology.version < NEWEST
            && Batch::parse(&advance.requests(), self.importable_databases())
                .is_ok_and(|batch| batch.version() > topology.version)
        {
            return Err(CommandError::too_new("import"));
        }
        match action {
            Action::Begin(_) if !topology.migrations.open.is_empty() => {
                // A repeat changes nothing, and no move takes place in a shard that has an import.
                let is_active = self
                    .shards
                    .values()
                    .any(|shard| Some(shard.id) == owner && shard.keyspace.import.is_active());
                is_active.then_some(()).ok_or(CommandError::text(
                    "TRYAGAIN Slots are moving: begin the import when they have arrived",
                ))
            }
            // One that does not parse breaks the import at apply.
            Action::Apply(_, advance) if topology.undivided().is_none() => {
                Batch::parse(&advance.requests(), 1)
                    .map_or(Ok(()), |batch| batch.check_slots(|slot| topology.slots.owner(slot) == owner))
                    .map_err(|why| CommandError(format!("ERR {why}").into()))
            }
            _ => Ok(()),
        }
    }
}
