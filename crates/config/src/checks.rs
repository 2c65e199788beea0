//! The checks that look at several settings together.

use crate::setting::{BUS_PORT_OFFSET, Live, Startup};

/// What no single line can get wrong.
pub fn check(startup: &Startup, live: &Live) -> Result<(), String> {
    let needs_tcp = startup.cluster_enabled || startup.metrics_port != 0 || startup.unixsocket.is_empty();
    if startup.bind.is_empty() && needs_tcp {
        return Err("bind: no address to listen on".to_owned());
    }
    let open = startup.bind.iter().find(|bind| bind.is_open());
    // Where the default user has rules of its own, those who read them decide.
    let is_default =
        |user: &Vec<String>| user.first().and_then(|name| name.split(' ').next()) == Some("default");
    if let Some(open) = open
        && startup.protected_mode
        && startup.aclfile.is_empty()
        && !startup.users.iter().any(is_default)
        && live.requirepass.is_empty()
    {
        return Err(format!(
            "bind {open} opens this node to other machines without a password: set requirepass, or \
             protected-mode no if the network is closed"
        ));
    }
    check_ports(startup)?;
    check_sentinel(startup)?;
    if startup.dbfilename.is_empty() || startup.dbfilename.contains('/') {
        return Err("dbfilename can't be a path, just a filename".to_owned());
    }
    if !startup.cluster_enabled {
        return Ok(());
    }
    let is_open = cluster_secret(startup, live).iter().any(String::is_empty);
    if let Some(open) = open.filter(|_| startup.protected_mode && is_open) {
        return Err(format!(
            "bind {open} lets other machines into the cluster without a secret: set cluster-secret, or \
             protected-mode no if the network is closed"
        ));
    }
    startup.check_announce(&live.announce)?;
    check_cluster(startup)
}

/// Letters of a region's name, at most: all nodes keep it.
const LONGEST_REGION: usize = 64;

/// A region's name stands in a line of INFO, and behind a command without quotes.
fn check_region(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    match name.len() <= LONGEST_REGION && name.bytes().all(is_plain) {
        true => Ok(()),
        false => Err(format!(
            "cluster-region is a word of letters, digits, '-', '_' and '.', {LONGEST_REGION} at most"
        )),
    }
}

fn check_ports(startup: &Startup) -> Result<(), String> {
    let Startup { replica_port, tls_replica_port, .. } = *startup;
    let ports = startup.ports();
    let taken = ports.iter().filter(|(_, number)| *number != 0);
    for (at, (name, number)) in taken.clone().enumerate() {
        if let Some((other, _)) = taken.clone().take(at).find(|(_, other)| other == number) {
            return Err(format!("{other} and {name} are the same: give each one of its own"));
        }
    }
    for (name, number, (main, master)) in
        [("replica-port", replica_port, ports[0]), ("tls-replica-port", tls_replica_port, ports[1])]
    {
        if number != 0 && !(startup.cluster_enabled && master != 0) {
            return Err(format!(
                "{name} is for a cluster's node that has a {main} too, where its clients are sent to write"
            ));
        }
    }
    Ok(())
}

fn check_sentinel(startup: &Startup) -> Result<(), String> {
    if (startup.sentinel_port != 0 || startup.tls_sentinel_port != 0) && !startup.serves_standalone() {
        return Err("sentinel-port is for a cluster's node that has a standalone-port too, where its clients are sent".to_owned());
    }
    // Clients split the message of +switch-master at blanks.
    if startup.sentinel_name.is_empty() || startup.sentinel_name.contains(char::is_whitespace) {
        return Err("sentinel-name is one word".to_owned());
    }
    Ok(())
}

/// See [`Config::cluster_secret`](crate::Config::cluster_secret).
pub fn cluster_secret(startup: &Startup, live: &Live) -> Vec<String> {
    if !startup.cluster_secret.is_empty() {
        startup.cluster_secret.clone()
    } else if live.requirepass.is_empty() && !startup.masterauth.is_empty() {
        startup.masterauth.clone()
    } else {
        vec![live.requirepass.clone()]
    }
}

fn check_cluster(startup: &Startup) -> Result<(), String> {
    check_region(&startup.cluster_region)?;
    let seeds = &startup.cluster_seeds;
    if let Some(twice) = seeds.iter().enumerate().find(|(at, seed)| seeds[..*at].contains(seed)) {
        return Err(format!("cluster-seeds: {} is there twice", twice.1));
    }
    if startup.client_port() == 0 {
        return Err("port 0 is for single-node mode: the other nodes must know the port".to_owned());
    }
    if startup.cluster_port == 0 && startup.client_port().checked_add(BUS_PORT_OFFSET).is_none() {
        return Err("port: too high for cluster mode, where port + 10000 is the node bus; set cluster-port"
            .to_owned());
    }
    if startup.cluster_election_timeout < startup.cluster_heartbeat_interval * 2 {
        return Err("cluster-election-timeout must be at least twice cluster-heartbeat-interval".to_owned());
    }
    Ok(())
}
