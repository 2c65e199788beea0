//! MIGRATE, carried out by the connection that asks for it: each key is sent as it is, and removed if it is still the same when
//! the other server has it; one that has changed on its way is sent again. So nobody else waits meanwhile, and no change
//! is lost. A [large] value goes in parts.

use std::sync::Arc;
use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::id::NodeId;
use slotcast_command::error::CommandError;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::record::Record;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::payload::dump;
use slotcast_session::state::migration::Migration;
use slotcast_session::state::transaction::{Queued, Watched};
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::{Errand, read_version};
use slotcast_tools::client::failure::Failure;
use slotcast_tools::client::large::staging::{Destination, Expiry, Outcome};
use slotcast_tools::client::nodes::Nodes;
use slotcast_tools::client::reply::{first_reply, printable};
use slotcast_tools::client::{large, target};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::server::connection::Connection;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::requester::ABORTED;
use crate::server::dispatch::scripts::busy::wait_for_script;
use crate::server::dispatch::step::{Obstacle, Refusal, Step, Task};
use crate::server::wait::frames::replies;
use crate::server::wait::pending::Deferred;

/// How often a key is sent that changes each time.
const TRIES: usize = 16;
/// Bytes that the other server has to take, or to give, before its patience begins anew.
const CHUNK: usize = 64 << 10;

/// Bytes of a reply: those that MIGRATE asks for are short, and one that is incomplete is decoded again with each read.
const MAX_REPLY: usize = 64 << 10;

/// Memory above which a value goes in parts: a quarter of the default `proto-max-bulk-len`, as its payload may be longer.
const LARGE_BYTES: u64 = 16 << 20;
/// Large values that are on their way, each on a thread; others wait.
static LARGE_AT_ONCE: Semaphore = Semaphore::const_new(8);

/// A value on its way.
enum Packed {
    Payload(Vec<u8>),
    /// A copy, which shares a collection's blocks, so that its slot is locked only briefly.
    Large(Arc<Record>),
}

/// A key on its way.
struct Parcel {
    /// The key, and the state it must still have to be removed.
    watched: Watched,
    /// Milliseconds it has left; 0: for ever.
    ttl: u64,
    value: Packed,
}

/// Reads a key for its way to the other server; `None` if there is no such key.
fn read_parcel(dispatch: &mut Dispatch<'_>, key: &[u8]) -> Result<Option<Parcel>, Refusal> {
    let slot = slot_of(key);
    let shard = dispatch.readable_shard(slot)?;
    let turn = &dispatch.turn;
    let database = dispatch.client.session.database;
    let now = turn.time_of(shard);
    let locked = shard.lock(&Needs::Slot(slot), now);
    wait_for_script(turn, shard, &Needs::Slot(slot))?;
    // The other server is likely to have the same limit.
    let most = LARGE_BYTES.min(turn.server.context.config.live().proto_max_bulk_len / 4);
    let parcel = locked.live(key).map(|record| Parcel {
        watched: Watched { database, key: key.into(), stamp: locked.stamp(key) },
        ttl: record.expires_at().map_or(0, |at| at.saturating_sub(now).max(1)),
        value: match Content::from(record.value()).size() > most {
            true => Packed::Large(Arc::new(record.copy_under(key))),
            false => Packed::Payload(dump(record.value())),
        },
    });
    drop(locked);
    // As for any read, the slot and the lease are checked afterwards.
    if !shard.ownership.serves(slot) {
        return Err(Refusal::PARK);
    }
    let leases = dispatch.router().leases();
    if !leases.are_valid() || leases.is_revoked(turn, shard) {
        return Err(Refusal::Passing(Obstacle::Lease(shard.clone())));
    }
    Ok(parcel)
}

