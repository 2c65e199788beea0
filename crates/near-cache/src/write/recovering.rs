//! Brings writes to the cluster, now or later: does what [`Recovery`](crate::recovery::Recovery) decides.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use slotcast_wire::frame::Frame;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::memory::content::Content;
use crate::net::cluster::{Kind, jittered};
use crate::net::connection::Answer;
use crate::policy::Policy;
use crate::read::fetching::Fetching;
use crate::write::recovery::Attempt;

/// Intents written at once.
const AT_ONCE: usize = 64;
/// While there are any, they are looked at so often.
const LOOKS: Duration = Duration::from_millis(100);

/// Whether a write is in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// It is.
    Now,
    /// The cluster doesn't answer. It will be written when it does; if others have changed the key by then it is removed, so
    /// that it is loaded anew. Until then this process reads it, marked stale.
    Later,
}

/// A write on its way.
#[derive(Clone, Debug)]
pub struct Write {
    /// None: the key is to go.
    pub content: Option<Content>,
    /// For so long it is to stay.
    pub lifetime: Duration,
    /// What was known of the key when the value began to be loaded; none: it is as of now.
    pub begun: Option<Begun>,
}

/// See [`Write`]. It is written only if nothing has changed the key since.
#[derive(Clone, Debug)]
pub struct Begun {
    /// The key's version; none: the cluster didn't say, so it can only be written later.
    pub version: Option<Bytes>,
    /// Where the stream stood; none: nothing is heard of the key, so it can only be written now.
    pub at: Option<Position>,
}

/// A first attempt under way. When it ends, also because the caller has stopped to wait, what it came to is noted.
struct Trying<'a> {
    recovering: &'a Recovering,
    key: &'a Bytes,
    /// None: it isn't remembered.
    number: Option<u64>,
    attempt: Attempt,
}

