//! A leader's script on a thread of its own: for as long as it takes, and on all slots that the node leads.
//!
//! It reserves slots as it comes to them, so that other requests keep out, and works on an overlay for each shard. Nothing rests on the
//! reservations: each shard's entry begins with the condition that what the script has seen is unchanged, and if it is not, the script
//! runs again. It never waits for a slot, but gives all back and takes them in ascending order, so scripts cannot deadlock.
//! Each further attempt begins with the slots that the last one came to, and so gets further.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_command::execute::{answer_nowhere, execute};
use slotcast_command::keys::databases::Side;
use slotcast_command::keys::scan::{Walked, walked};
use slotcast_command::needs::needs;
use slotcast_command::script::run::{Among, FOREIGN_KEY, Halt, Look, Memory, Progress, Setting, Stage};
use slotcast_command::script::source::Texts;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::{Lookups, Needs};
use slotcast_keyspace::reservation::Reservation;
use slotcast_keyspace::territory::{Cover, Territory};
use slotcast_lua::libraries::Libraries;
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_topology::view::View;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::Shard;
use crate::asker::Asker;
use crate::forwarding::tag::Tag;
use crate::log::condition::{Condition, VOID};
use crate::log::proposal::{Units, put_tag};
use crate::log::proposer::Head;
use crate::log::selection::Selection;
use crate::script::claim::Claim;
use crate::script::draft::{Draft, put_told, slots_of};
use crate::script::job::{Answer, Job};
use crate::script::running::Running;
use crate::unit::Resolved;

const TOO_MUCH: CommandError = CommandError::text(
    "ERR Script was ended: in a cluster its writes can take at most 256 MiB, or proto-max-bulk-len if that is more. \
     None of them counts",
);

const SPANS_SHARDS: CommandError =
    CommandError::text("ERR Script attempted to access the keys of all shards, but it runs in only one");
const AT_A_REPLICA: CommandError =
    CommandError::text("ERR Script attempted to access all keys at a replica: send it to a master");

/// Slots of each shard, ascending.
pub type Wanted = BTreeMap<GroupId, Vec<u16>>;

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
    /// Whether its client is one of the standalone port, for which all keys are those of all shards.
    pub is_forwarded: bool,
    /// Texts that it names, and that were fetched from other nodes.
    pub texts: Vec<(Sha, Arc<[u8]>)>,
    /// How others see it.
    pub running: Arc<Running>,
    /// What it has written that is not in the keyspace yet.
    pub claim: Claim,
}

/// How one attempt has ended.
pub enum Attempt {
    /// It answers so, if these entries are applied.
    Done(Box<Answer>, Vec<Proposed>),
    /// Another script has a slot; it needs these.
    Wants(Wanted),
    /// It has used a key that expired before its slot was reserved. It keeps its slots, and has to run again.
    Late,
    /// See [`Halt::Crowded`].
    Crowded,
    /// A slot or a leadership is on its way: it has to be routed again.
    Unrouted,
    /// It is over, and leaves nothing.
    Failed(CommandError),
}

/// One shard's entry.
pub struct Proposed {
    /// The shard.
    pub shard: Arc<Shard>,
    /// What the script has seen of it.
    pub condition: Box<Condition>,
    /// That of the condition, which is void until the proposer has checked it, and perhaps effects.
    pub units: Vec<u8>,
    /// Whether there are effects.
    pub has_effects: bool,
}

impl Proposed {
    /// Whether its condition holds now.
    pub fn is_fulfilled(&self) -> bool {
        self.shard.fulfills(&self.condition)
    }
}

impl Aside {
    /// The units of a forwarded script, whose one shard has these [units](Proposed::units) or none. Its condition stands before the tag.
    pub fn tagged(&self, tag: Tag, answer: &Answer, drafted: &[u8]) -> Vec<u8> {
        let mut drafted = Units::of(drafted);
        let mut units = drafted.next_whole().map_or_else(Vec::new, |(condition, ..)| condition.to_vec());
        let has_effects = !drafted.is_done();
        put_tag(&tag, &mut units);
        put_told((&self.job, answer), has_effects, self.view.topology.version, &mut units);
        units.extend_from_slice(drafted.rest());
        units
    }

