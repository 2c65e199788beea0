//! Other nodes' blocked requests in a leader's queues: the leader's side of [tickets](slotcast_shard::blocking::tickets).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use slotcast_command::blocking::awaited::{Awaited, with_last_ids};
use slotcast_command::needs::needs;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::{in_class, spawn};
use slotcast_shard::Shard;
use slotcast_shard::blocking::remote::{Mirror, RemoteSession};
use slotcast_shard::blocking::waiters::Waiter;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_shard::forwarding::outcome::Outcome;
use slotcast_shard::forwarding::queue_update::{QueueNews, QueueUpdate};
use slotcast_shard::log::request::parse_logged;
use slotcast_wire::request::Request;
use tokio::time::{sleep, timeout};

use crate::server::Server;
use crate::server::forwarded::limits::patience;

/// A session ends when its node has had no call open for so long, or up to twice as long. Until then the turns of a dead node's
/// clients keep elements from the others.
const SILENCE: Duration = Duration::from_millis(600);
/// Sessions of a shard; a node has one, and for a moment those before it. The tickets of further ones are routed again.
const MAX_SESSIONS: usize = 4096;

/// Counts a call as ended, also if it is dropped.
struct Call<'a>(&'a RemoteSession);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.calls[1].fetch_add(1, Relaxed);
    }
}

/// The outcome of an update, which is all that `message` holds.
pub async fn answer(
    server: &Arc<Server>,
    shard: &Arc<Shard>,
    (message, update): (&Bytes, &QueueUpdate<'_>),
) -> Option<Vec<u8>> {
    let known = shard.remote_sessions.lock().get(&update.session).cloned();
    let session = match known {
        Some(session) => session,
        None if update.is_poll() || update.sequence > 0 => return Some(Outcome::of(0, &[]).bytes()),
        None if shard.remote_sessions.lock().len() >= MAX_SESSIONS => return Some(Outcome::Gone.bytes()),
        None => {
            let session = Arc::<RemoteSession>::default();
            shard.remote_sessions.lock().insert(update.session, session.clone());
            spawn(
                Class::Control,
                end_when_silent(server.clone(), shard.clone(), update.session, session.clone()),
            );
            session
        }
    };
    session.calls[0].fetch_add(1, Relaxed);
    let _call = Call(&session);
    let mut news = QueueNews::default();
    if update.is_poll() {
        let _ = timeout(patience(0), session.turns.until_more_than(update.heard)).await;
    } else {
        let (shard, session, message) = (shard.clone(), session.clone(), message.clone());
        let updating = timeout(patience(0), session.updating.clone().lock_owned()).await.ok()?;
        let work = async move {
            let _updating = updating;
            execute(&shard, &session, &message)
        };
        news = in_class(Class::Apply, work).await?;
    }
    (news.earlier, news.turns) = session.turns.after(update.heard);
    Some(Outcome::of(0, &news.bytes()).bytes())
}

/// Executes an update, unless it is a repeat. Blocking.
fn execute(first: &Arc<Shard>, session: &RemoteSession, message: &[u8]) -> Option<QueueNews> {
    let Some(Errand::Queue(update)) = Errand::all_of(message).ok()?.1.pop() else { return None };
    let mut mirror = session.mirror.lock();
    if mirror.is_over {
        return None;
    }
    if update.sequence == mirror.updates {
        (mirror.updates, mirror.refused, mirror.resolved) = (mirror.updates + 1, Vec::new(), Vec::new());
        session.turns.during(|| {
            dismiss(first, update.leaving.iter().filter_map(|ticket| mirror.waiters.remove(ticket)));
            for (ticket, database, request) in update.waiting {
                if enter(first.database(database), (session, &mut mirror), ticket, request).is_none() {
                    mirror.refused.push(ticket);
                }
            }
        });
    }
    Some(QueueNews {
        refused: mirror.refused.clone(),
        resolved: mirror.resolved.clone(),
        ..QueueNews::default()
    })
}

/// Puts a ticket into the queues of its keys, or lets it have another turn; `None`: they are not the shard's.
fn enter(
    shard: &Arc<Shard>,
    (session, mirror): (&RemoteSession, &mut Mirror),
    ticket: u64,
    encoded: &[u8],
) -> Option<()> {
    if let Some((_, waiter)) = mirror.waiters.get(&ticket) {
        shard.waiters.answered(waiter, false);
        shard.look_for(waiter);
        return Some(());
    }
    let mut request = Request::default();
    let command = parse_logged(encoded, &mut request)?;
    let args = request.args(encoded);
    let needs = needs(command, args).ok()?;
    let resolved = with_last_ids(command, args, &shard.lock(&needs, shard.stamp.now()));
    if shard.ownership.missing(&needs).is_some() {
        return None;
    }
    mirror.resolved.extend(resolved.as_ref().map(|resolved| (ticket, resolved.encoded().to_vec())));
    let args = resolved.as_ref().map_or(args, |resolved| resolved.as_args());
    let awaited = Awaited::by(command, args).ok().flatten();
    let waiter =
        awaited.map(|awaited| Waiter::remote((command, args), awaited, session.turns.clone(), ticket));
    match waiter.filter(|waiter| shard.join(waiter).is_ok()) {
        Some(waiter) => drop(mirror.waiters.insert(ticket, (shard.keyspace.number, waiter))),
        // Executing it says what is wrong.
        None => session.turns.give(ticket),
    }
    Some(())
}

/// Takes waiters out of their queues, and passes their turns on. Blocking.
fn dismiss(first: &Arc<Shard>, waiters: impl Iterator<Item = (u32, Arc<Waiter>)>) {
    let waiters = Vec::from_iter(waiters);
    waiters.iter().for_each(|(database, waiter)| first.database(*database).waiters.forget(waiter));
    waiters.iter().for_each(|(database, waiter)| first.database(*database).look_for(waiter));
}

async fn end_when_silent(
    server: Arc<Server>,
    shard: Arc<Shard>,
    name: (u64, u64),
    session: Arc<RemoteSession>,
) {
    let mut ended = 0;
    loop {
        sleep(SILENCE).await;
        if session.calls[0].load(Relaxed) == ended {
            break;
        }
        ended = session.calls[1].load(Relaxed);
    }
    shard.remote_sessions.lock().remove(&name);
    drop(session.updating.lock().await);
    server.workers.start(move || {
        let mut mirror = session.mirror.lock();
        mirror.is_over = true;
        dismiss(&shard, std::mem::take(&mut mirror.waiters).into_values());
    });
}
