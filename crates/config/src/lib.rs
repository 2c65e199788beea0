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
pub mod machine;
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
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache, Guard};
use parking_lot::Mutex;
use slotcast_base::glob;

use crate::checks::{check, cluster_secret};
use crate::setting::{Live, Startup, Supervisor};
use crate::source::{Source, includes_stream};
use crate::substitutes::substitute;
use crate::syntax::{Line, Origin};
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

impl ConfigError {
    fn with_lookalike_in(mut self, line: &Line) -> Self {
        if let Some(lookalike) = encoding::lookalike(line.words.concat().as_bytes()) {
            self.message += &format!(" ({lookalike})");
        }
        self
    }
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
    /// Defaults, then `lines` in order, then the checks that look at several settings together.
    pub fn from_lines(lines: &[Line]) -> Result<Config, ConfigError> {
        let (mut startup, mut live, mut notes) = (Startup::default(), Live::default(), Notes::default());
        for row in DIRECTIVES {
            let default = syntax::words(row.default).unwrap_or_default();
            let default: Vec<&str> = default.iter().map(String::as_str).collect();
            if let Err(reason) = row.read(&mut startup, &mut live, &default) {
                debug_assert!(false, "the default of {} is refused: {reason}", row.name);
            }
        }
        let mut save = Vec::new();
        for line in &file::with_included(lines.to_vec())? {
            read_line(&with_those_before(line, &mut save), &mut startup, &mut live, &mut notes)
                .map_err(|error| error.with_lookalike_in(line))?;
        }
        let Notes { mut remarks, module_settings } = notes;
        let mut passed_over = BTreeSet::from_iter(module_settings.keys().cloned());
        find_in_dir(&mut startup, &mut live);
        // Redis has two kinds of connections between nodes, and a file may say no for one of them.
        startup.tls_cluster |= startup.tls_replication;
        startup.tls_replication = startup.tls_cluster;
        check(&startup, &live).map_err(|message| ConfigError { origin: None, message })?;
        if startup.cluster_enabled && std::mem::take(&mut live.appendonly) {
            remarks.push(
                "appendonly yes is not followed: in a cluster, durability says what is kept".to_owned(),
            );
        }
        passed_over.extend(
            live.unused
                .keys()
                .filter(|name| !unused::FOR_IMPORT.contains(name))
                .map(|name| (*name).to_owned()),
        );
        passed_over
            .extend((startup.supervised == Supervisor::Upstart).then(|| "supervised upstart".to_owned()));
        if startup.cluster_enabled && live.stop_writes_on_bgsave_error {
            passed_over.insert("stop-writes-on-bgsave-error".to_owned());
        }
        if !passed_over.is_empty() {
            let names = Vec::from_iter(passed_over);
            remarks.push(format!("these directives mean nothing here: {}", names.join(", ")));
        }
        Ok(Config { remarks, module_settings, ..Config::new(startup, live) })
    }

    /// Reads the text of a configuration file; `file` is its name in error messages.
    pub fn from_text(file: &str, text: &str) -> Result<Config, ConfigError> {
        Config::from_lines(&file::lines(file, text.as_bytes())?)
    }