    /// Appends its replies, which count as of these entries, and sends its messages; what a transaction says of them.
    pub fn answer(
        &self,
        answer: Answer,
        entries: &BTreeMap<GroupId, u64>,
        out: &mut Vec<u8>,
    ) -> Option<Option<Vec<usize>>> {
        for shard in self.led() {
            let is_its = |key: &[u8]| self.owner(slot_of(key)) == Some(shard.id);
            shard.remember_all(answer.read.iter().filter(|key| is_its(key)), self.asker);
        }
        if let Some(home) = self.home().filter(|_| self.job.slot.is_some()) {
            home.put_stamp(&self.job, (self.asker, entries.get(&home.id).copied().unwrap_or(0)), out);
        }
        self.job.answer(answer, out)
    }

    /// The shard that has its keys of a slot. A job in numbered databases was forwarded to the one that has them all.
    fn owner(&self, slot: u16) -> Option<GroupId> {
        match self.is_forwarded && self.job.is_numbered() {
            true => self.shards.keys().next().copied(),
            false => self.view.topology.slots.owner(slot),
        }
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

    /// The slots of the keys that its requests name.
    pub fn declared(&self) -> Wanted {
        let mut wanted = Wanted::new();
        let all = self.job.requests.iter().filter_map(|(command, args)| needs(command, args.as_args()).ok());
        for needs in all.filter(|needs| !matches!(needs, Needs::Everything)) {
            slots_of(&needs).for_each(|slot| self.want(slot, &mut wanted));
        }
        wanted
    }

    /// All slots of the shards that it may come to.
    pub fn everything(&self) -> Wanted {
        self.led().map(|shard| (shard.id, Vec::from_iter(0..SLOTS as u16))).collect()
    }

    fn want(&self, slot: u16, wanted: &mut Wanted) {
        let owner = self.owner(slot);
        let Some(shard) = self.led().find(|shard| owner == Some(shard.id)) else { return };
        let slots = wanted.entry(shard.id).or_default();
        if let Err(at) = slots.binary_search(&slot) {
            slots.insert(at, slot);
        }
    }

    /// Runs it from its beginning, with so much room. Blocking.
    pub fn attempt(&self, memory: Memory) -> Attempt {
        let draft = |shard: &Arc<Shard>| {
            let (stamp, rules) = (&shard.stamp, self.view.topology.version);
            let time = latest_time(shard);
            (shard.id, Draft::new(shard.clone(), Head { rules, time, seed: stamp.seed() }))
        };
        let (drafts, home) = (self.led().map(draft).collect(), self.home().map(|shard| shard.id));
        let mut stage = Everywhere {
            aside: self,
            drafts,
            home,
            wants: None,
            declared: self.declared(),
            is_late: false,
            spans_all: false,
            is_unrouted: Cell::new(false),
            reserved_at: BTreeMap::new(),
        };
        let ended = stage.run(memory);
        match (ended, stage.wants) {
            _ if stage.is_unrouted.get() => Attempt::Unrouted,
            (Err(Halt::Failed(error)), _) => Attempt::Failed(error),
            (Err(Halt::Crowded), _) => Attempt::Crowded,
            (Ok(_), _) if stage.is_late => Attempt::Late,
            (Err(Halt::Elsewhere), wanted) => Attempt::Wants(self.with_reserved(wanted)),
            (Ok(answer), _) => {
                let drafts =
                    stage.drafts.into_values().filter(|draft| draft.has_looked() || draft.bytes() > 0);
                let proposed = drafts.map(|mut draft| {
                    let (mut units, condition) = (Vec::new(), Box::new(draft.condition()));
                    condition.put(VOID, &mut units);
                    Proposed { has_effects: draft.put_unit(&mut units), shard: draft.shard, condition, units }
                });
                Attempt::Done(Box::new(answer), proposed.collect())
            }
        }
    }

    /// The slots that it has, and one more; without one: all.
    fn with_reserved(&self, more: Option<u16>) -> Wanted {
        let Some(more) = more else { return self.everything() };
        let reserved =
            |shard: &Shard| self.running.reserving(&shard.keyspace, |own| Vec::from_iter(own.slots()));
        let mut wanted = self.led().map(|shard| (shard.id, reserved(shard))).collect();
        self.want(more, &mut wanted);
        wanted
    }
}

/// No read and no entry under way has a later one.
fn latest_time(Shard { stamp, .. }: &Shard) -> LogTime {
    stamp.clock.at(stamp.clock.clock().now()).max(stamp.applied())
}

/// The stage of one attempt.
struct Everywhere<'a> {
    aside: &'a Aside,
    drafts: BTreeMap<GroupId, Draft>,
    /// Whose scripts and functions it knows.
    home: Option<GroupId>,
    /// The slot that another script has.
    wants: Option<u16>,
    /// These were reserved before it began.
    declared: Wanted,
    /// See [`Attempt::Late`].
    is_late: bool,
    /// It has found that all slots are of its shard.
    spans_all: bool,
    is_unrouted: Cell<bool>,
    /// When it has last reserved a further slot, by each shard's clock.
    reserved_at: BTreeMap<GroupId, Millis>,
}

