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
    spans_shards: true,
};

fn count(is_source_cluster: bool, stream: &str) -> u64 {
    count_by(RULES, is_source_cluster, stream)
}

fn count_by(rules: Rules, is_source_cluster: bool, stream: &str) -> u64 {
    judged(rules, is_source_cluster, stream).iter().map(|(_, refused)| refused.count).sum()
}

fn kinds(rules: Rules, stream: &str) -> Vec<Kind> {
    judged(rules, false, stream).iter().filter_map(|(kind, _)| Kind::named(kind)).collect()
}

fn judged(rules: Rules, is_source_cluster: bool, stream: &str) -> Refusals {
    let shards = Shards::new(vec![vec![0..=9999], vec![10000..=16383]]).unwrap();
    let mut judge = Judge::new(rules, &shards, is_source_cluster);
    let mut found = Refusals::default();
    let mut database = 0;
    for line in stream.split(';') {
        if let Some(number) = line.trim().strip_prefix("SELECT ") {
            database = number.parse().unwrap();
        }
        let request = OwnedArgs::from_iter(line.split_whitespace());
        judge.command(database, request.as_args(), request.encoded().len(), &mut found);
    }
    found
}

#[test]
fn several_shards_take_numbered_databases_and_most_commands_over_slots() {
    let earlier = Rules { spans_shards: false, ..RULES };
    let without_port = Rules { has_standalone_port: false, ..RULES };
    for (stream, kind) in [
        ("RENAME a b", Kind::Unsplit),
        ("SINTERSTORE a b c", Kind::Unsplit),
        ("MULTI; DEL a; SMOVE a b m; EXEC", Kind::Unsplit),
        ("SELECT 1; LMOVE a b LEFT LEFT; MULTI; RENAME a b; FLUSHDB; EXEC", Kind::Database),
        ("SELECT 1; MOVE a 2; MULTI; INCR a; SELECT 2; INCR b; EXEC", Kind::Database),
        ("SWAPDB 1 2", Kind::Database),
        ("SELECT 1; FLUSHALL", Kind::Database),
    ] {
        assert_eq!(kinds(RULES, stream), [], "{stream}");
        assert_eq!([kinds(earlier, stream), kinds(without_port, stream)], [[kind]; 2], "{stream}");
    }
}

#[test]
fn what_needs_one_shard_counts_in_database_0() {
    for (stream, kind) in [
        ("LMOVE a b LEFT LEFT", Kind::Slots),
        ("MULTI; DEL a; RPOPLPUSH a b; EXEC", Kind::Slots),
        ("SORT a BY w* STORE a", Kind::Slots),
        ("MULTI; RENAME a b; LMOVE a b LEFT LEFT; RENAME c d; EXEC", Kind::Slots),
        ("MULTI; INCR c; RENAME a b; EXEC", Kind::Transaction),
        ("MULTI; INCR c; FLUSHDB; EXEC", Kind::Slots),
        ("MOVE a 1", Kind::Mixed),
        ("SELECT 1; COPY a a DB 0", Kind::Mixed),
        ("SWAPDB 2 0", Kind::Mixed),
        ("MULTI; INCR a; SELECT 1; INCR a; EXEC", Kind::Mixed),
    ] {
        assert_eq!(kinds(RULES, stream), [kind], "{stream}");
        assert_eq!(kinds(Rules { is_divided: false, ..RULES }, stream), [], "{stream}");
    }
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
