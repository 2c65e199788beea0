//! Estimates the memory that the source's keys will take here, by decoding a sample of them.
//!
//! A source can be many times denser than slotcast, as with `list-compress-depth`. A few thousand keys are listed with their
//! sizes, which is cheap. Of those a few are read, each standing for an equal share of the bytes, so that many small keys do not
//! hide the large ones. What the sample does not cover is assumed to take as much as in the source.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Instant;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::version::NEWEST;
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::rdb::payload::restore;
use slotcast_keyspace::types::value::Value;
use slotcast_wire::args::encode;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::Failure;
use crate::client::reply::{bytes, elements, field, part, printable};
use crate::client::target::Target;
use crate::follow::preflight::server::{Server, sum};
use crate::follow::preflight::types::TYPES;

/// Keys that are listed, of all masters and databases together. Each database gives at least one page.
const LISTED_KEYS: u64 = 4000;
/// Keys that one SCAN asks for, and whose sizes are then asked for together; the source's clients wait meanwhile.
const PAGE: u64 = 250;
/// The shares into which the listed bytes are divided, and so the most values that are read.
const SHARES: usize = 100;
/// From one share to the next that is measured. It is coprime to [`SHARES`], so a sample that is cut short has keys of all sizes.
const STRIDE: usize = 37;
/// A larger value is not read: DUMP holds up the source's clients, and its reply counts against the source's `maxmemory`.
const MAX_VALUE_BYTES: u64 = 512 << 10;
/// A key's part of its slot's table, which [`Record::memory`] leaves out.
const TABLE_BYTES: usize = 14;

/// The memory that the source's keys need in slotcast.
#[derive(Debug, PartialEq)]
pub struct Estimate {
    pub bytes: u64,
    /// The share of them in keys without a deadline.
    pub persistent_share: f64,
    /// The share of them in databases 1 and up.
    pub numbered_share: f64,
    /// Why some or all of that is only the size in the source.
    pub doubt: Option<String>,
}

/// A key of the sample.
struct Listed {
    master: usize,
    database: u64,
    name: Vec<u8>,
    /// The share of its database's keys that have a deadline.
    volatile_share: f64,
    /// Its bytes in the source, which extrapolates them from five elements. For a compressed list that gives several times too many.
    size: u64,
    /// How many keys it stands for.
    weight: f64,
}

/// A key's exact bytes on each side, for each byte of its listed size.
#[derive(Clone, Copy)]
struct Ratio {
    there: f64,
    here: f64,
}

/// Turns to no further key after the deadline, and goes by what it has seen until then.
pub fn estimate(masters: &[Server], login: &Target, deadline: Instant) -> Estimate {
    let dataset = sum(masters.iter().map(Server::dataset));
    let volatile = masters
        .iter()
        .flat_map(|master| master.databases().into_keys().map(|database| volatile_keys(master, database)));
    let keys = sum(masters.iter().map(Server::keys)).max(1) as f64;
    let persistent_share = 1.0 - sum(volatile) as f64 / keys;
    let numbered = masters.iter().flat_map(|master| master.databases().split_off(&1).into_values());
    let numbered_share = sum(numbered) as f64 / keys;
    let unsampled = Estimate { bytes: dataset, persistent_share, numbered_share, doubt: None };
    let is_slotcast = |master: &Server| matches!(master.product(), Some(("slotcast", _)));
    if dataset == 0 || masters.iter().any(is_slotcast) {
        return unsampled;
    }
    let mut sampler = Sampler { masters, login, deadline, connections: BTreeMap::new() };
    sampler.estimate(dataset).unwrap_or_else(|why| Estimate {
        doubt: Some(format!("no sample could be read ({why})")),
        ..unsampled
    })
}

fn volatile_keys(master: &Server, database: u64) -> u64 {
    field(&master.report, &format!("db{database}")).and_then(|counts| part(&counts, "expires")).unwrap_or(0)
}

/// It has connections of its own, since a failure leaves replies unread.
struct Sampler<'a> {
    masters: &'a [Server],
    login: &'a Target,
    deadline: Instant,
    connections: BTreeMap<usize, Connection>,
}

