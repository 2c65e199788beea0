//! Makes a write reach its key although the key's name carries an outdated token.
//!
//! A scope names keys by the token that this process knows. Another process may just have replaced it, or it was invented
//! in an outage. Readers would then keep the old value under the present name. So beside each write of such a name its tokens
//! are read from their leaders, and if they give another name, that key is removed. It does not get the value, which may be
//! from before the `clear`.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all, try_join_all};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::error::Error;
use crate::failure::{Doing, Reporter};
use crate::net::cluster::jittered;
use crate::read::loading::Loading;
use crate::write::recovering::{Sent, Write};

/// At least so many of the tokens that were used last are recognized in names, and at most twice as many.
const MAX_TOKENS: usize = 16_384;
/// Tokens whose next use takes no lock.
const RECENT: usize = 4096;
/// Scopes within scopes that are followed.
const MAX_DEPTH: usize = 8;
/// Deferred checks are tried so often, and so many at once.
const RETRY: Duration = Duration::from_millis(100);
const AT_ONCE: usize = 256;

type Token = [u8; 16];

/// A part of a key's name.
#[derive(Debug)]
enum Part {
    Text(Bytes),
    /// The token of the scope with this name.
    Token(Vec<Part>),
}

/// The scopes of the tokens that the application has been given.
#[derive(Debug)]
struct Issued {
    /// The newer generation first.
    scopes: Mutex<[HashMap<Token, Bytes>; 2]>,
    /// Digests of some in the newer generation.
    recent: Box<[AtomicU64; RECENT]>,
}

impl Issued {
    fn new() -> Self {
        Self { scopes: Mutex::default(), recent: Box::new([const { AtomicU64::new(0) }; RECENT]) }
    }

    fn note(&self, token: Token, scope: &Bytes) {
        let (bits, odd) = (u128::from_le_bytes(token), 0x9e37_79b9_7f4a_7c15);
        let digest =
            ((bits as u64).wrapping_mul(odd).rotate_left(32) ^ (bits >> 64) as u64).wrapping_mul(odd);
        let recent = &self.recent[(digest >> (64 - RECENT.ilog2())) as usize];
        if recent.load(Ordering::Relaxed) == digest {
            return;
        }
        let [newer, older] = &mut *self.scopes.lock();
        if newer.len() >= MAX_TOKENS {
            *older = std::mem::take(newer);
            self.recent.iter().for_each(|recent| recent.store(0, Ordering::Relaxed));
        }
        newer.entry(token).or_insert_with(|| scope.clone());
        recent.store(digest, Ordering::Relaxed);
    }

    /// None: the name has no known token.
    fn parts(&self, name: &[u8], depth: usize) -> Option<Vec<Part>> {
        let depth = depth.checked_sub(1)?;
        let (mut parts, mut done) = (Vec::new(), 0);
        for at in (1..name.len()).filter(|at| name[at - 1] == b'@') {
            let Some(token): Option<&Token> = name[at..].first_chunk().filter(|_| at > done) else {
                continue;
            };
            let scope = self.scopes.lock().iter().find_map(|scopes| scopes.get(token).cloned());
            let Some(scope) = scope else { continue };
            let scope = self.parts(&scope, depth).unwrap_or_else(|| vec![Part::Text(scope)]);
            parts.extend([Part::Text(Bytes::copy_from_slice(&name[done..at])), Part::Token(scope)]);
            done = at + token.len();
        }
        if parts.is_empty() {
            return None;
        }
        parts.push(Part::Text(Bytes::copy_from_slice(&name[done..])));
        Some(parts)
    }
}

/// Written names whose tokens could not be read, each once.
#[derive(Debug, Default)]
struct Deferred {
    queue: VecDeque<(Bytes, Vec<Part>)>,
    keys: HashSet<Bytes>,
    /// Those that have left the queue for another attempt.
    retrying: Vec<Bytes>,
}

/// One cache's tokens, and its checks that wait for the cluster.
#[derive(Debug)]
pub struct Tokens {
    issued: Issued,
    deferred: Mutex<Deferred>,
    max_deferred: usize,
    has_deferred: Notify,
    /// Checks that are under way.
    running: AtomicUsize,
    loading: Arc<Loading>,
    reporter: Reporter,
}

impl Tokens {
    /// Knows no token yet.
    pub fn new(loading: Arc<Loading>, reporter: Reporter, max_deferred: usize) -> Self {
        let (deferred, has_deferred) = Default::default();
        Self {
            issued: Issued::new(),
            deferred,
            max_deferred,
            has_deferred,
            running: AtomicUsize::new(0),
            loading,
            reporter,
        }
    }

    /// The application gets a name with this token.
    pub fn note(&self, token: &[u8], scope: &Bytes) {
        if let Ok(token) = token.try_into() {
            self.issued.note(token, scope);
        }
    }

