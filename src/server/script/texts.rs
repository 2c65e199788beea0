//! Fetching the texts that a forwarded EVALSHA names.
//!
//! EVAL leaves its text in the one shard where it runs, but a client of the standalone port takes all shards for one Redis. So a
//! leader that lacks a text asks the other shards' leaders before it says NOSCRIPT.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_lua::sources::{Sha, sha_of};
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::script::job::Job;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Proto;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;

/// For so long other shards are waited for, which outlasts a failover. What they have not sent by then is unknown.
const PATIENCE: Duration = Duration::from_secs(2);
/// Digits of a SHA1.
const SHA_LENGTH: usize = 40;

/// The texts that a job names, that this node lacks, and that another shard than `home` knows.
pub async fn fetch(server: &Server, home: &Shard, job: &Job) -> Vec<(Sha, Arc<[u8]>)> {
    let unknown =
        BTreeSet::from_iter(job.unknown_texts(&home.keyspace.scripts).filter(|sha| sha.len() == SHA_LENGTH));
    let (until, mut texts) = (Instant::now() + PATIENCE, Vec::new());
    for sha in unknown {
        match timeout_at(until, fetch_one(server, home, sha)).await {
            Ok(text) => texts.extend(text),
            Err(_) => break,
        }
    }
    texts
}

async fn fetch_one(server: &Server, home: &Shard, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
    let show: OwnedArgs = [&b"SCRIPT"[..], b"SHOW", sha].into_iter().collect();
    let question = Errand::Read {
        proto: Proto::Resp2,
        is_stamped: false,
        is_tracked: false,
        no_touch: false,
        database: 0,
        slots: Vec::new(),
        requests: vec![show.encoded()],
    };
    let stand_ins = server.stand_ins.load_full();
    let others = stand_ins.values().filter(|other| other.id != home.id);
    let mut answers = FuturesUnordered::from_iter(others.map(|other| other.outbound.ask(&question)));
    while let Some(answer) = answers.next().await {
        if let Ok(PieceReply::Applied { bytes, .. }) = answer
            && bytes.starts_with(b"$")
        {
            // Heartbeats wait for this task, and a text may be long.
            return server.workers.call(move || text_of(&bytes)).await?;
        }
    }
    None
}

/// Of a bulk reply.
fn text_of(reply: &[u8]) -> Option<(Sha, Arc<[u8]>)> {
    let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
    let text = reply[start..].strip_suffix(b"\r\n")?;
    Some((sha_of(text).into(), text.into()))
}
