//! Brings writes to the cluster, now or later: does what [`Recovery`] decides.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use slotcast_wire::frame::Frame;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::Error;
use crate::failure::Doing;
use crate::memory::content::Content;
use crate::net::cluster::{Kind, jittered};
use crate::net::connection::Answer;
use crate::policy::Policy;
use crate::read::fetching::Fetching;
use crate::write::fence::FencedWrite;
use crate::write::newest::{Newest, Over, Timed, record_of};
use crate::write::recovery::{Attempt, Intent, Recovery};
use crate::write::turns::{Class, Ticket, Turn, Turns};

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
    /// that it is loaded anew, unless the [newest wins](crate::builder::Builder::newest_wins). Until then this process reads it, marked stale.
    /// Another's write of the very value that this process had sent before, without an answer, is taken for its own.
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

impl Trying<'_> {
    fn amend(&self, change: impl FnOnce(&mut Intent)) {
        let mut recovery = self.recovering.fetching.recovery.lock();
        self.number.and_then(|number| recovery.intent(self.key, number)).map(change);
    }
}

impl Drop for Trying<'_> {
    fn drop(&mut self) {
        let Recovering { fetching, left, .. } = self.recovering;
        // Under one lock, so that no reply brings the older value back in between.
        let mut recovery = fetching.recovery.lock();
        if self.attempt == Attempt::Failed {
            fetching.l1.forget(self.key);
        }
        // Before the write can be read. A fetch that begins now waits for the lock.
        fetching.flights.part(self.key);
        if let Some(number) = self.number {
            recovery.tried(&fetching.l1, self.key, number, self.attempt, false);
        }
        drop(recovery);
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
    pub(crate) turns: Arc<Turns>,
    left: Notify,
    /// None: writes that cross remove the key.
    newest: Option<Newest>,
}

impl Recovering {
    /// Nothing is left.
    pub fn new(fetching: Arc<Fetching>) -> Self {
        Self::with(fetching, None)
    }

    pub(crate) fn with(fetching: Arc<Fetching>, newest: Option<Newest>) -> Self {
        Self { fetching, turns: Arc::default(), left: Notify::new(), newest }
    }

    /// Writes, now or later.
    pub async fn bring(&self, key: &Bytes, write: Write) -> Result<Sent, Error> {
        // A loaded value is conditional anyway, and stands in for no other write.
        let class = if write.content.is_some() { Class::Put } else { Class::Remove };
        let ticket = write.begun.is_none().then(|| self.turns.ticket(key, class));
        self.bring_in_turn(key, write, ticket).await
    }

    pub(crate) async fn bring_in_turn(
        &self,
        key: &Bytes,
        write: Write,
        mut ticket: Option<Ticket>,
    ) -> Result<Sent, Error> {
        let Write { content, lifetime, begun } = write;
        // A loaded value is as old as the source's answer, whenever it is written.
        let newest = self.newest.as_ref().filter(|_| begun.is_none() && record_of(key).is_some());
        let now = newest.map_or_else(|| self.fetching.now(), |newest| newest.tick(self.fetching.now()));
        let Some(mut trying) = self.intend(key, &content, now + lifetime, begun.as_ref(), now) else {
            return Err(Error::Unserved("something newer is on its way".into()));
        };
        if newest.is_some() {
            trying.amend(|intent| intent.is_timed = true);
        }
        let version = begun.as_ref().and_then(|begun| begun.version.as_ref());
        let waits =
            trying.number.is_some() && !self.fetching.breaker.admits(self.fetching.shard_of(key), now);
        let content = content.as_ref();
        let outcome = match (ticket.as_mut(), version, content) {
            (Some(ticket), ..) => {
                ticket.supersede(trying.number.map(|_| Turn::Deferred));
                let write = Timed { key, content, lifetime, made: now, over: Over::Anything };
                if waits { Err(unanswered()) } else { self.attempt(ticket, newest, write).await }
            }
            (None, Some(version), Some(content)) if !waits => {
                self.write(key, content, lifetime, version).await
            }
            (None, Some(version), None) if !waits => self.remove(key, version, Attempt::Written).await,
            _ => Err(unanswered()),
        };
        // A conditional write is repeated like a read, so that its error says nothing of whether it has arrived.
        if version.is_none() && outcome.as_ref().is_err_and(Error::is_certain) {
            trying.amend(|intent| intent.may_arrive = false);
        }
        match outcome {
            Ok(attempt) => {
                trying.attempt = attempt;
                if attempt == Attempt::Overtaken {
                    self.fetching.l1.forget(key);
                }
                Ok(Sent::Now)
            }
            Err(error @ (Error::Unserved(_) | Error::Uncertain(_))) => {
                let is_remembered = trying.number.is_some();
                drop(trying); // from here on a `close` reports the write
                let is_deferred = is_remembered && self.fetching.recovery.lock().defers();
                if is_deferred { Ok(Sent::Later) } else { Err(error) }
            }
            Err(error) => {
                trying.attempt = Attempt::Refused;
                Err(error)
            }
        }
    }

