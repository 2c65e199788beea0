//! The scripts that a keyspace knows, by the SHA1 of their text: what EVALSHA means.
//!
//! Each [`Origin`] has an LRU queue and a limit of its own, so the texts of EVAL never displace a loaded script. The queues are
//! replicated state: a change of a limit needs a new format version.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use slotcast_base::version;

/// Texts of EVAL kept at once; beyond it the one used longest ago goes, and EVALSHA of it answers NOSCRIPT, as after a restart.
const MAX_SCRIPTS: usize = 2000;

/// Bytes of those texts, unless one alone is longer; treated the same.
const MAX_BYTES: usize = 64 << 20;

/// Bytes of loaded scripts with their overhead, unless one alone is longer. Beyond it the one used longest ago goes, with a warning.
/// A refusal would last until SCRIPT FLUSH, also across restarts, and would hit every client that loads its scripts on NOSCRIPT.
const MAX_LOADED_BYTES: usize = 65 << 20;

/// Bytes that a loaded script counts beside its text: its SHA1, and its share of two hash tables and a queue.
const OVERHEAD: usize = 512;

// All texts of unknown origin must fit when they become loaded scripts.
const _: () = assert!(MAX_BYTES + MAX_SCRIPTS * OVERHEAD <= MAX_LOADED_BYTES);

/// A SHA1 as EVALSHA takes it: 40 digits in lower case.
pub type Sha = Arc<str>;

/// How a text came into the cache. A text that came in several ways has the greatest of their origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// By EVAL, or from another shard for an EVALSHA.
    Eval,
    /// Before [`version::SCRIPT_ORIGINS`]. Such texts have the limits of EVAL. Any of them may have been loaded, so they all count
    /// as loaded from the moment that a text with a known origin is added.
    Unknown,
    /// By SCRIPT LOAD.
    Load,
}

impl Origin {
    /// The origin that a log entry with these rules records.
    pub fn under(self, rules: u16) -> Origin {
        if rules >= version::SCRIPT_ORIGINS { self } else { Origin::Unknown }
    }
}

/// A script cache.
#[derive(Default)]
pub struct Sources(Mutex<Known>);

/// How much a script cache holds.
pub struct Usage {
    /// The number of texts.
    pub scripts: usize,
    /// Their total length.
    pub bytes: usize,
}

#[derive(Clone, Default)]
struct Known {
    scripts: HashMap<Sha, Script>,
    /// EVAL brings the text each time; to find it costs a fifth of working its SHA1 out.
    by_text: HashMap<Arc<[u8]>, Sha>,
    /// Indexed by [`Origin`].
    queues: [Queue; 3],
    /// Loaded scripts that this replica has evicted.
    evicted_loaded: u64,
}

#[derive(Clone)]
struct Script {
    sha: Sha,
    text: Arc<[u8]>,
    origin: Origin,
    /// Its queue's clock at its last use.
    used: u64,
}

/// The scripts of one origin.
#[derive(Clone, Default)]
struct Queue {
    by_use: BTreeMap<u64, Sha>,
    /// Of their texts.
    bytes: usize,
    /// Counts uses in the unit of the queue's limit: bytes for loaded scripts, otherwise scripts.
    clock: u64,
}

impl Queue {
    fn push(&mut self, script: &mut Script) {
        self.clock += if script.origin == Origin::Load { (script.text.len() + OVERHEAD) as u64 } else { 1 };
        script.used = self.clock;
        self.by_use.insert(script.used, script.sha.clone());
        self.bytes += script.text.len();
    }

    fn remove(&mut self, script: &Script) {
        self.by_use.remove(&script.used);
        self.bytes -= script.text.len();
    }

    /// The script to evict, if the queue exceeds the limits of `origin`.
    fn victim(&self, origin: Origin) -> Option<&Sha> {
        let count = self.by_use.len();
        let is_over = match origin {
            Origin::Load => self.bytes + count * OVERHEAD > MAX_LOADED_BYTES,
            Origin::Eval | Origin::Unknown => count > MAX_SCRIPTS || self.bytes > MAX_BYTES,
        };
        if is_over && count > 1 { self.by_use.values().next() } else { None }
    }
}

impl Known {
    /// Counts a use of a script, and raises its origin to at least `origin`.
    fn touch(&mut self, sha: &str, origin: Origin) -> Option<&Script> {
        let script = self.scripts.get_mut(sha)?;
        self.queues[script.origin as usize].remove(script);
        script.origin = script.origin.max(origin);
        self.queues[script.origin as usize].push(script);
        Some(script)
    }

