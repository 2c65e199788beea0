//! The configuration: redis.conf's syntax and names, one table of directives, typed settings.
//!
//! ```text
//! file ─ syntax ─┐                          ┌ Startup   fixed while the node runs
//!                ├ table (a row a directive) ┤
//! flags ─────────┘                          └ Live      CONFIG SET replaces it whole
//! ```
//!
//! A later setting of the same directive wins, and flags win over the file. [`Live`] is one immutable value behind an
//! `ArcSwap`: CONFIG SET with several pairs is atomic because a reader sees the old one or the new one, and readers
//! take no lock. Nothing here knows what a setting is for; rooms that must act at the moment of a change subscribe
//! with [`Config::on_change`]. CONFIG REWRITE is deliberately absent: the file is the operator's, the same on every node.
//!
//! A part of the slotcast server, without a stable API.

pub mod catalog;
mod checks;
pub mod encoding;
mod field;
mod file;
pub mod flags;
mod loading;
pub mod network;
pub mod notify;
pub mod renames;
pub mod scope;
pub mod setting;
pub mod shutdown;
pub mod sizing;
pub mod source;
mod substitutes;
pub mod syntax;
mod table;
mod unused;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache, Guard};
use parking_lot::Mutex;
use slotcast_base::glob;

use crate::checks::cluster_secret;
use crate::setting::{Live, Startup};
use crate::source::Source;
use crate::syntax::Origin;
use crate::table::{DIRECTIVES, Directive, SECRETS, Value};

