//! PUBSUB over several nodes: what each contributes, and the reply to all of it together.

use std::collections::BTreeMap;

use slotcast_base::codec::{Malformed, put_bytes, put_short, read_bytes, read_short};
use slotcast_base::glob;
use slotcast_topology::PortKind;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::pubsub::registry::{Kind, Registry};

/// What a request asks of the names of one kind.
#[derive(Clone, Copy)]
enum Question {
    Names,
    Subscribers,
    Number,
}

/// The subscribers of the names that one PUBSUB request is about.
pub struct Tally<'a> {
    question: Question,
    arguments: Args<'a>,
    counts: BTreeMap<Box<[u8]>, u64>,
}

impl<'a> Tally<'a> {
    /// This node's part; `None`: it is no such request.
    pub fn of(registry: &Registry, request: Args<'a>) -> Option<Self> {
        let (kind, question) = match &request.at(1).to_ascii_lowercase()[..] {
            b"channels" => (Kind::Channel, Question::Names),
            b"shardchannels" => (Kind::Shard, Question::Names),
            b"numsub" => (Kind::Channel, Question::Subscribers),
            b"shardnumsub" => (Kind::Shard, Question::Subscribers),
            b"numpat" => (Kind::Pattern, Question::Number),
            _ => return None,
        };
        let (arguments, port) = (request.from(2), PortKind::default());
        let names = match question {
            Question::Subscribers => arguments.iter().map(Box::from).collect(),
            _ => registry
                .list(kind, port, |name| arguments.get(0).is_none_or(|pattern| glob::matches(pattern, name))),
        };
        let counted = |name: Box<[u8]>| {
            let count = registry.subscribers(kind, &name, port) as u64;
            (name, count)
        };
        Some(Self { question, arguments, counts: names.into_iter().map(counted).collect() })
    }

    /// Appends it for another node.
    pub fn put(&self, out: &mut Vec<u8>) {
        for (name, count) in &self.counts {
            put_bytes(out, name);
            put_short(out, *count);
        }
    }

    /// Adds another node's part.
    pub fn add(&mut self, mut part: &[u8]) -> Result<(), Malformed> {
        while !part.is_empty() {
            let sum = self.counts.entry(read_bytes(&mut part)?.into()).or_default();
            *sum = sum.saturating_add(read_short(&mut part)?);
        }
        Ok(())
    }

    /// Answers the request.
    pub fn write(&self, reply: &mut Reply<'_>) {
        match self.question {
            Question::Number => reply.integer(self.counts.len() as i64),
            Question::Names => {
                reply.array(self.counts.len());
                self.counts.keys().for_each(|name| reply.bulk(name));
            }
            Question::Subscribers => {
                reply.array(self.arguments.len() * 2);
                for name in self.arguments {
                    reply.bulk(name);
                    reply.integer(self.counts.get(name).map_or(0, |count| *count as i64));
                }
            }
        }
    }
}
