//! The scripts that a keyspace knows, by the SHA1 of their text: what EVALSHA means.

use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// Scripts kept at once; beyond it the one used longest ago goes, and EVALSHA of it answers NOSCRIPT, as after a restart.
const MAX_SCRIPTS: usize = 2000;

/// Bytes of their texts, unless one alone is longer; treated the same.
const MAX_BYTES: usize = 64 << 20;

/// A SHA1 as EVALSHA takes it: 40 digits in lower case.
pub type Sha = Arc<str>;

/// See the module's documentation.
#[derive(Default)]
pub struct Sources(Mutex<Known>);

#[derive(Default)]
struct Known {
    scripts: HashMap<Sha, Script>,
    /// EVAL brings the text each time; to find it costs a fifth of working its SHA1 out.
    by_text: HashMap<Arc<[u8]>, Sha>,
    /// Of all texts.
    bytes: usize,
    /// Counts uses.
    clock: u64,
}

struct Script {
    sha: Sha,
    text: Arc<[u8]>,
    used: u64,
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
    pub fn add(&self, text: &[u8]) -> Sha {
        let mut known = self.0.lock();
        let known = &mut *known;
        known.clock += 1;
        if let Some(sha) = known.by_text.get(text) {
            if let Some(script) = known.scripts.get_mut(sha) {
                script.used = known.clock;
            }
            return sha.clone();
        }
        let (sha, text): (Sha, Arc<[u8]>) = (sha_of(text).into(), text.into());
        known.bytes += text.len();
        known.by_text.insert(text.clone(), sha.clone());
        known.scripts.insert(sha.clone(), Script { sha: sha.clone(), text, used: known.clock });
        while known.scripts.len() > MAX_SCRIPTS || known.bytes > MAX_BYTES && known.scripts.len() > 1 {
            let oldest = known.scripts.iter().min_by_key(|(_, script)| script.used);
            let Some(oldest) = oldest.map(|(sha, _)| sha.clone()) else { break };
            let Some(gone) = known.scripts.remove(&oldest) else { break };
            known.by_text.remove(&gone.text);
            known.bytes -= gone.text.len();
        }
        sha
    }

    /// The text that has this SHA1, in any case. `is_use`: it is about to be used, which every copy has to know of.
    pub fn find(&self, sha: &[u8], is_use: bool) -> Option<(Sha, Arc<[u8]>)> {
        let digits = <[u8; 40]>::try_from(sha).ok()?.map(|digit| digit.to_ascii_lowercase());
        let digits = std::str::from_utf8(&digits).ok()?;
        let mut known = self.0.lock();
        let known = &mut *known;
        let script = known.scripts.get_mut(digits)?;
        if is_use {
            known.clock += 1;
            script.used = known.clock;
        }
        Some((script.sha.clone(), script.text.clone()))
    }

    /// Whether a script is halfway to its eviction: more than half of [`MAX_SCRIPTS`] uses or additions have been counted
    /// since its last. False of one that is not known.
    pub fn is_aging(&self, sha: &str) -> bool {
        let known = self.0.lock();
        known.scripts.get(sha).is_some_and(|script| known.clock - script.used > MAX_SCRIPTS as u64 / 2)
    }

    /// All texts, the one used longest ago first: added in this order, they go in this order.
    pub fn all(&self) -> Vec<Arc<[u8]>> {
        let known = self.0.lock();
        let mut scripts: Vec<&Script> = known.scripts.values().collect();
        scripts.sort_unstable_by_key(|script| script.used);
        scripts.into_iter().map(|script| script.text.clone()).collect()
    }

    /// The SHA1 of each, and the bytes of its text.
    pub fn sizes(&self) -> Vec<(Sha, usize)> {
        self.0.lock().scripts.iter().map(|(sha, script)| (sha.clone(), script.text.len())).collect()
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
        let sha = sources.add(b"return 1");
        assert_eq!(&*sha, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(sources.find(sha.to_uppercase().as_bytes(), true).unwrap().1[..], b"return 1"[..]);
        assert!(sources.find(b"e0", true).is_none());
        let other = sources.add(b"return 2");
        for n in 0..MAX_SCRIPTS - 1 {
            sources.find(sha.as_bytes(), true);
            sources.add(format!("return '{n}'").as_bytes());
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
        let (sha, other) = (sources.add(b"return 1"), sources.add(b"return 2"));
        for _ in 1..MAX_SCRIPTS / 2 {
            sources.find(other.as_bytes(), true);
        }
        assert!(!sources.is_aging(&sha));
        sources.add(b"return 3");
        sources.find(sha.as_bytes(), false);
        assert!(sources.is_aging(&sha) && !sources.is_aging(&other) && !sources.is_aging("unknown"));
        sources.find(sha.as_bytes(), true);
        assert!(!sources.is_aging(&sha));
    }
}
