//! The flags that a trial cluster's nodes start with. They are kept in each node's `dir`, so that a later start need not repeat them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf, absolute};

use clap::ArgMatches;
use serde::{Deserialize, Serialize};
use slotcast_base::platform;

use crate::cli::trial::node::Node;

/// Where all nodes listen.
pub const HOST: &str = "127.0.0.1";
const BUS_OFFSET: u16 = 10_000;
/// Each further port's option, and how far above the base port it is by default; `None`: there is none by default.
const FURTHER_PORTS: [(&str, Option<i32>); 4] = [
    ("standalone-port", Some(100)),
    ("sentinel-port", Some(200)),
    ("metrics-port", Some(300)),
    ("tls-port", None),
];
const FILE: &str = "trial.json";

/// Whether `scripts/cluster` is the caller. It says so in the environment, which an earlier release ignores.
pub fn is_scripted() -> bool {
    std::env::var_os("SLOTCAST_CLUSTER_SCRIPT").is_some()
}

/// The command that the user has typed, for hints.
pub fn command_name() -> &'static str {
    if is_scripted() { "scripts/cluster" } else { "slotcast cluster" }
}

/// The contents of [`FILE`]. Earlier releases wrote only the plan.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    plan: Plan,
    /// Keeps the nodes' numbers, and the ports that follow from them, after node 1 has been removed.
    base_port: Option<u16>,
    /// This program, so that `scripts/cluster` finds it again without `--binary` or a build.
    tool: Option<String>,
}

fn read_record(dir: &Path) -> Option<Record> {
    serde_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
}

/// Node 1's port in a folder whose nodes have these ports.
pub fn recall_base_port(folder: &Path, ports: &[u16]) -> Option<u16> {
    let recorded = ports.iter().find_map(|port| read_record(&folder.join(port.to_string()))?.base_port);
    recorded.or(ports.first().copied())
}

/// The options of a start; `None`: the default.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    config: Option<PathBuf>,
    shards: Option<u16>,
    /// Node 1's, in the order of [`FURTHER_PORTS`].
    ports: [Option<u16>; 4],
    flags: Option<Vec<String>>,
}

impl Plan {
    /// That of the last start.
    pub fn recall(nodes: &[Node]) -> Self {
        nodes.iter().find_map(|node| read_record(&node.dir)).map(|record| record.plan).unwrap_or_default()
    }

    /// Takes over the options that are given now.
    pub fn amend(&mut self, matches: &ArgMatches) {
        let config =
            matches.get_one::<PathBuf>("config").map(|file| absolute(file).unwrap_or_else(|_| file.clone()));
        self.config = config.or(self.config.take());
        self.shards = matches.try_get_one("shards").ok().flatten().copied().or(self.shards); // only `up` has it
        for (port, (name, _)) in self.ports.iter_mut().zip(FURTHER_PORTS) {
            *port = matches.get_one(name).copied().or(*port);
        }
        self.flags =
            matches.get_many::<String>("FLAGS").map(|flags| flags.cloned().collect()).or(self.flags.take());
    }

    /// Writes it down where only the owner can read it: a flag may be a password.
    pub fn keep(&self, node: &Node) -> io::Result<()> {
        let record = Record {
            plan: self.clone(),
            base_port: u16::try_from(i32::from(node.port) - node.number + 1).ok(),
            tool: std::env::current_exe().ok().map(|path| path.display().to_string()),
        };
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(node.dir.join(FILE))?;
        writeln!(file, "{}", serde_json::to_string(&record)?)
    }

