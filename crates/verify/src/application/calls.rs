//! What a cache of either language is told and asked, and what it answers.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// A loader takes so long, so that concurrent loads overlap.
pub const LOADING: Duration = Duration::from_millis(10);

/// What the seeds are. ioredis has a client for each; the Rust cache finds out by itself, and knows no Sentinel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Cluster,
    Standalone,
    Sentinel,
}

/// How a cache is made. Its requests have the default timeout.
#[derive(Clone)]
pub struct Settings {
    pub port: Port,
    pub seeds: Vec<SocketAddr>,
    /// Addresses that the cluster announces, and where the cache reaches them.
    pub routes: Vec<(SocketAddr, SocketAddr)>,
    /// A user whose password is its name.
    pub user: Option<&'static str>,
    pub database: u32,
    pub max_staleness: Duration,
    /// The name of its write-behind queues.
    pub queues: String,
    /// Whether it runs a worker for them.
    pub has_worker: bool,
}

/// What is done with a key.
#[derive(Clone, Copy)]
pub enum Call<'a> {
    Read,
    /// A read with a loader that finds this value.
    Load(&'a str),
    Put(&'a str),
    Remove,
    WriteBehind(&'a str),
}

/// How a call was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    /// From the cache's memory.
    Near,
    /// By the cluster, or by another call's loader.
    Cluster,
    /// This call's loader ran.
    Loader,
    /// Without the cluster: a deferred write, or a value that is marked stale.
    Degraded,
}

/// A call's result.
#[derive(Debug, PartialEq, Eq)]
pub struct Reply {
    pub served: Served,
    /// What a read has found.
    pub value: Option<String>,
}

/// A call's error.
#[derive(Debug, PartialEq, Eq)]
pub struct Failed {
    pub why: String,
    /// Whether the library says that the call had no effect.
    pub is_certain: bool,
}

/// What happens beside the calls.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    /// A worker gives the source a key's value, or its removal.
    Stored(String, Option<String>),
    /// The library reports a failure in the background.
    Failure(String),
    /// A worker or the process has ended, which neither may.
    Ended(String),
}

/// Takes an application's notices.
pub type Observer = Rc<dyn Fn(Notice)>;
