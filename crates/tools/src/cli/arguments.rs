//! The command lines of the operator's commands.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_net::tls::Settings;

use crate::cli::users::Wanted;
use crate::client::target::{Credentials, Target};

/// All of them.
pub fn subcommands() -> Vec<Command> {
    let url = Arg::new("URL").required(true);
    let url = url.help("Any node: HOST:PORT, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT]");
    let folder = Arg::new("DIR").required(true).value_parser(value_parser!(PathBuf));
    let no_users = switch("no-users", "Leave ACL users out");
    let status = client("status", "Show the nodes and health of a cluster or a single node").arg(&url);
    let backup =
        client("backup", "Save the keys, functions and users of a running cluster or node to a folder")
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
        .args([folder.help("A backup, or a folder of RDB files or append-only files"), url, no_users])
        .arg(switch("replace", "Give keys, functions and users that exist the backup's values"))
        .arg(
            switch("all-users", "Replace all users, also `default` and the one that logs in here")
                .conflicts_with("no-users"),
        );
    let completions = Command::new("completions")
        .about("Print the completions for a shell")
        .arg(Arg::new("SHELL").required(true).value_parser(value_parser!(Shell)));
    vec![cluster(), status, backup, restore, completions]
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// A command that connects to a server. The aliases are redis-cli's names.
fn client(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .after_help("A password that is not in the URL comes from REDISCLI_AUTH.")
        .args([
            option("user", "NAME", "Log in as this user").value_parser(value_parser!(OsString)),
            option("tls-ca-cert-file", "FILE", "For rediss://: trust this CA instead of the system's")
                .visible_alias("cacert"),
            option("tls-cert-file", "FILE", "For rediss://: the client's certificate").visible_alias("cert"),
            option("tls-key-file", "FILE", "For rediss://: its private key").visible_alias("key"),
        ])
}

fn cluster() -> Command {
    let port = |name, help| option(name, "PORT", help).value_parser(value_parser!(u16));
    let path = |name, value, help| option(name, value, help).value_parser(value_parser!(PathBuf));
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
            port("standalone-port", "Node 1's port for plain clients; 0: none [default: base port + 100]"),
            port("sentinel-port", "Node 1's port for Sentinel clients; 0: none [default: base port + 200]"),
            port(
                "metrics-port",
                "Node 1's port for the console and metrics; 0: none [default: base port + 300]",
            ),
            port("tls-port", "Node 1's port for TLS; name the certificates among the flags [default: none]"),
            switch("forget", "Do not reuse the options of the last `up`"),
            path("config", "FILE", "A configuration file for all nodes"),
            path("binary", "FILE", "Run the nodes with this program instead of this one"),
            switch("quiet", "Print nothing but errors"),
            Arg::new("FLAGS")
                .num_args(1..)
                .last(true)
                .help("Further flags for each node; {node} is its number"),
        ]);
    Command::new("cluster")
        .about("Run a trial cluster on this machine: up, status, down")
        .subcommand_required(true)
        .arg(
            path("dir", "DIR", "The folder of its data and logs")
                .visible_alias("data")
                .default_value("slotcast-cluster")
                .global(true),
        )
        .arg(port("base-port", "Node 1's port; the others follow it [default: 7001]").global(true))
        .subcommand(up)
        .subcommand(
            Command::new("status")
                .about("Show the nodes and health; exit code 0: good, 1: degraded, 2: down"),
        )
        .subcommand(Command::new("down").about("Stop the nodes; their data stays in the folder"))
}

/// The server that a command names.
pub fn target(matches: &ArgMatches) -> Result<Target, String> {
    let text = |name| matches.get_one::<String>(name).cloned().unwrap_or_default();
    let (cert_file, key_file) = (text("tls-cert-file"), text("tls-key-file"));
    let tls = Settings { cert_file, key_file, ca_cert_file: text("tls-ca-cert-file"), ..Settings::default() };
    let user = matches.get_one::<OsString>("user").cloned().map(OsString::into_vec);
    Target::new(&text("URL"), Credentials { user, password: None, tls })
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
