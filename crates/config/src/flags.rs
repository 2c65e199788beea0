//! The command line: `slotcast [FILE] [--directive value …]`, as redis-server takes it. Every directive is a flag,
//! built from its row. Reads the file; prints nothing and ends nothing.

use crate::source::Source;
use crate::syntax::{self, Line, Origin};
use crate::table::{self, DIRECTIVES, Directive};
use crate::{Config, ConfigError, unused};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};
use std::ffi::OsString;
use std::io::Read;
use std::path::PathBuf;

/// What the command line asks for.
pub enum Invocation {
    /// Start a node.
    Run(Box<Config>),
    /// Bring a file's keys into servers that run (`--load` with `--to`).
    Import {
        /// The file.
        file: PathBuf,
        /// One of the servers: `HOST:PORT` or a URL.
        to: String,
        /// Whom to log in as: the last `--user`.
        user: Option<OsString>,
        /// Whether keys that are there already get the file's values.
        replace: bool,
        /// Whether keys that the servers do not keep are a failure.
        is_strict: bool,
        /// For the log, the password and the certificates.
        config: Box<Config>,
    },
    /// Write what is intact of the log and the snapshots in this folder to an RDB file (`--salvage`).
    Salvage(PathBuf),
    /// The directives are good; check what they say of users and commands, and end (`--check-config`).
    Checked(Box<Config>),
    /// Print the help's first screen and end (`-h`).
    ShortHelp,
    /// Print the whole help and end (`--help`).
    FullHelp,
    /// Print this and end (`--version`).
    Print(String),
}

/// Reads the arguments (the program's name first) and the file they name; `stdin` stands for the file `-`.
pub fn parse<A: Into<OsString> + Clone>(
    arguments: impl IntoIterator<Item = A>,
    stdin: &mut dyn Read,
) -> Result<Invocation, ConfigError> {
    let (arguments, flags) = split_off_directives(arguments.into_iter().map(Into::into).collect())?;
    let matches = match command().try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            let is_full = arguments.iter().any(|argument| argument == "--help");
            return Ok(if is_full { Invocation::FullHelp } else { Invocation::ShortHelp });
        }
        Err(error) if !error.use_stderr() => return Ok(Invocation::Print(error.to_string())),
        Err(error) => {
            let text = error.to_string();
            let message = text.trim_start_matches("error: ").trim_end().to_owned();
            return Err(ConfigError { origin: None, message });
        }
    };
    if let Some(folder) = matches.get_one::<PathBuf>(SALVAGE) {
        return Ok(Invocation::Salvage(folder.clone()));
    }
    let user =
        flags.iter().rfind(|line| line.words[0] == "user").and_then(|line| line.words.get(1)).map(Into::into);
    let source = Source::new(matches.get_one::<String>(FILE).map(String::as_str), stdin, flags)?;
    let mut config = Box::new(Config::from_lines(&source.lines()?)?);
    config.source = Some(source);
    let (load, to) = (matches.get_one::<PathBuf>(LOAD).cloned(), matches.get_one::<String>(TO).cloned());
    if matches.get_flag(CHECK) {
        return Ok(Invocation::Checked(config));
    }
    if let (Some(file), Some(to)) = (load.clone(), to) {
        return Ok(Invocation::Import {
            file,
            to,
            user,
            replace: matches.get_flag(REPLACE),
            is_strict: matches.get_flag(STRICT),
            config,
        });
    }
    if load.is_some() && config.startup.cluster_enabled {
        let message = "--load fills a single node; to fill a cluster that runs, say --to HOST:PORT as well";
        return Err(ConfigError { origin: None, message: message.to_owned() });
    }
    config.load = load;
    Ok(Invocation::Run(config))
}

const FILE: &str = "FILE";
const CHECK: &str = "check-config";
const LOAD: &str = "load";
const SALVAGE: &str = "salvage";
const TO: &str = "to";
const REPLACE: &str = "replace";
const STRICT: &str = "strict";

/// All flags, also for the completions of shells.
pub fn command() -> Command {
    let command = Command::new("slotcast")
        .version(env!("CARGO_PKG_VERSION"))
        .arg(Arg::new(FILE).help("Configuration in the syntax of redis.conf; - reads standard input"))
        .arg(
            Arg::new(CHECK)
                .long(CHECK)
                .action(ArgAction::SetTrue)
                .help("Read and check the configuration, start nothing"),
        );
    command.args(file_options()).args(DIRECTIVES.iter().map(flag))
}