/// The same from the leader, for a node without a replica. Its version, its TTL and its value are read in this order, so a change
/// in between fails the removal. Where none follows, `is_checked` has such a key read again.
async fn fetch_parcel(
    stand_in: &Shard,
    database: u32,
    key: &[u8],
    is_checked: bool,
) -> Result<Option<Parcel>, Refusal> {
    let ask = async |errand: Errand<'_>| match stand_in.outbound.ask(&errand).await {
        Ok(PieceReply::Applied { bytes, refused, .. }) if refused.is_empty() => Ok(bytes),
        _ => Err(Refusal::Passing(Obstacle::Rejection)),
    };
    let version = ask(Errand::Watch(database, key)).await?;
    let stamp = read_version(&mut &version[..]).map_err(|_| Refusal::PARK)?;
    let requests = [&b"PTTL"[..], b"DUMP"].map(|name| OwnedArgs::from_iter([name, key]));
    let requests = requests.iter().map(OwnedArgs::encoded).collect();
    let read = Errand::Read {
        proto: Proto::Resp2,
        is_stamped: false,
        is_tracked: false,
        no_touch: false,
        database,
        slots: Vec::new(),
        requests,
    };
    let bytes = ask(read).await?;
    if is_checked && ask(Errand::Watch(database, key)).await? != version {
        return Err(Refusal::Passing(Obstacle::Turn));
    }
    let mut frames = replies(&bytes).map(|reply| first_reply(reply).ok().flatten().map(|(frame, _)| frame));
    match (frames.next().flatten(), frames.next().flatten()) {
        (Some(OwnedFrame::Error(error)), _) | (_, Some(OwnedFrame::Error(error))) => {
            Err(Refusal::Lasting(CommandError(error.into())))
        }
        (Some(OwnedFrame::Integer(-2)), _) | (_, Some(OwnedFrame::Null)) => Ok(None),
        (Some(OwnedFrame::Integer(left)), Some(OwnedFrame::BulkString(payload))) => Ok(Some(Parcel {
            watched: Watched { database, key: key.into(), stamp },
            ttl: u64::try_from(left).map_or(0, |left| left.max(1)),
            value: Packed::Payload(payload),
        })),
        _ => Err(Refusal::Passing(Obstacle::Rejection)),
    }
}

impl Connection {
    /// Moves the keys, and answers.
    pub(crate) async fn migrate(&mut self, migration: &Migration) {
        let mark = self.output.len();
        let moved = self.move_keys(migration).await;
        // The waits and removals answer as if they were requests of their own. None of that may reach the client.
        self.output.truncate(mark);
        let reply = &mut Reply::new(&mut self.output, self.session.proto);
        match moved {
            Ok(0) => reply.simple("NOKEY"),
            Ok(_) => reply.ok(),
            Err(error) => reply.error(&error),
        }
    }

    /// How many of the keys there were. If the other server refuses one, the others go all the same.
    async fn move_keys(&mut self, migration: &Migration) -> Result<usize, String> {
        let (mut target, mut found, mut refused) = (None, 0, None);
        for key in &migration.keys {
            let Some(parcel) = self.pack(migration, key).await? else { continue };
            found += 1;
            let target = match &mut target {
                Some(target) => target,
                None => target.insert(Target::connect(migration, self.server.context.run_id).await?),
            };
            let refusal = self.move_key(migration, target, parcel).await?;
            refused = refused.or(refusal);
        }
        refused.map_or(Ok(found), |why| Err(refused_with(&why)))
    }

    /// Moves one key; what the other server has against it, if anything.
    async fn move_key(
        &mut self,
        migration: &Migration,
        target: &mut Target,
        mut parcel: Parcel,
    ) -> Result<Option<String>, String> {
        // In a cluster the slot may be on its way to the other server, too.
        let restore = if self.server.context.cluster.is_some() { "RESTORE-ASKING" } else { "RESTORE" };
        for attempt in 0..TRIES {
            let Parcel { watched, ttl, value } = parcel;
            let key = watched.key.clone();
            // What is there is from the last attempt.
            let replace = migration.replaces || attempt > 0;
            let refusal = match value {
                Packed::Payload(payload) => target.restore(restore, &key, ttl, &payload, replace).await?,
                Packed::Large(record) => {
                    match send_in_parts(migration, record.clone(), ttl, replace).await? {
                        Ok(Outcome::Restored | Outcome::Expired) => None,
                        Ok(Outcome::Kept) => Some("BUSYKEY Target key name already exists.".into()),
                        Err(Failure::Passing(why)) if !why.kind.is_passing() => {
                            return Err(format!("IOERR error or timeout writing to target instance: {why}"));
                        }
                        // A Redis that is importing the slot takes only RESTORE, and so may the user's rights.
                        Err(refusal) => {
                            let payload = on_thread(move || dump(record.value())).await?;
                            target
                                .restore(restore, &key, ttl, &payload, replace)
                                .await?
                                .map(|_| refusal.into())
                        }
                    }
                }
            };
            if refusal.is_some() || migration.copies || self.remove_unchanged(watched).await? {
                return Ok(refusal);
            }
            match self.pack(migration, &key).await? {
                Some(changed) => parcel = changed,
                // Somebody has removed it meanwhile.
                None => return target.ask(&[b"DEL", &key]).await,
            }
        }
        target.ask(&[b"DEL", &parcel.watched.key]).await?;
        Err("ERR A key changes faster than it can be moved; it stays here".into())
    }

