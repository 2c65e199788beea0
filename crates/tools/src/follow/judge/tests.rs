//! What real sources do not send on demand. `tests/follow/test_judging.py` compares the rest with a target's answers.

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::request::{Request, RequestParser};

use super::*;

const RULES: Rules = Rules {
    max_bulk: 1 << 20,
    takes_many_arguments: true,
    is_cluster: true,
    is_divided: true,
    has_standalone_port: true,
};

fn count(is_source_cluster: bool, stream: &str) -> u64 {
    count_by(RULES, is_source_cluster, stream)
}

fn count_by(rules: Rules, is_source_cluster: bool, stream: &str) -> u64 {
    let shards = Shards::new(vec![vec![0..=9999], vec![10000..=16383]]).unwrap();
    let mut judge = Judge::new(rules, &shards, is_source_cluster);
    let mut found = Refusals::default();
    for line in stream.split(';') {
        let request = OwnedArgs::from_iter(line.split_whitespace());
        judge.command(0, request.as_args(), request.encoded().len(), &mut found);
    }
    found.iter().map(|(_, refused)| refused.count).sum()
}

#[test]
fn a_clusters_script_may_span_the_slots_of_one_shard() {
    assert_eq!(count(true, "MULTI; INCR b; INCR c; EXEC"), 0);
    assert_eq!(count(true, "MULTI; INCR b; INCR a; EXEC"), 1);
    assert_eq!(count(false, "MULTI; INCR b; INCR c; EXEC"), 1);
}

#[test]
fn a_transaction_counts_once_and_leaves_nothing_behind() {
    assert_eq!(count(false, "MULTI; INCR a; INCR b; INCR c; EXEC; EXEC; MULTI; INCR b; INCR b; EXEC"), 1);
}

#[test]
fn a_removal_of_several_keys_is_a_clients_write() {
    assert_eq!(count(false, "MULTI; DEL a b; INCR c; EXEC"), 1);
    assert_eq!(count(false, "MULTI; DEL a b; UNLINK c d; EXEC"), 1);
    assert_eq!(count(false, "MULTI; DEL a; DEL a b; EXEC"), 0);
}

#[test]
fn the_needed_limit_is_the_lowest_that_the_parser_accepts() {
    let value = "v".repeat(BESIDE);
    for values in [1, 3] {
        let request = OwnedArgs::from_iter(["RPUSH", "k"].into_iter().chain(vec![&*value; values]));
        let is_parsed = |max_bulk| {
            let limits = Limits { max_bulk, ..Limits::DEFAULT };
            RequestParser::default().parse(request.encoded(), &limits, &mut Request::default()).is_ok()
        };
        let need = needed_max_bulk(request.as_args(), request.encoded().len());
        assert!(is_parsed(need) && !is_parsed(need - 1));
    }
}

#[test]
fn a_million_arguments_count_only_against_an_earlier_version() {
    let rules = Rules { max_bulk: 64 << 20, ..RULES };
    let request = format!("RPUSH list{}", " x".repeat(1 << 20));
    assert_eq!(count_by(rules, false, &request), 0);
    assert_eq!(count_by(Rules { takes_many_arguments: false, ..rules }, false, &request), 1);
}
