//! Clients that know no clusters, at any node's `standalone-port`.

mod databases;
mod documents_filters;
mod failovers;
mod fills;
mod import_command;
mod lasting_holds;
mod logs;
mod merging;
mod moments;
mod near_caches;
mod one_shard;
mod outages;
mod relaying;
mod renames;
mod requests;
mod resizing;
mod restoring;
mod room;
mod scripts;
mod shards;
mod shared_connection;
mod slot_maps;
mod spanning;
mod stalled;
mod stops;
mod thaws;
mod together;
mod tracking;
mod versions;
mod watching;

use slotcast_testkit::client::{Client, connect};
use slotcast_testkit::poll;
use slotcast_wire::args::OwnedArgs;

use crate::import_cases::shown;
use crate::nodes::{Cluster, LIMIT, NODES, ask};

/// From a node's port to its standalone port.
pub const OFFSET: u16 = 5_000;

/// Nodes that have a standalone port whenever they are run.
pub fn planned(nodes: usize, name: &str, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::planned(nodes, name, flags);
    cluster.own_flags = |port| vec!["--standalone-port".into(), (port + OFFSET).to_string()];
    cluster
}

pub fn start(name: &str, flags: &[&str]) -> Cluster {
    planned(NODES, name, flags).serving()
}

/// The node that leads a key's shard.
pub fn leader(cluster: &Cluster, key: &str) -> usize {
    let leads = |port: &u16| ask(*port, &["EXISTS", key]).is_ok_and(|reply| reply.starts_with(':'));
    poll::within(LIMIT, || cluster.ports.iter().position(leads).ok_or("nobody leads".into()))
}

/// A connection whose replies are shown on one line.
pub struct Plain(Client);

impl Plain {
    pub fn at(cluster: &Cluster, node: usize) -> Plain {
        Plain(connect(cluster.ports[node % cluster.ports.len()] + OFFSET))
    }

    /// Sends requests together. They are separated by `;` and their words by blanks; within a word `~` is a blank.
    fn send(&mut self, requests: &str) -> usize {
        let each = |request: &str| {
            OwnedArgs::from_iter(request.split_whitespace().map(|word| word.replace('~', " ")))
        };
        let requests = Vec::from_iter(requests.split(';').map(each));
        self.0.send(&Vec::from_iter(requests.iter().map(OwnedArgs::encoded)).concat());
        requests.len()
    }

    fn next(&mut self) -> String {
        shown(&self.0.next().expect("a reply"))
    }

    pub fn ask(&mut self, requests: &str) -> String {
        Vec::from_iter((0..self.send(requests)).map(|_| self.next())).join("; ")
    }

    #[track_caller]
    pub fn says(&mut self, requests: &str, expected: &str) {
        assert_eq!(self.ask(requests), expected, "{requests}");
    }
}

/// What works wherever one slot's requests come to. `one` and `other` are at different nodes.
fn serves_one_slot(cluster: &Cluster, nodes: (usize, usize), tag: &str) {
    serves_one_slot_in(cluster, nodes, 0, tag);
}

/// The same in any database.
fn serves_one_slot_in(cluster: &Cluster, (one, other): (usize, usize), database: u32, tag: &str) {
    let (mut client, mut other) = (Plain::at(cluster, one), Plain::at(cluster, other));
    for client in [&mut client, &mut other] {
        client.says(&format!("SELECT {database}"), "OK");
    }
    let says = |client: &mut Plain, requests: &str, expected: &str| {
        client.says(&requests.replace('@', tag), &expected.replace('@', tag))
    };
    says(&mut client, "INCR @n; GET @n; INCR @n; MGET @n @none", "1; 1; 2; [2 (nil)]");
    assert!(client.ask("WAIT 1 0").parse::<u32>().unwrap() >= 1);
    says(&mut other, "GET @n; WATCH @n; MULTI; INCR @n; GET @n", "2; OK; OK; QUEUED; QUEUED");
    says(&mut client, "WATCH @n; MULTI; INCR @n; GET @n; EXEC", "OK; OK; QUEUED; QUEUED; [3 3]");
    says(
        &mut other,
        "EXEC; MULTI; GET @n; EXEC; SUBSCRIBE news",
        "(nil); OK; QUEUED; [3]; [subscribe news 1]",
    );
    let script = "redis.call('publish','news',ARGV[1])~return~redis.call('incr',KEYS[1])";
    says(
        &mut client,
        &format!("EVAL {script} 1 @n hello; GET @n; MULTI; INCR @n; EVAL {script} 1 @n again; EXEC"),
        "4; 4; OK; QUEUED; QUEUED; [5 6]",
    );
    assert_eq!([other.next(), other.next()], ["[message news hello]", "[message news again]"]);
    says(&mut other, "UNSUBSCRIBE; BLPOP @list 0.01", "[unsubscribe news 0]; (nil)");
    // This one takes its time, so it runs on a thread of its own.
    says(
        &mut client,
        "EVAL for~i=1,2e6~do~end~return~redis.call('incr',KEYS[1]) 1 @n; EVAL_RO return~redis.call('get',KEYS[1]) 1 @n",
        "7; 7",
    );
    for (waits, brings, (brought, gets)) in [
        ("BLPOP @list 0", "RPUSH @list x", ("1", "[@list x]")),
        ("XREAD BLOCK 0 STREAMS @stream 0", "XADD @stream 1-1 f v", ("1-1", "[[@stream [[1-1 [f v]]]]]")),
    ] {
        other.send(&waits.replace('@', tag));
        says(&mut client, brings, brought);
        assert_eq!(other.next(), gets.replace('@', tag));
    }
    says(&mut other, "XREAD BLOCK 1 STREAMS @stream $", "(nil)");
    let long = "x".repeat(3 << 20);
    says(
        &mut client,
        &format!("SET @long {long}; STRLEN @long; DEL @long @n @stream"),
        &format!("OK; {}; 3", long.len()),
    );
}
