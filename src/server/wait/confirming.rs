//! Making sure that a replica is current where no lease says so: a leader asks a quorum, a follower asks its leader for the read index.

use std::sync::Arc;

use futures::future::join_all;
use slotcast_base::time::Millis;
use slotcast_command::needs::likely_key;
use slotcast_session::shared::serving::FRESH;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use slotcast_wire::slot::slot_of;
use tokio::time::{Instant, timeout_at};

use crate::server::connection::Connection;
use crate::server::dispatch::routing::standalone::can_follow;
use crate::server::script::spared::Spared;
use crate::server::wait::confirmed::AsOf;

/// Requests of a pipeline whose shards are asked together.
const AHEAD: usize = 256;

impl Connection {
    /// Lets the requests that have come read a shard. True: they are to be routed again; false: nobody leads it.
    pub(crate) async fn confirm(&mut self, shard: &Arc<Shard>) -> bool {
        if self.session.port.standalone {
            return self.ask_leaders(shard).await;
        }
        let until = self.patience(Instant::now());
        let context = &self.server.context;
        if shard.history.was_vacant_since(context.clock.now()) && !context.leads(shard.id) {
            // A replica read has met a snapshot, and goes to the leader now.
            tokio::task::yield_now().await;
            return Instant::now() < until;
        }
        if let Some(proposer) = shard.proposer()
            && let Ok(Ok(())) = timeout_at(until, proposer.group().read_barrier()).await
        {
            self.confirmed.add(shard.id, None);
            return true;
        }
        false
    }

    pub(super) async fn ask_leaders(&mut self, shard: &Arc<Shard>) -> bool {
        let (begun, others) = (Instant::now(), self.followed_ahead(shard));
        // By then a replica that lags is passed over.
        let times = match others.is_empty() {
            true => vec![self.alarm.before(begun + FRESH, catch_up(shard)).await.flatten()],
            false => {
                let each = async |shard| timeout_at(begun + FRESH, catch_up(shard)).await.ok().flatten();
                Box::pin(join_all([shard].into_iter().chain(&others).map(each))).await
            }
        };
        for (shard, time) in [shard].into_iter().chain(&others).zip(times).filter(|(_, time)| time.is_some())
        {
            self.confirmed.add(shard.id, time);
        }
        self.confirmed.has(shard.id) || Instant::now() < self.patience(begun)
    }

    /// The other shards that the next requests will read from replicas here.
    fn followed_ahead(&self, asked: &Shard) -> Vec<Arc<Shard>> {
        let Some(view) =
            self.server.context.view().filter(|view| view.topology.whole(self.session.database).is_none())
        else {
            return Vec::new();
        };
        let (shards, mut found) = (self.server.shards.load(), Vec::<Arc<Shard>>::new());
        let (mut parser, mut request, mut rest) =
            (RequestParser::default(), Request::default(), &self.input[..]);
        for _ in 0..AHEAD {
            let Ok(Parsed::Request(length)) = parser.parse(rest, &Limits::TRUSTED, &mut request) else {
                break;
            };
            let args = request.args(rest);
            if args.name().eq_ignore_ascii_case(b"select") {
                break;
            }
            let key = entry_of(args)
                .ok()
                .filter(|entry| !entry.command.is_write())
                .and_then(|entry| args.get(likely_key(entry.command)?));
            let is_new = |id: &_| {
                *id != asked.id && !self.confirmed.has(*id) && found.iter().all(|shard| shard.id != *id)
            };
            let is_followed = |id: &_| view.leader(*id).is_some_and(|leader| leader != view.me);
            let owner = key
                .and_then(|key| view.topology.slots.owner(slot_of(key)))
                .filter(is_new)
                .filter(is_followed);
            let is_fresh = |shard: &&Arc<Shard>| {
                shard.proposer().is_some_and(|proposer| can_follow(shard, proposer.group()))
            };
            found.extend(owner.and_then(|id| shards.get(&id)).filter(is_fresh).cloned());
            rest = &rest[length..];
        }
        found
    }
}

/// Waits until a replica has all that its leader had when this was called; the leader's time then.
async fn catch_up(shard: &Arc<Shard>) -> Option<AsOf> {
    let answer = shard.outbound.ask(&Errand::Index);
    let Ok(PieceReply::Applied { index, bytes, .. }) = answer.await else {
        // The replica is given up, or its leader's early fills are stuck. The next look finds what takes the replica's place.
        shard.outbound.note_index_refused(Instant::now());
        tokio::task::yield_now().await;
        return None;
    };
    #[cfg(feature = "broken")]
    let index =
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::IndexIgnored) { 0 } else { index };
    shard.proposer()?.group().until_applied(index).await;
    let (time, mut rest) = bytes.split_first_chunk()?;
    let spared = if rest.is_empty() { None } else { Some(Arc::new(Spared::read(&mut rest).ok()?)) };
    Some((Millis::from_le_bytes(*time), spared))
}