impl Drop for Trying<'_> {
    fn drop(&mut self) {
        let Recovering { fetching, left } = self.recovering;
        if self.attempt == Attempt::Failed {
            fetching.doubt(self.key);
        }
        if let Some(number) = self.number {
            fetching.recovery.lock().tried(&fetching.l1, self.key, number, self.attempt, false);
        }
        // Also if it was refused: then the key may have to go.
        if matches!(self.attempt, Attempt::Failed | Attempt::Refused) {
            left.notify_one();
        }
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Recovering {
    /// What is here, the cluster, and what is to be recovered.
    pub fetching: Arc<Fetching>,
    left: Notify,
}

impl Recovering {
    /// Nothing is left.
    pub fn new(fetching: Arc<Fetching>) -> Self {
        Self { fetching, left: Notify::new() }
    }

    /// Writes, now or later.
    pub async fn bring(&self, key: &Bytes, write: Write) -> Result<Sent, Error> {
        let Fetching { l1, breaker, .. } = &*self.fetching;
        let Write { content, lifetime, begun } = write;
        let now = self.fetching.now();
        let Some(mut trying) = self.intend(key, &content, now + lifetime, begun.as_ref(), now) else {
            return Err(Error::Unserved("something newer is on its way".into()));
        };
        let version = begun.as_ref().and_then(|begun| begun.version.as_ref());
        let is_later = begun.is_some() && version.is_none();
        let waits = trying.number.is_some() && !breaker.admits(self.fetching.shard_of(key), now);
        let outcome = match is_later || waits {
            true => Err(Error::Unserved("the cluster doesn't answer".into())),
            false => self.write(key, content.as_ref(), lifetime, version).await,
        };
        match outcome {
            Ok((answer, _)) if answer.frame == Frame::Null => {
                trying.attempt = Attempt::Overtaken;
                l1.forget(key);
                Ok(Sent::Now)
            }
            Ok((answer, asked)) => {
                trying.attempt = Attempt::Written;
                self.fetching.wrote(key, content, (&answer, asked));
                Ok(Sent::Now)
            }
            Err(error @ (Error::Unserved(_) | Error::Uncertain(_))) => {
                trying.number.map(|_| Sent::Later).ok_or(error)
            }
            Err(error) => {
                trying.attempt = Attempt::Refused;
                Err(error)
            }
        }
    }

    /// Has a value stored in the application's source, and keeps it if nobody has changed the key meanwhile. Else it goes.
    pub async fn write_through(
        &self,
        key: &Bytes,
        (content, lifetime): (Content, Duration),
        policy: &Policy,
        store: impl Future<Output = Result<(), Error>>,
    ) -> Result<Sent, Error> {
        let version = self.fetching.in_time(self.fetching.shard_of(key), policy, self.version(key)).await;
        // Whatever ends this early, also that the caller has stopped to wait: the source may have the value.
        let now = self.fetching.now();
        let mut removal = self.intend(key, &None, now + lifetime, None, now);
        let stored = store.await;
        if let (Ok(()), Some(Ok((version, _)))) = (&stored, version)
            && let Ok((answer, asked)) = self.write(key, Some(&content), lifetime, Some(&version)).await
            && answer.frame != Frame::Null
        {
            removal.iter_mut().for_each(|removal| removal.attempt = Attempt::Written);
            self.fetching.wrote(key, Some(content), (&answer, asked));
            return Ok(Sent::Now);
        }
        let removed = self.bring(key, Write { content: None, lifetime, begun: None }).await;
        stored?;
        removed.map_err(|error| match error {
            Error::Refused(why) | Error::Unserved(why) => {
                Error::Uncertain(format!("the source has the value, the cluster perhaps an old one: {why}"))
            }
            other => other,
        })
    }

    /// Takes note of a write before it is tried; none: of a loaded value, when something newer waits to be written.
    fn intend<'a>(
        &'a self,
        key: &'a Bytes,
        content: &Option<Content>,
        expires_at: Duration,
        begun: Option<&Begun>,
        now: Duration,
    ) -> Option<Trying<'a>> {
        let mut recovery = self.fetching.recovery.lock();
        if begun.is_some() && recovery.holds(key) {
            return None;
        }
        let number = match begun {
            Some(Begun { at: None, .. }) => None,
            Some(Begun { at, .. }) => {
                recovery.intend(&self.fetching.l1, key, content.clone(), (expires_at, *at), now)
            }
            None => recovery.intend(&self.fetching.l1, key, content.clone(), (expires_at, None), now),
        };
        Some(Trying { recovering: self, key, number, attempt: Attempt::Failed })
    }

    async fn write(
        &self,
        key: &Bytes,
        content: Option<&Content>,
        lifetime: Duration,
        version: Option<&Bytes>,
    ) -> Result<(Answer, Instant), Error> {
        let lifetime = lifetime.as_millis().max(1).to_string();
        let mut words: Vec<&[u8]> = match content {
            Some(content) => vec![b"SET", key, content.bytes(), b"PX", lifetime.as_bytes()],
            None => vec![b"DEL", key],
        };
        if let Some(version) = version {
            words.extend([b"IFVERSION".as_slice(), version]);
        }
        // Done twice, it does nothing the second time.
        let kind = if version.is_some() { Kind::Read } else { Kind::Write };
        let outcome = self.fetching.cluster.request(slot_of(key), kind, &words).await;
        self.fetching.noted(self.fetching.shard_of(key), outcome)
    }

    /// A key's version, and as of when.
    pub async fn version(&self, key: &Bytes) -> Result<(Bytes, Option<Position>), Error> {
        let answer = self.ask(key, &[b"VERSION", key]).await?;
        match answer.frame {
            Frame::Bulk(version) => Ok((version.into(), answer.stamp.map(|(position, _)| position))),
            other => Err(Error::Refused(format!("VERSION was answered with {other}"))),
        }
    }

    /// Writes what is left, for ever.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.left.notified().await;
            while !self.fetching.recovery.lock().is_empty() {
                let Fetching { l1, recovery, breaker, .. } = &*self.fetching;
                let now = self.fetching.now();
                let due = recovery.lock().due(l1, now, AT_ONCE, |shard| breaker.admits(shard, now));
                let written = join_all(due.iter().map(|(key, number)| self.replay(key, *number))).await;
                if !written.contains(&true) {
                    sleep(jittered(LOOKS)).await;
                }
            }
        }
    }

    /// Tries one; whether it is settled.
    async fn replay(&self, key: &Bytes, number: u64) -> bool {
        let attempt = match self.settle(key, number).await {
            Ok(attempt) => attempt,
            Err(Error::Unserved(_) | Error::Uncertain(_)) => Attempt::Failed,
            Err(_) => Attempt::Refused,
        };
        self.fetching.recovery.lock().tried(&self.fetching.l1, key, number, attempt, true);
        attempt != Attempt::Failed
    }

    async fn settle(&self, key: &Bytes, number: u64) -> Result<Attempt, Error> {
        let Fetching { l1, recovery, .. } = &*self.fetching;
        // One that knows no versions will, when all its nodes are new.
        let Ok((version, Some(at))) = self.version(key).await else { return Ok(Attempt::Failed) };
        let now = self.fetching.now();
        let Some(intent) = recovery.lock().judge(l1, key, number, at, now) else {
            return Ok(Attempt::Failed);
        };
        let attempt = match intent.content {
            None => Attempt::Written,
            Some(content) if intent.changes == 1 && self.holds(key, &content, &version).await? => {
                return Ok(Attempt::Overtaken);
            }
            Some(_) if intent.changes > 0 => Attempt::Overtaken,
            Some(content) => {
                let lifetime = intent.expires_at.saturating_sub(now);
                match self.write(key, Some(&content), lifetime, Some(&version)).await {
                    // Changed after all: the stream will say so, or it was another key of the slot.
                    Ok((answer, _)) if answer.frame == Frame::Null => return Ok(Attempt::Failed),
                    Ok((answer, asked)) => {
                        self.fetching.wrote(key, Some(content), (&answer, asked));
                        return Ok(Attempt::Written);
                    }
                    // What is there is older, and would stay.
                    Err(Error::Refused(_)) => Attempt::Refused,
                    Err(error) => return Err(error),
                }
            }
        };
        Ok(if self.remove(key, &version).await? { attempt } else { Attempt::Failed })
    }

    /// Whether a key has this value, and still this version.
    async fn holds(&self, key: &Bytes, content: &Content, version: &Bytes) -> Result<bool, Error> {
        let there = self.ask(key, &[b"GET", key]).await?.frame;
        Ok(there.as_bytes() == Some(content.bytes()) && self.version(key).await?.0 == *version)
    }

    /// Removes a key that still has this version. False: somebody has written it since, perhaps this process.
    async fn remove(&self, key: &Bytes, version: &Bytes) -> Result<bool, Error> {
        let removed = self.ask(key, &[b"DELEX", key, b"IFVERSION", version]).await?;
        self.fetching.doubt(key);
        let is_gone = removed.frame == Frame::Integer(1);
        Ok(is_gone || self.ask(key, &[b"EXISTS", key]).await?.frame == Frame::Integer(0))
    }

    /// A request that may be repeated.
    async fn ask(&self, key: &Bytes, words: &[&[u8]]) -> Result<Answer, Error> {
        let outcome = self.fetching.cluster.request(slot_of(key), Kind::Read, words).await;
        Ok(self.fetching.noted(self.fetching.shard_of(key), outcome)?.0)
    }
}
