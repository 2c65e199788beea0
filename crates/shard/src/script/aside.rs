//! A leader's script on a thread of its own: for as long as it takes, and on all slots that the node leads.
//!
//! It reserves slots as it comes to them, so that other requests keep out, and works on an overlay for each shard. Nothing rests on the
//! reservations: each shard's entry begins with the condition that what the script has seen is unchanged, and if it is not, the script
//! runs again. It never waits for a slot, but gives all back and takes them in ascending order, so scripts cannot deadlock.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_command::execute::{answer_nowhere, execute};
use slotcast_command::script::run::{FOREIGN_KEY, Halt, Progress, Setting, Stage, perform};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::reservation::Reservation;
use slotcast_keyspace::territory::Territory;
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_topology::view::View;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::Shard;
use crate::asker::Asker;
use crate::log::proposal::{Unit, Units};
use crate::log::proposer::Head;
use crate::script::draft::Draft;
use crate::script::job::{Answer, Job};
use crate::script::running::Running;
use crate::unit::Resolved;

/// Bytes of a script's writes and of what they add, together; beyond it the script is ended.
const MAX_WRITTEN: usize = 256 << 20;
const TOO_MUCH: CommandError = CommandError::text(
    "ERR Script was ended: in a cluster its writes can take at most 256 MiB. None of them counts",
);

/// A script, and where it runs.
pub struct Aside {
    /// The script.
    pub job: Job,
    /// Whose it is.
    pub asker: Asker,
    /// How its replies are written.
    pub proto: Proto,
    /// What it was routed by.
    pub view: Arc<View>,
    /// The shards with a copy here.
    pub shards: Arc<BTreeMap<GroupId, Arc<Shard>>>,
    /// Whether it may come to the shards that this node leads: not at the port of a replica.
    pub leads: bool,
    /// How others see it.
    pub running: Arc<Running>,
}

/// How one attempt has ended.
pub enum Attempt {
    /// It answers so, if these entries are applied.
    Done(Answer, Vec<Proposed>),
    /// Another script has a slot; it needs these.
    Wants(BTreeSet<(GroupId, u16)>),
    /// A slot or a leadership is on its way: it has to be routed again.
    Unrouted,
    /// It is over, and leaves nothing.
    Failed(CommandError),
}

/// One shard's entry.
pub struct Proposed {
    /// The shard.
    pub shard: Arc<Shard>,
    /// The condition, and perhaps effects.
    pub units: Vec<u8>,
    /// Whether there are effects.
    pub has_effects: bool,
}

impl Proposed {
    /// Whether its condition holds now.
    pub fn is_fulfilled(&self) -> bool {
        matches!(Units::of(&self.units).next(), Some(Ok(Unit::Unchanged { shifts, slots })) if self.shard.is_unchanged(shifts, &slots))
    }
}

impl Aside {
    /// Appends its replies, which count as of these entries, and sends its messages; what a transaction says of them.
    pub fn answer(
        &self,
        answer: Answer,
        entries: &BTreeMap<GroupId, u64>,
        out: &mut Vec<u8>,
    ) -> Option<Option<Vec<usize>>> {
        for shard in self.led() {
            let is_its = |key: &[u8]| self.view.topology.slots.owner(slot_of(key)) == Some(shard.id);
            shard.remember_all(answer.read.iter().filter(|key| is_its(key)), self.asker);
        }
        if let Some(home) = self.home().filter(|_| self.job.slot.is_some()) {
            home.put_stamp(&self.job, (self.asker, entries.get(&home.id).copied().unwrap_or(0)), out);
        }
        self.job.answer(answer, out)
    }

    /// The shards that it may come to.
    pub fn led(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.shards.values().filter(|shard| self.leads && self.view.serves(shard.id))
    }

    /// The shard of its keys, or any that is led here.
    pub fn home(&self) -> Option<&Arc<Shard>> {
        let owner = self.job.slot.and_then(|slot| self.view.topology.slots.owner(slot));
        self.led().find(|shard| owner.is_none_or(|owner| owner == shard.id))
    }