    fn insert(&mut self, text: &[u8], origin: Origin) -> Sha {
        let sha = Sha::from(sha_of(text));
        let mut script = Script { sha: sha.clone(), text: text.into(), origin, used: 0 };
        self.queues[origin as usize].push(&mut script);
        self.by_text.insert(script.text.clone(), sha.clone());
        self.scripts.insert(sha.clone(), script);
        sha
    }

    fn count_unknown_as_loaded(&mut self) {
        while let Some((_, sha)) = self.queues[Origin::Unknown as usize].by_use.pop_first() {
            self.touch(&sha, Origin::Load);
            self.evict(Origin::Load);
        }
    }

    fn evict(&mut self, origin: Origin) {
        let queue = &mut self.queues[origin as usize];
        while let Some(script) = queue.victim(origin).and_then(|sha| self.scripts.remove(sha)) {
            queue.remove(&script);
            self.by_text.remove(&script.text);
            if origin == Origin::Load {
                self.evicted_loaded += 1;
                if self.evicted_loaded.is_power_of_two() {
                    tracing::warn!(
                        evicted = self.evicted_loaded,
                        "loaded scripts exceed {} MiB, so the least recently used are evicted: pass values in ARGV, not in a script's text",
                        MAX_LOADED_BYTES >> 20
                    );
                }
            }
        }
    }
}

/// The SHA1 of a text, in digits.
pub fn sha_of(text: &[u8]) -> String {
    digits_of(text).into_iter().map(char::from).collect()
}

/// The same without an allocation.
pub(crate) fn digits_of(text: &[u8]) -> [u8; 40] {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    let half = |at: usize| digest.as_ref()[at / 2] >> (4 - at % 2 * 4) & 15;
    std::array::from_fn(|at| b"0123456789abcdef"[usize::from(half(at))])
}

impl Sources {
    /// Remembers a text; its SHA1.
    pub fn add(&self, text: &[u8], origin: Origin) -> Sha {
        let mut known = self.0.lock();
        if origin != Origin::Unknown {
            known.count_unknown_as_loaded();
        }
        let sha = match known.by_text.get(text).cloned() {
            Some(sha) => {
                known.touch(&sha, origin);
                sha
            }
            None => known.insert(text, origin),
        };
        known.evict(origin);
        sha
    }

    /// The text that has this SHA1, in any case. `is_use`: it is about to be used, which every copy has to know of.
    pub fn find(&self, sha: &[u8], is_use: bool) -> Option<(Sha, Arc<[u8]>)> {
        let digits = <[u8; 40]>::try_from(sha).ok()?.map(|digit| digit.to_ascii_lowercase());
        let digits = std::str::from_utf8(&digits).ok()?;
        let mut known = self.0.lock();
        let script = if is_use { known.touch(digits, Origin::Eval) } else { known.scripts.get(digits) }?;
        Some((script.sha.clone(), script.text.clone()))
    }

    /// Whether a script is halfway to its eviction: uses or additions of more than half its queue's limit have been counted since
    /// its last. False of one that is not known.
    pub fn is_aging(&self, sha: &str) -> bool {
        let known = self.0.lock();
        known.scripts.get(sha).is_some_and(|script| {
            let limit = if script.origin == Origin::Load { MAX_LOADED_BYTES } else { MAX_SCRIPTS };
            known.queues[script.origin as usize].clock - script.used > limit as u64 / 2
        })
    }

    /// All texts. Adding them in this order to an empty cache gives the same origins and the same order of eviction.
    pub fn all(&self) -> Vec<(Arc<[u8]>, Origin)> {
        let known = self.0.lock();
        [Origin::Load, Origin::Eval, Origin::Unknown]
            .into_iter()
            .flat_map(|origin| known.queues[origin as usize].by_use.values())
            .filter_map(|sha| known.scripts.get(sha))
            .map(|script| (script.text.clone(), script.origin))
            .collect()
    }

    /// How much the cache holds, in constant time.
    pub fn usage(&self) -> Usage {
        let known = self.0.lock();
        Usage { scripts: known.scripts.len(), bytes: known.queues.iter().map(|queue| queue.bytes).sum() }
    }

    /// The scripts that were used last, at most [`MAX_SCRIPTS`] of each origin.
    pub fn recent(&self) -> Vec<Sha> {
        let known = self.0.lock();
        known.queues.iter().flat_map(|queue| queue.by_use.values().rev().take(MAX_SCRIPTS)).cloned().collect()
    }

    /// Becomes a copy of another cache, with which it shares the texts.
    pub fn copy_from(&self, other: &Sources) {
        let copy = other.0.lock().clone();
        *self.0.lock() = copy;
    }

    /// Takes the place of what is here.
    pub fn succeed_by(&self, others: &Sources) {
        std::mem::swap(&mut *self.0.lock(), &mut *others.0.lock());
    }

