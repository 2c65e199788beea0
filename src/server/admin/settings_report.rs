//! What a node tells the others of its settings: for CLUSTER HEALTH, and for nodes that compare their own.

use parking_lot::Mutex;
use slotcast_config::Config;
use slotcast_config::scope;
use slotcast_config::setting::{Choice, EvictionPolicy, Live};
use slotcast_net::bus::Bus;
use slotcast_session::context::Context;
use slotcast_session::users::filing::{digest, digest_of_all, short_hash};
use slotcast_topology::Shape;
use slotcast_topology::health::settings::{MAX_USERS, Settings, size};
use slotcast_topology::memory_settings::{Limit, MemorySettings, exceeds};

/// Bytes of a user's name that are shown.
const LONGEST_NAME: usize = 64;

/// What the tasks that compare settings have found.
#[derive(Default)]
pub struct SettingsReport {
    /// What was wanted of this node at its start; `None`: it has not asked the others yet.
    pub inherited: Mutex<Option<Limit>>,
    /// See [`Settings::users_file`].
    pub users_file: Mutex<Option<(u64, String)>>,
    /// The first users whose configuration is overridden, as they are [shown](printable).
    pub overridden: Mutex<Vec<String>>,
}

impl SettingsReport {
    /// The report as of now.
    pub fn make(&self, context: &Context, bus: &Bus) -> Settings {
        let (config, table) = (&context.config, context.users.table());
        let hidden = [
            ("rename-command", config.startup.renames.canonical()),
            ("sentinel-password", config.startup.sentinel_password.join("\n")),
        ];
        let (memory, secrets) = (self.memory(config), bus.secret().fingerprints());
        let mut remarks = memory_remarks(context, &memory);
        let overridden = self.overridden.lock().join(", ");
        if !overridden.is_empty() {
            remarks.push(format!(
                "ACL commands override what the configuration says of these users: {overridden}. Make it agree with ACL LIST, or \
                 apply it with ACL LOAD."
            ));
        }
        if secrets[0] != secrets[1] {
            remarks.push(
                "a former cluster secret is still accepted. Restart each node with the new one alone, and replace or forget nodes that are lost.".into(),
            );
        }
        let is_apart =
            context.view().is_some_and(|view| view.topology.nodes.is_empty() || !view.unreachable.is_empty());
        if is_apart && bus.has_met_other_secret() {
            remarks.push(
                "a node that does not answer has another cluster-secret (or, without one, requirepass)."
                    .into(),
            );
        }
        Settings {
            plain: config
                .matching(&scope::agreed())
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            hidden: hidden.map(|(name, value)| (name.to_owned(), short_hash(value.as_bytes()))).into(),
            memory,
            all_users: (!table.is_behind).then(|| digest_of_all(table.rules())),
            users: table
                .rules()
                .take(MAX_USERS)
                .map(|(name, rules)| (printable(name), digest(rules)))
                .collect(),
            users_file: self.users_file.lock().clone(),
            secrets,
            remarks,
            shape: Some(Shape {
                shards: config.startup.cluster_shards,
                copies: config.startup.cluster_copies,
            }),
        }
    }

    /// Its part about memory.
    pub fn memory(&self, config: &Config) -> MemorySettings {
        let (configured, running) = (limit(&config.configured), limit(&config.live()));
        let inherited = self.inherited.lock().clone();
        let source =
            |name| if config.was_set(name) { &running } else { inherited.as_ref().unwrap_or(&configured) };
        let wanted =
            Limit { bytes: source("maxmemory").bytes, policy: source("maxmemory-policy").policy.clone() };
        MemorySettings { configured, wanted, running, is_settled: inherited.is_some() }
    }
}

/// A user's name, fit for a sentence.
pub fn printable(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(LONGEST_NAME)]).escape_debug().to_string()
}

fn limit(live: &Live) -> Limit {
    let bytes = if live.maxmemory == 0 { u64::MAX } else { live.maxmemory };
    Limit { bytes, policy: live.maxmemory_policy.word().to_owned() }
}

/// A CONFIG SET on this node is worth a remark only where losing it would lose keys.
fn memory_remarks(context: &Context, memory: &MemorySettings) -> Vec<String> {
    let all = [&memory.configured, &memory.wanted, &memory.running];
    let would_evict = context.config.configured.maxmemory_policy != EvictionPolicy::NoEviction;
    let settings = [
        ("maxmemory", all.map(|limit| size(limit.bytes)), exceeds(context.used_memory(), all[0].bytes)),
        ("maxmemory-policy", all.map(|limit| limit.policy.clone()), would_evict),
    ];
    let remarks = settings.into_iter().filter_map(|(name, [configured, wanted, running], is_risky)| {
        if wanted != running {
            return Some(format!(
                "{name} {wanted} waits until most nodes have it, and {running} holds meanwhile. CONFIG SET applies it now."
            ));
        }
        (configured != running && (is_risky || !context.config.was_set(name))).then(|| {
            format!(
                "{name} is {running} by CONFIG SET, and {configured} in the configuration. Edit that, or it returns when all \
                 nodes restart at once."
            )
        })
    });
    remarks.collect()
}