    /// The value of a flag for the nodes.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let mut pairs = self.flags.as_deref()?.windows(2);
        pairs.rfind(|pair| pair[0].strip_prefix("--") == Some(name)).map(|pair| pair[1].as_str())
    }

    /// A node's arguments. An error: one of its ports cannot be used.
    pub fn arguments(&self, node: &Node, all: &[Node]) -> Result<Vec<OsString>, String> {
        self.arguments_with(node, all, |port, option| free(port, option).map(i32::from))
    }

    /// Whether a node runs with other settings: its flags differ, or the file was edited after its start.
    pub fn differs_on(&self, node: &Node, all: &[Node]) -> bool {
        let Some(started) = node.started() else { return false };
        let edited = self.config.as_ref().and_then(|file| fs::metadata(file).ok()?.modified().ok());
        self.has_other_flags(node, all) || edited.is_some_and(|edited| edited > started)
    }

    /// Whether a node runs with other flags. `scripts/cluster` remembers no options, so only those count that it names now.
    pub fn has_other_flags(&self, node: &Node, all: &[Node]) -> bool {
        let Some(pid) = node.pid() else { return false };
        let arguments = |plan: &Self| plan.arguments_with(node, all, |port, _| Ok(port)).unwrap_or_default();
        // Where the system does not show a process's arguments, those of the last start stand in.
        let running = platform::arguments(pid).unwrap_or_else(|| arguments(&Self::recall(all)));
        let running = settings(&running);
        let wanted = arguments(self);
        if !is_scripted() {
            return settings(&wanted) != running;
        }
        let is_named = |name: &str| match FURTHER_PORTS.iter().position(|(port, _)| *port == name) {
            Some(index) => self.ports[index].is_some() || self.flag(name).is_some(),
            None => true,
        };
        let lacking = &settings(&wanted) - &running;
        lacking.iter().filter_map(|flag| flag[0].to_str()?.strip_prefix("--")).any(is_named)
    }

    fn arguments_with(
        &self,
        node: &Node,
        all: &[Node],
        free: fn(i32, &str) -> Result<i32, String>,
    ) -> Result<Vec<OsString>, String> {
        let mut words = vec!["--cluster-enabled".to_owned(), "yes".into(), "--cluster-seeds".into()];
        words.extend(all.iter().map(|node| format!("{HOST}:{}", node.port)));
        words.extend(self.shards.iter().flat_map(|shards| ["--cluster-shards".into(), shards.to_string()]));
        free(node.port.into(), "base-port")?;
        free(i32::from(node.port) + i32::from(BUS_OFFSET), "base-port")?;
        let has_standalone = self.ports[0] != Some(0) || self.flag(FURTHER_PORTS[0].0).is_some();
        for (first, (name, offset)) in self.ports.iter().zip(FURTHER_PORTS) {
            // A Sentinel sends its clients to a standalone port.
            if *first == Some(0) || self.flag(name).is_some() || name == "sentinel-port" && !has_standalone {
                continue;
            }
            let named = first.map(|first| i32::from(first) + node.number - 1);
            let Some(port) = named.or(offset.map(|offset| i32::from(node.port) + offset)) else { continue };
            match free(port, name) {
                // `scripts/cluster` goes without a console that nobody has asked for.
                Err(_) if name == "metrics-port" && first.is_none() && is_scripted() => {}
                port => words.extend([format!("--{name}"), port?.to_string()]),
            }
        }
        words
            .extend(self.flags.iter().flatten().map(|word| word.replace("{node}", &node.number.to_string())));
        // Last, so that it wins: a node is known by its port.
        words.extend(["--port".into(), node.port.to_string()]);
        let mut arguments = Vec::from_iter(self.config.clone().map(OsString::from));
        arguments.extend(["--dir".into(), node.dir.clone().into()]);
        arguments.extend(words.into_iter().map(OsString::from));
        Ok(arguments)
    }
}

/// The file, and each flag with its values, except those that only form a cluster.
fn settings(arguments: &[OsString]) -> BTreeSet<&[OsString]> {
    const FORMING: [&str; 4] = ["--dir", "--cluster-enabled", "--cluster-seeds", "--cluster-shards"];
    let flags = arguments.chunk_by(|_, next| !next.as_encoded_bytes().starts_with(b"--"));
    flags.filter(|flag| FORMING.iter().all(|name| flag[0] != *name)).collect()
}

/// Whether a node's ports for cluster clients and for the bus are free.
pub fn has_free_ports(node: &Node) -> bool {
    [0, BUS_OFFSET].iter().all(|offset| free(i32::from(node.port) + i32::from(*offset), "base-port").is_ok())
}

/// Otherwise `up` would take another server's answers for those of its node, and write to it.
fn free(port: i32, option: &str) -> Result<u16, String> {
    let refused =
        |why: &dyn std::fmt::Display| format!("port {port} cannot be used ({why}); --{option} picks others");
    let number =
        u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| refused(&"there is no such port"))?;
    TcpListener::bind((HOST, number)).map(|_| number).map_err(|error| refused(&error))
}
