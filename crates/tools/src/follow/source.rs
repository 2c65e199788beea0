//! The source of an import: its masters, and which server is each of them now.
//!
//! A master is named after its slots, not its address, so its position at the target outlasts a failover.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::nodes::{Nodes, SlotMap, listed_nodes, slot_map};
use crate::client::reply::{field, lines, number, part};
use crate::client::sentinel;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Target};
use crate::follow::history::History;
use crate::follow::shards::ALL_SLOTS;

/// The longest wait for a server that is asked who the master is; another one may know too.
const ASK_PATIENCE: Duration = Duration::from_secs(5);
/// Replicas of replicas that are passed on the way to their master.
const MAX_CHAIN: usize = 8;
/// Addresses that are kept to be asked. Those that have failed go first.
const MAX_CONTACTS: usize = 1000;
/// A replica leaves its master's list when it is promoted, and counts as a successor for so long afterwards. One that has left
/// earlier was split off for another purpose.
const SUCCESSION: Duration = Duration::from_secs(60);
/// A master with more ranges of slots is named by a hash of them.
const MAX_NAMED_RANGES: usize = 3;

/// One of the streams that an import follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    /// The same after a failover, and another after a reshard.
    pub name: String,
    /// All slots, unless the source is a cluster.
    pub slots: Vec<RangeInclusive<u16>>,
    /// Where it was at the start.
    pub address: Address,
}

/// What the command line says for the case that the source is a Sentinel.
#[derive(Default)]
pub struct SentinelOptions {
    /// `None`: its only master.
    pub master_name: Option<String>,
    /// The Sentinels' own user.
    pub user: Option<Vec<u8>>,
    /// The Sentinels' own password. Without it and the user, the master's login is tried, and then none.
    pub password: Option<Vec<u8>>,
}

#[derive(Clone)]
enum Kind {
    Single,
    Sentinel { login: Target, name: String },
    Cluster,
}

#[derive(Default)]
struct Contacts {
    /// Who is asked for a master, in this order: Sentinels, a cluster's nodes, or a single master and its replicas.
    addresses: Vec<Address>,
    /// A single master's last replication id, by which its successor is known.
    replication_id: String,
    /// When a single master last listed each of its replicas.
    listed_at: BTreeMap<Address, Instant>,
}

impl Contacts {
    /// Notes a single master, and the replicas that may succeed it.
    fn note_master(&mut self, master: &Address, report: &OwnedFrame, now: Instant) {
        self.listed_at.retain(|address, at| address != master && now.duration_since(*at) < SUCCESSION);
        self.listed_at.extend(replicas(report).map(|address| (address, now)));
        self.addresses =
            [master].into_iter().chain(self.listed_at.keys()).take(MAX_CONTACTS).cloned().collect();
        self.replication_id = field(report, "master_replid").unwrap_or_default();
    }
}

/// A single server, one behind Sentinels, or a cluster. Clones share the addresses that they learn.
#[derive(Clone)]
pub struct Source {
    login: Target,
    kind: Kind,
    masters: Vec<Master>,
    contacts: Arc<Mutex<Contacts>>,
}

impl Source {
    /// Asks the named server what it is part of.
    pub fn discover(login: Target, options: &SentinelOptions) -> Result<Self, String> {
        let named = login.address.clone();
        let contacts =
            Arc::new(Mutex::new(Contacts { addresses: vec![named.clone()], ..Contacts::default() }));
        let mut source = Self { login, kind: Kind::Single, masters: Vec::new(), contacts };
        source.find_masters(options).map_err(|error| {
            let text = error.to_string();
            let why = text.strip_prefix(&format!("{named}: ")).unwrap_or(&text);
            format!("the source {named}: {why}{}", login_remedy(error.kind))
        })?;
        Ok(source)
    }