impl Everywhere<'_> {
    fn run(&mut self, memory: Memory) -> Result<Answer, Halt> {
        let Aside { job, proto, running, shards, .. } = self.aside;
        let (mut answer, mut progress) = (Answer::default(), Progress::new(false, self.aside.asker.tracking));
        let watched = job.watches().map(|(database, key, _)| (database, slot_of(key)));
        for (database, slot) in job.slot.map(|slot| (0, slot)).into_iter().chain(watched) {
            if job.databases.is_some() {
                self.select(database)?;
            }
            if self.draft_of(slot)?.is_none() {
                return Err(self.unrouted());
            }
        }
        if self.home().is_some_and(|home| !home.is_unchanged(job.watches())) {
            return Ok(answer);
        }
        let home = self.home.and_then(|home| self.drafts.get(&home));
        let (now, seed) = match (home, shards.values().next()) {
            (Some(draft), _) => (draft.head.time.millis(), draft.shard.stamp.seed()),
            (None, Some(shard)) => (shard.stamp.now(), shard.stamp.seed()),
            (None, None) => (running.since, running.since),
        };
        let (patience, begun) = (&running.patience(), tokio::time::Instant::now());
        let setting = Setting { caller: &*job.caller, patience, now, seed, memory, database: None };
        let ended = job.perform(self, (setting, &mut progress), &mut Reply::new(&mut answer.bytes, *proto));
        if let Err(Halt::Failed(_)) = ended {
            // It has no answer that its calls could be counted with.
            progress.tally.report(&*job.caller);
        }
        ended.map(|()| Answer::of(progress, answer.bytes, begun.elapsed()))
    }

    fn unrouted(&self) -> Halt {
        self.is_unrouted.set(true);
        Halt::Elsewhere
    }

    /// Reserves a slot; `None`: it is another node's.
    fn draft_of(&mut self, slot: u16) -> Result<Option<&mut Draft>, Halt> {
        let Aside { view, running, leads, .. } = self.aside;
        let Some(draft) = self.aside.owner(slot).and_then(|owner| self.drafts.get(&owner)) else {
            return if *leads && view.awaits_a_leader() { Err(self.unrouted()) } else { Ok(None) };
        };
        let shard = &draft.shard;
        if !draft.serves(slot) {
            return Err(self.unrouted());
        }
        let id = shard.id;
        if !running.has(draft.beneath(), slot) {
            // Others ask the first database; the selected one only spares its keys from expiry.
            if ![&shard.keyspace, draft.beneath()]
                .iter()
                .all(|keyspace| running.reserving(keyspace, |own| own.take(slot)))
            {
                self.wants = Some(slot);
                return Err(Halt::Elsewhere);
            }
            self.reserved_at.insert(id, latest_time(shard).millis());
        }
        Ok(self.drafts.get_mut(&id))
    }

    fn reserve_all(&mut self) -> Result<(), Halt> {
        let Aside { view, running, leads, job, .. } = self.aside;
        if *leads && !job.is_numbered() && view.awaits_a_leader() {
            return Err(self.unrouted());
        }
        for draft @ Draft { shard, .. } in self.drafts.values() {
            if !running.reserving(draft.beneath(), |reservation| reservation.has_all()) {
                let keyspaces = [&shard.keyspace, draft.beneath()];
                keyspaces
                    .iter()
                    .all(|keyspace| running.reserving(keyspace, Reservation::take_all))
                    .then_some(())
                    .ok_or(Halt::Elsewhere)?;
                self.reserved_at.insert(shard.id, latest_time(shard).millis());
            }
        }
        Ok(())
    }

    /// The attempt does not count if somebody may have found a key expired that is still there at the script's time: it must not come
    /// back. It goes on all the same, to reserve the other slots that it needs, because keys would expire in those too.
    fn check_time(&mut self, (command, args): Resolved<'_>, slot: u16) -> Result<(), Halt> {
        let owner = self.aside.owner(slot);
        let Some((draft, then)) = owner.and_then(|id| self.drafts.get(&id).zip(self.reserved_at.get(&id)))
        else {
            return Ok(());
        };
        let is_declared =
            self.declared.get(&draft.shard.id).is_some_and(|slots| slots.binary_search(&slot).is_ok());
        if is_declared && self.aside.job.own_databases().any(|number| number == draft.beneath().number) {
            return Ok(());
        }
        let locked = draft.lock(draft.beneath(), &Needs::Slot(slot), 0);
        let ends = command
            .key_positions(args)
            .unwrap_or_default()
            .into_iter()
            .map(|at| args.at(at as usize))
            .filter_map(|key| locked.live(key).filter(|_| slot_of(key) == slot)?.lasts_until());
        let is_late = ends.into_iter().any(|end| (locked.now() + 1..=*then).contains(&end));
        drop(locked);
        let has_all = |draft: &Draft| self.aside.running.reserving(draft.beneath(), |own| own.has_all());
        if is_late && self.drafts.values().all(has_all) {
            return Err(Halt::Elsewhere);
        }
        self.is_late |= is_late;
        Ok(())
    }

    /// Reserves what a request needs in the selected database.
    fn reserve(&mut self, request: Resolved<'_>, needs: &Needs) -> Result<(), Halt> {
        if matches!(needs, Needs::Everything) {
            return self.reserve_all();
        }
        slots_of(needs).try_for_each(|slot| {
            self.draft_of(slot)?;
            self.check_time(request, slot)
        })
    }

    fn check_size(&self, (command, _): Resolved<'_>) -> Result<(), Halt> {
        if !command.is_write() {
            return Ok(());
        }
        self.aside.claim.set(self.bytes());
        let written = |draft: &Draft| draft.bytes() + draft.growth().max(0) as usize;
        match self.drafts.values().map(written).sum::<usize>() > self.aside.job.caller.script_limit() {
            true => Err(Halt::Failed(TOO_MUCH)),
            false => Ok(()),
        }
    }

    fn home(&mut self) -> Option<&mut Draft> {
        self.drafts.get_mut(&self.home?)
    }

    fn select(&mut self, database: u32) -> Result<Selection, Halt> {
        let selection = Selection { database, count: self.aside.job.caller.databases() };
        self.home().ok_or(Halt::Elsewhere)?.select(selection);
        Ok(selection)
    }

    /// The slots whose keys a request is about without naming them.
    fn walked(&self, (command, args): Resolved<'_>, needs: &Needs) -> Option<Walked> {
        match needs {
            Needs::Nothing | Needs::Everything if command.keys.is_empty() => {
                walked(command, args, self.aside.view.topology.version)
            }
            Needs::Everything => Some(Walked::All),
            _ => None,
        }
    }

    /// The error for a request that would take some of the keys for all. At a cluster's port they are those that the node leads.
    fn refusal(&mut self, request: Resolved<'_>, needs: &Needs) -> Result<Option<CommandError>, Halt> {
        let Aside { view, leads, is_forwarded, job, .. } = self.aside;
        let slots = match self.walked(request, needs) {
            Some(_) if !leads => return Ok(Some(AT_A_REPLICA)),
            Some(Walked::Slot(slot)) if *is_forwarded => slot..slot + 1,
            Some(Walked::All) if *is_forwarded && !self.spans_all => 0..SLOTS as u16,
            _ => return Ok(None),
        };
        let is_numbered = |home: &Draft| {
            home.is_pinned()
                && Side::of(home.beneath().number, request.0, request.1, job.caller.databases()).is_numbered()
        };
        if self.drafts.values().any(is_numbered) {
            return Ok(None);
        }
        let draft = |slot| view.topology.slots.owner(slot).and_then(|owner| self.drafts.get(&owner));
        if slots.clone().any(|slot| draft(slot).is_none()) {
            return Ok(Some(job.caller.with_remedy(SPANS_SHARDS)));
        }
        // The topology follows the shard's own log.
        if slots.clone().any(|slot| draft(slot).is_some_and(|draft| !draft.shard.ownership.serves(slot))) {
            return Err(self.unrouted());
        }
        self.spans_all |= slots.len() == SLOTS;
        Ok(None)
    }

    /// Executes a command without keys.
    fn execute_on_all(&mut self, (command, args): Resolved<'_>, reply: &mut Reply<'_>) -> Result<(), Halt> {
        match self.walked((command, args), &Needs::Nothing) {
            Some(Walked::Slot(slot)) => _ = self.draft_of(slot)?,
            Some(Walked::All) => self.reserve_all()?,
            None => {}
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
        let draft = self.drafts.get(&self.aside.owner(slot)?)?;
        if !draft.serves(slot) {
            self.unrouted();
        }
        Some(draft.keyspace_of_all(slot))
    }

    fn cover_of(&self, slot: u16) -> Option<&dyn Cover> {
        self.drafts.get(&self.aside.owner(slot)?)?.cover_of(slot)
    }
}

