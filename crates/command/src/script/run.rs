//! Running a script, or a transaction with scripts in it, once.
//!
//! What a script may call is decided here. Where that is executed is the [`Stage`]'s affair, and who asks the [`Caller`]'s.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotcast_base::time::Millis;
use slotcast_keyspace::journal::unit::Unit;
use slotcast_keyspace::locked::{Locked, Lookups, Needs};
use slotcast_lua::script::{self, Call, Ended, Patience, Stop};
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::allocation::{Allocation, SMALL_ALLOCATION, by_key};
use crate::argument::MAX_STRING;
use crate::error::{CommandError, Outcome};
use crate::execute::refusal;
use crate::keys::databases::{MIXED, Side, database, named};
use crate::needs::needs;
use crate::reply_limit::{MAX_REPLY, share_limit};
use crate::script::caller::Caller;
use crate::script::heard::{Heard, Strayed};
use crate::script::readings::Readings;
use crate::script::source::{Script, Texts, is_function};
use crate::script::tally::Tally;
use crate::spec::{Command, Flags, Run};

/// What a script is told that calls no command, ...
pub const UNKNOWN: CommandError = CommandError::text("ERR Unknown Redis command called from script");
/// ... one with too few or too many arguments, ...
pub const WRONG_NUMBER: CommandError =
    CommandError::text("ERR Wrong number of args calling Redis command from script");
/// ... one that is not for scripts, ...
pub const NOT_ALLOWED: CommandError = CommandError::text("ERR This Redis command is not allowed from script");
/// ... or one on a key of another node.
pub const FOREIGN_KEY: CommandError =
    CommandError::text("ERR Script attempted to access a non local key in a cluster node");
pub(super) const ONLY_READS: CommandError =
    CommandError::text("ERR Write commands are not allowed from read-only scripts.");
const CROSS_SLOT: CommandError =
    CommandError::text("ERR Script attempted to access keys that do not hash to the same slot");
const TOO_MUCH: CommandError =
    CommandError::text("OOM Script was ended: it has written more than 'maxmemory' leaves room for");
const STRAYED: CommandError = CommandError::text(
    "ERR Script was ended: it ran for long, and did not make the same calls when it began again on a thread of its own",
);

const TOO_MANY_MESSAGES: CommandError =
    CommandError::text("ERR A script can publish at most 256 MiB, or proto-max-bulk-len if that is more");

/// By so much a script's time must be over for it to stop between two calls. A thread that only had to wait for a processor should not
/// make a short script begin again.
const BETWEEN_CALLS: Duration = Duration::from_millis(50);

/// Bytes that a draft adds between two looks whether others have taken its room.
const ROOM_STEP: i64 = 1 << 20;

/// Memory that a key in [`Progress::read`] takes besides its bytes, roughly.
const READ_OVERHEAD: usize = 40;

/// Why requests have not come to their end.
#[derive(Debug, PartialEq, Eq)]
pub enum Halt {
    /// They take too long for this thread, or need what this stage does not have.
    Elsewhere,
    /// Others have taken the room that they were let in with. Only a draft ends so: it has to be let in again.
    Crowded,
    /// They are over, with this error.
    Failed(CommandError),
}

/// The databases that a call is about.
pub struct Among {
    /// The one that its script has selected.
    pub selected: u32,
    /// Those that it names; `None`: all.
    pub named: Option<Vec<u32>>,
}

