//! Executes the commands of an append-only file on databases that nobody else uses yet.
//!
//! A command that is unknown, refused or of another meaning here stops the replay: going on would give other values without a
//! word. Only errors that Redis would meet as well, and would pass over, are counted instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_base::time::Millis;
use slotcast_command::argument::is_word;
use slotcast_command::dialect::origin::Origin;
use slotcast_command::dialect::{resolve, translate};
use slotcast_command::execute::execute_across;
use slotcast_command::implied_read::implied_read;
use slotcast_command::keys::databases::{database, named};
use slotcast_command::moment::moment;
use slotcast_command::needs::needs;
use slotcast_command::reply_limit::MAX_REPLY;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_command::table;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Execution, Locked};
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::types::producers::Retention;
use slotcast_lua::logged::interpreter::{self, Call};
use slotcast_lua::program::Program;
use slotcast_lua::sources;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};

use crate::client::reply::printable;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::import::filter_defaults::FilterDefaults;
use crate::import::propagated::{Equivalent, equivalent};
use crate::import::stream_defaults;

/// Errors that depend on the keys alone, and not on what this server supports.
const AS_IN_REDIS: [ErrorKind; 3] = [ErrorKind::WrongType, ErrorKind::Exists, ErrorKind::NoSuchKey];
/// Bytes of a command's name, and of its error, that a message quotes.
const QUOTED_BYTES: usize = 200;
/// What to do about commands that cannot be replayed. A rewrite leaves only values, which need no command.
const REWRITE: &str = "Run BGREWRITEAOF or BGSAVE on the server that wrote it once its writers have stopped, and load the result";

/// The state of one file's replay. Each file begins in database 0.
pub struct Replay<'k> {
    first: &'k Arc<Keyspace>,
    databases: u32,
    now: Millis,
    origin: Origin,
    filters: FilterDefaults,
    streams: Retention,
    selected: u32,
    /// The commands since MULTI. A transaction counts whole or not at all.
    transaction: Option<Vec<OwnedArgs>>,
    /// How many commands had an error that Redis passes over too.
    pub failed: u64,
}

impl<'k> Replay<'k> {
    /// `first` knows the other databases, of which there are so many in all.
    pub fn new(first: &'k Arc<Keyspace>, databases: u32, now: Millis) -> Self {
        Self {
            first,
            databases,
            now,
            origin: Origin::Unknown,
            filters: FilterDefaults::default(),
            streams: Retention::default(),
            selected: 0,
            transaction: None,
            failed: 0,
        }
    }

    /// For a file of such a server.
    pub fn with_dialect(self, origin: Origin, filters: FilterDefaults, streams: Retention) -> Self {
        let streams = match origin {
            // They have no such settings, and their clients may fail on the fields that those add to XINFO.
            Origin::Redis7 | Origin::Valkey => Retention::default(),
            Origin::Redis8 | Origin::Unknown => streams,
        };
        Self { origin, filters, streams, ..self }
    }

    /// Whether a MULTI waits for its EXEC.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Takes the file's next command. After an error the databases are of no use.
    pub fn take(&mut self, args: Args<'_>) -> Result<(), String> {
        match (&mut self.transaction, args.name()) {
            (None, name) if is_word(name, "multi") => self.transaction = Some(Vec::new()),
            // Redis passes over these as well.
            (None, name) if is_word(name, "exec") => self.failed += 1,
            (Some(_), name) if is_word(name, "multi") => self.failed += 1,
            (None, _) => self.run(args)?,
            (Some(_), name) if is_word(name, "discard") => self.transaction = None,
            (Some(_), name) if is_word(name, "exec") => {
                let queued = self.transaction.take().unwrap_or_default();
                queued.iter().try_for_each(|request| self.run(request.as_args()))?;
            }
            (Some(queued), _) => queued.push(args.iter().collect()),
        }
        Ok(())
    }

    fn run(&mut self, args: Args<'_>) -> Result<(), String> {
        let mut reply = Vec::new();
        let quoted = |bytes: &[u8]| printable(bytes[..bytes.len().min(QUOTED_BYTES)].trim_ascii());
        let executed = self.execute(args, &mut Reply::new(&mut reply, Proto::Resp2), false);
        let error = match (executed, &reply[..]) {
            (Err(why), _) => quoted(why.as_bytes()),
            (Ok(()), [b'-', error @ ..]) => quoted(error),
            (Ok(()), _) => return Ok(()),
        };
        if AS_IN_REDIS.contains(&ServerError::parse(&error).kind) {
            self.failed += 1;
            return Ok(());
        }
        let cause = format!("the command {} cannot be replayed: {error}", quoted(args.name()));
        // SELECT's error has a remedy of its own.
        Err(if is_word(args.name(), "select") { cause } else { format!("{cause}. {REWRITE}") })
    }

