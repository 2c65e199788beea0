//! An `aclfile` that is edited after ACL LOAD.

use super::{ADMIN, accept, has_no_remarks, is_good, replace, restart, run_all, said};
use crate::nodes::{Cluster, NODES};

const ALL: &[usize] = &[0, 1, 2];
const OLD: &[&str] = &["--requirepass", "old"];
const NEW: &[&str] = &["--requirepass", "new"];

/// Writes a file of users, and returns its path.
fn write(cluster: &Cluster, name: &str, users: &[&str]) -> String {
    let (path, aside) = (cluster.dir.join(name), cluster.dir.join("aside"));
    std::fs::create_dir_all(&cluster.dir).unwrap();
    std::fs::write(
        &aside,
        String::from_iter([ADMIN].iter().chain(users).map(|user| format!("user {user}\n"))),
    )
    .unwrap();
    std::fs::rename(aside, &path).unwrap();
    path.to_string_lossy().into_owned()
}

fn start(version: Option<u16>, users: &[&str]) -> Cluster {
    let mut cluster =
        Cluster::planned(NODES, "edited-users", &["--cluster-secret", "s", "--cluster-shards", "1"]);
    let file = write(&cluster, "users.acl", users);
    cluster.flags.extend(["--aclfile".into(), file]);
    cluster.version = version;
    run_all(&mut cluster, OLD);
    cluster.version = None;
    cluster
}

/// ACL LOAD under a version, an edit, and one step for each node.
fn revokes(version: Option<u16>, step: fn(&mut Cluster, usize, &[&str])) -> Cluster {
    let mut cluster = start(version, &["app on >old", "intern on >i"]);
    assert_eq!(said(&cluster, 0, "ACL LOAD"), "OK");
    write(&cluster, "users.acl", &["app on >new"]);
    (0..NODES).for_each(|n| step(&mut cluster, n, NEW));
    ["intern i", "app old", "old"].iter().for_each(|login| accept(&cluster, login, &[]));
    ["app new", "new"].iter().for_each(|login| accept(&cluster, login, ALL));
    has_no_remarks(&cluster);
    cluster
}

#[test]
fn an_edited_file_takes_effect_after_acl_load() {
    let mut cluster = revokes(None, restart);
    // Back to the very file that the nodes have started with.
    write(&cluster, "users.acl", &["app on >new", "guest on >g"]);
    assert_eq!(said(&cluster, 1, "ACL LOAD"), "OK");
    accept(&cluster, "guest g", ALL);
    assert_eq!(said(&cluster, 1, "CONFIG SET requirepass new"), "OK");
    write(&cluster, "users.acl", &["app on >new"]);
    (0..NODES).for_each(|n| restart(&mut cluster, n, NEW));
    accept(&cluster, "guest g", &[]);
}

#[test]
fn an_edited_file_takes_effect_after_an_earlier_versions_acl_load() {
    revokes(Some(5), restart);
}

#[test]
fn an_edited_file_takes_effect_on_nodes_that_keep_no_directory() {
    revokes(None, replace);
}

#[test]
fn an_outdated_file_brings_nobody_back_and_a_wrong_one_stays_on_its_node() {
    let users = ["app on >old", "intern on >i", "guest on >g"];
    let mut cluster = start(None, &users);
    let (outdated, wrong) = (write(&cluster, "outdated.acl", &users), write(&cluster, "wrong.acl", &[]));
    cluster.stop(2);
    write(&cluster, "users.acl", &["app on >new", "guest on >g"]);
    assert_eq!(
        [said(&cluster, 0, "ACL LOAD"), said(&cluster, 0, "ACL DELUSER guest")],
        ["OK", "(integer) 1"]
    );
    cluster.run_with(2, &[OLD, &["--aclfile", &outdated]].concat());
    is_good(&cluster, 2, "of these users: app, guest, intern.");
    restart(&mut cluster, 0, &[OLD, &["--aclfile", &wrong]].concat());
    is_good(&cluster, 0, "Nodes differ in users (app)");
    ["intern i", "guest g", "app old"].iter().for_each(|login| accept(&cluster, login, &[]));
    accept(&cluster, "app new", &[1, 2]);
    assert!(said(&cluster, 0, "ACL SETUSER app +get").contains("files differ about this user"));
    assert_eq!(said(&cluster, 0, "ACL DELUSER app"), "(integer) 1");
    accept(&cluster, "app new", &[]);
}

#[test]
fn a_password_that_acl_load_took_from_config_set_outlasts_a_restart() {
    let mut cluster = start(None, &[]);
    (0..NODES).for_each(|n| assert_eq!(said(&cluster, n, "CONFIG SET requirepass new"), "OK"));
    assert_eq!(said(&cluster, 0, "ACL LOAD"), "OK");
    restart(&mut cluster, 0, OLD);
    accept(&cluster, "old", &[]);
    accept(&cluster, "new", ALL);
}
