//! WAIT and WAITAOF: how many copies hold a connection's writes, in memory or on their disks.
//!
//! The leader knows what its followers have, not what their disks have. So WAITAOF asks: each node it waits for brings its
//! log to the disk, which is done for many who ask at once, and says when that is so. An acknowledged write is committed,
//! so whoever has its index has the write.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_raft::group::Group;
use slotcast_session::verdict::Copies;
use slotcast_topology::copies::Led;
use slotcast_wire::reply::Reply;
use tokio::time::{Instant, sleep, sleep_until};

use crate::server::connection::Connection;
use crate::server::connection::socket::ABANDONED_CHECK;

/// A node that could not say that its disk has the write is asked again after this.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A write to one shard, and the disks that are known to have it.
struct Tally {
    group: Group,
    index: u64,
    mine: bool,
    theirs: usize,
}

impl Tally {
    /// Ends when it has enough copies.
    async fn reach(&mut self, copies: Copies) {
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

    fn replicas(&self, copies: Copies) -> usize {
        if copies.on_disk.is_some() { self.theirs } else { self.group.holders(self.index) }
    }
}

impl Connection {
    /// Waits for copies, and replies how many there are: true at the time of the answer.
    pub(crate) async fn wait_for_copies(&mut self, copies: Copies) {
        let until = self.wait_until(copies.timeout);
        let tally = |(shard, index)| {
            let group = self.server.shards.load().get(&shard)?.proposer()?.group().clone();
            Some(Tally { group, index, mine: false, theirs: 0 })
        };
        let writes = self.written.awaited(|shard| self.server.context.leads(shard));
        let (mine, theirs) = match writes.into_iter().map(tally).collect::<Option<Vec<_>>>() {
            // Its shard has left this node.
            None => (false, 0),
            Some(mut tallies) => {
                tokio::select! {
                    biased;
                    _ = join_all(tallies.iter_mut().map(|tally| tally.reach(copies))) => {}
                    () = self.until_given_up(until) => {}
                }
                let fewest = tallies.iter().map(|tally| tally.replicas(copies)).min();
                (tallies.iter().all(|tally| tally.mine), fewest.unwrap_or_else(|| self.replicas()))
            }
        };
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        if copies.on_disk.is_some() {
            reply.array(2);
            reply.integer(i64::from(mine));
        }
        reply.integer(theirs as i64);
    }

    /// Ends at the deadline, or when the client has gone.
    async fn until_given_up(&mut self, until: Option<Instant>) {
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
        let answer =
            |led: Led| led.copies.iter().filter(|copy| !view.unreachable.contains(&copy.node)).count();
        context.led().into_values().map(answer).max().unwrap_or(0)
    }
}

/// Asks a member until its disk has an index.
async fn until_on_disk(group: Group, member: u64, index: u64) -> u64 {
    while !group.is_on_disk(member, index).await {
        sleep(ASK_AGAIN).await;
    }
    member
}