    /// Runs it from its beginning. Blocking.
    pub fn attempt(&self) -> Attempt {
        let draft = |shard: &Arc<Shard>| {
            let (stamp, rules) = (&shard.stamp, self.view.topology.version);
            let time = stamp.clock.at(stamp.clock.clock().now()).max(stamp.applied());
            (shard.id, Draft::new(shard.clone(), Head { rules, time, seed: stamp.seed() }))
        };
        let (drafts, home) = (self.led().map(draft).collect(), self.home().map(|shard| shard.id));
        let mut stage = Everywhere {
            aside: self,
            drafts,
            home,
            wants: None,
            is_unrouted: Cell::new(false),
            reserved_at: BTreeMap::new(),
        };
        let ended = stage.run();
        match (ended, stage.wants) {
            _ if stage.is_unrouted.get() => Attempt::Unrouted,
            (Err(Halt::Failed(error)), _) => Attempt::Failed(error),
            (Err(Halt::Elsewhere), wanted) => Attempt::Wants(self.with_reserved(wanted)),
            (Ok(answer), _) => {
                let drafts =
                    stage.drafts.into_values().filter(|draft| draft.has_looked() || draft.bytes() > 0);
                let proposed = drafts.map(|mut draft| {
                    let mut units = Vec::new();
                    draft.put_condition(&mut units);
                    Proposed { has_effects: draft.put_unit(&mut units), shard: draft.shard, units }
                });
                Attempt::Done(answer, proposed.collect())
            }
        }
    }

    /// The slots that it has, and one more; without one: all.
    fn with_reserved(&self, wanted: Option<(GroupId, u16)>) -> BTreeSet<(GroupId, u16)> {
        let of_shard = |shard: &Arc<Shard>| {
            let slots = match wanted {
                Some(_) => self.running.reserving(&shard.keyspace, |own| Vec::from_iter(own.slots())),
                None => Vec::from_iter(0..SLOTS as u16),
            };
            Vec::from_iter(slots.into_iter().map(|slot| (shard.id, slot)))
        };
        self.led().flat_map(of_shard).chain(wanted).collect()
    }
}

/// The stage of one attempt.
struct Everywhere<'a> {
    aside: &'a Aside,
    drafts: BTreeMap<GroupId, Draft>,
    /// Whose scripts and functions it knows.
    home: Option<GroupId>,
    /// The slot that another script has.
    wants: Option<(GroupId, u16)>,
    is_unrouted: Cell<bool>,
    /// When it has last reserved a further slot, by each shard's clock.
    reserved_at: BTreeMap<GroupId, Millis>,
}

