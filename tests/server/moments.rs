//! A single node's snapshots and walks under writes.

use std::path::PathBuf;

use slotcast_testkit::client::Client;

use crate::moment_cases::{
    Contents, Download, PAGES, all, beside, nothing_that_moves_is_missed_or_seen_twice,
    pages_change_before_a_backup_is_read, write_pages,
};
use crate::node::{Node, until};
use crate::saving::folder;

fn is_saving(client: &mut Client) -> bool {
    client.ask("INFO persistence").contains("rdb_bgsave_in_progress:1")
}

#[track_caller]
fn has_saved(client: &mut Client) {
    until("the save ends", || !is_saving(client));
    assert!(client.ask("INFO persistence").contains("rdb_last_bgsave_status:ok"));
}

#[test]
fn backups_and_walks_see_one_moment() {
    let node = Node::start(&[]);
    nothing_that_moves_is_missed_or_seen_twice(node.port, &[node.port; 3]);
}

#[test]
fn a_backup_outlasts_swaps_and_flushes() {
    let node = Node::start(&[]);
    let wipe = || all(&mut node.connect(), ["SWAPDB 0 1", "FLUSHALL"]);
    assert_eq!(pages_change_before_a_backup_is_read(node.port, node.port, wipe).unwrap().pages(b'a'), PAGES);
}

#[test]
fn saves_and_rewrites_end_while_a_second_database_is_busy() {
    let dir = PathBuf::from(folder("moments-busy"));
    let flags = ["--dir", dir.to_str().unwrap(), "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let node = Node::start(&flags);
    let (mut admin, mut writer) = (node.connect(), node.connect());
    all(&mut admin, [r#"EVAL "for n=1,200000 do redis.call('set',n,n) end" 0"#]);
    write_pages(node.port, 'a');
    let renewals = (0..PAGES).map(|n| format!("EXPIRE page:{n} 3600"));
    let renewal = Vec::from_iter(
        ["SELECT 1".into(), "MULTI".into()].into_iter().chain(renewals).chain(["EXEC".into()]),
    );
    all(&mut writer, &renewal);
    // All pages change at once, while the save is still in the first database.
    let (exec, queued) = renewal.split_last().unwrap();
    all(&mut writer, queued);
    all(&mut admin, ["BGSAVE"]);
    while !dir.join("dump.rdb.new").exists() && is_saving(&mut admin) {}
    all(&mut writer, [exec]);
    has_saved(&mut admin);
    beside(
        || all(&mut writer, &renewal),
        || {
            all(&mut admin, ["BGREWRITEAOF"]);
            until("the rewrite ends", || {
                let report = admin.ask("INFO persistence");
                report.contains("aof_rewrite_in_progress:0") && report.contains("aof_rewrite_scheduled:0")
            });
            assert!(admin.ask("INFO persistence").contains("aof_last_bgrewrite_status:ok"));
        },
    );
    drop(node);
    let node = Node::start(&flags);
    for contents in [
        Contents::of(&std::fs::read(dir.join("dump.rdb")).unwrap()),
        Download::begin(node.port).finish().unwrap(),
    ] {
        assert_eq!((contents.keys.len(), contents.pages(b'a')), (200_000 + PAGES, PAGES));
    }
    drop(node);
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_save_finds_its_moment_between_long_scripts() {
    let dir = PathBuf::from(folder("moments-scripts"));
    let node = Node::start(&["--dir", dir.to_str().unwrap()]);
    let script = r#"EVAL "redis.call('set','half',1) for i=1,1e7 do end redis.call('del','half')" 0"#;
    let mut client = node.connect();
    for _ in 0..2 {
        all(&mut client, ["BGSAVE", script, script]);
        has_saved(&mut client);
        assert!(Contents::of(&std::fs::read(dir.join("dump.rdb")).unwrap()).keys.is_empty());
    }
}
