//! Writes into a Redis or a Valkey with ordinary commands. The mark is a key, which also names the source.
//!
//! A claim names its connections, replaces the mark, and closes all other connections of that name. It never opens another. So
//! an earlier claim has either lost its connections, with whatever was on its way, or has failed at the mark.

use std::collections::BTreeMap;

use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::slot_of;

use crate::client::connection::Connection;
use crate::client::dialect::{of_server, version};
use crate::client::failure::{Failure, first_error};
use crate::client::nodes::Nodes;
use crate::client::reply::{bytes, elements, field, number, printable};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::Address;
use crate::follow::by_scan::requests::{in_slices, restore_request};
use crate::follow::by_scan::sink::{BATCH_BYTES, CLAIM_ATTEMPTS, Mark, Sink, Standing, displaced};
use crate::follow::keys::feed::UNKNOWN_ORIGIN;
use crate::follow::keys::side::{MARK_KEY, Name, Side, all_masters, connect, key_label, quoted, unserved};
use crate::follow::target::Progress;

const CLIENT_NAME: &str = "slotcast-follow-writer";
/// These replace the mark and stay, so that a command which is merely run again does not overwrite a Redis that is in use.
const ABORTED: &[u8] = b"aborted";
const FINISHED: &[u8] = b"finished";
/// What stands between the mark and the source's address.
const FROM: &str = " from ";

fn of_target(failure: Failure) -> Failure {
    match failure {
        // A master that was deposed says so.
        Failure::Lasting(why) if why.kind == ErrorKind::Replica => of_target(Failure::Passing(why)),
        Failure::Lasting(why) => Failure::Lasting(why.with_missing_module()).about("the target"),
        failure => failure.about("the target"),
    }
}

fn refuse_expiring_fields(database: u64, name: &[u8], content: &Content<'_>) -> Result<(), Failure> {
    content.each(|part| match part {
        ValueRef::Collection(part) if part.is_dated() => Err(Failure::lasting(format!(
            "{} has fields that expire, which the target cannot store. Take Redis 7.4 or Valkey 9 or later, \
             or remove the deadlines with HPERSIST if the fields may stay for ever",
            key_label(database, name)
        ))),
        _ => Ok(()),
    })
}

/// A claim's connection to one master, with its next pipeline.
struct Writer {
    node: Connection,
    evicted: Option<u64>,
    database: u64,
    requests: Vec<u8>,
    /// The key of each request.
    names: Vec<Name>,
}

impl Writer {
    fn open(nodes: &Nodes, master: &Address) -> Result<Self, Failure> {
        let mut node = connect(nodes, master)?;
        node.attempt(&["CLIENT", "SETNAME", CLIENT_NAME])?;
        let evicted = number(&node.attempt(&["INFO", "stats"])?, "evicted_keys");
        Ok(Self { node, evicted, database: 0, requests: Vec::new(), names: Vec::new() })
    }

    /// CLIENT KILL spares the connection that sends it.
    fn close_others(&mut self) -> Result<(), Failure> {
        let (clients, name) = (self.node.attempt(&["CLIENT", "LIST"])?, format!(" name={CLIENT_NAME} "));
        let clients = String::from_utf8_lossy(bytes(&clients));
        let named = clients.lines().filter(|line| line.contains(&name));
        let mut ids = named.filter_map(|line| line.strip_prefix("id=")?.split(' ').next());
        ids.try_for_each(|id| self.node.attempt(&["CLIENT", "KILL", "ID", id]).map(drop))
    }

    fn queue(&mut self, name: &[u8], request: &OwnedArgs) {
        request.encode(&mut self.requests);
        self.names.push(name.to_vec());
    }

    fn push(&mut self, name: &[u8], request: &OwnedArgs) -> Result<(), Failure> {
        self.queue(name, request);
        if self.requests.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.node.send(&std::mem::take(&mut self.requests)).map_err(Failure::Passing)?;
        std::mem::take(&mut self.names).iter().try_for_each(|name| {
            let reply = self.node.reply().map_err(Failure::Passing)?;
            first_error(&[reply]).map_err(|why| why.about(key_label(self.database, name)))
        })
    }

    /// Sends any number of requests for one key at once.
    fn send_slice(&mut self, name: &[u8], requests: &[u8]) -> Result<(), Failure> {
        self.flush()?;
        self.node
            .send(&[requests, OwnedArgs::from_iter(["PING"]).encoded()].concat())
            .map_err(Failure::Passing)?;
        loop {
            match self.node.reply().map_err(Failure::Passing)? {
                reply if bytes(&reply) == b"PONG" => return Ok(()),
                // The value has expired before it was renamed, and the old one must not stay.
                reply if ServerError::of(&reply).is_some_and(|error| error.kind == ErrorKind::NoSuchKey) => {
                    self.queue(name, &OwnedArgs::from_iter([b"UNLINK", name]))
                }
                reply => first_error(&[reply])?,
            }
        }
    }

