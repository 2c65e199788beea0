//! The command lines of the operator's commands.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_net::tls::Settings;

use crate::cli::follow::{Action, Follow};
use crate::cli::users::Wanted;
use crate::client::target::{Credentials, Target};
use crate::follow::by_scan;
use crate::follow::source::SentinelOptions;

const CLUSTER_NOTES: &str = "\
Examples:
  slotcast cluster up              Start three nodes with three shards
  slotcast cluster up --shards 1   The same with one shard, which holds all keys
  slotcast cluster kill 1          Crash node 1; `restart 1` brings it back
  slotcast cluster down            Stop the nodes and keep their data

Node N serves cluster clients at port 700N, plain clients at 710N, Sentinel clients at 720N,
and the console at 730N.";

const STATUS_NOTES: &str = "\
Examples:
  slotcast status 127.0.0.1:7001
  slotcast status rediss://10.0.0.1:7000 --cacert /etc/slotcast/tls/ca.crt

The exit code is 0 if health is good, 1 if it is degraded, and 2 if it is down or unknown.
A password that is not in the URL comes from REDISCLI_AUTH.";

const BACKUP_NOTES: &str = "\
Examples:
  slotcast backup 10.0.0.1:7000 backup-1
  slotcast backup --check backup-1

A password that is not in the URL comes from REDISCLI_AUTH.";

const RESTORE_NOTES: &str = "\
Examples:
  slotcast restore backup-1 10.0.0.1:7000
  slotcast restore backup-1 10.0.0.1:7000 --replace --strict

A password that is not in the URL comes from REDISCLI_AUTH.";

const FOLLOW_NOTES: &str = "\
Examples:
  slotcast follow old-redis:6379 10.0.0.1:7000            Copy the keys, then follow the writes
  slotcast follow old-redis:6379 10.0.0.1:7000 --verify   Meanwhile, compare the two sides
  slotcast follow old-redis:6379 10.0.0.1:7000 --finish   Cut over, once the writers have stopped

It runs until the import is finished (exit code 0), aborted or stopped (1); run again, it resumes.
--user and --tls-* are for the target. Passwords that are not in the URLs come from REDISCLI_AUTH
(the target), SLOTCAST_SOURCE_AUTH (the source) and SLOTCAST_SENTINEL_AUTH (its Sentinels, if they
have their own).";

const COMPLETIONS_NOTES: &str = "\
Examples:
  slotcast completions bash > ~/.local/share/bash-completion/completions/slotcast
  slotcast completions fish > ~/.config/fish/completions/slotcast.fish";

/// All of them.
pub fn subcommands() -> Vec<Command> {
    let url = Arg::new("URL").required(true);
    let url = url.help("Any node: HOST:PORT, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT]");
    let folder = Arg::new("DIR").required(true).value_parser(value_parser!(PathBuf));
    let no_users = switch("no-users", "Leave ACL users out");
    let status = client("status", "Show the nodes and health of a cluster or a single node")
        .after_help(STATUS_NOTES)
        .arg(&url);
    let backup =
        client("backup", "Save the keys, functions and users of a running cluster or node to a folder")
            .after_help(BACKUP_NOTES)
            .override_usage("slotcast backup [OPTIONS] <URL> <DIR>\n       slotcast backup --check <DIR>")
            .args([url.clone(), folder.clone().help("A new or empty folder"), no_users.clone()])
            .arg(
                option(
                    "format",
                    "SERVER",
                    "Which other server is to load expiring hash fields from the files",
                )
                .value_parser(["redis", "valkey"])
                .default_value("redis"),
            )
            .arg(
                option("check", "DIR", "Read a backup back whole, and say what it holds")
                    .value_parser(value_parser!(PathBuf))
                    .conflicts_with_all(["URL", "DIR", "format", "no-users"]),
            );
    let restore = client("restore", "Bring a backup into a running cluster or node")
        .after_help(RESTORE_NOTES)
        .args([folder.help("A backup, or a folder of RDB files or append-only files"), url, no_users])
        .arg(switch("replace", "Give keys, functions and users that exist the backup's values"))
        .arg(switch("strict", "Fail if the target has not kept every key, as when it evicts"))
        .arg(
            switch("all-users", "Replace all users, also `default` and the one that logs in here")
                .conflicts_with("no-users"),
        );
    let completions = Command::new("completions")
        .about("Print the completions for a shell")
        .after_help(COMPLETIONS_NOTES)
        .arg(Arg::new("SHELL").required(true).value_parser(value_parser!(Shell)));
    vec![cluster(), status, backup, restore, follow(), completions]
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// A command that connects to a server. The aliases are redis-cli's names.
fn client(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).args([
        option("user", "NAME", "Log in as this user").value_parser(value_parser!(OsString)),
        option("tls-ca-cert-file", "FILE", "For rediss://: trust this CA instead of the system's")
            .visible_alias("cacert"),
        option("tls-cert-file", "FILE", "For rediss://: the client's certificate").visible_alias("cert"),
        option("tls-key-file", "FILE", "For rediss://: its private key").visible_alias("key"),
    ])
}

