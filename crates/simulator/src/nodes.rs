//! The cluster: three processes of the real server on this machine, each with a directory of its own.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::Signal;
use serde::Serialize;
use slotcast_testkit::ports::ports;
use slotcast_testkit::server::Server;
use slotcast_wire::frame::Frame;
use slotcast_wire::range::slot_range;
use slotcast_wire::slot::SLOTS;

use crate::SHARDS;
use crate::channel::Channel;

/// What a node's process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It runs.
    Runs,
    /// It stands still.
    Paused,
    /// There is none.
    Dead,
}

struct Node {
    port: u16,
    state: State,
    child: Option<Server>,
}

/// See the module's documentation. When it is dropped, the processes end, and their directories go.
pub struct Nodes {
    server: PathBuf,
    folder: PathBuf,
    nodes: Mutex<Vec<Node>>,
}

impl Nodes {
    /// One a shard.
    pub fn start(server: &Path) -> Result<Nodes, String> {
        let own = std::process::id();
        let folder = std::env::temp_dir().join(format!("slotcast-simulator-{own}"));
        let mut ports = ports(SHARDS);
        ports.sort_unstable();
        let nodes = ports.into_iter().map(|port| Node { port, state: State::Dead, child: None }).collect();
        let nodes = Nodes { server: server.to_owned(), folder, nodes: Mutex::new(nodes) };
        nodes.revive().map_err(|error| format!("{} can't be started: {error}", server.display()))?;
        Ok(nodes)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Node>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As they call themselves.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().iter().map(|node| format!("127.0.0.1:{}", node.port)).collect()
    }

    /// What each does.
    pub fn states(&self) -> Vec<State> {
        self.lock().iter().map(|node| node.state).collect()
    }

    /// All run.
    pub fn revive(&self) -> std::io::Result<()> {
        let seeds = self.addresses();
        for (number, node) in self.lock().iter_mut().enumerate() {
            match &node.child {
                Some(child) => child.signal(Signal::SIGCONT),
                None => {
                    let folder = self.folder.join(format!("node{}", number + 1));
                    let mut command = Command::new(&self.server);
                    command.args(["--port", &node.port.to_string()]);
                    command.args(["--cluster-enabled", "yes", "--cluster-seeds"]).args(&seeds);
                    node.child = Some(Server::start(&mut command, &folder, &folder.join("log"))?);
                }
            }
            node.state = State::Runs;
        }
        Ok(())
    }

    /// SIGSTOP.
    pub fn pause(&self, number: usize) {
        let node = &mut self.lock()[number];
        if let Some(child) = &node.child {
            child.signal(Signal::SIGSTOP);
            node.state = State::Paused;
        }
    }

    /// SIGKILL.
    pub fn kill(&self, number: usize) {
        self.lock()[number].end();
    }

    /// Which node leads each shard, as any node says that runs; none: nobody, or it isn't known. All slots are the shards', in
    /// their order and in equal parts.
    pub async fn leaders(&self) -> [Option<usize>; SHARDS] {
        let ports: Vec<(u16, State)> = self.lock().iter().map(|node| (node.port, node.state)).collect();
        for (port, _) in ports.iter().filter(|(_, state)| *state == State::Runs) {
            let asked = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            let Ok(mut channel) = Channel::open(&asked.to_string()).await else { continue };
            let Ok(Frame::Array(ranges)) = channel.ask(&["CLUSTER", "SLOTS"]).await else { continue };
            let ranges: Vec<_> = ranges.iter().filter_map(|range| slot_range(range, asked)).collect();
            return std::array::from_fn(|shard| {
                let middle = ((2 * shard + 1) * SLOTS / (2 * SHARDS)) as u16;
                let (_, leader) = ranges.iter().find(|(slots, _)| slots.contains(&middle))?;
                ports.iter().position(|(port, _)| *port == leader.port())
            });
        }
        [None; SHARDS]
    }
}

impl Node {
    fn end(&mut self) {
        self.child = None;
        self.state = State::Dead;
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.lock().iter_mut().for_each(Node::end);
        let _ = fs::remove_dir_all(&self.folder);
    }
}
