//! Reads the keys of a source or a target: a Redis, a Valkey or slotcast, single or a cluster. It writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::time::{Clock, Millis};
use slotcast_base::version::NEWEST;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::rdb::payload::restore_libraries;
use slotcast_wire::args::encode;
use slotcast_wire::slot::slot_of;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::{Failure, first_error};
use crate::client::nodes::{Nodes, slot_map};
use crate::client::reading::{MEMORY_REPORT, MIN_REPLY_BYTES, no_touch_refusal, reply_budget, touch_warning};
use crate::client::reply::{bytes, elements, field, lines, number, part, printable};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::Address;

/// The one key that `--by-scan` keeps for itself in a Redis. It is neither copied nor compared.
pub const MARK_KEY: &[u8] = b"slotcast:follow:mark";
/// Keys that SCAN is asked for at a time.
pub const PAGE: usize = 1000;
/// A pipeline ends with the request that gives it so many bytes. It must fit the sockets' buffers, as no reply is read meanwhile.
const REQUEST_BYTES: usize = 32 << 10;
/// How often the free memory is asked for, by which pipelines are sized.
const BUDGET_PERIOD: Duration = Duration::from_secs(1);
/// Keys in the first pipeline, when no sizes are known.
const FIRST_WINDOW: usize = 16;
/// Bytes of a name that are printed.
const SHOWN_BYTES: usize = 200;

/// A key's name.
pub type Name = Vec<u8>;
/// The texts of function libraries, by name.
pub type Libraries = BTreeMap<Name, Vec<u8>>;
/// Each master's process and count of evictions.
pub type Losses = BTreeSet<[Option<String>; 2]>;

/// A key that exists.
pub struct Dumped<'a> {
    /// The reply of DUMP.
    pub payload: &'a [u8],
    /// `None`: it does not expire.
    pub deadline: Option<Millis>,
    /// The server's time. Fields that have expired by then may still be in the payload.
    pub now: Millis,
}

/// A name in quotes, short and safe to print.
pub fn quoted(name: &[u8]) -> String {
    let more = if name.len() > SHOWN_BYTES { "..." } else { "" };
    format!("\"{}\"{more}", name[..name.len().min(SHOWN_BYTES)].escape_ascii())
}

/// A key as messages name it.
pub fn key_label(database: u64, name: &[u8]) -> String {
    match database {
        0 => format!("key {}", quoted(name)),
        _ => format!("key {} in database {database}", quoted(name)),
    }
}

/// A connection that is never opened again unnoticed, unlike those that [`Nodes`] keeps.
pub fn connect(nodes: &Nodes, address: &Address) -> Result<Connection, Failure> {
    Connection::open(address, &nodes.target, PATIENCE).map_err(|why| Failure::Passing(why.about(address)))
}

/// The masters, if each slot has one: the keys of another slot would look removed.
pub fn all_masters(nodes: &Nodes) -> Result<Vec<Address>, Failure> {
    match nodes.slots().iter().position(Option::is_none) {
        Some(slot) => Err(unserved(slot as u16)),
        None if nodes.is_cluster() => Ok(nodes.masters()),
        None => Ok(vec![nodes.entry().clone()]),
    }
}

/// The failure for a slot without a master.
pub fn unserved(slot: u16) -> Failure {
    Failure::passing(format!("no node serves slot {slot}"))
}

fn at_node<T>(
    nodes: &mut Nodes,
    address: &Address,
    attempt: impl FnOnce(&mut Connection) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let outcome = nodes.node(address).map_err(Failure::Passing).and_then(attempt);
    outcome.inspect_err(|_| nodes.forget(address))
}

/// One of the two servers or clusters. Its reads go on through failovers.
pub struct Side {
    /// "the source" or "the target".
    pub role: &'static str,
    /// Who serves database 0.
    pub nodes: Nodes,
    /// Where a slotcast cluster serves its other databases.
    standalone: Option<Nodes>,
    /// Its reply to INFO server.
    pub server: OwnedFrame,
    /// Its time, and when it told that.
    clock: (Millis, Instant),
    /// Those in which keys were ever counted. No other is asked for a key, since it may not exist.
    databases: BTreeSet<u64>,
    /// Keys in the next pipeline.
    window: usize,
    /// It has not refused MEMORY USAGE.
    tells_sizes: bool,
    /// Why reading a value counts as a use of it, if it does.
    no_touch_refusal: Option<ServerError>,
    /// The bytes of values in one pipeline, and when to work that out again.
    budget: usize,
    budget_due: Instant,
}