    fn find_masters(&mut self, options: &SentinelOptions) -> Result<(), ServerError> {
        let (mut node, login) = enter(&self.login, options)?;
        let mode = mode(&mut node)?;
        let mut announced = None;
        if mode.as_deref() == Some("sentinel") {
            let name = sentinel::choose_master(&mut node, options.master_name.as_deref())?;
            announced = Some(sentinel::master(&mut node, &name)?);
            self.kind = Kind::Sentinel { login, name };
        } else if options.master_name.is_some() {
            return Err("it is no Sentinel; name one, or leave --master-name out".into());
        } else if mode.as_deref() != Some("standalone") {
            match node.attempt(&["CLUSTER", "SLOTS"]) {
                Ok(reply) => {
                    self.learn(listed_nodes(&reply, &login.address));
                    (self.kind, self.masters) =
                        (Kind::Cluster, masters_of(&slot_map(&reply, &login.address)));
                    let none = "its cluster serves no slots; name a node of the cluster that has the keys";
                    return if self.masters.is_empty() { Err(none.into()) } else { Ok(()) };
                }
                Err(Failure::Lasting(_)) if mode.is_none() => {}
                Err(Failure::Lasting(why)) => {
                    return Err(why.reworded(format!("{why}; its user needs +cluster|slots")));
                }
                Err(Failure::Passing(why)) => return Err(why),
            }
        }
        let whole = Master::new(vec![ALL_SLOTS], self.login.address.clone());
        let address = match (self.locate(&whole), announced) {
            // An import can be resumed in the middle of a failover.
            (Err(Failure::Passing(why)), Some(address)) if login_remedy(why.kind).is_empty() => address,
            (located, _) => located?,
        };
        self.masters = vec![Master { address, ..whole }];
        Ok(())
    }

    /// As found at the start, by their first slot.
    pub fn masters(&self) -> &[Master] {
        &self.masters
    }

    /// Whether its keys are divided by slot.
    pub fn is_cluster(&self) -> bool {
        matches!(self.kind, Kind::Cluster)
    }

    /// Whether the named server is a replica, whose master is followed instead.
    pub fn is_named_by_replica(&self) -> bool {
        matches!(self.kind, Kind::Single)
            && self.masters.iter().any(|master| master.address != self.login.address)
    }

    /// The user, password and TLS settings of its masters, with the address that was named.
    pub fn login(&self) -> &Target {
        &self.login
    }

    /// The known ways to name this source on a command line; first the one that was used.
    pub fn aliases(&self) -> Vec<String> {
        let alias = |address: &Address| match &self.kind {
            Kind::Sentinel { name, .. } => format!("{address}/{name}"),
            _ => address.to_string(),
        };
        let mut aliases = vec![alias(&self.login.address)];
        aliases.extend(self.contacts.lock().addresses.iter().map(alias));
        aliases.extend(self.masters.iter().map(|master| master.address.to_string()));
        aliases
    }

    /// A client for its keys, which follows failovers.
    pub fn nodes(&self) -> Result<Nodes, ServerError> {
        match &self.masters[..] {
            [master] if !self.is_cluster() => {
                let (source, master) = (self.clone(), master.clone());
                Nodes::found_by(self.login.clone(), Arc::new(move || Ok(source.locate(&master)?)))
            }
            _ => Nodes::ask(self.login.clone()),
        }
    }

    /// Asks once which server is that master now. The failure passes during a failover, and lasts if slots have moved.
    pub fn locate(&self, master: &Master) -> Result<Address, Failure> {
        self.connect(master, ASK_PATIENCE).map(|(address, _)| address)
    }

    /// The same, with a connection to it.
    pub fn connect(&self, master: &Master, patience: Duration) -> Result<(Address, Connection), Failure> {
        let mut found = match &self.kind {
            Kind::Single => self.single_master().map_err(Failure::Passing)?,
            Kind::Sentinel { login, name } => self.named_master(login, |node, _| {
                self.learn(sentinel::peers(node, name));
                sentinel::master(node, name)
            })?,
            Kind::Cluster => self.cluster_master(master)?,
        };
        found.node.set_patience(patience).map_err(Failure::Passing)?;
        Ok((found.address, found.node))
    }

    fn cluster_master(&self, master: &Master) -> Result<Visit, Failure> {
        let first = master.slots.first().map_or(0, |range| usize::from(*range.start()));
        let mut found = self.named_master(&self.login, |node, asked| {
            // A node on the small side of a partition still names the old master.
            let state =
                node.attempt(&["CLUSTER", "INFO"]).ok().and_then(|reply| field(&reply, "cluster_state"));
            if state.as_deref() == Some("fail") {
                return Err("its cluster is down".into());
            }
            let reply = node.attempt(&["CLUSTER", "SLOTS"])?;
            self.learn(listed_nodes(&reply, asked));
            slot_map(&reply, asked)
                .get(first)
                .cloned()
                .flatten()
                .ok_or(format!("no node serves slot {first}").into())
        })?;
        // Only the master's own view proves a reshard; another node's may be out of date.
        let own = found.node.attempt(&["CLUSTER", "SLOTS"]).map_err(|why| Failure::Passing(why.into()))?;
        match masters_of(&slot_map(&own, &found.address)) {
            now if now.iter().any(|other| other.slots == master.slots) => Ok(found),
            now if now.is_empty() => Err(Failure::passing(format!("{}: it knows no slots", found.address))),
            _ => Err(Failure::lasting(format!(
                "the source was resharded: no master has just the slots {} any more. Give the import up with --abort, \
                 and begin again once no slots move",
                master.name
            ))),
        }
    }