impl Everywhere<'_> {
    fn run(&mut self) -> Result<Answer, Halt> {
        let Aside { job, proto, running, shards, .. } = self.aside;
        let (mut answer, mut progress) = (Answer::default(), Progress::new(false, self.aside.asker.tracking));
        if let Some(slot) = job.slot {
            let watched = job.watched.iter().flatten().map(|(key, version)| (&**key, *version));
            let Some(draft) = self.draft_of(slot)? else { return Err(self.unrouted()) };
            if !draft.is_unchanged(slot, watched) {
                return Ok(answer);
            }
        }
        let home = self.home.and_then(|home| self.drafts.get(&home));
        let (now, seed) = match (home, shards.values().next()) {
            (Some(draft), _) => (draft.head.time.millis(), draft.shard.stamp.seed()),
            (None, Some(shard)) => (shard.stamp.now(), shard.stamp.seed()),
            (None, None) => (running.since, running.since),
        };
        let patience = &running.patience();
        let setting =
            Setting { caller: &*job.caller, patience, now, seed, memory: job.memory, database: None };
        perform(&job.resolved(), self, (setting, &mut progress), &mut Reply::new(&mut answer.bytes, *proto))?;
        Ok(Answer::of(progress, answer.bytes))
    }

    fn unrouted(&self) -> Halt {
        self.is_unrouted.set(true);
        Halt::Elsewhere
    }

    /// Reserves a slot; `None`: it is another node's.
    fn draft_of(&mut self, slot: u16) -> Result<Option<&mut Draft>, Halt> {
        let Aside { view, running, leads, .. } = self.aside;
        let Some(shard) =
            view.topology.slots.owner(slot).and_then(|owner| Some(&self.drafts.get(&owner)?.shard))
        else {
            return if *leads && view.awaits_a_leader() { Err(self.unrouted()) } else { Ok(None) };
        };
        if !shard.ownership.serves(slot) {
            return Err(self.unrouted());
        }
        let id = shard.id;
        if !running.has(&shard.keyspace, slot) {
            if !running.reserving(&shard.keyspace, |reservation| reservation.take(slot)) {
                self.wants = Some((id, slot));
                return Err(Halt::Elsewhere);
            }
            self.reserved_at.insert(id, shard.stamp.now());
        }
        Ok(self.drafts.get_mut(&id))
    }

    fn reserve_all(&mut self) -> Result<(), Halt> {
        let Aside { view, running, leads, .. } = self.aside;
        if *leads && view.awaits_a_leader() {
            return Err(self.unrouted());
        }
        for Draft { shard, .. } in self.drafts.values() {
            if !running.reserving(&shard.keyspace, |reservation| reservation.has_all()) {
                running
                    .reserving(&shard.keyspace, Reservation::take_all)
                    .then_some(())
                    .ok_or(Halt::Elsewhere)?;
                self.reserved_at.insert(shard.id, shard.stamp.now());
            }
        }
        Ok(())
    }

    /// Begins again if somebody may have found a key expired that is still there at the script's time: it must not come back.
    fn check_time(&mut self, (command, args): Resolved<'_>, slot: u16) -> Result<(), Halt> {
        let owner = self.aside.view.topology.slots.owner(slot);
        let Some((draft, then)) = owner.and_then(|id| self.drafts.get(&id).zip(self.reserved_at.get(&id)))
        else {
            return Ok(());
        };
        let locked = draft.lock(&draft.shard.keyspace, &Needs::Slot(slot), 0);
        let ends = command
            .key_positions(args)
            .unwrap_or_default()
            .into_iter()
            .filter_map(|at| locked.live(args.at(at as usize))?.lasts_until());
        if ends.into_iter().any(|end| (locked.now() + 1..=*then).contains(&end)) {
            self.wants = Some((draft.shard.id, slot));
            return Err(Halt::Elsewhere);
        }
        Ok(())
    }

    fn home(&mut self) -> Option<&mut Draft> {
        self.drafts.get_mut(&self.home?)
    }

    /// Executes a command without keys.
    fn execute_on_all(&mut self, (command, args): Resolved<'_>, reply: &mut Reply<'_>) -> Result<(), Halt> {
        if command.group != "scripting" {
            self.reserve_all()?;
        }
        let mark = reply.mark();
        match self.home.and_then(|home| self.drafts.get(&home)) {
            None => answer_nowhere(command, args, reply),
            Some(_) if command.is_write() => self.drafts.values_mut().for_each(|draft| {
                reply.truncate(mark);
                draft.execute_everywhere((command, args), reply);
            }),
            Some(home) => {
                let mut locked = home.lock(home.texts(), &Needs::Nothing, home.shard.stamp.seed()).over(self);
                execute(command, &mut locked, args, reply);
            }
        }
        if self.is_unrouted.get() { Err(Halt::Elsewhere) } else { Ok(()) }
    }
}

impl Territory for Everywhere<'_> {
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
        let draft = self.drafts.get(&self.aside.view.topology.slots.owner(slot)?)?;
        if !draft.shard.ownership.serves(slot) {
            self.unrouted();
        }
        Some(draft.keyspace_of_all(slot))
    }
}

impl Texts for Everywhere<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.home().map_or_else(|| sha_of(text).into(), |home| home.remember(text))
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        let caller = &*self.aside.job.caller;
        self.home().map_or_else(|| caller.recall(sha), |home| home.recall(sha, caller))
    }

    fn libraries(&self) -> Option<&Libraries> {
        let any = || self.aside.shards.values().next().map(|shard| &*shard.keyspace.libraries);
        self.home.and_then(|home| self.drafts.get(&home)).map(Draft::libraries).or_else(any)
    }
}

impl Stage for Everywhere<'_> {
    fn execute(&mut self, request: Resolved<'_>, needs: &Needs, reply: &mut Reply<'_>) -> Result<(), Halt> {
        let asker = self.aside.asker;
        match needs {
            Needs::Slot(slot) => {
                self.draft_of(*slot)?;
                self.check_time(request, *slot)?;
                match self.draft_of(*slot)? {
                    Some(draft) => draft.execute(request, *slot, asker, reply),
                    None => reply.error(&FOREIGN_KEY.0),
                }
            }
            _ => self.execute_on_all(request, reply)?,
        }
        let written = |draft: &Draft| draft.bytes() + draft.growth().max(0) as usize;
        match request.0.is_write() && self.drafts.values().map(written).sum::<usize>() > MAX_WRITTEN {
            true => Err(Halt::Failed(TOO_MUCH)),
            false => Ok(()),
        }
    }

    fn bytes(&self) -> i64 {
        self.drafts.values().map(Draft::growth).sum()
    }
}
