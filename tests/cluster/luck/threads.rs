//! The system starts no further thread, as under a container's limit on processes.

use std::process::Command;
use std::time::Duration;

use slotcast_testkit::client::connect;

use crate::nodes::Cluster;
use crate::parking_cases::{has_reply, hold_slot, threads};

/// Words in front of a command that subject it to the limit, from which root is exempt.
fn unprivileged() -> Vec<String> {
    let is_root = Command::new("id").arg("-u").output().unwrap().stdout == b"0\n";
    let nobody = "setpriv --reuid=65534 --inh-caps=+dac_override --ambient-caps=+dac_override";
    if is_root { nobody } else { "env" }.split(' ').map(String::from).collect()
}

#[test]
fn a_node_that_gets_no_thread_goes_on_serving() {
    let mut cluster = Cluster::planned(1, "no-threads", &["--cluster-copies", "1"]);
    let through = unprivileged();
    cluster.through.insert(0, through.clone());
    cluster.run(0);
    cluster.serves();
    let limit = ["prlimit", "--nproc=1:", "--pid", &cluster.pid(0).to_string()];
    assert!(Command::new(&through[0]).args(&through[1..]).args(limit).status().unwrap().success());
    // Idle threads end after 10 s.
    std::thread::sleep(Duration::from_secs(13));
    let before = threads(cluster.pid(0));

    let mut client = connect(cluster.ports[0]);
    assert_eq!(client.ask("EVAL return(1) 0"), "(integer) 1", "a script without keys runs on a worker");
    let holder = hold_slot(cluster.ports[0], Duration::from_secs(2));
    assert_eq!(client.ask("SET b v"), "OK");
    assert!(!has_reply(&holder), "no thread has stood in");
    assert!(threads(cluster.pid(0)) <= before, "the limit does not hold");
}