fn follow() -> Command {
    let name = |name, help| option(name, "NAME", help).value_parser(value_parser!(OsString));
    let sides = [
        Arg::new("SOURCE").help(
            "Any node or Sentinel of the source: HOST:PORT, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT]",
        ),
        Arg::new("URL").help("Any node of the target, in the same form"),
    ];
    let only_with_finish =
        |flag: Arg| flag.requires("finish").conflicts_with_all(["check", "verify", "abort"]);
    client("follow", "Copy a running Redis or Valkey into a cluster or node, and follow its writes")
        .after_help(FOLLOW_NOTES)
        .args(sides.map(|side| side.required(true)))
        .args([
            switch(
                "by-scan",
                "Scan instead of replicating: for a source without PSYNC, and the way back to a Redis",
            ),
            switch("overwrite", "With --by-scan into a Redis: replace or remove the keys that it has")
                .requires("by-scan"),
            option(
                "spool-dir",
                "DIR",
                "Where the source's stream waits for the target [default: $TMPDIR, or /tmp]",
            )
            .value_parser(value_parser!(PathBuf)),
            switch(
                "strict",
                "Fail, and leave the import open, if the target would refuse what the source's clients send",
            )
            .conflicts_with_all(["verify", "abort"]),
            switch(
                "users",
                "Set the source's ACL users at the target, except `default` and the one that logs in there",
            )
            .conflicts_with_all(["verify", "abort", "source-lost"]),
        ])
        .next_help_heading("Instead of following")
        .args([
            switch("check", "Only check whether the import can begin"),
            switch("verify", "Compare the values and deadlines of both sides; exit code 1: they differ"),
            switch(
                "finish",
                "End the import once the source's writes have stopped and the target has them all",
            ),
            only_with_finish(switch(
                "source-lost",
                "With --finish: keep what has come, though writes may be missing",
            )),
            only_with_finish(switch(
                "all-users",
                "With --finish: set all of the source's users, also `default`",
            ))
            .conflicts_with("source-lost"),
            switch("abort", "Give the import up, and remove its keys from the target"),
        ])
        .group(ArgGroup::new("action").args(["check", "verify", "finish", "abort"]))
        .next_help_heading("Source")
        .args([
            name("source-user", "Log in at the source as this user"),
            option("source-tls-ca-cert-file", "FILE", "For rediss://: trust this CA instead of the system's"),
            option("source-tls-cert-file", "FILE", "For rediss://: the client's certificate")
                .requires("source-tls-key-file"),
            option("source-tls-key-file", "FILE", "For rediss://: its private key")
                .requires("source-tls-cert-file"),
            option("master-name", "NAME", "Which master, if SOURCE is a Sentinel that watches several"),
            name("sentinel-user", "Log in at the Sentinels as this user"),
        ])
}