    /// What the same command line would give now; `None`: that cannot be known. Reads files: blocking.
    pub fn reread(&self) -> Result<Option<Config>, ConfigError> {
        let Some(source) = &self.source else { return Ok(None) };
        let lines = source.lines()?;
        if lines.iter().any(includes_stream) {
            return Ok(None);
        }
        Config::from_lines(&lines).map(Some)
    }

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

/// Lines of `save` add up, until one with nothing in quotes takes them away: each counts together with those before it.
fn with_those_before(line: &Line, save: &mut Vec<String>) -> Line {
    let mut line = line.clone();
    match line.words.split_first() {
        Some((name, points)) if name.eq_ignore_ascii_case("save") => {
            if points.iter().all(String::is_empty) {
                save.clear();
            } else {
                save.extend_from_slice(points);
                line.words.splice(1.., save.iter().cloned());
            }
        }
        _ => {}
    }
    line
}

/// What the log is to say of the lines.
#[derive(Default)]
struct Notes {
    remarks: Vec<String>,
    /// The directives of modules, which CONFIG does not know.
    module_settings: BTreeMap<String, String>,
}

fn read_line(
    line: &Line,
    startup: &mut Startup,
    live: &mut Live,
    notes: &mut Notes,
) -> Result<(), ConfigError> {
    let error = |message| ConfigError { origin: Some(line.origin.clone()), message };
    let words: Vec<&str> = line.words.iter().map(String::as_str).collect();
    let Some((name, values)) = words.split_first() else { return Ok(()) };
    let Some(row) = table::find(name) else {
        let value = values.join(" ");
        if let Some(accepted) = unused::accept(name, &value) {
            keep_unused(live, accepted.map_err(|reason| error(format!("'{name}': {reason}")))?, value);
            return Ok(());
        }
        if let Some(passed) = unused::pass_over(name, values) {
            passed.map_err(|reason| error(format!("'{name}': {reason}")))?;
            notes.module_settings.insert(name.to_ascii_lowercase(), value);
            return Ok(());
        }
        return Err(error(unknown(name)));
    };
    startup.is_dir_given |= row.name == "dir";
    startup.are_events_given |= row.name == "notify-keyspace-events";
    // Once only: some directives add to what is there.
    let Err(reason) = row.read(startup, live, values) else { return Ok(()) };
    let written = if SECRETS.contains(&row.name) { String::new() } else { format!(" {}", values.join(" ")) };
    let mut message = format!("'{}{written}': {reason}; expected {}", row.name, row.expects());
    if values.iter().skip(1).any(|word| word.starts_with('#')) {
        message += "; a comment needs a line of its own";
    }
    match substitute(row, values).filter(|value| row.read(startup, live, &[value]).is_ok()) {
        Some(value) => notes.remarks.push(format!("{}: {message}. \"{value}\" is used instead", line.origin)),
        None => return Err(error(message)),
    }
    Ok(())
}

fn unknown(name: &str) -> String {
    // What stands behind the sign may be a secret.
    if let Some((name, _)) = name.split_once(['=', ':']) {
        return format!("'{}': a directive and its value stand apart by a blank only", name.escape_debug());
    }
    let hint = table::nearest(name).map_or_else(
        || "cluster.conf and --help list the directives".to_owned(),
        |near| format!("did you mean '{near}'?"),
    );
    format!("unknown directive '{}'; {hint}", name.escape_debug())
}

fn keep_unused(live: &mut Live, name: &'static str, value: String) {
    let is_hidden = name.ends_with("-pass") && !value.is_empty();
    live.unused.insert(name, if is_hidden { "(hidden)".to_owned() } else { value });
}

/// Redis works in `dir`, so a file with a relative name that is not in the working directory may be there.
fn find_in_dir(startup: &mut Startup, live: &mut Live) {
    let tls = &mut live.tls;
    let (cert, key) = (&mut tls.cert_file, &mut tls.key_file);
    for name in [&mut startup.aclfile, cert, key, &mut tls.ca_cert_file, &mut tls.ca_cert_dir] {
        let there = Path::new(&startup.dir).join(&name);
        if !name.is_empty() && !Path::new(name).exists() && there.exists() {
            *name = there.to_string_lossy().into_owned();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setting::{Address, EvictionPolicy};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    fn refused(text: &str) -> String {
        Config::from_text("x.conf", text).err().expect("should be refused").to_string()
    }

    #[test]
    fn every_default_is_accepted_and_set() {
        let config = Config::default();
        assert_eq!(config.startup.port, 6379);
        assert_eq!(config.startup.bus_port(), 16379);
        assert_eq!(config.live().cluster_park_timeout, Duration::from_millis(2000));
        assert_eq!(config.live().upkeep_interval(), Duration::from_millis(100));
        for row in DIRECTIVES {
            let default = syntax::words(row.default).expect("quotes");
            let default: Vec<&str> = default.iter().map(String::as_str).collect();
            let read = row.read(&mut Startup::default(), &mut Live::default(), &default);
            assert_eq!(read, Ok(()), "{}", row.name);
        }
    }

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
    fn nodes_speak_tls_if_tls_cluster_or_tls_replication_says_so() {
        let files = "tls-cert-file a\ntls-key-file b\ntls-ca-cert-file c\n";
        for (lines, speaks) in [
            ("tls-replication yes", true),
            ("tls-cluster yes\ntls-replication no", true),
            ("tls-replication yes\ntls-cluster no", true),
            ("tls-cluster yes\ntls-cluster no", false),
        ] {
            let config = Config::from_text("x.conf", &format!("{files}{lines}")).expect("good");
            assert_eq!(config.startup.tls_cluster, speaks, "{lines}");
        }
    }

    #[test]
    fn masterauth_is_the_last_choice_for_the_secret_and_is_never_shown() {
        let config = |text: &str| Config::from_text("x.conf", text).expect("good");
        for name in ["masterauth", "primaryauth"] {
            let secret = |more: &str| config(&format!("{name} m\n{more}")).cluster_secret();
            assert_eq!(secret(""), ["m"]);
            assert_eq!(secret("requirepass r"), ["r"]);
            assert_eq!(secret("requirepass r\ncluster-secret c"), ["c"]);
            assert_eq!(config(&format!("{name} m")).matching(&[name]), [(name, "(hidden)".into())]);
            assert!(!refused(&format!("{name} hidden 2 3")).contains("hidden"));
        }
    }

    #[test]
    fn reads_a_file() {
        let text =
            "# three nodes\nCluster-Enabled yes\ncluster-seeds a:1 b:2\n\nmaxmemory 1gb\nmaxmemory 2gb\n";
        let config = Config::from_text("x.conf", text).expect("good");
        let seeds = [
            Address { host: "a".into(), port: 1, bus_port: None },
            Address { host: "b".into(), port: 2, bus_port: None },
        ];
        assert_eq!(config.startup.cluster_seeds, seeds);
        assert_eq!(config.live().maxmemory, 2 << 30);
    }

    #[test]
    fn errors_say_where_and_what_was_expected() {
        assert_eq!(
            refused("\nmaxmemory 12x"),
            "x.conf:2: 'maxmemory 12x': argument must be a memory value; expected a size such as 1gb, 64mb or 100k, or a part of \
             all memory such as 75%"
        );
        assert_eq!(
            refused("maxmemroy 1gb"),
            "x.conf:1: unknown directive 'maxmemroy'; did you mean 'maxmemory'?"
        );
        assert_eq!(refused("port \"70"), "x.conf:1: 'port \"70': unbalanced quotes");
        assert_eq!(
            refused("port"),
            "x.conf:1: 'port ': wrong number of arguments; expected a port, 0 to 65535"
        );
        assert!(!refused("requirepass secret words").contains("secret"));
        assert!(!refused("cluster-secret hidden 2 3").contains("hidden"));
        assert_eq!(refused("Cluster-Secret \"hidden"), "x.conf:1: 'cluster-secret': unbalanced quotes");
        assert_eq!(refused("requirepass\"hidden"), "x.conf:1: unbalanced quotes");
    }

    #[test]
    fn a_stock_file_starts_a_node_and_the_log_names_what_is_not_followed() {
        let stock: String = unused::all().map(|(name, default)| format!("{name} \"{default}\"\n")).collect();
        let text = stock
            + "daemonize yes\nsave 3600 1\nsave 300 100\nappendonly yes\ndatabases 1\nclient-output-buffer-limit replica 256mb 64mb 60\n";
        let config = Config::from_text("redis.conf", &text).expect("good");
        let [unused] = &config.remarks[..] else { panic!("{:?}", config.remarks) };
        let clustered = Config::from_text("x", "cluster-enabled yes\nappendonly yes").expect("good");
        assert!(clustered.remarks[0].starts_with("appendonly yes is not followed"));
        assert!(config.live().appendonly && !clustered.live().appendonly);
        assert!(clustered.set(&[("appendonly", "yes")]).is_err());
        assert_eq!(config.matching(&["save"]), [("save", "3600 1 300 100".into())]);
        assert!(Config::from_text("x", "save 1 1\nsave \"\"").expect("good").live().save.is_empty());
        assert!(unused.contains("daemonize") && unused.contains("hash-max-listpack-entries"), "{unused}");
        assert_eq!(
            config.matching(&["daemonize", "rdbcompression"]),
            [("daemonize", "yes".into()), ("rdbcompression", "yes".into())]
        );
        assert_eq!(config.set(&[("rdbcompression", "no"), ("hz", "20")]), Ok(()));
        assert_eq!(config.matching(&["rdbcompression"]), [("rdbcompression", "no".into())]);
        assert!(Config::default().remarks.is_empty());
    }

    #[test]
    fn what_slotcast_cannot_do_is_shown_as_off_and_cannot_be_turned_on() {
        let config = Config::default();
        let shown = config.matching(&["replicaof", "min-replicas-to-write"]);
        assert_eq!(shown, [("replicaof", String::new()), ("min-replicas-to-write", "0".into())]);
        assert_eq!(config.set(&[("min-replicas-to-write", "0")]), Ok(()));
        let refusal = |name, value| config.set(&[(name, value)]).expect_err("bad").to_string();
        assert!(
            refusal("min-replicas-to-write", "1")
                .contains("only the default \"0\". If it were ignored, writes")
        );
        for (name, value) in
            [("daemonize", "yes"), ("Supervised", "auto"), ("replicaof", "a 1"), ("logfile", "a")]
        {
            assert!(refusal(name, value).ends_with("can't set immutable config"), "{name}");
        }
        assert!(
            refused("replicaof 10.0.0.1 6379").starts_with("x.conf:1: 'replicaof': slotcast has no such")
        );
        let with_pass = Config::from_text("x", "tls-key-file-pass word\nreplicaof No One").expect("good");
        assert_eq!(with_pass.matching(&["tls-key-file-pass"]), [("tls-key-file-pass", "(hidden)".into())]);
        assert!(refused("tls-auth-clients-user CN").contains("would act as the default user"));
        assert!(refused("loadmodule /json/libldap.so").contains("guards access"));
        assert!(refused("sentinel monitor m 10.0.0.1 6379 2").contains("sentinel-port"));
    }

    #[test]
    fn modules_of_types_and_their_directives_are_named_once() {
        let text = "loadmodule /lib/rejson.so\nloadmodule redisbloom.so A 1\nSearch-Timeout 5\nlookahead 1\nlookahead 2";
        let config = Config::from_text("x", text).expect("good");
        assert_eq!(
            config.remarks,
            ["these directives mean nothing here: loadmodule, lookahead, search-timeout"]
        );
    }

    #[test]
    fn values_that_redis_takes_or_that_once_started_a_node_get_a_substitute() {
        for (name, given, used) in [
            ("appendfsync", "sometimes", "always"),
            ("appendfsync", "no # fast", "always"),
            ("appendonly", "true", "yes"),
            ("auto-aof-rewrite-percentage", "-1", "100"),
            ("auto-aof-rewrite-min-size", "1tb", "67108864"),
            ("lua-time-limit", "-1", "5000"),
            ("supervised", "yes", "auto"),
            ("logfile", "a b", ""),
            ("pidfile", "", ""),
            ("shutdown-on-sigterm", "save nosave", "default"),
            ("shutdown-on-sigint", "yes", "default"),
            ("cluster-slot-stats-enabled", "cpu net", "yes"),
            ("cluster-slot-stats-enabled", "mem", "yes"),
            ("hz", "1000", "500"),
            ("tcp-backlog", "0", "1"),
            ("proto-max-bulk-len", "4gb", "2147483648"),
            ("maxmemory-policy", "allkeys-lrm", "allkeys-lru"),
            ("notify-keyspace-events", "Exoc", "xE"),
        ] {
            let config = Config::from_text("x", &format!("{name} {given}")).expect("a node starts");
            assert_eq!(config.matching(&[name]), [(name, used.into())]);
            let [remark] = &config.remarks[..] else { panic!("{:?}", config.remarks) };
            assert!(
                remark.starts_with(&format!("x:1: '{name} {given}'")) && remark.ends_with("instead"),
                "{remark}"
            );
            assert_eq!(config.set(&[(name, given)]).is_ok(), given == used, "{name}");
        }
        for line in ["hz -1", "databases 0", "maxmemory-policy any-lrm", "notify-keyspace-events Z"] {
            assert!(refused(line).contains(line));
        }
    }

    #[test]
    fn habits_of_other_formats_are_named() {
        assert!(refused("maxmemory 1gb # enough").ends_with("a comment needs a line of its own"));
        assert_eq!(
            refused("requirepass=word"),
            "x.conf:1: 'requirepass': a directive and its value stand apart by a blank only"
        );
        assert!(refused("\u{200b}port 1").contains("u{200b}port"));
    }

    #[test]
    fn settings_are_checked_together() {
        assert!(refused("bind *").contains("requirepass"));
        assert!(Config::from_text("x", "bind *\nrequirepass s").is_ok());
        assert!(Config::from_text("x", "cluster-enabled yes").is_ok(), "tools bring such nodes together");
        let open = "bind *\nrequirepass s\ncluster-enabled yes\ncluster-seeds a:1";
        assert_eq!(Config::from_text("x", open).expect("good").cluster_secret(), ["s"]);
        assert!(refused(&format!("{open}\ncluster-secret new \"\"")).contains("cluster-secret"));
        assert!(refused("cluster-enabled yes\ncluster-seeds a:1 a:1").contains("twice"));
        assert!(refused("cluster-enabled yes\ncluster-seeds a:1\nport 60000").contains("cluster-port"));
        assert!(refused("cluster-enabled yes\ncluster-seeds a:1\nport 0").contains("port 0"));
        let only_tls = "cluster-enabled yes\ncluster-seeds a:1\nport 0\ntls-port 7001";
        assert_eq!(Config::from_text("x", only_tls).expect("good").startup.bus_port(), 17001);
        assert!(refused("port 7001\ntls-port 7001").contains("the same"));
        assert!(refused("port 7001\nmetrics-port 7001").contains("one of its own"));
        assert!(refused("replica-port 7101").contains("cluster"));
        assert!(refused("standalone-port 7101\nsentinel-port 7201").contains("cluster"));
        assert!(refused("cluster-enabled yes\nsentinel-port 7201").contains("standalone-port"));
        assert!(refused("sentinel-name \"my master\"").contains("one word"));
        assert!(refused("cluster-enabled yes\ncluster-region \"eu west\"").contains("is a word of letters"));
        assert!(refused("cluster-enabled yes\ntls-replica-port 7101").contains("has a tls-port too"));
        assert!(refused("cluster-enabled yes\nport 7001\nreplica-port 7001").contains("the same"));
        assert!(Config::from_text("x", "cluster-enabled yes\nreplica-port 7101").is_ok());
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

    #[test]
    fn cluster_conf_explains_every_directive() {
        let text = include_str!("../../../cluster.conf");
        let config = Config::from_text("cluster.conf", text).expect("cluster.conf is good");
        assert_eq!(config.startup.cluster_seeds.len(), 3);
        for row in DIRECTIVES {
            let shown = text.lines().enumerate().find(|(_, line)| {
                let line = line.strip_prefix('#').unwrap_or(line);
                line.strip_prefix(row.name).is_some_and(|rest| rest.starts_with(' '))
            });
            let (at, _) = shown.unwrap_or_else(|| panic!("cluster.conf does not show {}", row.name));
            let explained = text.lines().take(at).last().is_some_and(|line| line.starts_with("# "));
            assert!(
                explained,
                "cluster.conf line {}: {} stands without a comment above it",
                at + 1,
                row.name
            );
        }
    }
}
