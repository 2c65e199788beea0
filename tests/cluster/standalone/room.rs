//! A follower refuses a write for want of memory only if the leader's keys leave none.

use super::{Plain, start};
use crate::nodes::NODES;

/// A follower applies a deletion a moment after the leader has answered it, so some round meets that moment.
const ROUNDS: usize = 150;

#[test]
fn the_room_that_a_deletion_has_made_is_there_at_every_node() {
    let cluster =
        start("room", &["--cluster-shards", "1", "--durability", "memory", "--maxmemory-clients", "0"]);
    cluster.is_led_at_home();
    cluster.is_arranged_everywhere();
    let mut leader = Plain::at(&cluster, 0);
    let mut followers = Vec::from_iter((1..NODES).map(|node| Plain::at(&cluster, node)));
    leader.says("CONFIG SET maxmemory 100kb", "OK");
    let fill = format!("SET large {}", "x".repeat(120_000));
    let mut refused_in_queue = 0;
    for round in 0..ROUNDS {
        let follower = &mut followers[round % (NODES - 1)];
        leader.says(&fill, "OK");
        follower.says("EXISTS large", "1");
        follower.says("SET small 1", "-OOM");
        // A follower that has fallen behind relays, and then only EXEC is refused.
        let replies = follower.ask("MULTI; SET small 1; EXEC");
        assert!(replies.ends_with("-EXECABORT"), "{replies}");
        refused_in_queue += usize::from(replies == "OK; -OOM; -EXECABORT");
        leader.says("DEL large", "1");
        follower.says("SET small 1", "OK");
    }
    assert!(refused_in_queue > 0);
}