/// A node's configuration. Shared as `Arc<Config>`.
pub struct Config {
    /// What stays as it was at the start.
    pub startup: Startup,
    /// What the log should say about settings that do less than somebody may expect.
    pub remarks: Vec<String>,
    /// A file of keys that a single node begins with (`--load`).
    pub load: Option<PathBuf>,
    /// The directives of Redis's modules. They matter only for replaying its append-only files.
    pub module_settings: BTreeMap<String, String>,
    /// The live settings as the file and the flags have them.
    pub configured: Live,
    /// `None`: it was not read from a command line.
    source: Option<Source>,
    live: Arc<ArcSwap<Live>>,
    /// The directives that CONFIG SET has named.
    named: Mutex<BTreeSet<&'static str>>,
    /// Called after each CONFIG SET; the lock also keeps two CONFIG SETs apart.
    watchers: Mutex<Vec<Watcher>>,
    /// Asked before a CONFIG SET.
    guards: Mutex<Vec<(&'static str, Guarding)>>,
}

type Watcher = Box<dyn Fn(&Live) + Send>;
type Guarding = Box<dyn Fn(&Live) -> Result<(), String> + Send>;

/// A reader's own handle to [`Live`], for the hot path: a load is one relaxed read while nothing changes.
pub type LiveCache = Cache<Arc<ArcSwap<Live>>, Arc<Live>>;

/// Why the configuration is refused: where, and what was expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// `None`: no single line is to blame.
    pub origin: Option<Origin>,
    /// What is wrong and what to do.
    pub message: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Some(origin) => write!(f, "{origin}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for ConfigError {}

impl From<file::Refusal> for ConfigError {
    fn from((origin, message): file::Refusal) -> Self {
        Self { origin, message }
    }
}

/// Why CONFIG SET is refused; prints as the error reply without its `-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetError {
    /// No such directive.
    Unknown(String),
    /// The directive and the reason.
    Refused(String, String),
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown(name) => {
                write!(f, "ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            }
            SetError::Refused(name, reason) => {
                write!(f, "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
            }
        }
    }
}

/// Whether the value of the directive with this name, in either case, must not be shown.
pub fn is_secret(name: &[u8]) -> bool {
    SECRETS.iter().any(|secret| name.eq_ignore_ascii_case(secret.as_bytes()))
}

impl Config {
    fn new(startup: Startup, live: Live) -> Config {
        Config {
            startup,
            configured: live.clone(),
            named: Mutex::default(),
            live: Arc::new(ArcSwap::from_pointee(live)),
            remarks: Vec::new(),
            load: None,
            module_settings: BTreeMap::new(),
            source: None,
            watchers: Mutex::default(),
            guards: Mutex::default(),
        }
    }

    /// The settings that CONFIG SET may change, as they are now. Don't keep the guard: take it anew for each use.
    pub fn live(&self) -> Guard<Arc<Live>> {
        self.live.load()
    }

    /// What the nodes of the cluster know each other by, in the order of `cluster-secret`: that, or `requirepass`,
    /// or `masterauth`.
    pub fn cluster_secret(&self) -> Vec<String> {
        cluster_secret(&self.startup, &self.live())
    }

    /// `aof-load-truncated`: whether an append-only log may end in an unfinished write.
    pub fn loads_truncated_logs(&self) -> bool {
        !self.live().unused.get("aof-load-truncated").is_some_and(|value| value.eq_ignore_ascii_case("no"))
    }

    /// A cached handle to the same, for a thread that asks often.
    pub fn live_cache(&self) -> LiveCache {
        Cache::new(Arc::clone(&self.live))
    }

    /// Calls `watcher` after every CONFIG SET that changed something. It must be quick and must not call CONFIG SET.
    pub fn on_change(&self, watcher: impl Fn(&Live) + Send + 'static) {
        self.watchers.lock().push(Box::new(watcher));
    }

    /// Asks `guard` before a CONFIG SET that names a directive beginning with `prefix`: it takes the new settings into use, or
    /// refuses them with a reason, and then nothing changes.
    pub fn guard(&self, prefix: &'static str, guard: impl Fn(&Live) -> Result<(), String> + Send + 'static) {
        self.guards.lock().push((prefix, Box::new(guard)));
    }

    /// See [`sizing::import_limit`].
    pub fn import_limit(&self) -> u64 {
        sizing::import_limit(&self.live(), sizing::machine_limit(&self.startup))
    }

    /// CONFIG GET: names and values of the directives that match any pattern, each once, in the table's order.
    pub fn matching(&self, patterns: &[impl AsRef<[u8]>]) -> Vec<(&'static str, String)> {
        let (mut startup, mut live) = (self.startup.clone(), Live::clone(&self.live()));
        let asked = |name: &str| {
            patterns.iter().any(|pattern| glob::matches_ignore_case(pattern.as_ref(), name.as_bytes()))
        };
        let rows = DIRECTIVES.iter().filter(|row| asked(row.name));
        let mut found: Vec<_> = rows.map(|row| (row.name, row.print(&mut startup, &mut live))).collect();
        let unused = unused::all().filter(|(name, _)| asked(name) && table::find(name).is_none());
        found.extend(unused.map(|(name, default)| {
            (name, live.unused.get(name).cloned().unwrap_or_else(|| default.to_owned()))
        }));
        found
    }

    /// CONFIG SET: all pairs or none.
    pub fn set(&self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<(), SetError> {
        let watchers = self.watchers.lock();
        let before = self.live.load_full();
        let mut live = Live::clone(&before);
        let mut seen: Vec<&str> = Vec::new();
        for (name, value) in pairs {
            let name = String::from_utf8_lossy(name.as_ref()).into_owned();
            let refused = |reason: String| SetError::Refused(name.clone(), reason);
            if self.is_fixed_at(&name, value.as_ref()) {
                continue;
            }
            if unused::is_immutable(&name) {
                return Err(refused("can't set immutable config".to_owned()));
            }
            let Some(row) = table::find(&name) else {
                let value = String::from_utf8_lossy(value.as_ref()).into_owned();
                let accepted =
                    unused::accept(&name, &value).ok_or_else(|| SetError::Unknown(name.clone()))?;
                keep_unused(&mut live, accepted.map_err(refused)?, value);
                continue;
            };
            if seen.contains(&row.name) {
                return Err(refused("duplicate parameter".to_owned()));
            }
            seen.push(row.name);
            self.set_one(row, value.as_ref(), &mut live).map_err(refused)?;
        }
        if live.appendonly && self.startup.cluster_enabled {
            return Err(SetError::Refused("appendonly".to_owned(), "can't set immutable config".to_owned()));
        }
        for (prefix, guard) in self.guards.lock().iter() {
            if let Some(name) = seen.iter().find(|name| name.starts_with(prefix)) {
                guard(&live).map_err(|reason| SetError::Refused((*name).to_owned(), reason))?;
            }
        }
        self.named.lock().extend(seen);
        if live != *before {
            self.live.store(Arc::new(live));
            let live = self.live.load();
            watchers.iter().for_each(|watcher| watcher(&live));
        }
        Ok(())
    }

    /// Whether CONFIG SET has named this directive since the start.
    pub fn was_set(&self, name: &str) -> bool {
        self.named.lock().contains(name)
    }

    /// Lets a directive be [adopted](Config::adopt) again, if it still has the value that has become the cluster's.
    pub fn release(&self, name: &str, value: &str) {
        let _no_set = self.watchers.lock();
        if self.matching(&[name]).iter().any(|(_, live)| live == value) {
            self.named.lock().remove(name);
        }
    }

    /// Takes a value from the other nodes, unless CONFIG SET has named the directive here. Whether it is a new one.
    pub fn adopt(&self, name: &str, value: &str) -> bool {
        let watchers = self.watchers.lock();
        let mut live = Live::clone(&self.live());
        let row = table::find(name).filter(|_| !self.was_set(name));
        let is_new = row.is_some_and(|row| self.set_one(row, value.as_bytes(), &mut live).is_ok())
            && live != **self.live();
        if is_new {
            self.live.store(Arc::new(live));
            watchers.iter().for_each(|watcher| watcher(&self.live()));
        }
        is_new
    }

    /// Whether an immutable directive has this value already: tools send back what CONFIG GET gave them. A secret never has, or
    /// the reply would confirm a guess.
    fn is_fixed_at(&self, name: &str, value: &[u8]) -> bool {
        let is_startup = |row: &Directive| !matches!(row.value, Value::Live(_));
        let is_same = |(_, now): &(&str, String)| match now.as_str() {
            "yes" | "no" | "auto" | "systemd" | "upstart" => value.eq_ignore_ascii_case(now.as_bytes()),
            _ => value == now.as_bytes(),
        };
        (unused::is_immutable(name) || table::find(name).is_some_and(is_startup))
            && !is_secret(name.as_bytes())
            && self.matching(&[name]).iter().any(is_same)
    }

    fn set_one(&self, row: &Directive, value: &[u8], live: &mut Live) -> Result<(), String> {
        let value = std::str::from_utf8(value).map_err(|_| "argument must be UTF-8 text".to_owned())?;
        let words: Vec<&str> = if row.many() { value.split(' ').collect() } else { vec![value] };
        match row.value {
            Value::Startup(_) | Value::Include => Err("can't set immutable config".to_owned()),
            Value::Live(_) => row.read(&mut self.startup.clone(), live, &words),
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config::from_lines(&[]).unwrap_or_else(|_| Config::new(Startup::default(), Live::default()))
    }
}

fn keep_unused(live: &mut Live, name: &'static str, value: String) {
    let is_hidden = name.ends_with("-pass") && !value.is_empty();
    live.unused.insert(name, if is_hidden { "(hidden)".to_owned() } else { value });
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::setting::EvictionPolicy;

    #[test]
    fn printed_values_read_back() {
        let config = Config::default();
        let (mut startup, mut live) = (Startup::default(), Live::default());
        for (name, value) in config.matching(&["*"]) {
            let Some(row) = table::find(name) else { continue };
            let words: Vec<&str> = if row.many() { value.split(' ').collect() } else { vec![&value] };
            assert_eq!(row.read(&mut startup, &mut live, &words), Ok(()), "{name} {value}");
        }
        assert_eq!((startup, &live), (config.startup.clone(), &**config.live()));
    }

    #[test]
    fn get_takes_patterns_and_answers_each_directive_once() {
        let config = Config::default();
        let names =
            |patterns: &[&str]| -> Vec<_> { config.matching(patterns).into_iter().map(|x| x.0).collect() };
        assert_eq!(
            names(&["maxmemory*", "MAXMEMORY"]),
            [
                "maxmemory",
                "maxmemory-policy",
                "maxmemory-samples",
                "maxmemory-clients",
                "maxmemory-eviction-tenacity"
            ]
        );
        assert_eq!(names(&["nosuch"]), Vec::<&str>::new());
        assert_eq!(
            config.matching(&["save", "appendonly"]),
            [("save", "3600 1 300 100 60 10000".into()), ("appendonly", "no".into())]
        );
    }

    #[test]
    fn set_changes_all_or_nothing() {
        let config = Config::default();
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        config.on_change(move |live| {
            assert_eq!(live.maxmemory, 1 << 20);
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let error = config.set(&[("maxmemory", "5mb"), ("timeout", "-1")]).expect_err("bad");
        assert_eq!(
            error.to_string(),
            "ERR CONFIG SET failed (possibly related to argument 'timeout') - argument must be between 0 and \
             2147483647 inclusive"
        );
        assert_eq!((config.live().maxmemory, calls.load(Ordering::Relaxed)), (0, 0));

        config.set(&[("MAXMEMORY", "1mb"), ("maxmemory-policy", "allkeys-lru")]).expect("good");
        assert_eq!(config.live().maxmemory_policy, EvictionPolicy::AllKeysLru);
        assert_eq!((config.live_cache().load().maxmemory, calls.load(Ordering::Relaxed)), (1 << 20, 1));
    }

    #[test]
    fn set_refuses_as_redis_does() {
        let config = Config::default();
        let refusal = |pairs: &[(&str, &str)]| config.set(pairs).expect_err("bad").to_string();
        assert_eq!(
            refusal(&[("nosuch", "1")]),
            "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'"
        );
        assert!(refusal(&[("port", "1")]).ends_with("'port') - can't set immutable config"));
        assert!(refusal(&[("hz", "1"), ("hz", "2")]).ends_with("'hz') - duplicate parameter"));
        assert_eq!(config.set(&[("save", "900 1"), ("appendonly", "no")]), Ok(()));
        assert_eq!(config.matching(&["save"]), [("save", "900 1".to_owned())]);
        assert!(config.set(&[(&b"requirepass"[..], &b"\xff"[..])]).is_err());
        let limits = [("client-output-buffer-limit", "normal 0 0 0")];
        assert_eq!(config.set(&limits), Ok(()));
        assert_eq!(config.live().client_output_buffer_limit.normal.hard, 0);
    }
}
