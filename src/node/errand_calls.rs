//! The calls that take a message of [errands](slotcast_shard::forwarding) to a leader: whole, or in parts.
//!
//! A call may lie in a socket while its sender is frozen or cut off, and arrive after its clients have repeated their writes elsewhere.
//! So a call with writes says how often the leader has given the sender up, as far as the sender knows. The leader refuses an outdated
//! count and tells the current one. The sender then repeats what it has not [fenced](crate::server::fence).

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_short, read_short};
use slotcast_base::id::NodeId;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use tokio::time::Instant;

use crate::node::absence::fence_if_replaced;
use crate::server::Server;
use crate::server::forwarded;
use crate::server::forwarded::limits::patience;

/// The bus's service numbers: for whole messages, for the parts of long ones, and for either followed by its service number and the count.
const ERRAND_SERVICE: u8 = 12;
const PART_SERVICE: u8 = 13;
const COUNTED_SERVICE: u8 = 15;
/// Begins the refusal of an outdated count, and no outcome.
const OUTDATED: u8 = u8::MAX;
/// Bytes of a part. The log's entries travel between two.
pub const PART_BYTES: usize = 1 << 20;
/// Long messages that are put together at once; the parts of further ones are refused.
const MAX_UNFINISHED: usize = 64;
/// One whose parts stop coming for so long is forgotten.
const STALE: Duration = Duration::from_secs(10);
/// For a message's way there and back.
const TRAVEL: Duration = Duration::from_millis(500);

/// A call that is answered within this time has not lain in a socket until its sender was given up, which takes 400 ms.
const PROMPT: Duration = Duration::from_millis(350);

/// Long messages by sender and number, with when their last part came.
type Unfinished = Mutex<BTreeMap<(NodeId, u64), (Instant, Vec<u8>)>>;

/// Does other nodes' errands from now on.
pub fn serve(server: &Arc<Server>, bus: &Bus) {
    let server = Arc::downgrade(server);
    let whole = move |from: NodeId, message: Bytes| {
        let is_member = |server: &Arc<Server>| {
            server.context.view().is_some_and(|view| view.topology.nodes.contains_key(&from))
        };
        match server.upgrade().filter(is_member) {
            Some(server) => forwarded::serve(server, from, message).boxed(),
            None => ready(Bytes::new()).boxed(),
        }
    };
    bus.serve(ERRAND_SERVICE, Arc::new(whole.clone()));
    let unfinished = Arc::new(Unfinished::default());
    let finished = whole.clone();
    let part = move |from, part: Bytes| match add_part(&unfinished, from, &part, Instant::now()) {
        Ok(Some(message)) => finished(from, message.into()),
        Ok(None) => ready(Bytes::from_static(b"+")).boxed(),
        Err(Malformed) => ready(Bytes::new()).boxed(),
    };
    bus.serve(PART_SERVICE, Arc::new(part.clone()));
    let absences = bus.absences();
    let counted = move |from, body: Bytes| {
        let current = absences(from).to_le_bytes();
        match body.strip_suffix(&current) {
            Some([message @ .., ERRAND_SERVICE]) => whole(from, body.slice_ref(message)),
            Some([bytes @ .., PART_SERVICE]) => part(from, body.slice_ref(bytes)),
            _ => ready(Bytes::from([&[OUTDATED][..], &current].concat())).boxed(),
        }
    };
    bus.serve(COUNTED_SERVICE, Arc::new(counted));
}

/// The message, if this was its last part.
fn add_part(
    unfinished: &Unfinished,
    from: NodeId,
    mut part: &[u8],
    now: Instant,
) -> Result<Option<Vec<u8>>, Malformed> {
    let (number, offset, length) = (read_short(&mut part)?, read_short(&mut part)?, read_short(&mut part)?);
    let mut unfinished = unfinished.lock();
    unfinished.retain(|_, (last, _)| now < *last + STALE);
    let mut message = unfinished.remove(&(from, number)).map(|(_, so_far)| so_far).unwrap_or_default();
    if message.len() as u64 != offset || unfinished.len() >= MAX_UNFINISHED {
        return Err(Malformed);
    }
    // At once, because growing would copy it in a task that heartbeats wait for.
    message.try_reserve_exact(length.saturating_sub(offset) as usize).map_err(|_| Malformed)?;
    message.extend_from_slice(part);
    if message.len() as u64 >= length {
        return Ok(Some(message));
    }
    unfinished.insert((from, number), (now, message));
    Ok(None)
}

/// Why a leader has not answered a message.
#[derive(Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The call was lost, late or refused.
    Failed,
    /// The call only lacked the count of an earlier absence, which is known now. That is no fault of the present.
    OldCount,
}

/// Where and how one message goes.
pub struct Call<'a> {
    /// Of the message's shard.
    pub leader: Peer,
    /// For a message that goes whole.
    pub lane: Lane,
    /// With writes: the count as it was known when they were let go, and where to note a newer one.
    pub absences: Option<(u64, &'a AtomicU64)>,
}

impl Call<'_> {
    /// The leader's answer, if one comes.
    pub async fn make(self, server: &Arc<Server>, bus: &Bus, message: Bytes) -> Result<Bytes, Unanswered> {
        static LONG_MESSAGES: AtomicU64 = AtomicU64::new(0);
        if self.leader.node == Some(server.context.me) {
            return Ok(forwarded::serve(server.clone(), server.context.me, message).await);
        }
        let limit = 2 * patience(message.len()) + TRAVEL;
        if message.len() <= PART_BYTES {
            return self.send(server, bus, (self.lane, ERRAND_SERVICE), message, limit).await;
        }
        let number = LONG_MESSAGES.fetch_add(1, Relaxed);
        let mut answer = Bytes::new();
        for (offset, bytes) in (0..).step_by(PART_BYTES).zip(message.chunks(PART_BYTES)) {
            let mut part = Vec::new();
            for field in [number, offset, message.len() as u64] {
                put_short(&mut part, field);
            }
            part.extend_from_slice(bytes);
            answer = self.send(server, bus, (Lane::Bulk, PART_SERVICE), part.into(), limit).await?;
            if answer.is_empty() {
                return Err(Unanswered::Failed);
            }
        }
        Ok(answer)
    }

    async fn send(
        &self,
        server: &Server,
        bus: &Bus,
        (lane, service): (Lane, u8),
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, Unanswered> {
        let Some((count, newest)) = self.absences else {
            return bus.call(self.leader, lane, service, body, limit).await.or(Err(Unanswered::Failed));
        };
        let mut body = Vec::from(body);
        body.reserve_exact(1 + size_of::<u64>());
        body.push(service);
        body.extend_from_slice(&count.to_le_bytes());
        let sent = Instant::now();
        let answer = bus
            .call(self.leader, lane, COUNTED_SERVICE, body.into(), limit)
            .await
            .or(Err(Unanswered::Failed))?;
        let [OUTDATED, current @ ..] = &answer[..] else { return Ok(answer) };
        if let Some(leader) = self.leader.node {
            fence_if_replaced(server, bus, leader).await.ok_or(Unanswered::Failed)?;
        }
        newest.store(u64::from_le_bytes(current.try_into().or(Err(Unanswered::Failed))?), Relaxed);
        Err(if sent.elapsed() < PROMPT { Unanswered::OldCount } else { Unanswered::Failed })
    }
}