/// The options that load or salvage files of keys.
pub fn file_options() -> [Arg; 5] {
    let file = Arg::new(LOAD).long(LOAD).value_name("PATH").value_parser(clap::value_parser!(PathBuf));
    let to = Arg::new(TO).long(TO).value_name("URL").requires(LOAD);
    let replace = Arg::new(REPLACE).long(REPLACE).action(ArgAction::SetTrue).requires(TO);
    let strict = Arg::new(STRICT).long(STRICT).action(ArgAction::SetTrue).requires(TO);
    let salvage =
        Arg::new(SALVAGE).long(SALVAGE).value_name("FOLDER").value_parser(clap::value_parser!(PathBuf));
    [
        file.help("Begin with the keys of an RDB file, an append-only file or an appendonlydir, if there are none yet"),
        to.help(
            "With --load: start nothing, bring the keys into the cluster or the server at HOST:PORT or \
             redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]; --user, REDISCLI_AUTH and --tls-*-file apply",
        ),
        replace.help("With --to: give keys that are there already the file's values"),
        strict.help("With --to: fail if the target has not kept every key, as when it evicts"),
        salvage.help("Start nothing, write what is intact of a cluster node's files to FOLDER/salvaged.rdb"),
    ]
}

fn flag(row: &'static Directive) -> Arg {
    let flag = Arg::new(row.name).long(row.name).action(ArgAction::Append).allow_negative_numbers(true);
    let flag = flag.help(format!("{} [{}; default: {}]", row.doc, row.expects(), row.default));
    if row.many() { flag.value_name("WORD").num_args(1..) } else { flag.value_name("VALUE").num_args(1) }
}

/// Takes each use of a directive's flag out of the arguments, as a line of a file, in their order.
///
/// clap knows these flags for completions and for its suggestions, but cannot read them as redis-server does: in either case, with
/// values that begin with a dash (`--user a -@all`), or with the value in the same argument (`"--port 7001"`).
fn split_off_directives(arguments: Vec<OsString>) -> Result<(Vec<OsString>, Vec<Line>), ConfigError> {
    let (mut arguments, mut lines) = (arguments.into_iter().peekable(), Vec::new());
    let (mut others, own) = (Vec::from_iter(arguments.next()), command());
    while let Some(argument) = arguments.next_if(|argument| argument != "--") {
        let text = argument.to_string_lossy();
        let Some((name, many, rest)) = directive(&text) else {
            others.push(argument);
            continue;
        };
        let refusal =
            |why: &str| ConfigError { origin: Some(Origin::Flag(name.clone())), message: why.to_owned() };
        let mut values = match rest.strip_prefix('=') {
            Some(value) => vec![OsString::from(value)],
            None => {
                syntax::words(&format!("{name}{rest}")).map_err(refusal)?.drain(1..).map(Into::into).collect()
            }
        };
        // A password may begin with dashes, but is no flag's name.
        let is_flag = |word: &str| {
            let long = word.strip_prefix("--").and_then(|long| long.split('=').next());
            directive(word).is_some()
                || long.is_some() && own.get_arguments().any(|own| own.get_long() == long)
        };
        let goes_on = |word: &str, is_first| match is_first {
            _ if rest.starts_with('=') || matches!(word, "-h" | "-V" | "--help" | "--version" | "--") => {
                false
            }
            true => !is_flag(word),
            false => many && !word.starts_with("--"),
        };
        while let Some(value) = arguments.next_if(|word| goes_on(&word.to_string_lossy(), values.is_empty()))
        {
            values.push(value);
        }
        let values: Option<Vec<&str>> =
            argument.to_str().and(values.iter().map(|value| value.to_str()).collect());
        let words = match values.ok_or_else(|| refusal("its value is not UTF-8"))?.as_slice() {
            [] if name == "save" => vec![name.clone(), String::new()],
            [] => return Err(refusal("a value is required")),
            values => words(&name, many, values),
        };
        lines.push(Line { origin: Origin::Flag(name), words });
    }
    others.extend(arguments);
    Ok((others, lines))
}

/// The directive that an argument names, whether it takes several words, and what follows the name.
fn directive(argument: &str) -> Option<(String, bool, &str)> {
    let flag = argument.strip_prefix("--")?;
    let (name, rest) = flag.split_at(flag.find([' ', '=']).unwrap_or(flag.len()));
    let name = name.to_ascii_lowercase();
    let many = table::find(&name).map(Directive::many).or_else(|| unused::takes_many(&name))?;
    Some((name, many, rest))
}