impl Side {
    /// The source and the target, which must be different servers.
    pub fn pair(source: Nodes, target: Nodes) -> Result<(Self, Self), String> {
        let (mut source, mut target) = (Self::new("the source", source)?, Self::new("the target", target)?);
        if !source.run_ids()?.is_disjoint(&target.run_ids()?) {
            return Err("the source and the target are the same server".into());
        }
        Ok((source, target))
    }

    /// Asks what kind of server it is.
    pub fn new(role: &'static str, mut nodes: Nodes) -> Result<Self, Failure> {
        let server =
            nodes.at_slot(0, 0, |node| node.attempt(&["INFO", "server"])).map_err(|why| why.about(role))?;
        let time = number(&server, "server_time_usec")
            .map_or_else(|| Clock::System.machine(), |micros| micros / 1000);
        let clock = (time, Instant::now());
        let mut side = Self {
            role,
            no_touch_refusal: no_touch_refusal(&nodes),
            nodes,
            standalone: None,
            server,
            clock,
            databases: BTreeSet::from([0]),
            window: FIRST_WINDOW,
            tells_sizes: true,
            budget: MIN_REPLY_BYTES,
            budget_due: Instant::now(),
        };
        side.find_other_databases().map_err(|why| why.about(role))?;
        Ok(side)
    }

    /// A slotcast cluster serves them at its standalone ports, which it may get at any time.
    pub fn find_other_databases(&mut self) -> Result<(), Failure> {
        if !self.is_slotcast() || !self.nodes.is_cluster() {
            return Ok(());
        }
        if self.standalone.is_none() {
            let mut standalone = self.nodes.duplicate();
            self.standalone = standalone.use_standalone_ports().then_some(standalone);
        }
        self.refuse_keys_without_slots()
    }

    /// Masters and invalidation logs are found by slots, so the keys of a shard without any would be left out unnoticed.
    fn refuse_keys_without_slots(&mut self) -> Result<(), Failure> {
        let remedy = match self.nodes.at_slot(0, 0, |node| node.attempt(&["IMPORT", "SHARDS", "1"])) {
            Ok(holders) if elements(&holders).iter().any(|slots| elements(slots).is_empty()) => {
                "is on a shard without slots. Give the first shard one with CLUSTER MIGRATESLOTS"
            }
            Err(Failure::Lasting(why))
                if why.kind == ErrorKind::NoPermission && self.nodes.masters().len() > 1 =>
            {
                "may be on a shard without slots. Give the user +import|shards"
            }
            // An earlier release has numbered databases only with one shard.
            Ok(_) | Err(Failure::Lasting(_)) => return Ok(()),
            Err(outage) => return Err(outage),
        };
        for database in 1..MAX_DATABASES as u64 {
            match self.serving(database).at_slot(database, 0, |node| node.attempt(&["DBSIZE"])) {
                Ok(OwnedFrame::Integer(0)) => {}
                Ok(_) => {
                    return Err(Failure::lasting(format!(
                        "its database {database} {remedy}, and run this again"
                    )));
                }
                Err(Failure::Lasting(_)) => break,
                Err(outage) => return Err(outage),
            }
        }
        Ok(())
    }

    /// Otherwise it is a Redis or a Valkey.
    pub fn is_slotcast(&self) -> bool {
        field(&self.server, "slotcast_version").is_some()
    }

    fn serving(&mut self, database: u64) -> &mut Nodes {
        self.standalone.as_mut().filter(|_| database != 0).unwrap_or(&mut self.nodes)
    }

    /// The reply of each master of a database.
    pub fn ask_masters(&mut self, database: u64, words: &[&str]) -> Result<Vec<OwnedFrame>, Failure> {
        let replies = self.serving(database).retrying(|nodes| {
            all_masters(nodes)?
                .iter()
                .map(|master| at_node(nodes, master, |node| node.attempt(words)))
                .collect()
        });
        replies.map_err(|why| why.about(self.role))
    }

    /// The ids of its masters' processes, which change with a restart or a failover.
    pub fn run_ids(&mut self) -> Result<BTreeSet<String>, Failure> {
        Ok(self
            .ask_masters(0, &["INFO", "server"])?
            .iter()
            .filter_map(|report| field(report, "run_id"))
            .collect())
    }