fn port(name: &'static str, help: &'static str) -> Arg {
    option(name, "PORT", help).value_parser(value_parser!(u16))
}

fn path(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    option(name, value, help).value_parser(value_parser!(PathBuf))
}

/// A subcommand of `cluster` that starts nodes.
fn starting(command: Command) -> Command {
    command.args([
        port("standalone-port", "Node 1's port for plain clients; 0: none [default: base port + 100]"),
        port("sentinel-port", "Node 1's port for Sentinel clients; 0: none [default: base port + 200]"),
        port("metrics-port", "Node 1's port for the console and metrics; 0: none [default: base port + 300]"),
        port("tls-port", "Node 1's port for TLS; name the certificates among the flags [default: none]"),
        switch("forget", "Do not reuse the options of the last start"),
        path("config", "FILE", "A configuration file for all nodes"),
        path("binary", "FILE", "Run the nodes with this program instead of this one"),
        Arg::new("FLAGS").num_args(1..).last(true).help("Further flags for each node; {node} is its number"),
    ])
}

fn cluster() -> Command {
    let number = Arg::new("N").value_parser(value_parser!(i32)).allow_negative_numbers(true);
    let number = number.help("The node's number, from 1");
    let verb = |name: &'static str, about: &'static str| Command::new(name).about(about);
    let on_node = |name, about| verb(name, about).arg(number.clone().required(true));
    let dry_run = switch("dry-run", "Only print what would be done");
    let up =
        Command::new("up").about("Start the nodes that are not running, and wait until they serve").args([
            option("nodes", "COUNT", "Nodes of a new cluster [default: 3]")
                .value_parser(value_parser!(u16).range(1..=99)),
            option(
                "shards",
                "COUNT",
                "Shards of a new cluster; with 1, any keys can be used together [default: one per node]",
            )
            .value_parser(value_parser!(u16)),
            switch("quiet", "Print nothing but errors"),
        ]);
    Command::new("cluster")
        .about("Run a trial cluster on this machine: up, status, kill, add, down and more")
        .after_help(CLUSTER_NOTES)
        .subcommand_required(true)
        .arg(
            path("dir", "DIR", "The folder of its data and logs")
                .visible_alias("data")
                .default_value("slotcast-cluster")
                .global(true),
        )
        .arg(port("base-port", "Node 1's port; the others follow it [default: 7001]").global(true))
        .subcommands([
            starting(up).after_help(CLUSTER_NOTES),
            verb("status", "Show the nodes and health; exit code 0: good, 1: degraded, 2: down"),
            verb("stop", "Shut node N or all nodes down gracefully, and wait").arg(&number),
            on_node("kill", "Kill a node, as in a crash"),
            on_node("pause", "Freeze a node, as if it hung"),
            on_node("resume", "Let a paused node go on"),
            starting(on_node("restart", "Stop a node if it runs, start it, and wait until it serves")),
            starting(on_node("replace", "Replace a node with an empty one, as if its disk were lost"))
                .arg(&dry_run),
            starting(verb("add", "Add a node, and wait until it has its replicas and slots")).arg(&dry_run),
            on_node("remove", "Move all that a node has to the others, stop it and remove its data")
                .arg(&dry_run),
            on_node("logs", "Print a node's log").arg(switch("follow", "Keep printing new lines").short('f')),
            verb("down", "Stop the nodes, by force if necessary; their data stays in the folder"),
            verb("clean", "Stop the nodes, and remove their data and logs"),
        ])
}

/// The server that a command names.
pub fn target(matches: &ArgMatches) -> Result<Target, String> {
    Target::new(&text(matches, "URL"), credentials(matches, ""))
}

fn text(matches: &ArgMatches, name: &str) -> String {
    matches.get_one::<String>(name).cloned().unwrap_or_default()
}

fn user(matches: &ArgMatches, prefix: &str) -> Option<Vec<u8>> {
    matches.get_one::<OsString>(&format!("{prefix}user")).cloned().map(OsString::into_vec)
}