    /// The check that a write of this key needs, if any.
    pub fn check(&self, key: &[u8]) -> Option<Check<'_>> {
        let parts = self.issued.parts(key, MAX_DEPTH)?;
        self.running.fetch_add(1, Ordering::Relaxed);
        Some(Check { tokens: self, key: Bytes::copy_from_slice(key), parts })
    }

    /// Checks a key's name beside its write, and ends when both have.
    pub async fn beside<T>(
        &self,
        key: &[u8],
        write: impl Future<Output = Result<T, Error>>,
    ) -> Result<(T, Sent), Error> {
        let Some(check) = self.check(key) else { return Ok((write.await?, Sent::Now)) };
        let (written, checked) = Box::pin(join(write, check.run())).await;
        Ok((written?, checked?))
    }

    /// Repeats the deferred checks, for ever.
    pub async fn run(self: Arc<Self>) {
        loop {
            let checks = Vec::from_iter(std::iter::from_fn(|| self.next_deferred()).take(AT_ONCE));
            if checks.is_empty() {
                self.has_deferred.notified().await;
            }
            for error in
                join_all(checks.into_iter().map(Check::run)).await.into_iter().filter_map(Result::err)
            {
                self.reporter.report(Doing::Writing, None, error);
            }
            self.deferred.lock().retrying.clear();
            sleep(jittered(RETRY)).await;
        }
    }

    /// Whether no check is under way or deferred.
    pub fn is_idle(&self) -> bool {
        let deferred = self.deferred.lock();
        deferred.queue.is_empty() && self.running.load(Ordering::Relaxed) == 0
    }

    /// Gives up the deferred checks, and returns their keys.
    pub fn give_up(&self) -> impl Iterator<Item = Bytes> {
        let Deferred { keys, retrying, .. } = std::mem::take(&mut *self.deferred.lock());
        keys.into_iter().chain(retrying)
    }

    fn defers(&self) -> bool {
        self.loading.fetching.recovery.lock().defers()
    }

    fn next_deferred(&self) -> Option<Check<'_>> {
        let mut deferred = self.deferred.lock();
        let (key, parts) = deferred.queue.pop_front()?;
        deferred.keys.remove(&key);
        deferred.retrying.push(key.clone());
        self.running.fetch_add(1, Ordering::Relaxed);
        Some(Check { tokens: self, key, parts })
    }

    /// None if a scope has no token: its next one names no key of today.
    fn present_name<'a>(&'a self, parts: &'a [Part]) -> BoxFuture<'a, Result<Option<Bytes>, Error>> {
        let texts = try_join_all(parts.iter().map(|part| self.present_text(part)));
        Box::pin(async {
            let texts: Option<Vec<Bytes>> = texts.await?.into_iter().collect();
            Ok(texts.map(|texts| texts.concat().into()))
        })
    }

    async fn present_text(&self, part: &Part) -> Result<Option<Bytes>, Error> {
        let scope = match part {
            Part::Text(text) => return Ok(Some(text.clone())),
            Part::Token(scope) => self.present_name(scope).await?,
        };
        let (Some(scope), fetching) = (scope, &self.loading.fetching) else { return Ok(None) };
        if !fetching.breaker.admits(fetching.shard_of(&scope), fetching.now()) {
            return Err(Error::Unserved("the cluster doesn't answer".into()));
        }
        Ok(fetching.fetch(&scope).await?.content.map(|token| token.bytes().clone()))
    }
}

/// The check of one written name. If it is dropped unfinished, it is deferred.
pub struct Check<'a> {
    tokens: &'a Tokens,
    key: Bytes,
    /// Empty once it is finished.
    parts: Vec<Part>,
}

impl Check<'_> {
    /// Removes the key under its present name, if that is another. The source must have been changed before.
    pub async fn run(mut self) -> Result<Sent, Error> {
        let outcome = self.remove_present().await;
        if matches!(outcome, Err(Error::Unserved(_) | Error::Uncertain(_))) && self.tokens.defers() {
            return Ok(Sent::Later);
        }
        self.parts.clear();
        // The write itself may have been made.
        outcome.map_err(|error| {
            Error::Uncertain(format!("the write may have missed its key in a scope: {error}"))
        })
    }

    async fn remove_present(&self) -> Result<Sent, Error> {
        let present = self.tokens.present_name(&self.parts).await?;
        let Some(present) = present.filter(|present| *present != self.key) else { return Ok(Sent::Now) };
        let Loading { fetching, recovering, flights, .. } = &*self.tokens.loading;
        let removal = Write { content: None, lifetime: fetching.policy.ttl, begun: None };
        let sent = recovering.bring(&present, removal).await;
        flights.part(&present);
        sent
    }
}

impl Drop for Check<'_> {
    fn drop(&mut self) {
        let Tokens { deferred, max_deferred, has_deferred, running, reporter, .. } = self.tokens;
        let mut deferred = deferred.lock();
        running.fetch_sub(1, Ordering::Relaxed);
        if self.parts.is_empty() || deferred.keys.contains(&self.key) {
            return;
        }
        if deferred.keys.len() >= *max_deferred {
            drop(deferred);
            let why = "too many writes wait for the cluster, so this one may have missed its key in a scope";
            return reporter.report(Doing::Writing, Some(&self.key), Error::Uncertain(why.into()));
        }
        deferred.keys.insert(self.key.clone());
        deferred.queue.push_back((self.key.clone(), std::mem::take(&mut self.parts)));
        has_deferred.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_use_stays_known_and_an_idle_one_is_forgotten() {
        let (issued, scope) = (Issued::new(), Bytes::from("shop"));
        let note =
            |number: usize| issued.note(format!("{number:016x}").as_bytes().try_into().unwrap(), &scope);
        for number in 1..=2 * MAX_TOKENS {
            note(number);
            note(0);
        }
        assert!(issued.parts(b"a@b@0000000000000000", MAX_DEPTH).is_some());
        for name in ["a@0000000000000001", "0000000000000000", "a@000", "@", ""] {
            assert!(issued.parts(name.as_bytes(), MAX_DEPTH).is_none(), "{name}");
        }
    }
}