    /// What changes when a master may have lost keys that nobody has deleted.
    pub fn losses(&mut self) -> Result<Losses, Failure> {
        let reports = self.ask_masters(0, &["INFO", "server", "stats"])?;
        Ok(reports.iter().map(|report| ["run_id", "evicted_keys"].map(|name| field(report, name))).collect())
    }

    /// Warns if reading its values will change what it evicts.
    pub fn warn_of_touching(&mut self, say: &dyn Fn(&str)) -> Result<(), Failure> {
        let Some(refusal) = self.no_touch_refusal.clone() else { return Ok(()) };
        let reports = self.ask_masters(0, &MEMORY_REPORT)?;
        if let Some(warning) = reports.iter().find_map(|report| touch_warning(self.role, report, &refusal)) {
            say(&format!("warning: {warning}"));
        }
        Ok(())
    }

    /// Its time.
    pub fn now(&self) -> Millis {
        self.clock.0 + self.clock.1.elapsed().as_millis() as Millis
    }

    /// Counts its keys, and learns which databases are in use.
    pub fn count_keys(&mut self) -> Result<u64, Failure> {
        self.find_other_databases()?;
        let mut keys = 0u64;
        // A master counts all databases of the shards that it leads. A standalone port counts only its own node's replicas.
        for (database, counts) in
            self.ask_masters(0, &["INFO", "keyspace"])?.iter().flat_map(|report| lines(report, "db"))
        {
            self.databases.extend(database.parse::<u64>());
            keys = keys.saturating_add(part(&counts, "keys").unwrap_or(0));
        }
        Ok(keys)
    }

    /// Database 0, and those in which [`Self::count_keys`] has ever found a key.
    pub fn databases(&self) -> &BTreeSet<u64> {
        &self.databases
    }

    /// How many keys fill a pipeline, judged by the last ones read.
    pub fn window(&self) -> usize {
        self.window
    }

    /// Fails unless it has this database.
    pub fn select(&mut self, database: u64) -> Result<(), Failure> {
        self.serving(database).at_slot(database, 0, |_| Ok(()))
    }

    /// The libraries of each master.
    pub fn libraries(&mut self) -> Result<Vec<Libraries>, Failure> {
        let dumps = match self.ask_masters(0, &["FUNCTION", "DUMP"]) {
            Err(Failure::Lasting(why)) if why.kind == ErrorKind::UnknownCommand => {
                return Ok(vec![Libraries::new()]);
            }
            dumps => dumps?,
        };
        let read = |dump| match restore_libraries(bytes(dump), NEWEST) {
            Ok(texts) => Ok(texts.into_iter().map(|text| (library_name(&text), text)).collect()),
            Err(_) => Err(Failure::lasting(format!("{}: its functions cannot be read", self.role))),
        };
        dumps.iter().map(read).collect()
    }

    /// Begins a scan of one database, for keys of one type or of all.
    pub fn scan(&mut self, database: u64, only: Option<&'static str>) -> Result<Scan, Failure> {
        let (role, is_used) = (self.role, self.databases.contains(&database));
        let nodes = self.serving(database);
        let masters = nodes
            .retrying(|nodes| nodes.refresh().map_err(Failure::Passing).and_then(|()| all_masters(nodes)));
        let masters = if is_used { masters.map_err(|why| why.about(role))? } else { Vec::new() };
        Ok(Scan {
            role,
            nodes: nodes.duplicate(),
            database,
            only,
            masters,
            current: None,
            layout: OwnedFrame::Null,
        })
    }

    /// Those of these keys that do not exist.
    pub fn absent(&mut self, database: u64, names: &[Name]) -> Result<Vec<Name>, Failure> {
        let mut absent = Vec::new();
        self.ask_each(database, names, &["EXISTS"], &mut |at, replies| {
            absent.extend((replies != [OwnedFrame::Integer(1)]).then(|| names[at].clone()));
            Ok(())
        })?;
        Ok(absent)
    }

