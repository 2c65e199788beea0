//! Golden scripts of the data commands: `tests/golden/*.txt`, requests in, replies out below each.
//!
//! A script runs against an empty keyspace, through the rows and the executor that the server uses, at a moment of
//! virtual time that only `@sleep` moves; so its replies never vary. `UPDATE_GOLDEN=1 cargo test -p slotcast-command golden` writes
//! the replies anew: then read the difference. `tests/golden/differential` plays the same scripts against real servers.
//!
//! ```text
//! # a comment
//! > SET key "a value" EX 10      a request, quoted as redis-cli takes it
//! OK                             its reply, as redis-cli shows it
//! @resp3                         from here in RESP3 (@resp2 goes back)
//! @sleep 9500                    the clock moves on by so many milliseconds
//! @effects                       from here each request is followed by what it did to keys
//! @events                        from here each request is followed by its keyspace notifications
//! @differs why                   Redis answers the next request otherwise, for this reason
//! @unordered                     ... with the same elements in another order
//! @random                        the next reply is another one each time, everywhere but here
//! @near                          the next reply is an idle time, which on a server may be off by a second
//! @alone                         the whole script is of what each server answers otherwise: only this test plays it
//! @valkey                        the whole script is of commands that redis-server 7 lacks: its peer is Valkey 9.1
//! @redis8                        ... that Valkey lacks too: its peer is Redis 8.8
//! @nopeer                        ... that all of them lack without modules: of the servers, only slotcast plays it
//! @rules 2                       from here as in a log's entry of this version
//! ```

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use slotcast_base::version::NEWEST;
use slotcast_command::error::CommandError;
use slotcast_command::execute::{execute, note_misses, refusal};
use slotcast_command::needs::needs;
use slotcast_command::script::run::{Setting, perform};
use slotcast_command::table::{find, rows};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::{Change, Effect, Everybody};
use slotcast_keyspace::event::Occurrence;
use slotcast_keyspace::locked::{Execution, Locked};
use slotcast_testkit::golden::{self, Runner as _};
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::frame::FrameDecoder;
use slotcast_wire::inline;
use slotcast_wire::reply::{Proto, Reply};

use crate::caller::Anybody;

/// When scripts begin: 2023-11-14T22:13:20Z.
const START: u64 = 1_700_000_000_000;

/// One script's state.
struct Runner {
    keyspace: Keyspace,
    now: u64,
    seed: u64,
    rules: u16,
    proto: Proto,
    effects: bool,
    events: bool,
}

impl Runner {
    fn new() -> Self {
        Runner {
            keyspace: Keyspace::new(),
            now: START,
            seed: 0,
            rules: NEWEST,
            proto: Proto::Resp2,
            effects: false,
            events: false,
        }
    }
}

impl golden::Runner for Runner {
    /// Those for the differential runner mean nothing here.
    fn direct(&mut self, directive: &str) {
        match directive.split(' ').collect::<Vec<_>>()[..] {
            ["@resp2"] => self.proto = Proto::Resp2,
            ["@resp3"] => self.proto = Proto::Resp3,
            ["@effects"] => self.effects = true,
            ["@events"] => self.events = true,
            ["@rules", version] => self.rules = version.parse().expect("a version"),
            ["@sleep", millis] => self.now += millis.parse::<u64>().expect("milliseconds"),
            ["@differs", _, ..] | ["@unordered"] | ["@near"] | ["@random"] => {}
            ["@valkey" | "@redis8" | "@nopeer" | "@alone"] => {}
            _ => panic!("unknown directive: {directive}"),
        }
    }

    /// Runs a request; the reply's text, and the effects'.
    fn request(&mut self, line: &str) -> String {
        let words = inline::split(line.as_bytes()).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
        let args: OwnedArgs = words.iter().collect();
        let mut bytes = Vec::new();
        let (effects, events) = self.run(args.as_args(), &mut bytes).unwrap_or_else(|CommandError(text)| {
            Reply::new(&mut bytes, self.proto).error(&text);
            Default::default()
        });
        let (used, frame) = FrameDecoder::default().decode(&bytes).expect("a frame");
        assert_eq!(used, bytes.len(), "one reply for: {line}");
        let mut text = format!("{}\n", frame.expect("a whole frame"));
        for effect in effects.iter().filter(|_| self.effects) {
            writeln!(text, "~ {}", effect_text(effect)).expect("a string takes all");
        }
        for Occurrence { event, key } in events {
            writeln!(text, "! {} {}", event.name, key.escape_ascii()).expect("a string takes all");
        }
        text
    }
}

impl Runner {
    fn run(
        &mut self,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(Vec<Effect>, Vec<Occurrence>), CommandError> {
        let command = find(args.name()).ok_or_else(|| CommandError::unknown_command(args))?.for_args(args)?;
        let needs = needs(command, args).map_err(|_| refusal(command, args))?;
        self.seed += 1;
        let mut locked = Locked::new(&self.keyspace, &needs, self.now, self.seed, &Everybody);
        locked.execution = Execution::Alone;
        locked.rules = self.rules;
        locked.events.note(self.events);
        let reply = &mut Reply::new(out, self.proto);
        if command.runs_scripts() && self.rules >= 5 {
            let (now, seed, patience, memory) =
                (self.now, self.seed, &Default::default(), Default::default());
            let setting = Setting { caller: &Anybody, patience, now, seed, memory, database: Some(0) };
            perform(&[(command, args)], &mut locked, (setting, &mut Default::default()), reply).unwrap();
        } else {
            execute(command, &mut locked, args, reply);
        }
        note_misses(command, &mut locked, args);
        let effects = locked.effects().to_vec();
        assert!(command.is_write() || effects.is_empty(), "a read changed something");
        Ok((effects, locked.events.take()))
    }
}

fn effect_text(effect: &Effect) -> String {
    match effect {
        Effect::Flushed => "flushed".into(),
        Effect::Key { key, change, .. } => {
            let change = match change {
                Change::Set => "set",
                Change::Removed => "removed",
                Change::Expired => "expired",
                Change::Evicted => "evicted",
                Change::Missed => "missed",
            };
            format!("{change} {}", key.escape_ascii())
        }
    }
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden");
    let entries = std::fs::read_dir(folder).expect("the folder of scripts");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    paths
}

#[test]
fn scripts_get_the_replies_they_have() {
    let mut differences = Vec::new();
    let scripts = scripts();
    assert!(scripts.len() >= 8, "scripts are missing");
    for path in scripts {
        let mut runner = Runner::new();
        differences.extend(golden::difference(&path, &mut runner));
        runner.request("FLUSHDB");
        assert_eq!(
            runner.keyspace.usage(),
            Keyspace::new().usage(),
            "what an empty keyspace takes, after {path:?}"
        );
    }
    assert!(differences.is_empty(), "(UPDATE_GOLDEN=1 rewrites the scripts)\n{}", differences.join("\n"));
}

#[test]
fn every_data_command_is_in_a_script() {
    let scripts: String = scripts()
        .iter()
        .map(|path| std::fs::read_to_string(path).expect("a script").to_lowercase())
        .collect();
    let missing: Vec<_> = rows()
        .map(|row| row.name)
        // A shard executes it: see tests/cluster/import_cases.rs.
        .filter(|name| *name != "import")
        .filter(|name| !scripts.lines().any(|line| line.split(' ').nth(1) == Some(name)))
        .collect();
    assert!(missing.is_empty(), "no script has a request {missing:?}");
}