/// Words given as one argument (`--bind "* ::*"`) are split as redis-server splits them. A user's password stays whole.
fn words(name: &str, many: bool, values: &[&str]) -> Vec<String> {
    let mut words = vec![name.to_owned()];
    for value in values {
        let is_password = name == "user" && value.starts_with(['>', '<']);
        match syntax::words(value) {
            Ok(split) if many && !is_password && !split.is_empty() => words.extend(split),
            _ => words.push((*value).to_owned()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(arguments: &[&str], stdin: &str) -> Result<Invocation, ConfigError> {
        parse([&["slotcast"], arguments].concat(), &mut stdin.as_bytes())
    }

    fn config(arguments: &[&str], stdin: &str) -> Config {
        match run(arguments, stdin).expect("good") {
            Invocation::Run(config) => *config,
            _ => panic!("expected a run"),
        }
    }

    fn refused(arguments: &[&str], stdin: &str) -> String {
        run(arguments, stdin).err().expect("should be refused").to_string()
    }

    #[test]
    fn flags_win_over_the_file() {
        let config = config(&["-", "--port", "7002", "--maxmemory", "1gb"], "port 7001\ntimeout 5\n");
        assert_eq!(config.startup.port, 7002);
        assert_eq!(config.live().maxmemory, 1 << 30);
        assert_eq!(config.live().timeout.as_secs(), 5);
    }

    #[test]
    fn flags_take_several_words_and_empty_ones() {
        let config = config(
            &[
                "--save",
                "",
                "--cluster-seeds",
                "a:1",
                "b:2",
                "--bind",
                "127.0.0.1 -::1",
                "--client-output-buffer-limit",
                "pubsub 1 1 1",
                "--client-output-buffer-limit",
                "normal",
                "2",
                "2",
                "2",
            ],
            "",
        );
        assert_eq!((config.startup.cluster_seeds.len(), config.startup.bind.len()), (2, 2));
        let limits = config.live().client_output_buffer_limit;
        assert_eq!((limits.pubsub.hard, limits.normal.hard), (1, 2));
    }

    #[test]
    fn flags_are_read_as_redis_server_reads_them() {
        let line = "--MaxMemory 1gb|--daemonize|no|-|--save|--requirepass|--word|--hz=20|--oom-score-adj-values|0|1|2|\
                    --user|a|>two words|-@all|--rename-command|KEYS||--list-max-listpack-size|-3";
        let config = config(&Vec::from_iter(line.split('|')), "timeout 5");
        let shown =
            config.matching(&["requirepass", "timeout", "save", "maxmemory", "hz", "oom-score-adj-values"]);
        let values = Vec::from_iter(shown.into_iter().map(|(_, value)| value));
        assert_eq!(values, ["--word", "5", "", "1073741824", "20", "0 1 2"]);
        assert_eq!(config.startup.users, [["a", ">two words", "-@all"]]);
        assert_eq!(config.startup.renames.taken, ["keys"]);
        assert_eq!(refused(&["--requirepass", "--port", "1"], ""), "--requirepass: a value is required");
        assert!(refused(&["--replicaof", "a", "1"], "").contains("would take writes"));
    }

    #[test]
    fn every_directive_without_a_meaning_is_a_flag() {
        for (name, default) in unused::all().filter(|(name, _)| table::find(name).is_none()) {
            let config = config(&[&format!("--{name}"), default], "");
            let remark = format!("these directives mean nothing here: {name}");
            assert_eq!(
                config.remarks,
                Vec::from_iter((!unused::FOR_IMPORT.contains(&name)).then_some(remark))
            );
        }
    }

    #[test]
    fn only_comments_may_be_in_another_encoding() {
        let read =
            |mut bytes: &[u8]| parse(["slotcast", "-"], &mut bytes).err().map(|error| error.to_string());
        assert_eq!(read(b"\xef\xbb\xbf# Gr\xf6\xdfe \"\r\nPORT\t1\r\n"), None);
        let refusal = read(b"\nrequirepass gr\xf6\xdfe").expect("refused");
        assert_eq!(refusal, "<stdin>:2: 'requirepass': this line is not UTF-8: save the file as UTF-8");
    }

    #[test]
    fn errors_name_the_flag_the_line_or_the_nearest_name() {
        assert_eq!(
            refused(&["--port", "x"], ""),
            "--port: 'port x': argument couldn't be parsed into an integer; expected a port, 0 to 65535"
        );
        assert!(refused(&["--timeout", "-1"], "").contains("between 0 and"));
        assert!(
            refused(&["-"], "prot 1")
                .starts_with("<stdin>:1: unknown directive 'prot'; did you mean 'port'?")
        );
        assert!(refused(&["--prot", "1"], "").contains("--port"));
        assert!(refused(&["no-such.conf"], "").starts_with("cannot read no-such.conf"));
    }

    #[test]
    fn asks_that_start_nothing() {
        assert!(matches!(run(&["--check-config"], ""), Ok(Invocation::Checked(_))));
        assert!(run(&["--check-config", "--port", "x"], "").is_err());
        assert!(matches!(run(&["-h"], ""), Ok(Invocation::ShortHelp)));
        assert!(matches!(run(&["--help"], ""), Ok(Invocation::FullHelp)));
        let Ok(Invocation::Print(version)) = run(&["--version"], "") else { panic!("no version") };
        assert_eq!(version.trim(), format!("slotcast {}", env!("CARGO_PKG_VERSION")));
    }
}