    /// The types that these keys have in any database.
    pub fn types(&mut self, names: &[Name]) -> Result<BTreeSet<String>, Failure> {
        let mut types = BTreeSet::new();
        for database in self.databases.clone() {
            self.ask_each(database, names, &["TYPE"], &mut |_, replies| {
                types.extend(
                    replies.iter().map(|reply| printable(bytes(reply))).filter(|kind| kind != "none"),
                );
                Ok(())
            })?;
        }
        Ok(types)
    }

    /// Calls `take` once with the index and the state of each key, in any order. It holds one value at a time.
    ///
    /// Value and deadline are not read atomically: callers look again at a key that changes.
    pub fn read(
        &mut self,
        database: u64,
        names: &[Name],
        mut take: impl FnMut(usize, Option<Dumped<'_>>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if Instant::now() >= self.budget_due {
            let reports = self.ask_masters(0, &MEMORY_REPORT)?;
            self.budget = reports.iter().map(reply_budget).min().unwrap_or(MIN_REPLY_BYTES);
            self.budget_due = Instant::now() + BUDGET_PERIOD;
        }
        let (time, told) = self.clock;
        // DUMP comes last, so that no command of ours makes the server evict for a large reply.
        self.ask_each(database, names, &["PEXPIRETIME", "DUMP"], &mut |at, replies| match replies {
            [OwnedFrame::Integer(deadline @ -1..), OwnedFrame::BulkString(payload)] => {
                let now = time + told.elapsed().as_millis() as Millis;
                take(at, Some(Dumped { payload, deadline: Millis::try_from(*deadline).ok(), now }))
            }
            _ => take(at, None),
        })
    }

    /// The memory of each key, or 0 if that is unknown. Redis executes a whole pipeline however few replies are read, and the
    /// last values say nothing of a burst of large ones.
    fn sizes(&mut self, database: u64, names: &[Name]) -> Result<Vec<usize>, Failure> {
        let mut sizes = vec![0; names.len()];
        if names.len() > 1 && self.tells_sizes && !self.is_slotcast() {
            let asked = self.ask_each(database, names, &["MEMORY USAGE"], &mut |at, replies| {
                if let [OwnedFrame::Integer(size @ 0..)] = replies {
                    sizes[at] = *size as usize;
                }
                Ok(())
            });
            match asked {
                Err(Failure::Lasting(_)) => self.tells_sizes = false,
                asked => asked?,
            }
        }
        Ok(sizes)
    }

    fn ask_each(
        &mut self,
        database: u64,
        names: &[Name],
        commands: &[&str],
        take: Take<'_>,
    ) -> Result<(), Failure> {
        if !self.databases.contains(&database) {
            return (0..names.len()).try_for_each(|at| take(at, &[]));
        }
        let (is_done, reads_values) = (vec![false; names.len()], commands.contains(&"DUMP"));
        let sizes = if reads_values { self.sizes(database, names)? } else { vec![0; names.len()] };
        let mut reads = Reads {
            database,
            names,
            commands,
            take,
            is_done,
            sizes,
            window: self.window,
            budget: self.budget,
            avoids_touching: self.no_touch_refusal.is_none(),
            refusal: None,
        };
        let outcome = self.serving(database).retrying(|nodes| reads.attempt(nodes));
        // Other replies say nothing of the values' sizes.
        if reads_values {
            self.window = reads.window;
        }
        reads.refusal.map_or(outcome.map_err(|why| why.about(self.role)), Err)
    }
}

/// The name in a library's first line, `#!lua name=NAME`.
pub fn library_name(text: &[u8]) -> Name {
    let mut words =
        text.split(u8::is_ascii_whitespace).filter_map(|word| word.split_at_checked("name=".len()));
    words.find(|(key, _)| key.eq_ignore_ascii_case(b"name=")).map_or(text, |(_, name)| name).to_vec()
}

type Take<'a> = &'a mut dyn FnMut(usize, &[OwnedFrame]) -> Result<(), Failure>;

/// The same commands for many keys. Another attempt asks only for those that are left.
struct Reads<'a> {
    database: u64,
    names: &'a [Name],
    commands: &'a [&'a str],
    take: Take<'a>,
    is_done: Vec<bool>,
    sizes: Vec<usize>,
    window: usize,
    budget: usize,
    avoids_touching: bool,
    /// A failure of `take`. It is not this side's, so it is not retried here.
    refusal: Option<Failure>,
}