    /// Fails if the master may lack something that it has acknowledged.
    fn confirm(&mut self) -> Result<(), Failure> {
        let report = self.node.attempt(&["INFO", "stats", "replication"])?;
        if field(&report, "master_host").is_some() {
            return Err(Failure::Passing("its master has become a replica".into()));
        }
        let before = std::mem::replace(&mut self.evicted, number(&report, "evicted_keys"));
        if self.evicted > before {
            return Err(Failure::Lasting("it evicts keys; raise its maxmemory and run this again".into()));
        }
        Ok(())
    }
}

/// A Redis or Valkey, single or a cluster.
pub struct IntoRedis {
    nodes: Nodes,
    /// `None`: its hash fields cannot expire.
    dialect: Option<Dialect>,
    writers: BTreeMap<Address, Writer>,
    mark: Mark,
    /// As it was named when the import began.
    source: String,
}

impl IntoRedis {
    /// Writes nothing yet.
    pub fn new(target: &Side) -> Self {
        let dialect = match version(&target.server, "valkey_version") {
            Some(valkey) => (valkey >= (9, 0)).then_some(Dialect::Valkey),
            None => {
                (version(&target.server, "redis_version") >= Some((7, 4))).then(|| of_server(&target.server))
            }
        };
        let nodes = target.nodes.duplicate();
        Self { nodes, dialect, writers: BTreeMap::new(), mark: Mark::default(), source: String::new() }
    }

    fn read_mark(&mut self) -> Result<Vec<u8>, Failure> {
        let reply = self.nodes.at_slot(0, slot_of(MARK_KEY), |node| node.attempt(&[&b"GET"[..], MARK_KEY]));
        Ok(bytes(&reply.map_err(of_target)?).to_vec())
    }

    fn write_mark(&mut self, claim: Option<u64>) -> Result<(), Failure> {
        let text = [&self.mark.encode(), FROM.as_bytes(), self.source.as_bytes()].concat();
        self.change_mark(claim, &[b"SET", MARK_KEY, &text])
    }

    /// Refuses if its import is closed, or is from a source that has neither one of these addresses nor this origin.
    pub fn admit(&mut self, aliases: &[String], origin: u64) -> Result<(), Failure> {
        if let closed @ (ABORTED | FINISHED) = &self.read_mark()?[..] {
            return Err(Failure::lasting(format!(
                "the target has no open import: one was {} earlier, and clients may have written there since. To begin \
                 another, delete its key {} first",
                printable(closed),
                quoted(MARK_KEY)
            )));
        }
        let Standing::Open(mark) = self.standing()? else { return Ok(()) };
        if aliases.contains(&self.source) || origin != UNKNOWN_ORIGIN && origin == mark.origin {
            return Ok(());
        }
        Err(Failure::lasting(format!(
            "the target is importing from another source, {}; name that one, or give its import up with --abort",
            printable(self.source.as_bytes())
        )))
    }

    /// Opens an import from the source with this address, unless the target has or had one.
    pub fn begin(&mut self, source: &str) -> Result<(), Failure> {
        if !self.read_mark()?.is_empty() {
            return Ok(());
        }
        self.source = source.into();
        self.open_writers().map_err(of_target)?;
        self.write_mark(None)
    }

    /// Gives the import up. Returns what has become of the keys, in words.
    pub fn abort(&mut self) -> Result<String, Failure> {
        let Standing::Open(mark) = self.standing()? else {
            return Ok("the target has no open import".into());
        };
        self.open_writers().map_err(of_target)?;
        self.change_mark(Some(mark.claim), &[b"SET", MARK_KEY, ABORTED])?;
        self.each_writer(Writer::close_others)?;
        Ok(format!(
            "aborted: nothing more is copied. The target keeps its keys as they are now, and {}, which keeps another import out until you delete it",
            quoted(MARK_KEY)
        ))
    }

    /// The writer for a key, with its database selected.
    fn writer(&mut self, database: u64, name: &[u8]) -> Result<&mut Writer, Failure> {
        let slot = slot_of(name);
        let writer = self
            .nodes
            .of(slot)
            .and_then(|master| self.writers.get_mut(master))
            .ok_or_else(|| unserved(slot))?;
        if writer.database != database {
            writer.flush()?;
            writer.node.select(database)?;
            writer.database = database;
        }
        Ok(writer)
    }

