//! Health warns before a restart or a new connection fails, in the console and in the metrics, and the probes stay green.

use std::fs;
use std::time::Duration;

use slotcast_testkit::authority::Authority;

use super::site::{Site, console_health, get};
use crate::nodes::{Connection, ask};

const DAY: Duration = Duration::from_secs(24 * 3600);

#[track_caller]
fn warns(site: &Site, kind: &str, state: &str, words: &str) {
    site.shows(state, words);
    site.exports(&format!("slotcast_warning{{of=\"{kind}\"}} 1"));
    site.exports(&format!("slotcast_health{{state=\"{state}\"}} 1"));
    for port in &site.metrics_ports {
        site.cluster
            .eventually("the probes pass", || get(*port, "/live").and(get(*port, "/ready")).is_some());
    }
}

#[test]
fn a_single_node_names_the_file_that_a_restart_could_not_load() {
    let site = Site::start(1);
    let mut originals = Vec::new();
    // In reverse order of loading, so that each damage hides the one before.
    for (name, text, words) in [
        ("node.key", "hunter2", "cannot load its TLS certificate, key or CAs"),
        ("users.acl", "user app on hunter2", "cannot load its aclfile"),
        ("0/redis.conf", "maxmemory hunter2", "cannot load its configuration"),
    ] {
        originals.push((name, fs::read(site.path(name)).unwrap()));
        fs::write(site.path(name), text).unwrap();
        warns(&site, "restart", "good", words);
        assert!(!console_health(site.metrics_ports[0]).unwrap().to_string().contains("hunter2"));
    }
    site.cluster.says(0, "this node would not start again: ");
    for (name, bytes) in originals {
        fs::write(site.path(name), bytes).unwrap();
    }
    site.exports("slotcast_warning{of=\"restart\"} 0");
}

#[test]
fn all_nodes_tell_of_files_that_are_gone() {
    let site = Site::start(3);
    for (name, state, words) in
        [("shared.conf", "good", "cannot load its configuration"), ("2", "degraded", "has lost")]
    {
        fs::rename(site.path(name), site.path("away")).unwrap();
        warns(&site, "restart", state, words);
        fs::rename(site.path("away"), site.path(name)).unwrap();
        site.exports("slotcast_warning{of=\"restart\"} 0");
    }
}

#[test]
fn a_node_warns_before_it_refuses_connections() {
    let mut site = Site::start(1);
    site.expire_certificate_in(DAY);
    warns(&site, "certificate", "good", "expires within 24 h");
    site.expire_certificate_in(DAY * 15);
    site.exports("slotcast_warning{of=\"certificate\"} 0");
    let expired = Authority::new(&site.cluster.dir, "other").sign_until("cross-signed", 2001);
    let chain = [site.path("node.crt"), expired.certificate.into()].map(|file| fs::read(file).unwrap());
    fs::write(site.path("node.crt"), chain.concat()).unwrap();
    warns(&site, "certificate", "good", "depends on an expired CA");
    site.order("CONFIG SET maxclients 10");
    let _crowd: Vec<Connection> = (0..8).map(|_| Connection::open(site.cluster.ports[0])).collect();
    warns(&site, "clients", "good", "has 9 clients, and maxclients is 10");
}

#[test]
fn slow_syncs_are_measured_and_named_until_they_are_over() {
    let site = Site::start(3);
    for disk in &site.disks {
        disk.delay_syncs(Duration::from_secs(1));
    }
    site.cluster.eventually("health and the metrics show the slow disk", || {
        site.cluster.write(0..1);
        let page = get(site.metrics_ports[0], "/metrics").unwrap();
        let sync = page.lines().find_map(|line| line.strip_prefix("slotcast_disk_sync_seconds "));
        sync.unwrap().parse::<f64>().unwrap() > 0.75
            && page.contains("slotcast_warning{of=\"disk\"} 1")
            && console_health(site.metrics_ports[0]).unwrap().to_string().contains("has a slow disk")
    });
    for disk in &site.disks {
        disk.heal();
    }
    site.shows("good", "");
}

#[test]
fn a_node_whose_disk_hangs_still_tells_how_it_is() {
    for nodes in [1, 3] {
        let site = Site::start(nodes);
        site.disks[0].hang();
        let mut writer = Connection::open(site.cluster.ports[0]);
        writer.send("SET key value\r\n");
        site.shows("degraded", "gets no answer from the disk");
        site.exports("slotcast_warning{of=\"disk\"} 1");
        assert!(ask(site.cluster.ports[0], &["INFO", "everything"]).unwrap().contains("used_memory:"));
        assert!(get(site.metrics_ports[0], "/live").is_some());
        site.disks[0].heal();
        site.shows("good", "");
    }
}