    /// Visits the server that the first contact to answer names.
    fn named_master(
        &self,
        login: &Target,
        ask: impl Fn(&mut Connection, &Address) -> Result<Address, ServerError>,
    ) -> Result<Visit, Failure> {
        let contacts = self.contacts.lock().addresses.clone();
        let mut why = ServerError::from("no server is known");
        for contact in contacts {
            let named =
                Connection::open(&contact, login, ASK_PATIENCE).and_then(|mut node| ask(&mut node, &contact));
            let has_answered = named.is_ok();
            let named = named.map_err(|why| why.about(&contact));
            why = match named.and_then(|address| Visit::to(address, &self.login)) {
                Ok(found) if found.master().is_none() => return Ok(found),
                Ok(found) => format!("{}: it is a replica just now", found.address).into(),
                Err(why) => why,
            };
            self.contacts.lock().addresses.sort_by_key(|address| *address == contact);
            if has_answered {
                break;
            }
        }
        Err(Failure::Passing(why))
    }

    /// The last master, the server that it now replicates, or, if it is gone, the replica that was promoted in its place.
    fn single_master(&self) -> Result<Visit, ServerError> {
        let (contacts, id) = {
            let known = self.contacts.lock();
            (known.addresses.clone(), known.replication_id.clone())
        };
        let (last, others) = contacts.split_first().unwrap_or((&self.login.address, &[]));
        let found = self.master_above(last).or_else(|why| {
            let promoted = |replica: &Address| {
                let found = Visit::to(replica.clone(), &self.login).ok()?;
                (found.master().is_none() && History::of(&found.report)?.knows(&id)).then_some(found)
            };
            others.iter().find_map(promoted).ok_or(why)
        })?;
        self.contacts.lock().note_master(&found.address, &found.report, Instant::now());
        Ok(found)
    }

    fn master_above(&self, start: &Address) -> Result<Visit, ServerError> {
        let mut found = Visit::to(start.clone(), &self.login)?;
        for _ in 0..MAX_CHAIN {
            let Some(master) = found.master() else { return Ok(found) };
            found = Visit::to(master, &self.login).map_err(|why| {
                why.reworded(format!("{start}: it is a replica, and the import needs its master {why}"))
            })?;
        }
        Err(format!("{start}: it is a replica of replicas; name the master").into())
    }

    fn learn(&self, addresses: Vec<Address>) {
        let known = &mut self.contacts.lock().addresses;
        for address in addresses {
            if !known.contains(&address) {
                known.truncate(MAX_CONTACTS - 1);
                known.push(address);
            }
        }
    }
}

/// A server, with what its INFO says of replication.
struct Visit {
    address: Address,
    node: Connection,
    report: OwnedFrame,
}

impl Visit {
    fn to(address: Address, login: &Target) -> Result<Self, ServerError> {
        let failed = |why: ServerError| why.about(&address);
        let mut node = Connection::open(&address, login, ASK_PATIENCE).map_err(failed)?;
        let report = section(&mut node, "replication").map_err(failed)?;
        Ok(Self { address, node, report })
    }

    /// The server that it replicates.
    fn master(&self) -> Option<Address> {
        let port = number(&self.report, "master_port")?.try_into().ok()?;
        Some(Address { host: field(&self.report, "master_host")?.into(), port })
    }
}

/// The replicas that a master's INFO lists.
pub fn replicas(report: &OwnedFrame) -> impl Iterator<Item = Address> {
    lines(report, "slave").into_iter().filter_map(|(_, line)| {
        // An importer is listed too, without a port.
        let port = part(&line, "port").filter(|port| *port != 0)?;
        Some(Address { host: part::<String>(&line, "ip")?.into(), port })
    })
}

/// A section of INFO; empty if INFO is forbidden, which the checks report with all else.
fn section(node: &mut Connection, name: &str) -> Result<OwnedFrame, ServerError> {
    match node.attempt(&["INFO", name]) {
        Err(Failure::Lasting(why)) if why.kind.is_forbidden() => Ok(OwnedFrame::Null),
        reply => Ok(reply?),
    }
}

