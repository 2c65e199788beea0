//! What the nodes of a cluster know and nobody else does, as keys to prove it with.

use std::num::NonZeroU32;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ring::{hmac, pbkdf2};

/// Bytes of a proof.
pub const PROOF: usize = 32;
/// Secrets that are valid at once: the one in use and, while it is being changed, the one before.
pub const AT_ONCE: usize = 2;

/// Makes each guess at a password that was overheard this much dearer; costs a node some 20 ms at its start.
const ROUNDS: NonZeroU32 = NonZeroU32::new(50_000).expect("not zero");
const SALT: &[u8] = b"slotcast node bus";

/// What is derived from one secret. Whoever has it can act as a node.
pub type Key = [u8; PROOF];
/// That of no secret.
pub const OPEN: Key = [0; PROOF];

/// The cluster's secret. A cheap handle that its clones share; printing it tells nothing.
#[derive(Clone, Debug)]
pub struct Secret(Arc<ArcSwap<[hmac::Key; AT_ONCE]>>);

impl Secret {
    /// From the operator's words: the secret in use, and one that is still accepted. None or an empty one: whoever
    /// reaches the bus is let in.
    pub fn new(words: &[impl AsRef<str>]) -> Secret {
        let word = |at: usize| words.get(at).map_or("", |word| word.as_ref());
        let current = derive(word(0));
        let former = if words.len() > 1 { derive(word(1)) } else { current };
        Secret::of([current, former])
    }

    /// From the key in use, and one that is still accepted.
    pub fn of(keys: [Key; AT_ONCE]) -> Secret {
        Secret(Arc::new(ArcSwap::from_pointee(keys.map(signing))))
    }

    /// Changes it for the handshakes to come. Open connections stay.
    pub fn replace(&self, keys: [Key; AT_ONCE]) {
        self.0.store(Arc::new(keys.map(signing)));
    }

    /// For nodes to compare their keys. They tell no more than an overheard handshake does.
    pub fn fingerprints(&self) -> [u64; AT_ONCE] {
        self.prove(b"fingerprint").map(|proof| u64::from_be_bytes(std::array::from_fn(|at| proof[at])))
    }

    /// No secret.
    pub fn none() -> Secret {
        Secret::new(&[""; 0])
    }

    /// Proofs by each secret that `message` comes from somebody who knows it.
    pub fn prove(&self, message: &[u8]) -> [[u8; PROOF]; AT_ONCE] {
        self.0.load().each_ref().map(|key| proof(key, message))
    }

    /// If one of `proofs` holds: the answer to it, a proof of `reply` by the secret that both know.
    pub fn answer(
        &self,
        message: &[u8],
        proofs: &[[u8; PROOF]; AT_ONCE],
        reply: &[u8],
    ) -> Option<[u8; PROOF]> {
        let holds = |key: &&hmac::Key| proofs.iter().any(|proof| hmac::verify(key, message, proof).is_ok());
        self.0.load().iter().find(holds).map(|key| proof(key, reply))
    }

    /// Whether this proof of `message` is by one of the secrets.
    pub fn is_proven(&self, message: &[u8], proof: &[u8; PROOF]) -> bool {
        self.0.load().iter().any(|key| hmac::verify(key, message, proof).is_ok())
    }
}

/// The key of a secret. Slow on purpose.
pub fn derive(word: &str) -> Key {
    let mut bytes = OPEN;
    if !word.is_empty() {
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, SALT, word.as_bytes(), &mut bytes);
    }
    bytes
}

fn signing(key: Key) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &key)
}

fn proof(key: &hmac::Key, message: &[u8]) -> [u8; PROOF] {
    let mut bytes = [0; PROOF];
    bytes.copy_from_slice(hmac::sign(key, message).as_ref());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn know_each_other(one: &Secret, other: &Secret) -> bool {
        let answer = other.answer(b"question", &one.prove(b"question"), b"reply");
        answer.is_some_and(|answer| one.is_proven(b"reply", &answer))
    }

    #[test]
    fn only_who_has_the_secret_can_prove_it() {
        let [a, b, open] = [Secret::new(&["a"]), Secret::new(&["b"]), Secret::none()];
        assert!(know_each_other(&a, &a) && know_each_other(&open, &Secret::new(&[""])));
        assert!(!know_each_other(&a, &b) && !know_each_other(&a, &open) && !know_each_other(&open, &a));
        assert!(a.answer(b"another question", &a.prove(b"question"), b"reply").is_none());
    }

    #[test]
    fn a_secret_is_changed_in_two_rounds_and_everybody_knows_everybody_all_the_time() {
        let [before, both, after] = [&["old"][..], &["new", "old"], &["new"]].map(Secret::new);
        for [one, other] in [[&before, &both], [&both, &both], [&both, &after]] {
            assert!(know_each_other(one, other) && know_each_other(other, one));
        }
        assert!(!know_each_other(&before, &after));
    }

    #[test]
    fn it_is_not_in_what_is_printed() {
        assert!(!format!("{:?}", Secret::new(&["hunter2"])).contains("hunter2"));
    }
}
