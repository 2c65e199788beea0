//! Builds a [`Config`] from the lines of a file and the flags. A line is taken, refused with its place and the reason, or noted
//! for the log as having no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::checks::check;
use crate::setting::{Live, Startup, Supervisor};
use crate::source::includes_stream;
use crate::substitutes::substitute;
use crate::syntax::Line;
use crate::table::{self, DIRECTIVES, SECRETS};
use crate::{Config, ConfigError, encoding, file, keep_unused, syntax, unused};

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
}

impl ConfigError {
    fn with_lookalike_in(mut self, line: &Line) -> Self {
        if let Some(lookalike) = encoding::lookalike(line.words.concat().as_bytes()) {
            self.message += &format!(" ({lookalike})");
        }
        self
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
    use std::time::Duration;

    use super::*;
    use crate::setting::Address;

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