fn mode(node: &mut Connection) -> Result<Option<String>, ServerError> {
    let report = section(node, "server")?;
    Ok(field(&report, "redis_mode").or_else(|| field(&report, "server_mode")).or_else(|| {
        // A Sentinel's user often has no right to INFO.
        node.attempt(&["SENTINEL", "MASTERS"]).is_ok().then(|| "sentinel".into())
    }))
}

/// Logs in at the named server, and returns the login that it took.
fn enter(login: &Target, options: &SentinelOptions) -> Result<(Connection, Target), ServerError> {
    let open =
        |login: Target| Connection::open(&login.address, &login, ASK_PATIENCE).map(|node| (node, login));
    let own = Target { user: options.user.clone(), password: options.password.clone(), ..login.clone() };
    let as_sentinel = || {
        let (mut node, login) = open(own.clone()).ok()?;
        (mode(&mut node).ok()?? == "sentinel").then_some((node, login))
    };
    if own.user.is_some() || own.password.is_some() {
        return as_sentinel().map_or_else(|| open(login.clone()), Ok);
    }
    // A Sentinel without a password does not know the master's users.
    open(login.clone())
        .or_else(|why| (why.kind == ErrorKind::LoginWrong).then(as_sentinel).flatten().ok_or(why))
}

fn login_remedy(kind: ErrorKind) -> &'static str {
    if kind.is_login() {
        " Its login comes from its URL, or from --source-user and SLOTCAST_SOURCE_AUTH; a Sentinel's own from \
         --sentinel-user and SLOTCAST_SENTINEL_AUTH"
    } else if kind == ErrorKind::Certificate {
        "; see --source-tls-ca-cert-file, --source-tls-cert-file and --source-tls-key-file"
    } else if kind == ErrorKind::Closed {
        "; a port with TLS needs rediss://, and perhaps --source-tls-cert-file"
    } else {
        ""
    }
}

impl Master {
    fn new(slots: Vec<RangeInclusive<u16>>, address: Address) -> Self {
        let ranges = Vec::from_iter(slots.iter().map(|range| format!("{}-{}", range.start(), range.end())));
        let name = match &ranges[..] {
            [first, ..] if ranges.len() > MAX_NAMED_RANGES => {
                format!("{first}+{:08x}", crc32c::crc32c(ranges.join(",").as_bytes()))
            }
            _ => ranges.join(","),
        };
        Self { name, slots, address }
    }
}

fn masters_of(map: &SlotMap) -> Vec<Master> {
    let mut ranges = BTreeMap::<&Address, Vec<RangeInclusive<u16>>>::new();
    let mut first = 0;
    for run in map.chunk_by(PartialEq::eq) {
        let end = first + run.len() as u16;
        if let [Some(address), ..] = run {
            ranges.entry(address).or_default().push(first..=end - 1);
        }
        first = end;
    }
    let mut masters =
        Vec::from_iter(ranges.into_iter().map(|(address, slots)| Master::new(slots, address.clone())));
    masters.sort_by_key(|master| master.slots.first().map(|range| *range.start()));
    masters
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::SLOTS;

    use super::*;

    fn names(port_of: impl Fn(u16) -> u16) -> Vec<String> {
        let map = (0..SLOTS as u16).map(|slot| Some(Address { host: "a".into(), port: port_of(slot) }));
        masters_of(&map.collect()).into_iter().map(|master| master.name).collect()
    }

    #[test]
    fn a_replica_that_has_left_stays_a_successor_for_a_while() {
        let master = Address { host: "a".into(), port: 1 };
        let start = Instant::now();
        let mut contacts = Contacts::default();
        contacts.note_master(&master, &OwnedFrame::BulkString("slave0:ip=b,port=2".into()), start);
        contacts.note_master(&master, &OwnedFrame::Null, start + SUCCESSION / 2);
        assert_eq!(contacts.addresses.len(), 2);
        contacts.note_master(&master, &OwnedFrame::Null, start + SUCCESSION);
        assert_eq!(contacts.addresses, [master]);
    }

    #[test]
    fn a_name_depends_on_the_slots_alone() {
        assert_eq!(names(|slot| if (5..9).contains(&slot) { 1 } else { 2 }), ["0-4,9-16383", "5-8"]);
        let scattered = names(|slot| slot % 2);
        assert_eq!(scattered, names(|slot| 9 - slot % 2));
        assert!(scattered.iter().all(|name| name.len() < 20));
        assert!(names(|slot| slot.min(16382) % 2).iter().all(|name| !scattered.contains(name)));
    }
}