    /// Forgets all.
    pub fn clear(&self) {
        *self.0.lock() = Known::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_found_by_its_sha_until_many_others_were_used() {
        let sources = Sources::default();
        let sha = sources.add(b"return 1", Origin::Eval);
        assert_eq!(&*sha, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(sources.find(sha.to_uppercase().as_bytes(), true).unwrap().1[..], b"return 1"[..]);
        assert!(sources.find(b"e0", true).is_none());
        let other = sources.add(b"return 2", Origin::Eval);
        for n in 0..MAX_SCRIPTS - 1 {
            sources.find(sha.as_bytes(), true);
            sources.add(format!("return '{n}'").as_bytes(), Origin::Eval);
        }
        assert!(
            sources.find(sha.as_bytes(), true).is_some() && sources.find(other.as_bytes(), true).is_none()
        );
        sources.clear();
        assert!(sources.find(sha.as_bytes(), true).is_none());
    }

    #[test]
    fn a_script_ages_until_its_use_is_counted() {
        let sources = Sources::default();
        let (sha, other) = (sources.add(b"return 1", Origin::Eval), sources.add(b"return 2", Origin::Eval));
        for _ in 1..MAX_SCRIPTS / 2 {
            sources.find(other.as_bytes(), true);
        }
        assert!(!sources.is_aging(&sha));
        sources.add(b"return 3", Origin::Eval);
        sources.find(sha.as_bytes(), false);
        assert!(sources.is_aging(&sha) && !sources.is_aging(&other) && !sources.is_aging("unknown"));
        sources.find(sha.as_bytes(), true);
        assert!(!sources.is_aging(&sha));
    }

    /// Adds `count` new texts of about `length` bytes.
    fn flood(sources: &Sources, origin: Origin, count: usize, length: usize) {
        let padding = " ".repeat(length);
        for n in 0..count {
            sources.add(format!("{origin:?}{n}{padding}").as_bytes(), origin);
        }
    }

    fn knows(sources: &Sources, sha: &Sha) -> bool {
        sources.find(sha.as_bytes(), false).is_some()
    }

    #[test]
    fn evals_displace_no_text_that_may_have_been_loaded() {
        use Origin::{Eval, Load, Unknown};
        for (count, length) in [(MAX_SCRIPTS, 0), (1, MAX_BYTES)] {
            let sources = Sources::default();
            let kept = [[Unknown, Unknown], [Load, Unknown], [Load, Eval], [Eval, Load]].map(|origins| {
                let text = format!("{origins:?}");
                sources.add(text.as_bytes(), origins[0]);
                sources.add(text.as_bytes(), origins[1])
            });
            let evicted = sources.add(b"return 1", Eval);
            flood(&sources, Eval, count, length);
            assert!(kept.iter().all(|sha| knows(&sources, sha) && !sources.is_aging(sha)));
            assert!(!knows(&sources, &evicted));
            assert_eq!(sources.usage().scripts, kept.len() + count);
        }
    }

    #[test]
    fn entries_of_version_7_share_one_limit() {
        let sources = Sources::default();
        let sha = sources.add(b"return 1", Origin::Load.under(7));
        flood(&sources, Origin::Eval.under(7), MAX_SCRIPTS - 1, 0);
        assert!(knows(&sources, &sha));
        sources.add(b"return 2", Origin::Eval.under(7));
        assert!(!knows(&sources, &sha));
    }

    #[test]
    fn loaded_scripts_are_bounded_in_bytes_with_their_overhead() {
        let sources = Sources::default();
        let used = sources.add(b"return 1", Origin::Load);
        let unused = sources.add(b"return 2", Origin::Load);
        flood(&sources, Origin::Load, 1, MAX_BYTES - (1 << 20));
        flood(&sources, Origin::Load, 3000, 0);
        assert!(knows(&sources, &unused) && sources.is_aging(&used));
        // A leader logs the use of an aging script in this way.
        sources.add(b"return 1", Origin::Eval);
        flood(&sources, Origin::Load, 1500, 1);
        assert!(knows(&sources, &used) && !knows(&sources, &unused));
    }

    #[test]
    fn adding_all_texts_rebuilds_the_cache() {
        let sources = Sources::default();
        for origin in [Origin::Eval, Origin::Load, Origin::Unknown] {
            flood(&sources, origin, 3, 0);
            flood(&sources, origin, 1, 0);
        }
        let rebuilt = Sources::default();
        for (text, origin) in sources.all() {
            rebuilt.add(&text, origin);
        }
        assert_eq!(rebuilt.all(), sources.all());
    }
}