/// From the options whose names have this prefix.
fn credentials(matches: &ArgMatches, prefix: &str) -> Credentials {
    let [cert_file, key_file, ca_cert_file] =
        ["cert", "key", "ca-cert"].map(|name| text(matches, &format!("{prefix}tls-{name}-file")));
    let tls = Settings { cert_file, key_file, ca_cert_file, ..Settings::default() };
    Credentials { user: user(matches, prefix), password: None, tls }
}

/// What `follow` is to do. Neither side inherits anything of the other's login.
pub fn follow_options(matches: &ArgMatches) -> Result<Follow, String> {
    let password =
        |variable| std::env::var_os(variable).filter(|word| !word.is_empty()).map(OsString::into_vec);
    let login = Credentials { password: password("SLOTCAST_SOURCE_AUTH"), ..credentials(matches, "source-") };
    let source = Target::parse(&text(matches, "SOURCE"), login)
        .map_err(|why| format!("the source: {}", why.replace("--tls-", "--source-tls-")))?;
    let target = target(matches).map_err(|why| format!("the target: {why}"))?;
    for (side, name, prefix) in [(&source, "SOURCE", "source-"), (&target, "URL", "")] {
        if side.database != 0 {
            return Err(format!("an import has all databases, so {name} names none"));
        }
        let has_files =
            ["cert", "ca-cert"].iter().any(|file| matches.contains_id(&format!("{prefix}tls-{file}-file")));
        if has_files && side.tls.is_none() {
            return Err(format!(
                "the options --{prefix}tls-* are for {name}, which must then begin with rediss://"
            ));
        }
    }
    let spool_dir = matches.get_one::<PathBuf>("spool-dir").cloned().unwrap_or_else(std::env::temp_dir);
    let actions = [
        ("check", Action::Check),
        ("verify", Action::Verify),
        ("source-lost", Action::FinishWithoutSource),
        ("finish", Action::Finish),
        ("abort", Action::Abort),
    ];
    let action = actions.into_iter().find_map(|(flag, action)| matches.get_flag(flag).then_some(action));
    let users = match ["all-users", "users"].map(|flag| matches.get_flag(flag)) {
        [true, _] => Wanted::All,
        [_, true] => Wanted::Others,
        _ => Wanted::None,
    };
    let sentinel = SentinelOptions {
        master_name: matches.get_one::<String>("master-name").cloned(),
        user: user(matches, "sentinel-"),
        password: password("SLOTCAST_SENTINEL_AUTH"),
    };
    let by_scan =
        matches.get_flag("by-scan").then(|| by_scan::Options { overwrite: matches.get_flag("overwrite") });
    Ok(Follow {
        action: action.unwrap_or(Action::Follow),
        source,
        sentinel,
        target,
        by_scan,
        spool_dir,
        users,
        is_strict: matches.get_flag("strict"),
    })
}

/// The folder of a backup.
pub fn folder<'a>(matches: &'a ArgMatches, argument: &str) -> Result<&'a Path, String> {
    let folder = matches.get_one::<PathBuf>(argument).map_or(Path::new(""), PathBuf::as_path);
    // An error that names the folder would show the URL's password.
    match folder.to_string_lossy().contains("://") {
        true => {
            Err("a URL stands where the folder belongs: it is `backup URL DIR` and `restore DIR URL`".into())
        }
        false => Ok(folder),
    }
}

/// How `backup` is to write its files.
pub fn dialect(matches: &ArgMatches) -> Dialect {
    match matches.get_one::<String>("format").map(String::as_str) {
        Some("valkey") => Dialect::Valkey,
        _ => Dialect::Redis,
    }
}

/// Which users `restore` is to set.
pub fn users_wanted(matches: &ArgMatches) -> Wanted {
    match ["no-users", "all-users", "replace"].map(|name| matches.get_flag(name)) {
        [true, ..] => Wanted::None,
        [_, true, _] => Wanted::All,
        [.., true] => Wanted::Others,
        _ => Wanted::Missing,
    }
}
