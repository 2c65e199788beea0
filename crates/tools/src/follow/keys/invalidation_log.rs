//! The changes of one slotcast shard, from its invalidation log. Every replica has the log, so a failover loses none.

use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::client::reply::{bytes, elements, printable};
use crate::follow::keys::changes::Changes;

/// Changes that are asked for at a time.
const COUNT: &[u8] = b"2000";

/// The end of a log.
struct Head {
    /// The shard and its lineage, within which ids can be compared.
    history: String,
    /// As in `0-5461,7000-7100`.
    slots: String,
    id: Vec<u8>,
}

impl Head {
    fn ask(node: &mut Connection, key: &[u8]) -> Result<Self, Failure> {
        // Any replica serves the log. A read of a key is answered only by one that has all acknowledged writes.
        node.attempt(&[&b"EXISTS"[..], &key[LOG_PREFIX.len()..]])?;
        let reply = node.attempt(&[&b"XINFO"[..], b"STREAM", key, b"FULL"])?;
        let value = |name: &str| {
            let pair =
                elements(&reply).as_chunks::<2>().0.iter().find(|pair| bytes(&pair[0]) == name.as_bytes());
            pair.map(|pair| printable(bytes(&pair[1]))).ok_or_else(unknown)
        };
        let history = value("position")?.rsplit_once(':').ok_or_else(unknown)?.0.to_owned();
        if history.ends_with(":0") {
            return Err(Failure::Passing("a shard has just started".into()));
        }
        Ok(Self { history, slots: value("slots")?, id: value("last-generated-id")?.into() })
    }
}

fn unknown() -> Failure {
    Failure::Lasting("the form of its invalidation log is not known".into())
}

/// A position in one shard's log.
pub struct Cursor {
    key: Vec<u8>,
    read: Head,
}

impl Cursor {
    /// One at the end of each shard's log.
    pub fn all(nodes: &mut Nodes) -> Result<Vec<Self>, Failure> {
        let (mut cursors, mut is_covered) = (Vec::new(), vec![false; SLOTS]);
        let mut keys = (0u64..).map(|tag| [LOG_PREFIX, format!("{{{tag}}}").as_bytes()].concat());
        while is_covered.contains(&false) {
            let key = keys.find(|key| !is_covered[usize::from(slot_of(key))]).unwrap_or_default();
            let read = nodes.at_slot(0, slot_of(&key), |node| {
                // A single node keeps its log from the first read on.
                node.attempt(&[&b"XRANGE"[..], &key, b"-", b"+", b"COUNT", b"1"])?;
                Head::ask(node, &key)
            })?;
            for range in read.slots.split(',') {
                let range = range
                    .split_once('-')
                    .and_then(|(first, last)| Some(first.parse::<usize>().ok()?..=last.parse().ok()?));
                range.and_then(|range| is_covered.get_mut(range)).unwrap_or_default().fill(true);
            }
            if !is_covered[usize::from(slot_of(&key))] {
                return Err(Failure::Passing("its slots are moving".into()));
            }
            cursors.push(Self { key, read });
        }
        Ok(cursors)
    }

    /// The same for all who read this log.
    pub fn history(&self) -> &str {
        &self.read.history
    }

    /// Notes every change that was acknowledged before this call.
    pub fn poll(&mut self, nodes: &mut Nodes, changes: &mut Changes) -> Result<(), Failure> {
        match nodes.at_slot(0, slot_of(&self.key), |node| self.advance(node, changes))? {
            true => Ok(()),
            false => Err(Failure::Passing("it has restarted, or its slots have moved".into())),
        }
    }

    /// Returns false if the log is not the same any more.
    fn advance(&mut self, node: &mut Connection, changes: &mut Changes) -> Result<bool, Failure> {
        let head = Head::ask(node, &self.key)?;
        if head.history != self.read.history || head.slots != self.read.slots {
            return Ok(false);
        }
        while self.read.id != head.id {
            let after = [b"(", &self.read.id[..]].concat();
            let entries = node.attempt(&[&b"XRANGE"[..], &self.key, &after, &head.id, b"COUNT", COUNT])?;
            let mut last = &head.id[..];
            for entry in elements(&entries) {
                let [id, fields] = elements(entry) else { return Err(unknown()) };
                match elements(fields) {
                    [_, _, kind, name] if bytes(kind) == b"key" => changes.note(bytes(name)),
                    _ => changes
                        .note_everything("the source was flushed, or its invalidation log is too short"),
                }
                last = bytes(id);
            }
            self.read.id = if changes.everything.is_some() { head.id.clone() } else { last.to_vec() };
        }
        Ok(true)
    }
}