impl Sampler<'_> {
    fn estimate(&mut self, dataset: u64) -> Result<Estimate, String> {
        let mut listed = self.list_all()?;
        listed.sort_by_key(|key| key.size);
        let stood_for = Vec::from_iter(listed.iter().map(|key| key.size as f64 * key.weight));
        let mut measured = BTreeMap::new();
        let mut ratios = Vec::new();
        let mut volatile = 0.0;
        for at in choose(&stood_for) {
            if Instant::now() >= self.deadline {
                break;
            }
            let chance = self.chance_of_deadline(&listed[at])?;
            volatile += chance;
            ratios.push(match measured.entry(at) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => *new.insert(self.measure(&listed[at], chance > 0.5)?),
            });
        }
        if ratios.is_empty() {
            return Err("no key was found in time".into());
        }
        let persistent_share = 1.0 - volatile / ratios.len() as f64;
        let keys = sum(self.masters.iter().map(Server::keys));
        let covered: f64 = stood_for.iter().sum();
        let numbered = listed.iter().zip(&stood_for).filter(|(key, _)| key.database > 0);
        let numbered_share = numbered.map(|(_, bytes)| bytes).sum::<f64>() / covered;
        Ok(Estimate { persistent_share, numbered_share, ..extrapolate(dataset, keys, covered, &ratios) })
    }

    /// 1 if the key has a deadline, and 0 if not. Where the source does not tell, the share of such keys in its database.
    fn chance_of_deadline(&mut self, key: &Listed) -> Result<f64, String> {
        match self.connection(key.master, key.database)?.attempt(&[&b"PEXPIRETIME"[..], &*key.name]) {
            Ok(OwnedFrame::Integer(-1)) => Ok(0.0),
            Ok(OwnedFrame::Integer(0..)) => Ok(1.0),
            Ok(_) | Err(Failure::Lasting(_)) => Ok(key.volatile_share),
            Err(Failure::Passing(why)) => Err(why.into()),
        }
    }

    fn connection(&mut self, master: usize, database: u64) -> Result<&mut Connection, String> {
        let node = match self.connections.entry(master) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => {
                let mut node = Connection::open(&self.masters[master].address, self.login, PATIENCE)?;
                // Where this is refused, as by Redis 7.0, each value that is read counts as used once.
                if let Err(Failure::Passing(why)) = node.attempt(&["CLIENT", "NO-TOUCH", "ON"]) {
                    return Err(why.into());
                }
                new.insert(node)
            }
        };
        node.select(database)?;
        Ok(node)
    }

    /// Keys of each database, in proportion to how many it has.
    fn list_all(&mut self) -> Result<Vec<Listed>, String> {
        let all_keys = sum(self.masters.iter().map(Server::keys));
        // Half of the time is left for the values.
        let now = Instant::now();
        let deadline = now + self.deadline.saturating_duration_since(now) / 2;
        let mut listed = Vec::new();
        for (master, server) in self.masters.iter().enumerate() {
            for (database, keys) in server.databases() {
                if Instant::now() >= deadline {
                    return Ok(listed);
                }
                let wanted = keys.saturating_mul(LISTED_KEYS).div_ceil(all_keys);
                let sizes = list(self.connection(master, database)?, wanted, deadline)?;
                let volatile_share = volatile_keys(server, database) as f64 / keys as f64;
                let weight = keys as f64 / sizes.len() as f64;
                for (name, size) in sizes {
                    listed.push(Listed { master, database, name, volatile_share, size, weight });
                }
            }
        }
        Ok(listed)
    }

    /// `None`: the value is too large, unreadable or gone.
    fn measure(&mut self, key: &Listed, expires: bool) -> Result<Option<Ratio>, String> {
        if key.size > MAX_VALUE_BYTES {
            return Ok(None);
        }
        let node = self.connection(key.master, key.database)?;
        // Another module need not tell the size of its values.
        let kind = printable(bytes(&node.command(&[&b"TYPE"[..], &*key.name])?));
        if !TYPES.contains(&&*kind) {
            return Ok(None);
        }
        // An element that the listed size has missed may be huge.
        let exact = size(&node.command(&[&b"MEMORY"[..], b"USAGE", &key.name, b"SAMPLES", b"0"])?);
        let Some(exact @ ..=MAX_VALUE_BYTES) = exact else { return Ok(None) };
        let payload = node.command(&[&b"DUMP"[..], &*key.name])?;
        let expires_at = expires.then_some(1);
        let record = match restore(bytes(&payload), NEWEST) {
            Ok(Value::Bytes(value)) => Record::inline(&key.name, &value, expires_at),
            Ok(value) => Record::of(&key.name, value, expires_at),
            Err(_) => return Ok(None),
        };
        // The key was chosen by its listed size, so dividing by that cancels the error in it.
        let listed = key.size as f64;
        Ok(Some(Ratio {
            there: exact as f64 / listed,
            here: (record.memory() + TABLE_BYTES) as f64 / listed,
        }))
    }
}