    /// A key as it is now, if there is one.
    async fn pack(&mut self, migration: &Migration, key: &[u8]) -> Result<Option<Parcel>, String> {
        // The copy of a key that changes all the time may get the TTL of the moment before.
        let mut checks = if migration.copies { TRIES } else { 0 };
        loop {
            // In one turn, since that uses up what was confirmed.
            let found = self.dispatching(|dispatch| {
                dispatch.relay_of(slot_of(key)).ok_or_else(|| read_parcel(dispatch, key))
            });
            let packed = match found {
                Ok(stand_in) => fetch_parcel(&stand_in, self.session.database, key, checks > 0).await,
                Err(here) => here,
            };
            checks = checks.saturating_sub(1);
            let obstacle = match packed {
                Ok(parcel) => return Ok(parcel),
                Err(Refusal::Lasting(error)) => return Err(error.0.into_owned()),
                Err(Refusal::Passing(obstacle)) => obstacle,
            };
            let mark = self.output.len();
            if !self.is_overcome(&obstacle).await {
                return Err(self.take_reply(mark));
            }
        }
    }

    /// Waits until an obstacle may be gone; false: an error is written.
    async fn is_overcome(&mut self, obstacle: &Obstacle) -> bool {
        let deferred = match self.overcome(obstacle, "migrate").await {
            Deferred::Instead(_) => self.overcome(&Obstacle::Rejection, "migrate").await,
            deferred => deferred,
        };
        matches!(deferred, Deferred::Again)
    }

    /// Removes a key unless it has changed, by a transaction that is not the client's; whether it did.
    async fn remove_unchanged(&mut self, watched: Watched) -> Result<bool, String> {
        let request: OwnedArgs = [&b"DEL"[..], &watched.key].into_iter().collect();
        let (mark, own, recorded) =
            (self.output.len(), std::mem::take(&mut self.session.transaction), self.recorded);
        self.recorded.is_split = true;
        loop {
            let batch = Queued {
                requests: vec![request.clone()],
                watched: vec![watched.clone()],
                ..Queued::default()
            };
            let obstacle = match self.dispatching(|dispatch| dispatch.transaction(batch)) {
                Step::Retry(obstacle) => obstacle,
                Step::Wait(Task::Transaction(mut planned)) => {
                    match self.execute(&mut planned, &mut None).await {
                        Deferred::Answered => break,
                        _ => Obstacle::Rejection,
                    }
                }
                _ => break,
            };
            if !self.is_overcome(&obstacle).await {
                break;
            }
        }
        (self.session.transaction, self.recorded) = (own, recorded);
        // EXEC's reply: an error, nothing, or an array of one number.
        match self.take_reply(mark) {
            reply if reply.starts_with(':') => Ok(true),
            reply if reply == "*-1" || reply == "_" => Ok(false),
            // The client has sent no EXEC.
            error => Err(error.strip_prefix(ABORTED).unwrap_or(&error).to_owned()),
        }
    }

    /// Takes the last line of what was written since `mark` out of the output; an error without its sign.
    fn take_reply(&mut self, mark: usize) -> String {
        let written = self.output.split_off(mark);
        let text = String::from_utf8_lossy(&written);
        let line = text.trim_end().rsplit("\r\n").next().unwrap_or_default();
        line.strip_prefix('-').unwrap_or(line).to_owned()
    }
}

/// Sends a large value over a connection of its own.
async fn send_in_parts(
    migration: &Migration,
    record: Arc<Record>,
    ttl: u64,
    replace: bool,
) -> Result<Result<Outcome, Failure>, String> {
    let address = target::Address { host: migration.host.as_str().into(), port: migration.port };
    let mut login = migration.login.clone();
    // The first connection has selected this database, so it is not negative.
    let (password, user, database) = (login.pop(), login.pop(), migration.database.unsigned_abs());
    let mut nodes =
        Nodes::only(target::Target { address, user, password, database, tls: None }, migration.patience);
    on_thread(move || {
        let expiry = (ttl > 0).then_some(Expiry::After(ttl));
        large::send(
            &mut nodes,
            Destination { database, name: record.key(), expiry, replace },
            &record.value().into(),
        )
    })
    .await
}

