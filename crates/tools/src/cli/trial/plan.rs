//! The flags that a trial cluster's nodes start with. They are kept in each node's `dir`, so that a later `up` need not repeat them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{PathBuf, absolute};

use clap::ArgMatches;
use serde::{Deserialize, Serialize};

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

/// What `up` was told; `None`: the default.
#[derive(Default, PartialEq, Serialize, Deserialize)]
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
        let read = |node: &Node| serde_json::from_slice(&fs::read(node.dir.join(FILE)).ok()?).ok();
        nodes.iter().find_map(read).unwrap_or_default()
    }

    /// Takes over the options that are given now.
    pub fn amend(&mut self, matches: &ArgMatches) {
        let config =
            matches.get_one::<PathBuf>("config").map(|file| absolute(file).unwrap_or_else(|_| file.clone()));
        self.config = config.or(self.config.take());
        self.shards = matches.get_one("shards").copied().or(self.shards);
        for (port, (name, _)) in self.ports.iter_mut().zip(FURTHER_PORTS) {
            *port = matches.get_one(name).copied().or(*port);
        }
        self.flags =
            matches.get_many::<String>("FLAGS").map(|flags| flags.cloned().collect()).or(self.flags.take());
    }

    /// Writes it down where only the owner can read it: a flag may be a password.
    pub fn keep(&self, node: &Node) -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(node.dir.join(FILE))?;
        writeln!(file, "{}", serde_json::to_string(self)?)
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
        let Some((running, started)) = node.launch() else { return false };
        let edited = self.config.as_ref().and_then(|file| fs::metadata(file).ok()?.modified().ok());
        let wanted = self.arguments_with(node, all, |port, _| Ok(port)).unwrap_or_default();
        settings(&wanted) != settings(&running) || edited.is_some_and(|edited| edited > started)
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
            words.extend([format!("--{name}"), free(port, name)?.to_string()]);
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

/// Otherwise `up` would take another server's answers for those of its node, and write to it.
fn free(port: i32, option: &str) -> Result<u16, String> {
    let refused =
        |why: &dyn std::fmt::Display| format!("port {port} cannot be used ({why}); --{option} picks others");
    let number =
        u16::try_from(port).ok().filter(|port| *port > 0).ok_or_else(|| refused(&"there is no such port"))?;
    TcpListener::bind((HOST, number)).map(|_| number).map_err(|error| refused(&error))
}
