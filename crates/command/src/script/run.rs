//! Running a script, or a transaction with scripts in it, once.
//!
//! What a script may call is decided here. Where that is executed is the [`Stage`]'s affair, and who asks the [`Caller`]'s.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotcast_base::time::Millis;
use slotcast_keyspace::journal::unit::Unit;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_lua::libraries::Libraries;
use slotcast_lua::script::{self, Call, Ended, Patience, Stop};
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::error::{CommandError, Outcome};
use crate::execute::{execute, note_misses, refusal};
use crate::keys::databases::{database, named};
use crate::needs::needs;
use crate::reply_limit::{MAX_REPLY, share_limit};
use crate::script::heard::{Heard, Strayed};
use crate::script::source::{Script, Texts, is_function};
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

/// Bytes of the messages that wait for a script's end; beyond it PUBLISH fails.
const MAX_MESSAGES: usize = 256 << 20;

/// Keys that are noted as read; a stage remembers all of them for a tracking client as they are read.
const MAX_READ: usize = 100_000;

/// Why requests have not come to their end.
#[derive(Debug, PartialEq, Eq)]
pub enum Halt {
    /// They take too long for this thread, or need what this stage does not have.
    Elsewhere,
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

/// Where commands on keys are executed.
pub trait Stage: Texts {
    /// Executes one that needs these slots.
    fn execute(
        &mut self,
        request: (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt>;
    /// The same in other databases than the request's own; of a draft, in any.
    fn execute_among(
        &mut self,
        _: Among,
        _: (&'static Command, Args<'_>),
        _: &Needs,
        _: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        Err(Halt::Elsewhere)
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

/// The user who has sent a script, and the node.
pub trait Caller {
    /// The row of what a script calls and the number that it is counted under, if the user may call it.
    fn admit(&self, args: Args<'_>, database: u32) -> Result<(&'static Command, u16), CommandError>;
    /// The call under its command's own name, if the node knows commands by other names (`rename-command`).
    fn unrenamed(&self, _: Args<'_>) -> Option<OwnedArgs> {
        None
    }
    /// How many databases the node has.
    fn databases(&self) -> u32;
    /// `redis.acl_check_cmd`.
    fn is_permitted(&self, args: Args<'_>) -> Result<bool, CommandError>;
    /// Answers a command that is not about keys. PUBLISH is only told how many would receive it.
    fn answer(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome;
    /// A call is over.
    fn count(&self, number: u16, has_failed: bool);
    /// Adds to a refusal that is due to the number of shards what the caller's user can do about it.
    fn with_remedy(&self, error: CommandError) -> CommandError {
        error
    }
    /// The user's name.
    fn user(&self) -> &[u8] {
        b"default"
    }
    /// Sends the message of a PUBLISH or SPUBLISH.
    fn publish(&self, args: Args<'_>);
    /// A text that another shard of this node knows.
    fn recall(&self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)>;
}

/// How scripts stand to `maxmemory`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// There is no room, and none can be made.
    pub is_full: bool,
    /// Bytes that they may add before they are ended.
    pub most: Option<u64>,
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
    /// The PUBLISH requests of their scripts, which wait until the writes count.
    pub messages: Vec<OwnedArgs>,
    /// For a tracking client: the keys that were read. A write that is its own may have it forgotten without a word (NOLOOP), so they
    /// are remembered once more behind the writes.
    pub read: Option<BTreeSet<Box<[u8]>>>,
    /// Whether any of them has written.
    pub has_written: bool,
    /// Their entries for a single node's journal, on the way to another thread.
    pub noted: Unit,
    /// Whether answers are kept, so that they can go on after [`Halt::Elsewhere`].
    can_go_on: bool,
    message_bytes: usize,
    /// The script under way, and what it has heard.
    script: Option<Script>,
    heard: Heard,
    /// The database that it has selected, as of the last thing that it has heard.
    selected: Option<u32>,
    /// [`Stage::bytes`] before the first call that takes memory.
    bytes_before: Option<i64>,
}

impl Progress {
    /// Before the first request. `in_place`: what they do cannot be done again.
    pub fn new(in_place: bool, is_tracked: bool) -> Self {
        Self { can_go_on: in_place, read: is_tracked.then(BTreeSet::new), ..Self::default() }
    }

    fn note(&mut self, command: &Command, args: Args<'_>) {
        self.has_written |= command.may_change(args);
        if let Some(read) = self.read.as_mut().filter(|read| !command.is_write() && read.len() < MAX_READ) {
            read.extend(
                command.key_positions(args).unwrap_or_default().iter().map(|at| args.at(*at as usize).into()),
            );
        }
    }

    /// They are about to go on, on a stage that has time and holds no locks.
    pub fn move_on(&mut self) {
        self.can_go_on = false;
        // Then it need not take the same way again.
        if !self.has_written && self.messages.is_empty() {
            self.forget_calls();
        }
    }

    fn forget_calls(&mut self) {
        self.heard.clear();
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
        self.execute((command, args), &needs, reply)
    }

    fn execute(
        &mut self,
        (command, args): (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        match self.among(command, args) {
            None => self.stage.execute((command, args), needs, reply)?,
            Some(among) => self.stage.execute_among(among, (command, args), needs, reply)?,
        }
        self.progress.note(command, args);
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
        let given: SmallVec<[&[u8]; 8]> = args.from(3).iter().collect();
        let (keys, arguments) = given.split_at(script.keys);
        let Setting { now, patience, .. } = self.setting;
        self.home = keys.first().filter(|_| self.setting.database.is_none()).map(|key| slot_of(key));
        // Each script of a transaction has its own numbers.
        let seed = mixed(self.setting.seed.wrapping_add((self.progress.ends.len() as u64) << 32));
        let (call, mark, mut halt) =
            (Call { keys, arguments, seed, now, limit: MAX_REPLY, patience }, reply.mark(), None);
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
        if self.progress.can_go_on && self.progress.heard.is_full() {
            return Err(Halt::Elsewhere);
        }
        let (start, caller) = (out.len(), self.setting.caller);
        let reply = &mut Reply::new(out, proto);
        let unrenamed = caller.unrenamed(args);
        let call = unrenamed.as_ref().map_or(args, OwnedArgs::as_args);
        let (number, answered) = match args.name() {
            b"acl_check_cmd" if args.len() > 1 => (
                None,
                caller.is_permitted(args.from(1)).map(|is| reply.integer(is.into())).map_err(Into::into),
            ),
            _ => match caller.admit(call, self.selected()) {
                Ok((command, number)) => (Some(number), self.call(script, command, call, reply)),
                Err(error) => (None, Err(error.into())),
            },
        };
        match answered {
            Ok(()) => {}
            Err(Unanswered::Refused(error)) => reply.error(&error.0),
            Err(Unanswered::Halted(halt)) => return Err(halt),
        }
        number.into_iter().for_each(|number| caller.count(number, out.get(start) == Some(&b'-')));
        if self.progress.can_go_on {
            self.progress.heard.note(args, &out[start..]);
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
        let needs = needs(command, args).map_err(|_| refusal(command, args))?;
        if self.setting.database.is_none() {
            let caller = self.setting.caller;
            self.check_slots(script, (command, args), &needs).map_err(|error| caller.with_remedy(error))?;
        }
        let Memory { is_full, most } = self.setting.memory;
        let grows = command.flags.has(Flags::DENYOOM);
        // One that has written is not left half done for this.
        if grows && is_full && !self.progress.has_written && !script.allows_oom() {
            return Err(CommandError::OUT_OF_MEMORY.into());
        }
        if let Some(most) = most.filter(|_| grows) {
            let bytes = self.stage.bytes();
            if bytes - *self.progress.bytes_before.get_or_insert(bytes)
                > i64::try_from(most).unwrap_or(i64::MAX)
            {
                return Err(Unanswered::Halted(Halt::Failed(TOO_MUCH)));
            }
        }
        self.execute((command, args), &needs, reply).map_err(Unanswered::Halted)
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

    fn without_keys(
        &mut self,
        script: &Script,
        command: &Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Unanswered> {
        let Setting { caller, now, .. } = self.setting;
        match command.name {
            "time" => {
                reply.array(2);
                reply.bulk((now / 1000).to_string().as_bytes());
                reply.bulk((now % 1000 * 1000).to_string().as_bytes());
            }
            "select"
                if self.setting.database.is_none()
                    && parse_i64(args.at(1)).is_some_and(|number| number != 0) =>
            {
                return Err(caller.with_remedy(CommandError::not_in_cluster("select")).into());
            }
            "select" => {
                self.progress.selected = Some(database(args.at(1), caller.databases())?);
                reply.ok();
            }
            "publish" | "spublish" if script.only_reads => return Err(ONLY_READS.into()),
            "publish" | "spublish" if self.progress.message_bytes > MAX_MESSAGES => {
                return Err(CommandError::text("ERR A script can publish at most 256 MiB").into());
            }
            "publish" | "spublish" => {
                caller.answer(args, reply)?;
                let message = OwnedArgs::from(args);
                self.progress.message_bytes += size_of::<OwnedArgs>() + message.heap_bytes();
                self.progress.messages.push(message);
            }
            "ping" | "echo" => caller.answer(args, reply)?,
            _ if self.stage.holds_locks() => return Err(Unanswered::Halted(Halt::Elsewhere)),
            _ => caller.answer(args, reply)?,
        }
        Ok(())
    }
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

impl Texts for Locked<'_> {
    fn remember(&mut self, text: &[u8]) -> Sha {
        match self.execution {
            Execution::Alone => self.keyspace().scripts.add(text),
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

/// In place, under the locks that are held or can be had.
impl Stage for Locked<'_> {
    fn execute(
        &mut self,
        (command, args): (&'static Command, Args<'_>),
        needs: &Needs,
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        if !self.reach(needs) {
            return Err(Halt::Elsewhere);
        }
        execute(command, self, args, reply);
        note_misses(command, self, args);
        Ok(())
    }

    fn bytes(&self) -> i64 {
        self.keyspace().usage().bytes
    }

    fn holds_locks(&self) -> bool {
        true
    }
}