/// Not on the runtime's pool: the work lasts as long as the other server likes, and must not hold up a shutdown.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    let (turn, (done, result)) = (LARGE_AT_ONCE.acquire().await, oneshot::channel());
    let thread = std::thread::Builder::new().name("migrate".into()).spawn(move || {
        let _ = done.send(work());
        drop(turn);
    });
    thread.map_err(|error| format!("ERR No thread for a large value: {error}"))?;
    result.await.map_err(|_| "ERR A large value was not sent".into())
}

fn refused_with(why: &str) -> String {
    format!("ERR Target instance replied with error: {why}")
}

/// The connection to the other server.
struct Target {
    stream: TcpStream,
    unread: Vec<u8>,
    patience: Duration,
}

impl Target {
    async fn connect(migration: &Migration, here: NodeId) -> Result<Self, String> {
        let Migration { host, port, login, database, patience, .. } = migration;
        let connected = timeout(*patience, TcpStream::connect((host.as_str(), *port))).await;
        let Ok(Ok(stream)) = connected else {
            return Err("IOERR error or timeout connecting to the client".into());
        };
        let mut target = Self { stream, unread: Vec::new(), patience: *patience };
        let auth = [&b"AUTH"[..]].into_iter().chain(login.iter().map(Vec::as_slice)).collect::<Vec<_>>();
        let database = database.to_string();
        for (words, is_needed) in
            [(&auth[..], !login.is_empty()), (&[b"SELECT", database.as_bytes()], database != "0")]
        {
            if is_needed && let Some(why) = target.ask(words).await? {
                return Err(refused_with(&why));
            }
        }
        // By whatever way it was reached: a key moved to where it is would be gone.
        if let OwnedFrame::BulkString(info) = target.exchange(&[b"INFO", b"server"]).await?
            && String::from_utf8_lossy(&info).contains(&format!("run_id:{here}"))
        {
            return Err("ERR MIGRATE moves keys to another server, and this is the same one".into());
        }
        Ok(target)
    }

    /// Sends a payload with RESTORE or RESTORE-ASKING; the error it is answered with, if any.
    async fn restore(
        &mut self,
        command: &str,
        key: &[u8],
        ttl: u64,
        payload: &[u8],
        replace: bool,
    ) -> Result<Option<String>, String> {
        let ttl = ttl.to_string();
        let mut words: Vec<&[u8]> = vec![command.as_bytes(), key, ttl.as_bytes(), payload];
        words.extend(replace.then_some(&b"REPLACE"[..]));
        self.ask(&words).await
    }

    /// Sends a request; the error it is answered with, if any.
    async fn ask(&mut self, words: &[&[u8]]) -> Result<Option<String>, String> {
        match self.exchange(words).await? {
            OwnedFrame::Error(why) => Ok(Some(printable(why.as_bytes()))),
            _ => Ok(None),
        }
    }

    async fn exchange(&mut self, words: &[&[u8]]) -> Result<OwnedFrame, String> {
        let request: OwnedArgs = words.iter().collect();
        for chunk in request.encoded().chunks(CHUNK) {
            let sent = timeout(self.patience, self.stream.write_all(chunk)).await;
            sent.ok().and_then(Result::ok).ok_or("IOERR error or timeout writing to target instance")?;
        }
        loop {
            let decoded = first_reply(&self.unread);
            let decoded = decoded.map_err(|error| format!("IOERR the target instance answers {error}"))?;
            if let Some((reply, used)) = decoded {
                self.unread.drain(..used);
                return Ok(reply);
            }
            if self.unread.len() > MAX_REPLY {
                return Err("IOERR the target instance's reply is too long".into());
            }
            let read = timeout(self.patience, self.stream.read_buf(&mut self.unread)).await;
            let count = read.ok().and_then(Result::ok).filter(|count| *count > 0);
            count.ok_or("IOERR error or timeout reading from target instance")?;
        }
    }
}