impl Texts for Everywhere<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        self.home().map_or_else(|| sha_of(text).into(), |home| home.remember(text))
    }

    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
        let Aside { job, texts, .. } = self.aside;
        let fetched = || texts.iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(sha)).cloned();
        let elsewhere = || job.caller.recall(sha).or_else(fetched);
        self.home().map_or_else(elsewhere, |home| home.recall(sha, elsewhere))
    }

    fn libraries(&self) -> Option<&Libraries> {
        let any = || self.aside.shards.values().next().map(|shard| &*shard.keyspace.libraries);
        self.home.and_then(|home| self.drafts.get(&home)).map(Draft::libraries).or_else(any)
    }
}

impl Stage for Everywhere<'_> {
    fn execute(
        &mut self,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        let is_keyed = matches!(needs, Needs::Slot(_) | Needs::Slots(_));
        let mut lookups = Lookups::default();
        if let Some(error) = self.refusal(request, needs)? {
            reply.error(&error.0);
        } else if is_keyed || matches!(needs, Needs::Everything) && !request.0.keys.is_empty() {
            let (aside, slot) = (self.aside, slots_of(needs).next().unwrap_or(0));
            self.reserve(request, needs)?;
            match self.draft_of(slot)? {
                Some(draft) => lookups = draft.execute(request, needs, aside.asker, reply),
                None => reply.error(&aside.job.caller.with_remedy(FOREIGN_KEY).0),
            }
        } else {
            self.execute_on_all(request, reply)?;
        }
        self.check_size(request).map(|()| lookups)
    }

    fn execute_among(
        &mut self,
        among: Among,
        request: Resolved<'_>,
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        let selection = self.select(among.selected)?;
        let databases = self.home().ok_or(Halt::Elsewhere)?.among(among.named);
        if databases.len() == 1 && !request.0.alone || self.refusal(request, needs)?.is_some() {
            return self.execute(request, needs, reply);
        }
        for database in databases.iter().rev() {
            self.home()
                .into_iter()
                .for_each(|home| home.select(Selection { database: *database, ..selection }));
            self.reserve(request, needs)?;
        }
        self.home().into_iter().for_each(|home| home.execute_among(request, needs, &databases, reply));
        self.check_size(request).map(|()| Lookups::default())
    }

    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt> {
        database.map(|database| self.select(database)).transpose()?;
        if let Some(draft) = self.draft_of(slot_of(key))? {
            draft.inspect(key, look);
        }
        Ok(())
    }

    fn claim(&mut self, bytes: i64) -> i64 {
        self.aside.claim.set(self.bytes() + bytes)
    }

    fn is_draft(&self) -> bool {
        true
    }

    fn bytes(&self) -> i64 {
        self.drafts.values().map(Draft::growth).sum()
    }
}