    /// The first attempt of a `put` or `remove`.
    async fn attempt(
        &self,
        ticket: &mut Ticket,
        newest: Option<&Newest>,
        write: Timed<'_>,
    ) -> Result<Attempt, Error> {
        let Timed { key, content, lifetime, .. } = write;
        let fenced = FencedWrite::new(&self.fetching, key);
        match timeout_at(fenced.until, ticket.turn()).await {
            Ok(Turn::Running) => {}
            Ok(Turn::Overwritten) => return Ok(Attempt::Written),
            _ => return Err(unanswered()),
        }
        let written = |answer| self.wrote(key, content, &answer);
        let outcome = match (newest, content) {
            (Some(newest), _) => newest.write(&self.fetching, write).await,
            (None, Some(content)) => fenced.set(content.bytes(), Some(lifetime)).await.map(written),
            (None, None) => fenced.del().await.map(written),
        };
        match outcome {
            Ok(_) => ticket.supersede(Some(Turn::Overwritten)),
            Err(Error::Refused(_)) => ticket.supersede(None),
            Err(_) => {}
        }
        outcome
    }

    /// Defers the removal of a key at once, unless a write of it is remembered and it `replaces` none.
    /// False: nothing can be remembered.
    pub(crate) fn defer_removal(&self, key: &Bytes, replaces: bool) -> bool {
        let now = self.fetching.now();
        let is_held = !replaces && self.fetching.recovery.lock().holds(key);
        is_held || self.intend(key, &None, now, None, now).is_some_and(|trying| trying.number.is_some())
    }

