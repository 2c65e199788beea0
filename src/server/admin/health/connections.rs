//! Checks what a new connection needs: a descriptor, a place below `maxclients`, and a valid certificate.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use slotcast_net::tls::validity::Validity;
use slotcast_raft::wal::disk::is_shortage;
use slotcast_session::context::Context;
use slotcast_topology::health::impact::Impact;

use crate::server::admin::health::findings::Findings;

/// The part of `maxclients` from which on a node warns.
const CROWDED_PERCENT: usize = 90;

/// Whether the process can open no further socket or file.
pub fn lacks_descriptors() -> bool {
    UnixDatagram::unbound().is_err_and(|error| is_shortage(&error))
}

/// Checks the limits of open files and of clients.
pub fn check_limits(context: &Context, found: &mut Findings) {
    if lacks_descriptors() {
        found.trouble(
            Impact::NoConnections,
            "can open no more files: it takes no new clients and writes no snapshots. Raise its limit (ulimit -n).",
        );
    }
    let clients = context.clients.len();
    let limit = context.config.live().maxclients;
    let advice = "Raise it, or look for a leak with CLIENT LIST.";
    if clients >= limit {
        found.trouble(Impact::NoConnections, format!("refuses new clients at maxclients. {advice}"));
    } else if clients * 100 >= limit.saturating_mul(CROWDED_PERCENT) {
        found.warn(Impact::Clients, format!("has {clients} clients, and maxclients is {limit}. {advice}"));
    }
}

/// Checks the dates of the certificate in use. `now` counts from the Unix epoch.
pub fn check_certificate(validity: Validity, now: Duration, found: &mut Findings) {
    let subject = "has a TLS certificate that";
    let advice = "Replace the files; the node reads them by itself.";
    if now > validity.until {
        found
            .trouble(Impact::NoConnections, format!("{subject} has expired: new connections fail. {advice}"));
    } else if now < validity.from {
        found.trouble(
            Impact::NoConnections,
            format!("{subject} is not valid yet. Check its dates and the clock."),
        );
    } else if now > validity.chain_until {
        found.warn(Impact::Certificate, format!("{subject} depends on an expired CA. {advice}"));
    } else if now >= validity.renewal {
        let hours = (validity.chain_until - now).as_secs().div_ceil(3600);
        found.warn(
            Impact::Certificate,
            format!("has a TLS certificate or CA that expires within {hours} h. {advice}"),
        );
    }
}