/// About so many keys of the selected database, with their sizes. SCAN goes by the hashes of the names, so its first keys are as
/// good as random ones. RANDOMKEY would not return before it has deleted all the expired keys that it meets.
fn list(node: &mut Connection, wanted: u64, deadline: Instant) -> Result<Vec<(Vec<u8>, u64)>, String> {
    let count = wanted.min(PAGE).to_string();
    let mut sizes = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let page = node.command(&["SCAN", &cursor, "COUNT", &count])?;
        let [next, names] = elements(&page) else { return Err("an unknown reply to SCAN".into()) };
        let mut requests = Vec::new();
        for name in elements(names) {
            encode([&b"MEMORY"[..], b"USAGE", bytes(name)].iter(), &mut requests);
        }
        node.send(&requests)?;
        for name in elements(names) {
            if let Some(size) = size(&node.result()?) {
                sizes.push((bytes(name).to_vec(), size));
            }
        }
        cursor = printable(bytes(next));
        if cursor == "0" || sizes.len() as u64 >= wanted || Instant::now() >= deadline {
            return Ok(sizes);
        }
    }
}

/// The reply of MEMORY USAGE; `None`: the key is gone.
fn size(reply: &OwnedFrame) -> Option<u64> {
    match reply {
        OwnedFrame::Integer(size @ 1..) => Some(*size as u64),
        _ => None,
    }
}

/// For each share of these bytes, the index of the key in its middle.
fn choose(stood_for: &[f64]) -> Vec<usize> {
    let mut total = 0.0;
    let mut ends = Vec::new();
    for bytes in stood_for {
        total += bytes;
        ends.push(total);
    }
    let middles = (0..SHARES).map(|turn| ((turn * STRIDE % SHARES) as f64 + 0.5) * total / SHARES as f64);
    middles.map(|middle| ends.partition_point(|end| *end <= middle)).filter(|at| *at < ends.len()).collect()
}

/// `covered`: the bytes that the listed keys stand for. Only the measured shares are replaced. The rest of `dataset` is large values,
/// rare ones, or buffers that Redis counts as data.
fn extrapolate(dataset: u64, keys: u64, covered: f64, ratios: &[Option<Ratio>]) -> Estimate {
    let share = covered / ratios.len() as f64;
    let there: f64 = ratios.iter().flatten().map(|ratio| ratio.there * share).sum();
    let here: f64 = ratios.iter().flatten().map(|ratio| ratio.here * share).sum();
    // A rare large key that was listed by chance stands for more than there is.
    let excess = (there / dataset as f64).max(1.0);
    // A key's size in the source may leave out its part of the table, which `here` has already.
    let tables = keys as f64 * TABLE_BYTES as f64;
    let assumed = (dataset as f64 - there - tables).max(0.0);
    let bytes = here / excess + assumed;
    let is_doubtful = assumed > (bytes / 4.0).max(MAX_VALUE_BYTES as f64);
    let doubt = is_doubtful.then(|| {
        format!("{:.0} % of that was not measured, such as large or rare values", assumed / bytes * 100.0)
    });
    Estimate { bytes: bytes.round() as u64, persistent_share: 1.0, numbered_share: 0.0, doubt }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn keys_are_chosen_by_their_bytes() {
        let mut stood_for = vec![1.0; 1000];
        stood_for.push(3000.0);
        let chosen = choose(&stood_for);
        let large = |chosen: &[usize]| chosen.iter().filter(|at| **at == 1000).count();
        assert_eq!((chosen.len(), large(&chosen)), (SHARES, 75));
        assert!((6..=8).contains(&large(&chosen[..10])), "the first few are a fair sample too");
        assert!(choose(&[]).is_empty());
    }

    #[test]
    fn only_what_was_measured_is_scaled() {
        let of = |covered: u64, ratios: &[Option<f64>]| {
            let exact = ratios.iter().map(|here| here.map(|here| Ratio { there: 1.0, here }));
            let estimate = extrapolate(100 * MIB, 0, (covered * MIB) as f64, &Vec::from_iter(exact));
            (estimate.bytes / MIB, estimate.doubt.is_some())
        };
        assert_eq!(of(100, &[Some(0.5), Some(7.5)]), (400, false));
        assert_eq!(of(100, &[Some(0.5), None]), (75, true));
        assert_eq!(of(10, &[Some(5.0)]), (140, true));
        assert_eq!(of(900, &[Some(2.0)]), (200, false), "a rare large key was listed by chance");
        let overstated = [Some(Ratio { there: 0.25, here: 2.0 })];
        assert_eq!(extrapolate(100 * MIB, 0, (400 * MIB) as f64, &overstated).bytes, 800 * MIB);
    }
}
