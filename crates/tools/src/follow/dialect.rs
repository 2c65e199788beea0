//! What a master's commands mean: which server it is, and the settings that their effects depend on.

use slotcast_command::dialect::origin::Origin;
use slotcast_keyspace::types::producers::Retention;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::reply::{field, lines, part, setting};
use crate::import::filter_defaults::FilterDefaults;
use crate::import::stream_defaults;

/// The version of Redis 8.0's modules.
const REDIS_8: u32 = 80000;

/// The default is that of Redis 8 without settings.
#[derive(Clone, Debug, Default)]
pub struct SourceDialect {
    /// Its JSON module decides, if it has one.
    pub origin: Origin,
    /// Its `bf-*` settings.
    pub filters: FilterDefaults,
    /// Whether it has Redis's Bloom filters, and refuses to tell those settings.
    pub hides_filters: bool,
    /// Its `stream-idmp-*` settings.
    pub streams: Retention,
}

impl SourceDialect {
    /// Asks a master.
    pub fn ask(node: &mut Connection) -> Result<Self, Failure> {
        let report = node.attempt(&["INFO", "server", "modules"])?;
        let modules = lines(&report, "module");
        let version_of = |name: &str| {
            let (_, line) =
                modules.iter().find(|(_, line)| part::<String>(line, "name").as_deref() == Some(name))?;
            Some(part::<u32>(line, "ver").unwrap_or(0))
        };
        let origin = match version_of("ReJSON") {
            Some(REDIS_8..) => Origin::Redis8,
            None if version_of("json").is_some() || field(&report, "valkey_version").is_some() => {
                Origin::Valkey
            }
            _ => Origin::Redis7,
        };
        let streams = ask_retention(node)?;
        if version_of("bf").is_none() || origin == Origin::Valkey {
            return Ok(Self { origin, streams, ..Self::default() });
        }
        let mut outage = None;
        let mut hides_filters = false;
        let filters = FilterDefaults::new(|name| {
            let value = match node.attempt(&["CONFIG", "GET", name]) {
                Ok(reply) => setting(&reply),
                Err(Failure::Lasting(_)) => None,
                Err(failure) => {
                    outage = Some(failure);
                    None
                }
            };
            hides_filters |= value.is_none();
            value
        });
        outage.map_or(Ok(Self { origin, filters, hides_filters, streams }), Err)
    }
}

/// The default stands in for settings that a master lacks or hides.
fn ask_retention(node: &mut Connection) -> Result<Retention, Failure> {
    let mut ask = |name| match node.attempt(&["CONFIG", "GET", name]) {
        Ok(reply) => Ok(setting(&reply)),
        Err(Failure::Lasting(_)) => Ok(None),
        Err(outage) => Err(outage),
    };
    let [duration, size] = stream_defaults::DIRECTIVES;
    let values = ask(duration)?.zip(ask(size)?);
    Ok(values.and_then(|(duration, size)| Retention::new(duration, size)).unwrap_or_default())
}
