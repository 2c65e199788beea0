//! One connection as CLIENT LIST and CLIENT INFO print it.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::time::Millis;

use crate::shared::clients::{Client, Profile};
use crate::state::tracking::Scope;

/// One line, its end included. Fields that mean nothing here (there is no file descriptor to show)
/// have the value that says so.
pub fn line(client: &Client, now: Millis) -> String {
    let profile = client.profile.lock();
    let seconds = |since: Millis| now.saturating_sub(since) / 1000;
    let (unsent, queued, holdings) = (client.unsent.load(Relaxed), client.share.queued(), profile.holdings);
    // Replies the socket has not taken are one buffer, pushes behind them another.
    let buffers = usize::from(unsent > 0) + usize::from(queued > 0);
    let [channels, patterns, shard_channels] = profile.subscriptions;
    format!(
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={shard_channels} \
         multi={} qbuf={} qbuf-free={} argv-mem=0 multi-mem={} rbs=0 rbp=0 obl={unsent} oll={buffers} omem={} tot-mem={} \
         events=r \
         cmd={} user={} redir={} resp={} lib-name={} lib-ver={}\n",
        client.id,
        shown(&profile, client.addr),
        shown(&profile, client.local_addr),
        profile.name,
        seconds(client.since),
        seconds(client.last_active.load(Relaxed)),
        flags(&profile),
        profile.database,
        profile.multi,
        holdings.input,
        holdings.input_free,
        holdings.transaction,
        holdings.output as u64 + queued,
        client.share.bytes(),
        if profile.last_command.is_empty() { "NULL" } else { profile.last_command },
        profile.user,
        profile.tracking.redirection(),
        profile.resp,
        profile.lib_name,
        profile.lib_version,
    )
}

/// An end of a connection. Both ends at a Unix socket are its path.
pub fn shown(profile: &Profile, address: std::net::SocketAddr) -> String {
    profile.unix_socket.as_ref().map_or_else(|| address.to_string(), |path| format!("{path}:0"))
}

/// The letters of the field `flags`.
pub fn flags(profile: &Profile) -> String {
    let set = [
        (profile.monitors, 'O'),
        (profile.multi >= 0, 'x'),
        (profile.waits(), 'b'),
        (profile.is_subscriber(), 'P'),
        (profile.tracking.on, 't'),
        (profile.redirect_broken, 'R'),
        (profile.tracking.scope == Scope::Broadcast, 'B'),
        (profile.unix_socket.is_some(), 'U'),
        (profile.readonly, 'r'),
        (profile.no_evict, 'e'),
        (profile.no_touch, 'T'),
    ];
    let flags: String = set.iter().filter(|(set, _)| *set).map(|(_, letter)| letter).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