/// What [`Stage::inspect`] shows a locked key to.
pub type Look<'a> = &'a mut dyn FnMut(&Locked<'_>);

/// Where commands on keys are executed.
pub trait Stage: Texts {
    /// Executes one that needs these slots; what it has looked up, if it is a read.
    fn execute(
        &mut self,
        request: (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<Lookups, Halt>;
    /// The same in other databases than the request's own; of a draft, in any.
    fn execute_among(
        &mut self,
        _: Among,
        _: (&'static Command, Args<'_>),
        _: &Needs,
        _: &mut Reply<'_>,
    ) -> Result<Lookups, Halt> {
        Err(Halt::Elsewhere)
    }
    /// Shows a key as a call would find it. `database`: as [`Among::selected`], where [`Stage::execute_among`] would be asked.
    fn inspect(&mut self, database: Option<u32>, key: &[u8], look: Look<'_>) -> Result<(), Halt>;
    /// Tells other drafts that it is about to add so many bytes more; the bytes that they will add.
    fn claim(&mut self, _bytes: i64) -> i64 {
        0
    }
    /// A number that grows by the bytes that are written.
    fn bytes(&self) -> i64;
    /// Whether its writes count only if all requests come to their end.
    fn is_draft(&self) -> bool {
        false
    }
    /// Whether it holds locks between two calls, which a question about the node might want.
    fn holds_locks(&self) -> bool {
        false
    }
}

/// How scripts stand to `maxmemory`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// There is no room, and none can be made.
    pub is_full: bool,
    /// Bytes that they may add before they are ended.
    pub most: Option<u64>,
    /// The [`Caller::used_bytes`] up to which there is room. Scripts that were let in together must not each have all of it.
    pub up_to: Option<i64>,
}

/// What holds for all requests that are performed together.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    /// Who asks.
    pub caller: &'a dyn Caller,
    /// When a script is stopped.
    pub patience: &'a Patience,
    /// The moment at which all of it happens.
    pub now: Millis,
    /// Where the scripts' random numbers begin.
    pub seed: u64,
    /// See [`Memory`].
    pub memory: Memory,
    /// The selected one; `None`: keys are divided into slots.
    pub database: Option<u32>,
}

/// How far requests have come.
#[derive(Default)]
pub struct Progress {
    /// Where the replies of those that are over end.
    pub ends: Vec<usize>,
    /// The PUBLISH requests of their scripts, which wait until the writes count. Each has its script's place among the requests.
    pub messages: Vec<(usize, OwnedArgs)>,
    /// For a tracking client: the keys that were read. A write that is its own may have it forgotten without a word (NOLOOP), so they
    /// are remembered once more behind the writes.
    pub read: Option<BTreeSet<Box<[u8]>>>,
    /// Memory that `read` takes. No key is added beyond [`Caller::script_limit`].
    read_bytes: usize,
    /// Whether any of them has written.
    pub has_written: bool,
    /// Their entries for a single node's journal, on the way to another thread.
    pub noted: Unit,
    /// What is still to be reported. A single node reports as it goes, because its requests never begin again.
    pub tally: Tally,
    /// Whether any of their scripts has made a call.
    has_called: bool,
    /// Whether answers are kept, so that they can go on after [`Halt::Elsewhere`].
    can_go_on: bool,
    message_bytes: usize,
    /// The script under way, and what it has heard.
    script: Option<Script>,
    heard: Heard,
    readings: Readings,
    /// [`Caller::now_micros`] at the first call of TIME.
    first_time_call: Option<u64>,
    /// The database that it has selected, as of the last thing that it has heard.
    selected: Option<u32>,
    /// [`Stage::bytes`] before the first call that takes memory.
    bytes_before: Option<i64>,
    /// With so many bytes more it looks at [`Memory::up_to`] again.
    looks_at_room: Option<i64>,
}

impl Progress {
    /// Before the first request. `in_place`: what they do cannot be done again.
    pub fn new(in_place: bool, is_tracked: bool) -> Self {
        Self { can_go_on: in_place, read: is_tracked.then(BTreeSet::new), ..Self::default() }
    }

    fn note(&mut self, command: &Command, args: Args<'_>, caller: &dyn Caller) {
        self.has_written |= command.may_change(args);
        if let Some(read) = &mut self.read
            && !command.is_write()
            && self.read_bytes < caller.script_limit()
        {
            for at in command.key_positions(args).unwrap_or_default() {
                let key = args.at(at as usize);
                if read.insert(key.into()) {
                    self.read_bytes += key.len() + READ_OVERHEAD;
                }
            }
        }
    }

    /// They are about to go on, on a stage that has time and holds no locks.
    pub fn move_on(&mut self) {
        self.can_go_on = false;
        // Then it need not take the same way again.
        if !self.has_written && self.messages.is_empty() {
            self.forget_calls();
            self.tally = Tally::default();
        }
    }

    fn report_if_alone(&mut self, stage: &dyn Stage, setting: Setting<'_>) {
        if setting.database.is_some() && !stage.is_draft() {
            std::mem::take(&mut self.tally).report(setting.caller);
        }
    }

    fn forget_calls(&mut self) {
        self.heard.clear();
        self.readings = Readings::default();
        self.selected = None;
    }
}

/// Performs the requests that are not over yet. `reply` ends with the replies of those that are.
pub fn perform(
    requests: &[(&'static Command, Args<'_>)],
    stage: &mut dyn Stage,
    (setting, progress): (Setting<'_>, &mut Progress),
    reply: &mut Reply<'_>,
) -> Result<(), Halt> {
    let start = reply.mark() - progress.ends.last().unwrap_or(&0);
    while let Some(&(command, args)) = requests.get(progress.ends.len()) {
        let mark = reply.mark();
        let mut run = Running { stage, setting, progress, home: None };
        let ended = if command.runs_scripts() {
            run.script(command, args, reply)
        } else {
            run.request(command, args, reply)
        };
        match ended {
            Ok(()) => {}
            // A single node has written in place: as in Redis, the transaction goes on.
            Err(Halt::Failed(error)) if setting.database.is_some() && !stage.is_draft() => {
                reply.truncate(mark);
                reply.error(&error.0);
                setting.patience.is_killed.iter().for_each(|killed| killed.store(false, Ordering::Release));
            }
            Err(halt) => {
                reply.truncate(mark);
                return Err(halt);
            }
        }
        share_limit(reply, (start, mark), command.is_write());
        progress.ends.push(reply.mark() - start);
        progress.script = None;
        progress.forget_calls();
        progress.report_if_alone(stage, setting);
    }
    Ok(())
}

/// One request under way.
struct Running<'a, 'b> {
    stage: &'a mut dyn Stage,
    setting: Setting<'b>,
    progress: &'a mut Progress,
    /// In a cluster: the slot that its script declares, or came to first.
    home: Option<u16>,
}

/// Why a call has no reply of its command.
enum Unanswered {
    Refused(CommandError),
    Halted(Halt),
}

impl From<CommandError> for Unanswered {
    fn from(error: CommandError) -> Self {
        Unanswered::Refused(error)
    }
}

impl From<Halt> for Unanswered {
    fn from(halt: Halt) -> Self {
        Unanswered::Halted(halt)
    }
}

impl Running<'_, '_> {
    /// One of a transaction that is no script.
    fn request(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        let Ok(needs) = needs(command, args) else {
            reply.error(&refusal(command, args).0);
            return Ok(());
        };
        // Its transaction was admitted without knowing what the scripts in it would leave.
        if command.allocates.is_some() && self.setting.memory.most.is_some() {
            let added = self.progress.bytes_before.map_or(0, |before| self.stage.bytes() - before);
            match self.allocation(command, args, added) {
                Ok(_) => {}
                Err(Unanswered::Halted(halt)) => return Err(halt),
                Err(Unanswered::Refused(error)) => {
                    reply.error(&error.0);
                    return Ok(());
                }
            }
        }
        self.execute((command, args), &needs, reply)
    }

    fn execute(
        &mut self,
        (command, args): (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        let lookups = match self.among(command, args) {
            None => self.stage.execute((command, args), needs, reply)?,
            Some(among) => self.stage.execute_among(among, (command, args), needs, reply)?,
        };
        if !command.may_change(args) {
            self.progress.tally.look_up(lookups);
        }
        self.progress.note(command, args, self.setting.caller);
        Ok(())
    }

    fn script(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        let script = match self.progress.script.take().map_or_else(|| self.admit(command, args), Ok) {
            Ok(script) => script,
            Err(error) => {
                reply.error(&error.0);
                return Ok(());
            }
        };
        let given: SmallVec<&[u8], 8> = args.from(3).iter().collect();
        let (keys, arguments) = given.split_at(script.keys);
        let Setting { caller, patience, .. } = self.setting;
        self.home = keys.first().filter(|_| self.setting.database.is_none()).map(|key| slot_of(key));
        // Each script of a transaction has its own numbers.
        let seed = mixed(self.setting.seed.wrapping_add((self.progress.ends.len() as u64) << 32));
        self.progress.readings.rewind();
        let readings = RefCell::new(std::mem::take(&mut self.progress.readings));
        let records = self.progress.can_go_on;
        let clock = &|| readings.borrow_mut().read(caller.now_micros(), records);
        let (call, mark, mut halt) =
            (Call { keys, arguments, seed, clock, limit: MAX_REPLY, patience }, reply.mark(), None);
        self.progress.heard.rewind();
        let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
            halt = self.answer(&script, (request, proto), out).err();
            if halt.is_some() { Err(Stop) } else { Ok(()) }
        };
        match script::run(script.program(args), &call, answer, reply) {
            Ok(()) => Ok(()),
            Err(Ended::Error(error)) => {
                reply.truncate(mark);
                reply.error(&error);
                Ok(())
            }
            Err(Ended::NoMemory(error)) => Err(Halt::Failed(CommandError(error.into()))),
            Err(Ended::Stopped) => {
                self.progress.script = Some(script);
                self.progress.readings = readings.take();
                let is_killed =
                    patience.is_killed.as_ref().is_some_and(|killed| killed.load(Ordering::Acquire));
                Err(if is_killed { Halt::Failed(killed(command)) } else { halt.unwrap_or(Halt::Elsewhere) })
            }
        }
    }

    /// The request's script, if it may begin.
    fn admit(&mut self, command: &Command, args: Args<'_>) -> Result<Script, CommandError> {
        let script = Script::of(command, args, self.stage)?;
        match script.flags {
            Some(flags) if flags.no_cluster && self.setting.database.is_none() => {
                let error =
                    CommandError::text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
                Err(self.setting.caller.with_remedy(error))
            }
            Some(_) if self.setting.memory.is_full && !script.allows_oom() => {
                Err(CommandError::OUT_OF_MEMORY)
            }
            _ => Ok(script),
        }
    }

    /// Answers `redis.call`.
    fn answer(
        &mut self,
        script: &Script,
        (args, proto): (Args<'_>, Proto),
        out: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        if let Some(heard) = self.progress.heard.again(args) {
            out.extend_from_slice(heard.map_err(|Strayed| Halt::Failed(STRAYED))?);
            return Ok(());
        }
        // Lua looks at the clock only once in a thousand instructions, which may be hundreds of slow calls.
        let is_due = std::mem::replace(&mut self.progress.has_called, true) && is_over(self.setting.patience);
        if is_due || self.progress.can_go_on && self.progress.heard.is_full() {
            return Err(Halt::Elsewhere);
        }
        let (start, caller) = (out.len(), self.setting.caller);
        let reply = &mut Reply::new(out, proto);
        let rewritten = caller.rewritten(args);
        let call = rewritten.as_ref().map_or(args, OwnedArgs::as_args);
        let (name, answered) = match args.name() {
            b"acl_check_cmd" if args.len() > 1 => (
                None,
                caller.is_permitted(args.from(1)).map(|is| reply.integer(is.into())).map_err(Into::into),
            ),
            _ => match caller.admit(call, self.selected()) {
                Ok((command, name)) => (Some(name), self.call(script, command, call, reply)),
                Err(error) => (None, Err(error.into())),
            },
        };
        match answered {
            Ok(()) => {}
            Err(Unanswered::Refused(error)) => reply.error(&error.0),
            Err(Unanswered::Halted(halt)) => return Err(halt),
        }
        name.into_iter().for_each(|name| self.progress.tally.call(name, out.get(start) == Some(&b'-')));
        match self.progress.can_go_on {
            true => self.progress.heard.note(args, &out[start..]),
            false => self.progress.report_if_alone(self.stage, self.setting),
        }
        Ok(())
    }

    fn call(
        &mut self,
        script: &Script,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Unanswered> {
        if matches!(command.run, Run::Session) {
            return self.without_keys(script, command, args, reply);
        }
        if script.only_reads && command.is_write() {
            return Err(ONLY_READS.into());
        }
        // A script that has written goes on, or it would be left half done.
        if command.flags.has(Flags::WRITE)
            && !self.progress.has_written
            && self.setting.caller.refuses_writes()
        {
            return Err(CommandError::SAVES_FAIL.into());
        }
        let needs = needs(command, args).map_err(|_| refusal(command, args))?;
        if matches!(command.run, Run::Across(..)) {
            self.check_side(Side::of(self.selected(), command, args, self.setting.caller.databases()))?;
        }
        if self.setting.database.is_none() {
            let caller = self.setting.caller;
            self.check_slots(script, (command, args), &needs).map_err(|error| caller.with_remedy(error))?;
        }
        if command.flags.has(Flags::DENYOOM) {
            self.check_memory(script, command, args)?;
        }
        Ok(self.execute((command, args), &needs, reply)?)
    }

    /// Of a call that may take memory.
    fn check_memory(&mut self, script: &Script, command: &Command, args: Args<'_>) -> Result<(), Unanswered> {
        let Memory { is_full, most, up_to } = self.setting.memory;
        // One that has written is not left half done for this.
        if is_full && !self.progress.has_written && !script.allows_oom() {
            return Err(CommandError::OUT_OF_MEMORY.into());
        }
        let growth = self.string_growth(command, args)?;
        let Some(most) = most else { return Ok(()) };
        let bytes = self.stage.bytes();
        let before = *self.progress.bytes_before.get_or_insert(bytes);
        let growth = growth + self.allocation(command, args, bytes - before)?;
        let added = bytes + growth - before;
        if added > i64::try_from(most).unwrap_or(i64::MAX) {
            return Err(Halt::Failed(TOO_MUCH).into());
        }
        let is_due = self.progress.looks_at_room.is_none_or(|at| added >= at);
        let Some(up_to) = up_to.filter(|_| is_due && self.stage.is_draft() && !script.allows_oom()) else {
            return Ok(());
        };
        self.progress.looks_at_room = Some(added + ROOM_STEP);
        // One that adds little does not wait for a long one to end.
        let claimed = if added < ROOM_STEP { 0 } else { self.stage.claim(growth) };
        let is_crowded = self.setting.caller.used_bytes() + before + claimed > up_to;
        if is_crowded { Err(Halt::Crowded.into()) } else { Ok(()) }
    }

    /// Bytes that a short call allocates, after the script has `added` so many. It is refused if they can never fit.
    fn allocation(&mut self, command: &Command, args: Args<'_>, added: i64) -> Result<i64, Unanswered> {
        let Some(allocates) = command.allocates else { return Ok(0) };
        let database = self.among(command, args).map(|among| among.selected);
        let (mut bytes, mut held, mut halt) = (0_i64, 0, None);
        by_key(command, args, |args| {
            let look = &mut |keys: &Locked<'_>| {
                let one = Allocation::of(allocates, keys, args, 0);
                (bytes, held) = (bytes.saturating_add_unsigned(one.bytes), one.held.max(held));
            };
            halt = halt.take().or_else(|| self.stage.inspect(database, args.at(1), look).err());
        });
        halt.map_or(Ok(()), Err)?;
        // What a draft has added is not in the keyspace yet.
        let whole = match self.stage.is_draft() {
            true => Allocation {
                bytes: bytes.saturating_add(added).max(0) as u64,
                held: held.saturating_sub(added.max(0) as u64),
            },
            false => Allocation { bytes: bytes as u64, held: held.max(added.max(0) as u64) },
        };
        let can_allocate = || self.setting.caller.can_allocate(self.selected(), slot_of(args.at(1)), whole);
        match bytes as u64 <= SMALL_ALLOCATION || can_allocate() {
            true => Ok(bytes),
            false => Err(CommandError::OUT_OF_MEMORY.into()),
        }
    }

    /// Bytes by which a call makes a string longer in place, if any limit asks for that. Beyond `proto-max-bulk-len` it is refused
    /// here, and so never comes into the log, where that setting has no say.
    fn string_growth(&mut self, command: &Command, args: Args<'_>) -> Result<i64, Unanswered> {
        let Some(within) = command.grows else { return Ok(0) };
        let limit = self.setting.caller.longest_string();
        if limit >= MAX_STRING && self.setting.memory.most.is_none() {
            return Ok(0);
        }
        let database = self.among(command, args).map(|among| among.selected);
        let mut length = None;
        self.stage.inspect(database, args.at(1), &mut |keys| length = string_length(keys, args.at(1)))?;
        let Some(length) = length else { return Ok(0) };
        Ok(within(args, length, limit.min(MAX_STRING))?.saturating_sub(length) as i64)
    }

    fn selected(&self) -> u32 {
        self.progress.selected.or(self.setting.database).unwrap_or(0)
    }

    /// `None`: the call stays in the request's own database.
    fn among(&self, command: &Command, args: Args<'_>) -> Option<Among> {
        let (own, selected) = (self.setting.database?, self.selected());
        let named = match (command.run, self.setting.caller.databases()) {
            (Run::Across(beside, _), count @ 2..) => named(beside, args, count),
            _ => Some(Vec::new()),
        };
        let stays =
            selected == own && named.as_ref().is_some_and(|named| named.iter().all(|one| *one == own));
        (!stays || self.stage.is_draft()).then_some(Among { selected, named })
    }

    /// Ends a script that leaves its side of several shards' databases. It runs on a draft there, so none of its writes counts.
    fn check_side(&self, side: Side) -> Result<(), Halt> {
        let own = Side::of_database(self.setting.database.unwrap_or(0));
        let is_mixed = own.and(side) == Side::Both && self.setting.caller.separates_databases();
        if is_mixed { Err(Halt::Failed(MIXED)) } else { Ok(()) }
    }

    /// What only a cluster refuses.
    fn check_slots(
        &mut self,
        script: &Script,
        (command, args): (&Command, Args<'_>),
        needs: &Needs,
    ) -> Outcome {
        let stays = script.flags.is_some_and(|flags| !flags.allow_cross_slot_keys);
        match needs {
            _ if command.alone => Err(CommandError::not_in_cluster(command.name)),
            Needs::Slot(slot) if stays && *self.home.get_or_insert(*slot) != *slot => Err(CROSS_SLOT),
            Needs::Slots(_) => Err(CROSS_SLOT),
            Needs::Everything if !command.keys.is_empty() => Err(refusal(command, args)),
            _ => Ok(()),
        }
    }

    /// What TIME answers. As in Redis it stands still until `busy-reply-threshold` has passed, so a loop that waits for it ends then.
    fn time(&mut self) -> Millis {
        let Setting { caller, now, .. } = self.setting;
        let micros = caller.now_micros();
        let elapsed = micros.saturating_sub(*self.progress.first_time_call.get_or_insert(micros));
        if Duration::from_micros(elapsed) < caller.busy_threshold() { now } else { now + elapsed / 1000 }
    }

    fn without_keys(
        &mut self,
        script: &Script,
        command: &Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Unanswered> {
        let caller = self.setting.caller;
        match command.name {
            "time" => {
                let now = self.time();
                reply.array(2);
                reply.bulk((now / 1000).to_string().as_bytes());
                reply.bulk((now % 1000 * 1000).to_string().as_bytes());
            }
            "select"
                if self.setting.database.is_none()
                    && parse_i64(args.at(1)).is_some_and(|number| number != 0)
                    && !caller.separates_databases() =>
            {
                return Err(caller.with_remedy(CommandError::not_in_cluster("select")).into());
            }
            "select" => {
                let selected = database(args.at(1), caller.databases())?;
                self.check_side(Side::of_database(selected))?;
                self.progress.selected = Some(selected);
                reply.ok();
            }
            "publish" | "spublish" if script.only_reads => return Err(ONLY_READS.into()),
            "publish" | "spublish" if self.progress.message_bytes > caller.script_limit() => {
                return Err(TOO_MANY_MESSAGES.into());
            }
            "publish" | "spublish" => {
                caller.answer(args, reply)?;
                let message = OwnedArgs::from(args);
                self.progress.message_bytes += size_of::<OwnedArgs>() + message.heap_bytes();
                self.progress.messages.push((self.progress.ends.len(), message));
            }
            "ping" | "echo" => caller.answer(args, reply)?,
            _ if self.stage.holds_locks() => return Err(Unanswered::Halted(Halt::Elsewhere)),
            _ => caller.answer(args, reply)?,
        }
        Ok(())
    }
}

/// Bytes of the string at a key, 0 if there is none; `None`: it has another type. Nothing is counted.
fn string_length(keys: &Locked<'_>, key: &[u8]) -> Option<usize> {
    keys.live(key).map_or(Some(0), |record| record.string().map(<[u8]>::len))
}

fn is_over(Patience { until, is_killed }: &Patience) -> bool {
    is_killed.as_ref().is_some_and(|killed| killed.load(Ordering::Acquire))
        || until.is_some_and(|until| Instant::now() >= until + BETWEEN_CALLS)
}

/// What whoever has sent a script is told after SCRIPT KILL or FUNCTION KILL.
pub fn killed(command: &Command) -> CommandError {
    CommandError::text(match is_function(command) {
        true => "ERR Script killed by user with FUNCTION KILL...",
        false => "ERR Script killed by user with SCRIPT KILL...",
    })
}

/// Seeds that are near each other give numbers that are not.
fn mixed(seed: u64) -> u64 {
    (seed ^ (seed >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}
