//! WAIT and WAITAOF: how many copies hold a connection's writes, in memory or on their disks.
//!
//! The leader knows what its followers have, not what their disks have. So WAITAOF asks: each node it waits for brings its
//! log to the disk, which is done for many who ask at once, and says when that is so. A write with an index is committed,
//! so whoever has that index has the write. Early fills are waited for until they have one.

use std::cmp::max_by_key;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_raft::group::Group;
use slotcast_session::verdict::Copies;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::Errand;
use slotcast_topology::copies::Led;
use slotcast_wire::reply::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::server::Server;
use crate::server::connection::Connection;
use crate::server::connection::socket::ABANDONED_CHECK;
use crate::server::wait::counting::{Counting, Counts};

/// A node that could not say that its disk has the write is asked again after this.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A leader's answer may come so long after the time that it was given to wait.
const ANSWER: Duration = Duration::from_millis(250);

/// A WAITAOF that is cut short leaves the disks of another node's shard so long to answer.
const LAST_FLUSH: Duration = Duration::from_millis(250);

/// When a count ends although there are too few copies.
struct End {
    until: Option<Instant>,
    is_cut_short: watch::Receiver<bool>,
}

/// A write to one shard, and the disks that are known to have it.
pub struct Tally {
    group: Group,
    index: u64,
    mine: bool,
    theirs: usize,
}

impl Tally {
    /// Of an entry of a group that this node leads.
    pub fn new(group: Group, index: u64) -> Self {
        Tally { group, index, mine: false, theirs: 0 }
    }

    /// Ends when it has enough copies.
    pub async fn reach(&mut self, copies: Copies) {
        let Tally { group, index, mine, theirs } = self;
        let Some(local) = copies.on_disk else {
            group.until_held(*index, copies.replicas).await;
            return;
        };
        let others: Vec<u64> = group.state().borrow().followers.keys().copied().collect();
        let members = others.into_iter().chain([group.member()]);
        let mut asked: FuturesUnordered<_> =
            members.map(|member| until_on_disk(group.clone(), member, *index)).collect();
        while (local && !*mine) || *theirs < copies.replicas {
            match asked.next().await {
                Some(member) if member == group.member() => *mine = true,
                Some(_) => *theirs += 1,
                // More are wanted than there are.
                None => std::future::pending().await,
            }
        }
    }

    /// Whether this node's disk is known to have it, and how many replicas count.
    pub fn count(&self, copies: Copies) -> (bool, usize) {
        (self.mine, if copies.on_disk.is_some() { self.theirs } else { self.group.holders(self.index) })
    }
}

impl Connection {
    /// Waits for copies, and replies how many there are: true at the time of the answer.
    pub(crate) async fn wait_for_copies(&mut self, Counting { copies, is_cut_short, begun }: &mut Counting) {
        let copies = *copies;
        if self.server.context.cluster.is_none() {
            return self.wait_for_journal(copies).await;
        }
        let until = self.wait_until(copies.timeout);
        if begun.is_none() && !self.commit_own_fills(until).await {
            return self.reply_counts(copies, &[(false, 0)]);
        }
        let end = End { until, is_cut_short: is_cut_short.subscribe() };
        let (then, counting) = begun.get_or_insert_with(|| (until, Mutex::new(self.count(copies, end))));
        let cut_short = || _ = is_cut_short.send_if_modified(|is| !std::mem::replace(is, true));
        // CLIENT UNBLOCK has brought it forward.
        if *then != until {
            cut_short();
        }
        let counts = loop {
            tokio::select! {
                biased;
                counts = counting.get_mut() => break counts,
                () = self.until_given_up(None) => cut_short(),
            }
        };
        self.reply_counts(copies, &counts);
    }

    fn reply_counts(&mut self, copies: Copies, counts: &[(bool, usize)]) {
        let theirs = counts.iter().map(|(_, theirs)| *theirs).min().unwrap_or_else(|| self.replicas());
        let mine = counts.iter().all(|(mine, _)| *mine);
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        if copies.on_disk.is_some() {
            reply.array(2);
            reply.integer(i64::from(mine));
        }
        reply.integer(theirs as i64);
    }

