//! CLUSTER SLOT-STATS and KEYSTATS HOT count what goes through a shard's log. The golden scripts have the syntax.

use slotcast_testkit::client::connect;

use crate::nodes::Cluster;

#[test]
fn a_slots_writes_are_counted_at_its_leader() {
    let cluster = Cluster::start("slot-stats", &["--cluster-slot-stats-enabled", "yes"]);
    cluster.eventually("without LIMIT each slot is listed by its leader", || {
        let listed = |port: &u16| {
            connect(*port).ask("CLUSTER SLOT-STATS ORDERBY key-count").matches("key-count").count()
        };
        cluster.ports.iter().map(listed).sum::<usize>() == 16384
    });
    cluster.eventually("the leader of slot 15495 has counted its writes", || {
        // An error in an election would be counted too.
        cluster.ports.iter().for_each(|port| _ = connect(*port).ask("CONFIG RESETSTAT"));
        cluster.ask(&["SET", "a", "1"]);
        cluster.ports.iter().any(|port| {
            let mut client = connect(*port);
            let busiest = client.ask("CLUSTER SLOT-STATS ORDERBY network-bytes-out LIMIT 1");
            let numbers =
                busiest.split_whitespace().filter_map(|word| word.trim_matches([',', '[', ']']).parse().ok());
            let numbers: Vec<u64> = numbers.collect();
            let [15495, 1, _, bytes_in, bytes_out] = numbers[..] else { return false };
            // The request has 27 bytes, and its reply 5.
            bytes_out > 0 && bytes_in * 5 == bytes_out * 27 && client.ask("KEYSTATS HOT").contains("\"a\"")
        })
    });
}