    /// `Err`: the command is not supported. Any other error is its reply.
    fn execute(&mut self, args: Args<'_>, reply: &mut Reply<'_>, is_in_script: bool) -> Result<(), String> {
        if is_word(args.name(), "select") {
            let beyond = |_| {
                format!(
                    "there are only {} databases: raise `databases` above {}",
                    self.databases,
                    args.at(1).escape_ascii()
                )
            };
            self.selected = database(args.at(1), self.databases).map_err(beyond)?;
            reply.ok();
            return Ok(());
        }
        let equivalent = self
            .filters
            .spell_out(args)
            .map_or_else(|| equivalent(args, Dialect::Slotcast), Equivalent::Other);
        let args = match &equivalent {
            Equivalent::Same => args,
            // A script's own calls are not what Redis has made of them.
            Equivalent::Other(_) if is_in_script => args,
            Equivalent::Other(other) => other.as_args(),
            Equivalent::Nothing => {
                reply.integer(0);
                return Ok(());
            }
        };
        let command = table::find(args.name()).ok_or("slotcast has no such command on keys")?;
        let command = command.for_args(args).map_err(|error| error.0)?;
        match command.name {
            "eval" | "evalsha" if !is_in_script => self.run_script(command, args, reply),
            _ if command.runs_scripts() || is_in_script && command.flags.has(Flags::NOSCRIPT) => {
                Err("Redis logs no such call".into())
            }
            // Outside of scripts, Redis logs the exact outcome.
            "xadd" | "xtrim" if is_in_script && trims_approximately(args) => {
                Err("what `~` trims depends on the blocks of Redis's stream".into())
            }
            _ => {
                let spelled_out = stream_defaults::spell_out(args, self.streams);
                self.on_keys(command, spelled_out.as_ref().map_or(args, OwnedArgs::as_args), reply)
            }
        }
    }

    fn on_keys(
        &self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), String> {
        let needs = needs(command, args).map_err(|_| "its keys cannot be told from its arguments")?;
        let all = || self.first.databases().map(|keyspace| keyspace.number).collect();
        let mut others = match command.run {
            Run::Across(beside, _) => {
                BTreeSet::from_iter(named(beside, args, self.databases).unwrap_or_else(all))
            }
            _ => BTreeSet::new(),
        };
        others.remove(&self.selected);
        let lock = |number| Locked::new(self.first.database(number), &needs, 0, 0, &Nobody);
        let mut held: Vec<_> = [self.selected].into_iter().chain(others).map(lock).collect();
        let moment = moment(command, args, &held, self.now);
        for locked in &mut held {
            locked.execution = Execution::Alone;
            locked.set_now(moment);
        }
        let translated = translate(self.origin, command, args, &held[0]).map_err(|why| why.0)?;
        let (command, args) = resolve(command, args, translated.as_ref().map(OwnedArgs::as_args));
        if let Some((read, words)) = implied_read(command, args, &held) {
            execute_across(read, &mut held, words.as_args(), &mut Reply::new(&mut Vec::new(), Proto::Resp2));
        }
        execute_across(command, &mut held, args, reply);
        Ok(())
    }

    /// Redis before 5 logs a script itself instead of its writes, and so does 6 with `lua-replicate-commands no`.
    fn run_script(&mut self, command: &Command, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), String> {
        let (sha, text) = match command.name {
            // Those versions evict no script, so an EVALSHA may follow after any number of other texts.
            "eval" => (self.first.scripts.add(args.at(1), sources::Origin::Load), args.at(1).into()),
            _ => self.first.scripts.find(args.at(1), true).ok_or("its script is not in the file")?,
        };
        let given: Vec<&[u8]> = args.from(3).iter().collect();
        let count = parse_i64(args.at(2)).and_then(|count| usize::try_from(count).ok());
        let (keys, arguments) =
            count.and_then(|count| given.split_at_checked(count)).ok_or("its number of keys is wrong")?;
        let call = Call { keys, arguments, seed: 0, now: self.now, limit: MAX_REPLY };
        let (selected, mut unsupported) = (self.selected, Ok(()));
        let answer = &mut |request: Args<'_>, proto: Proto, out: &mut Vec<u8>| {
            // Noted here, as the script may catch the error.
            let executed = self.execute(request, &mut Reply::new(out, proto), true);
            executed.map(|()| 0).inspect_err(|why| unsupported = Err(why.clone()))
        };
        let ended =
            interpreter::run(Program { sha: &sha, text: &text, function: None }, &call, answer, reply);
        self.selected = selected;
        unsupported.and(ended)
    }
}

/// For the servers that log scripts, in which only NOMKSTREAM can precede the trimming.
fn trims_approximately(args: Args<'_>) -> bool {
    let at = 2 + usize::from(is_word(args.at(2), "nomkstream"));
    (is_word(args.at(at), "maxlen") || is_word(args.at(at), "minid")) && args.at(at + 1) == b"~"
}
