//! The cluster: three processes of the real server on this machine, each with a directory of its own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::Signal;
use serde::Serialize;
use slotcast_testkit::cluster::Cluster;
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

/// See the module's documentation. When it is dropped, the processes end, and their directories go.
pub struct Nodes {
    running: Mutex<Running>,
}

struct Running {
    cluster: Cluster,
    states: [State; SHARDS],
}

impl Nodes {
    /// One a shard.
    pub fn start(server: &Path) -> Result<Nodes, String> {
        // The server's defaults, which the launcher changes for tests.
        let flags = ["--enable-debug-command", "no", "--io-threads-always-active", "no"];
        let mut cluster = Cluster::planned(SHARDS, "simulator", &flags);
        cluster.binary = server.to_owned();
        cluster.dir = std::env::temp_dir().join(format!("slotcast-simulator-{}", std::process::id()));
        let nodes = Nodes { running: Mutex::new(Running { cluster, states: [State::Dead; SHARDS] }) };
        nodes.revive().map_err(|error| format!("{} can't be started: {error}", server.display()))?;
        Ok(nodes)
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As they call themselves.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().cluster.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    /// What each does.
    pub fn states(&self) -> Vec<State> {
        self.lock().states.to_vec()
    }

    /// All run.
    pub fn revive(&self) -> std::io::Result<()> {
        let Running { cluster, states } = &mut *self.lock();
        for (number, state) in states.iter_mut().enumerate() {
            match cluster.server(number) {
                Some(server) => server.signal(Signal::SIGCONT),
                None => cluster.try_run(number, &[])?,
            }
            *state = State::Runs;
        }
        Ok(())
    }

    /// SIGSTOP.
    pub fn pause(&self, number: usize) {
        let mut running = self.lock();
        if let Some(server) = running.cluster.server(number) {
            server.signal(Signal::SIGSTOP);
            running.states[number] = State::Paused;
        }
    }

    /// SIGKILL.
    pub fn kill(&self, number: usize) {
        let mut running = self.lock();
        if running.states[number] != State::Dead {
            running.cluster.kill(number);
            running.states[number] = State::Dead;
        }
    }

    /// Which node leads each shard, as any node says that runs; none: nobody, or it isn't known. All slots are the shards', in
    /// their order and in equal parts.
    pub async fn leaders(&self) -> [Option<usize>; SHARDS] {
        let ports = self.lock().cluster.ports.clone();
        for (port, _) in ports.iter().zip(self.states()).filter(|(_, state)| *state == State::Runs) {
            let asked = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            let Ok(mut channel) = Channel::open(&asked.to_string()).await else { continue };
            let Ok(Frame::Array(ranges)) = channel.ask(&["CLUSTER", "SLOTS"]).await else { continue };
            let ranges: Vec<_> = ranges.iter().filter_map(|range| slot_range(range, asked)).collect();
            return std::array::from_fn(|shard| {
                let middle = ((2 * shard + 1) * SLOTS / (2 * SHARDS)) as u16;
                let (_, leader) = ranges.iter().find(|(slots, _)| slots.contains(&middle))?;
                ports.iter().position(|port| *port == leader.port())
            });
        }
        [None; SHARDS]
    }
}