    fn each_writer(&mut self, act: impl FnMut(&mut Writer) -> Result<(), Failure>) -> Result<(), Failure> {
        self.writers.values_mut().try_for_each(act).map_err(of_target)
    }

    fn open_writers(&mut self) -> Result<(), Failure> {
        self.writers.clear();
        self.nodes.refresh().map_err(Failure::Passing)?;
        for master in all_masters(&self.nodes)? {
            self.writers.insert(master.clone(), Writer::open(&self.nodes, &master)?);
        }
        Ok(())
    }

    /// Runs a request if the mark is of this claim; for `None`, if there is no mark.
    fn change_mark(&mut self, claim: Option<u64>, request: &[&[u8]]) -> Result<(), Failure> {
        let node = &mut self.writer(0, MARK_KEY).map_err(of_target)?.node;
        let mut ask = |words: &[&[u8]]| node.attempt(words).map_err(of_target);
        for _ in 0..CLAIM_ATTEMPTS {
            ask(&[b"WATCH", MARK_KEY])?;
            if Mark::decode(bytes(&ask(&[b"GET", MARK_KEY])?)).map(|mark| mark.claim) != claim {
                break;
            }
            ask(&[b"MULTI"])?;
            ask(request)?;
            if let replies @ [_] = elements(&ask(&[b"EXEC"])?) {
                return first_error(replies).map_err(of_target);
            }
        }
        Err(displaced())
    }
}

impl Sink for IntoRedis {
    fn standing(&mut self) -> Result<Standing, Failure> {
        let text = self.read_mark()?;
        Ok(match Mark::decode(&text) {
            Some(mark) => {
                self.source = String::from_utf8_lossy(&text).split_once(FROM).unwrap_or_default().1.into();
                Standing::Open(mark)
            }
            None if text == FINISHED => Standing::Ended,
            None => Standing::Absent,
        })
    }

    fn claim(&mut self, from: u64, mark: Mark) -> Result<(), Failure> {
        self.mark = mark;
        self.open_writers().map_err(of_target)?;
        self.write_mark(Some(from))?;
        self.each_writer(Writer::close_others)
    }

    fn put(
        &mut self,
        database: u64,
        name: &[u8],
        content: &Content<'_>,
        deadline: Option<Millis>,
    ) -> Result<(), Failure> {
        if self.dialect.is_none() {
            refuse_expiring_fields(database, name, content)?;
        }
        let dialect = self.dialect.unwrap_or(Dialect::Redis);
        let request = restore_request(name, content, deadline, dialect);
        let writer = self.writer(database, name).map_err(of_target)?;
        if let Some(request) = request {
            return writer.push(name, &request).map_err(of_target);
        }
        let mut slice = Vec::new();
        let sent = in_slices(name, content, deadline, dialect, |requests| {
            slice.extend_from_slice(requests);
            if slice.len() < BATCH_BYTES {
                Ok(())
            } else {
                writer.send_slice(name, &std::mem::take(&mut slice))
            }
        });
        let sent = sent.and_then(|()| writer.send_slice(name, &slice));
        sent.map_err(|why| of_target(why.about(key_label(database, name))))
    }

    fn remove(&mut self, database: u64, name: &[u8]) -> Result<(), Failure> {
        let request = OwnedArgs::from_iter([b"UNLINK", name]);
        self.writer(database, name).and_then(|writer| writer.push(name, &request)).map_err(of_target)
    }

    fn put_libraries(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.each_writer(|writer| {
            writer.node.attempt(&[&b"FUNCTION"[..], b"RESTORE", payload, b"FLUSH"]).map(drop)
        })
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.each_writer(Writer::flush)
    }

    fn publish(&mut self, rounds: u64, progress: Progress) -> Result<(), Failure> {
        self.flush()?;
        self.each_writer(Writer::confirm)?;
        let _ = self.nodes.refresh(); // or nobody knows of another master
        if !all_masters(&self.nodes).map_err(of_target)?.iter().eq(self.writers.keys()) {
            return Err(Failure::Passing("the target has a new master".into()));
        }
        self.mark = Mark { rounds, keys: progress.total, sequence: self.mark.sequence + 1, ..self.mark };
        self.write_mark(Some(self.mark.claim))
    }

    fn end(&mut self) -> Result<(), Failure> {
        match self.standing()? {
            Standing::Ended => Ok(()),
            _ => self.change_mark(Some(self.mark.claim), &[b"SET", MARK_KEY, FINISHED]),
        }
    }
}