    /// Has a value stored in the application's source, and keeps it if nobody has changed the key meanwhile. Else it goes.
    pub async fn write_through(
        &self,
        key: &Bytes,
        (content, lifetime): (Content, Duration),
        policy: &Policy,
        store: impl Future<Output = Result<(), Error>>,
    ) -> Result<Sent, Error> {
        // Whatever ends this early, also that the caller has stopped to wait: the source may have the value. From here on this
        // process's loaded and deferred values stay out of the way too.
        let now = self.fetching.now();
        let mut removal = self.intend(key, &None, now + lifetime, None, now);
        let asked = async {
            let turn = self.turns.ticket(key, Class::Barrier).turn().await;
            // A later write has gone first, and this value must not replace it.
            if turn == Turn::Overwritten { Err(unanswered()) } else { self.version(key).await }
        };
        let version = self.fetching.in_time(self.fetching.shard_of(key), policy, asked).await;
        let stored = store.await;
        if let (Ok(()), Some(Ok((version, _))), Some(removal)) = (&stored, version, &mut removal)
            && let Ok(Attempt::Written) = self.keep(removal, &content, lifetime, &version).await
        {
            removal.attempt = Attempt::Written;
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

    /// Writes what the source has stored, over this version or over an unanswered write of this process that has followed it.
    async fn keep(
        &self,
        removal: &Trying<'_>,
        content: &Content,
        lifetime: Duration,
        version: &Bytes,
    ) -> Result<Attempt, Error> {
        let key = removal.key;
        removal.amend(|intent| intent.note_sent(content.bytes()));
        if self.write(key, content, lifetime, version).await? == Attempt::Written {
            return Ok(Attempt::Written);
        }
        let (version, _) = self.version(key).await?;
        let mut is_own = false;
        if let Frame::Bulk(there) = self.ask(key, &[b"GET", key]).await?.frame {
            removal.amend(|intent| is_own = intent.has_replaced(&there));
        }
        if is_own { self.write(key, content, lifetime, &version).await } else { Ok(Attempt::Overtaken) }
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
        // If the write is deferred, the stream has to tell whether others have changed its key since.
        if recovery.defers() || self.fetching.demand.has_room() {
            self.fetching.demand.note_need();
        }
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

    /// Writes, if the key has this version, and keeps what was written.
    async fn write(
        &self,
        key: &Bytes,
        content: &Content,
        lifetime: Duration,
        version: &Bytes,
    ) -> Result<Attempt, Error> {
        let lifetime = lifetime.as_millis().max(1).to_string();
        let words: [&[u8]; 7] =
            [b"SET", key, content.bytes(), b"PX", lifetime.as_bytes(), b"IFVERSION", version];
        // Done twice, it does nothing the second time.
        let outcome = self.fetching.cluster.request(slot_of(key), Kind::Read, &words).await;
        let answer = self.fetching.noted(self.fetching.shard_of(key), outcome)?;
        Ok(if answer.0.frame == Frame::Null {
            Attempt::Overtaken
        } else {
            self.wrote(key, Some(content), &answer)
        })
    }

    fn wrote(&self, key: &[u8], content: Option<&Content>, answer: &(Answer, Instant)) -> Attempt {
        self.wrote_locked(&mut self.fetching.recovery.lock(), key, content, answer);
        Attempt::Written
    }

    pub(super) fn wrote_locked(
        &self,
        recovery: &mut Recovery,
        key: &[u8],
        content: Option<&Content>,
        (answer, asked): &(Answer, Instant),
    ) {
        self.fetching.wrote_locked(recovery, key, content.cloned(), (answer, *asked));
        if let Some((at, _)) = answer.stamp {
            recovery.acknowledged(key, content, at);
        }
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
            Err(error) => self.refused(key, error),
        };
        self.fetching.recovery.lock().tried(&self.fetching.l1, key, number, attempt, true);
        attempt != Attempt::Failed
    }

    fn refused(&self, key: &Bytes, error: Error) -> Attempt {
        let reporter = self.fetching.recovery.lock().events.reporter.clone();
        reporter.report(Doing::Writing, Some(key), error);
        Attempt::Refused
    }

    async fn settle(&self, key: &Bytes, number: u64) -> Result<Attempt, Error> {
        let Fetching { l1, recovery, .. } = &*self.fetching;
        // An earlier write that still runs would take this one for a conflict, and go over it.
        if self.turns.is_busy(key) {
            return Ok(Attempt::Failed);
        }
        let (version, at) = match self.version(key).await {
            Ok((version, Some(at))) => (version, at),
            // One that knows no versions will, when all its nodes are new.
            Err(error @ Error::Refused(_)) => {
                self.refused(key, error);
                return Ok(Attempt::Failed);
            }
            _ => return Ok(Attempt::Failed),
        };
        let now = self.fetching.now();
        let Some(intent) = recovery.lock().judge(l1, key, number, at, now) else {
            return Ok(Attempt::Failed);
        };
        let lifetime = intent.expires_at.saturating_sub(now);
        let echo = self.echo(key, &intent, &version).await?;
        if echo.as_ref().is_some_and(|there| recovery.lock().is_later_set(key, there)) {
            return Ok(Attempt::Overtaken);
        }
        let is_unchanged =
            intent.changes == 0 || echo.as_ref().is_some_and(|there| intent.has_replaced(there));
        let outcome = match (self.newest.as_ref().filter(|_| intent.is_timed), &intent.content) {
            (Some(newest), content) => {
                let content = content.as_ref().filter(|_| !lifetime.is_zero());
                let over = if is_unchanged { Over::Version(&version) } else { Over::Nothing };
                let write = Timed { key, content, lifetime, made: intent.since, over };
                async {
                    newest.listen(&self.fetching, key).await?;
                    newest.write(&self.fetching, write).await
                }
                .await
            }
            (None, None) => return self.remove(key, &version, Attempt::Written).await,
            (None, Some(content)) => {
                match echo {
                    Some(there) if there == *content.bytes() => {
                        return Ok(if intent.may_arrive { Attempt::Written } else { Attempt::Overtaken });
                    }
                    _ if is_unchanged => {}
                    _ => return self.remove(key, &version, Attempt::Overtaken).await,
                }
                if let Some(intent) = recovery.lock().intent(key, number) {
                    intent.may_arrive = true;
                }
                let written = self.write(key, content, lifetime, &version).await;
                // Changed after all: the stream will say so, or it was another key of the slot.
                written.map(|attempt| if attempt == Attempt::Written { attempt } else { Attempt::Failed })
            }
        };
        match outcome {
            // What is there is older, and would stay.
            Err(error @ Error::Refused(_)) => self.remove(key, &version, self.refused(key, error)).await,
            outcome => outcome,
        }
    }

    /// The key's value at this version, if it has changed and this process's own attempts may have done that.
    async fn echo(&self, key: &Bytes, intent: &Intent, version: &Bytes) -> Result<Option<Vec<u8>>, Error> {
        if intent.content.is_none() || intent.changes == 0 || !intent.may_be_echoes() {
            return Ok(None);
        }
        let there = match self.ask(key, &[b"GET", key]).await {
            Ok(Answer { frame: Frame::Bulk(there), .. }) => there,
            Ok(_) | Err(Error::Refused(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok((self.version(key).await?.0 == *version).then_some(there))
    }

    /// Removes a key that still has this version, which settles an intent as `done`. It fails if somebody has written the key
    /// since, perhaps this process.
    async fn remove(&self, key: &Bytes, version: &Bytes, done: Attempt) -> Result<Attempt, Error> {
        let asked = Instant::now();
        let mut answer = self.ask(key, &[b"DELEX", key, b"IFVERSION", version]).await?;
        self.fetching.doubt(key);
        if answer.frame != Frame::Integer(1) {
            // Removes the key only if it is absent, which stops the writes and loads that saw it so.
            answer = match self.ask(key, &[b"SET", key, b"", b"PXAT", b"1", b"NX"]).await {
                Err(Error::Refused(_)) => self.ask(key, &[b"EXISTS", key]).await?,
                answer => answer?,
            };
            if matches!(answer.frame, Frame::Null | Frame::Integer(1)) {
                return Ok(Attempt::Failed);
            }
        }
        // So the next write knows of this removal before the stream tells of it. With no time to live, nothing is kept.
        answer.stamp = answer.stamp.map(|(position, _)| (position, 0));
        self.wrote(key, None, &(answer, asked));
        Ok(done)
    }

    /// A request that may be repeated.
    async fn ask(&self, key: &Bytes, words: &[&[u8]]) -> Result<Answer, Error> {
        let outcome = self.fetching.cluster.request(slot_of(key), Kind::Read, words).await;
        Ok(self.fetching.noted(self.fetching.shard_of(key), outcome)?.0)
    }
}

fn unanswered() -> Error {
    Error::Unserved("the cluster doesn't answer".into())
}