    /// Ends when there are enough, or at the deadline.
    fn count(&mut self, copies: Copies, end: End) -> BoxFuture<'static, Counts> {
        if self.session.port.standalone {
            let stand_ins = self.server.stand_ins.load();
            let writes = self.written.awaited(|shard| stand_ins.contains_key(&shard));
            return Box::pin(counted_afar(self.server.clone(), writes, copies, end));
        }
        let tally = |(shard, index)| {
            Some(Tally::new(self.server.shards.load().get(&shard)?.proposer()?.group().clone(), index))
        };
        let writes = self.written.awaited(|shard| self.server.context.leads(shard));
        Box::pin(counted_here(writes.into_iter().map(tally).collect(), copies, end))
    }

    /// Ends at the deadline, or when the client has gone.
    pub(super) async fn until_given_up(&mut self, until: Option<Instant>) {
        loop {
            let look = Instant::now() + ABANDONED_CHECK;
            let next = until.map_or(look, |until| until.min(look));
            sleep_until(next).await;
            if until == Some(next) || self.socket.is_abandoned() {
                return;
            }
        }
    }

    /// Copies that answer of a shard this node leads: what counts for a connection that has written nothing.
    fn replicas(&self) -> usize {
        let context = &self.server.context;
        let Some(view) = context.view() else { return 0 };
        if self.session.port.standalone {
            let answering = |shard: &slotcast_topology::Shard| {
                shard.copies.keys().filter(|node| !view.unreachable.contains(node)).count()
            };
            return view.topology.shards.values().map(answering).min().unwrap_or(0).saturating_sub(1);
        }
        let answer =
            |led: Led| led.copies.iter().filter(|copy| !view.unreachable.contains(&copy.node)).count();
        context.led().into_values().map(answer).max().unwrap_or(0)
    }
}

/// Counts by the groups that this node leads. Without tallies, a write's shard has left this node.
async fn counted_here(tallies: Option<Vec<Tally>>, copies: Copies, mut end: End) -> Counts {
    let Some(mut tallies) = tallies else { return vec![(false, 0)] };
    tokio::select! {
        biased;
        _ = join_all(tallies.iter_mut().map(|tally| tally.reach(copies))) => {}
        Some(()) = OptionFuture::from(end.until.map(sleep_until)) => {}
        _ = end.is_cut_short.changed() => {}
    }
    tallies.iter().map(|tally| tally.count(copies)).collect()
}

/// Counts by the shards' leaders, wherever they are. They count anew for each question, so the best answer holds.
async fn counted_afar(
    server: Arc<Server>,
    writes: Vec<(GroupId, u64)>,
    copies: Copies,
    mut end: End,
) -> Counts {
    let (replicas, on_disk) = (copies.replicas as u64, copies.on_disk);
    let suffices =
        |&(mine, theirs): &(bool, usize)| (mine || on_disk != Some(true)) && theirs >= copies.replicas;
    let mut counts = BTreeMap::from_iter(writes.iter().map(|(shard, _)| (*shard, (false, 0))));
    loop {
        let left = end.until.map_or(ABANDONED_CHECK, |until| until.saturating_duration_since(Instant::now()));
        let (stand_ins, millis) = (server.stand_ins.load_full(), left.as_millis() as u64);
        // A shard that is gone has left its keys with a majority of another, but nobody knows whose disks have them.
        counts.retain(|shard, _| on_disk.is_some() || stand_ins.contains_key(shard));
        let asked = Vec::from_iter(writes.iter().filter_map(|&(shard, index)| {
            let answer =
                stand_ins.get(&shard)?.outbound.ask(&Errand::Copies { index, replicas, on_disk, millis });
            Some(timeout(left.saturating_add(ANSWER), answer).map(move |answer| (shard, answer)))
        }));
        let is_any_gone = asked.len() < counts.len();
        let answers = tokio::select! {
            biased;
            answers = join_all(asked) => answers,
            Ok(()) = end.is_cut_short.changed() => {
                end.until = Some(Instant::now() + on_disk.map_or(Duration::ZERO, |_| LAST_FLUSH.min(left)));
                continue;
            }
        };
        for (shard, answer) in answers {
            if let Ok(Ok(PieceReply::Applied { index, bytes, .. })) = answer
                && let Some(best) = counts.get_mut(&shard)
            {
                // Whole, since another leader counts other disks as its own.
                *best = max_by_key(*best, (bytes == [1], index as usize), |count| {
                    (suffices(count), count.1 + usize::from(count.0))
                });
            }
        }
        let is_enough = counts.values().all(suffices);
        if is_enough || is_any_gone || end.until.is_some_and(|until| Instant::now() >= until) {
            return counts.into_values().collect();
        }
    }
}

/// Asks a member until its disk has an index.
async fn until_on_disk(group: Group, member: u64, index: u64) -> u64 {
    while !group.is_on_disk(member, index).await {
        sleep(ASK_AGAIN).await;
    }
    member
}
