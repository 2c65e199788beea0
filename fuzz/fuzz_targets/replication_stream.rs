//! Any bytes as what a master sends: no panic, and the shards get the same whole requests wherever the network cuts the stream.
//!
//! `fuzz/run replication_stream`

#![no_main]

#[allow(dead_code, reason = "this target runs no commands")]
mod commands;

use std::io::Write;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use slotcast_command::dialect::origin::Origin;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::refusals::Refusals;
use slotcast_keyspace::types::producers::Retention;
use slotcast_tools::client::reply::first_reply;
use slotcast_tools::client::server_error::ServerError;
use slotcast_tools::client::transfer::Transfer;
use slotcast_tools::follow::dialect::SourceDialect;
use slotcast_tools::follow::judge::rules::Rules;
use slotcast_tools::follow::psync::framing::Framing;
use slotcast_tools::follow::rewrite::Rewriter;
use slotcast_tools::follow::shards::{ALL_SLOTS, Shards};
use slotcast_tools::import::filter_defaults::FilterDefaults;

/// A single server into one shard of format 6, and a master of a cluster into two.
static REWRITERS: LazyLock<[Rewriter; 2]> = LazyLock::new(|| {
    let two = Shards::new(vec![vec![0..=7999], vec![8000..=16383]]).expect("all slots");
    let source = SourceDialect {
        origin: Origin::Unknown,
        filters: FilterDefaults::new(|_| Some("4".into())),
        streams: Retention::new(5, 5).expect("within the limits"),
        ..SourceDialect::default()
    };
    let rules = Rules {
        max_bulk: 64,
        takes_many_arguments: false,
        is_cluster: true,
        is_divided: true,
        has_standalone_port: true,
        spans_shards: true,
    };
    [
        Rewriter::new(Shards::one(), &[ALL_SLOTS], Dialect::Redis).with_source(source.clone()),
        Rewriter::new(two, &[100..=16383], Dialect::Slotcast).with_source(source).with_rules(Some(rules)),
    ]
});

#[derive(Debug, Default, PartialEq)]
struct Received {
    file: Vec<u8>,
    offset: usize,
    requests: Vec<(usize, u64, Vec<u8>)>,
}

/// Takes the line before a file off the input, if there is one.
fn transfer(input: &mut &[u8]) -> Option<Transfer> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    let transfer = Transfer::announced(String::from_utf8_lossy(&input[..end]).trim_end())?;
    *input = &input[end + 1..];
    Some(transfer)
}

fn receive(mut input: &[u8], chunk_bytes: usize) -> Received {
    let mut received = Received::default();
    let mut transfer = transfer(&mut input);
    let mut framing = Framing::default();
    let mut buffer = Vec::new();
    let mut judge = REWRITERS[1].judge().expect("it has rules");
    let mut refusals = Refusals::default();
    for mut chunk in input.chunks(chunk_bytes) {
        if let Some(file) = &mut transfer {
            let Ok(Some(behind)) = file.feed(chunk, |bytes| received.file.write_all(bytes)) else { continue };
            chunk = behind;
            transfer = None;
        }
        buffer.extend_from_slice(chunk);
        let parsed = framing.parse(&buffer, |command, length| {
            received.offset += length;
            let Some(args) = command else { return Ok(()) };
            judge.command(0, args, length, &mut refusals);
            for rewriter in &*REWRITERS {
                let before = received.requests.len();
                let outcome = rewriter.command(0, args, &mut |shard, database, encoded| {
                    received.requests.push((shard, database, encoded.to_vec()));
                    Ok(())
                });
                if let Err(refusal) = outcome {
                    assert_eq!(received.requests.len(), before, "a part of a refused command was sent");
                    assert!(!refusal.contains(char::is_control), "{refusal:?}");
                }
            }
            Ok(())
        });
        let Ok(used) = parsed else { break };
        buffer.drain(..used);
    }
    received
}

fuzz_target!(|input: &[u8]| {
    if let Ok(Some((reply, length))) = first_reply(input) {
        assert!(length <= input.len());
        assert!(ServerError::of(&reply).is_none_or(|error| !error.to_string().contains(char::is_control)));
    }
    let stream = commands::encoded(input);
    let received = receive(&stream, usize::MAX);
    assert_eq!(receive(&stream, 1 + input.len() % 13), received);
    for (_, _, request) in &received.requests {
        assert_eq!(Framing::default().parse(request, |_, _| Ok(())), Ok(request.len()));
    }
});