impl Reads<'_> {
    fn attempt(&mut self, nodes: &mut Nodes) -> Result<(), Failure> {
        let mut by_master = BTreeMap::<Address, Vec<usize>>::new();
        for at in (0..self.names.len()).filter(|at| !self.is_done[*at]) {
            let slot = slot_of(&self.names[at]);
            by_master.entry(nodes.of(slot).ok_or_else(|| unserved(slot))?.clone()).or_default().push(at);
        }
        for (master, keys) in by_master {
            let mut rest = &keys[..];
            while !rest.is_empty() {
                rest = &rest[at_node(nodes, &master, |node| self.pipeline(node, rest))?..];
            }
        }
        Ok(())
    }

    /// Asks for the first of these keys; returns for how many.
    fn pipeline(&mut self, node: &mut Connection, keys: &[usize]) -> Result<usize, Failure> {
        node.select(self.database)?;
        if self.avoids_touching {
            node.avoid_touching()?;
        }
        let (mut requests, mut count, mut received) = (Vec::new(), 0, 1);
        let mut room = self.budget;
        while count < keys.len().min(self.window) && requests.len() < REQUEST_BYTES && room > 0 {
            for command in self.commands {
                let words = command.split(' ').map(str::as_bytes).chain([&self.names[keys[count]][..]]);
                encode(Vec::from_iter(words).iter(), &mut requests);
            }
            room = room.saturating_sub(self.sizes[keys[count]]);
            count += 1;
        }
        node.send(&requests).map_err(Failure::Passing)?;
        for &at in &keys[..count] {
            let replies: Result<Vec<_>, _> = self.commands.iter().map(|_| node.reply()).collect();
            let replies = replies.map_err(Failure::Passing)?;
            first_error(&replies).map_err(|why| why.about(key_label(self.database, &self.names[at])))?;
            received += replies.last().map_or(0, |reply| bytes(reply).len());
            if let Err(refusal) = (self.take)(at, &replies) {
                self.refusal = Some(refusal);
                return Err(Failure::Lasting("its replies are not read on".into()));
            }
            self.is_done[at] = true;
        }
        self.window = (self.budget.saturating_mul(count) / received).clamp(1, PAGE.min(4 * self.window));
        Ok(count)
    }
}

/// One walk over a database of all masters. It returns each key that exists throughout, some perhaps twice, or fails: a cursor
/// means nothing to another process, and a slot that changes its master could be missed at both.
pub struct Scan {
    role: &'static str,
    nodes: Nodes,
    database: u64,
    only: Option<&'static str>,
    /// Those that are not done; the last one is being scanned.
    masters: Vec<Address>,
    /// The connection to it, and its cursor.
    current: Option<(Connection, Vec<u8>)>,
    /// The last reply to CLUSTER SLOTS that agreed with `nodes`.
    layout: OwnedFrame,
}

impl Scan {
    /// The next keys, which may be none; `None` at the end.
    pub fn page(&mut self) -> Result<Option<Vec<Name>>, Failure> {
        let Some(master) = self.masters.last().cloned() else { return Ok(None) };
        self.page_of(&master).map(Some).map_err(|why| why.about(self.role))
    }

    fn page_of(&mut self, master: &Address) -> Result<Vec<Name>, Failure> {
        let (mut node, cursor) = match self.current.take() {
            Some(current) => current,
            None => (connect(&self.nodes, master)?, b"0".to_vec()),
        };
        node.select(self.database)?;
        let count = PAGE.to_string();
        let mut words = vec![&b"SCAN"[..], &cursor, b"COUNT", count.as_bytes()];
        words.extend(self.only.iter().flat_map(|kind| [&b"TYPE"[..], kind.as_bytes()]));
        let reply = node.attempt(&words)?;
        let [next, page] = elements(&reply) else {
            return Err(Failure::Lasting("its reply to SCAN is not known".into()));
        };
        if self.nodes.is_cluster() {
            let layout = node.attempt(&["CLUSTER", "SLOTS"])?;
            if layout != self.layout && *self.nodes.slots() != slot_map(&layout, master) {
                return Err(Failure::Passing("slots have changed their master during a scan".into()));
            }
            self.layout = layout;
        }
        match bytes(next) {
            b"0" => drop(self.masters.pop()),
            next => self.current = Some((node, next.to_vec())),
        }
        Ok(elements(page).iter().map(bytes).filter(|name| *name != MARK_KEY).map(Vec::from).collect())
    }
}
