//! The limit of open files: raised as far as it may be, and shared out so that clients cannot take what the log and the bus need.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use slotcast_base::platform;
use slotcast_config::Config;
use slotcast_config::setting::Startup;
use tracing::warn;

/// The limit is raised no further: the system's own may be lower than an unlimited hard limit says.
const MOST: u64 = 1 << 20;
/// For the standard streams, pollers, listeners, certificates, `dump.rdb` and scrapes.
const FOR_NODE: usize = 48;
/// For the log, snapshots, and six connections to each of twenty nodes.
const FOR_CLUSTER: usize = 192;

/// Raises the limit, lowers `maxclients` to what fits it, and has CONFIG SET refuse more.
pub fn share_out(config: &Config) {
    let (limit, reserved) = (raise(), reserved(&config.startup));
    let (wanted, fitting) = (config.live().maxclients, fitting(limit, reserved));
    if wanted > fitting && config.set(&[("maxclients", fitting.to_string())]).is_ok() {
        warn!(
            "maxclients is {fitting} instead of {wanted}: the limit of open files is {limit}. For more, raise it to {} (ulimit -n)",
            wanted + reserved
        );
    }
    config.guard("maxclients", move |live| {
        let fitting = self::fitting(raise(), reserved);
        match live.maxclients <= fitting {
            true => Ok(()),
            false => Err(format!(
                "The operating system is not able to handle the specified number of clients, try with {fitting}"
            )),
        }
    });
}

/// The limit, once it is as high as it may be.
fn raise() -> usize {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return usize::MAX };
    let wanted = hard.min(MOST).min(platform::MAX_OPEN_FILES);
    let is_raised = soft < wanted && setrlimit(Resource::RLIMIT_NOFILE, wanted, hard).is_ok();
    usize::try_from(if is_raised { wanted } else { soft }).unwrap_or(usize::MAX)
}

fn reserved(startup: &Startup) -> usize {
    FOR_NODE + if startup.cluster_enabled { FOR_CLUSTER } else { 0 }
}

/// Under a very low limit clients still get a quarter: what lacks a descriptor is tried again.
fn fitting(limit: usize, reserved: usize) -> usize {
    limit.saturating_sub(reserved).max(limit / 4).max(1)
}
