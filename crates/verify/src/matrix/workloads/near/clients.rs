//! The clients of two near caches, one for each promise.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_verify::writes::{Fate, Writes};
use slotcast_wire::slot::slot_of;
use tokio::time::sleep;

use crate::application::calls::{Call, Reply, Served};
use crate::application::{Cache, Language, fate};
use crate::clock;
use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, GLANCE, NEAR_PREFIX};
use crate::matrix::setup::State;
use crate::matrix::workloads::near::checks;
use crate::matrix::workloads::near::rounds::{Loads, Rounds};
use crate::slots;
use crate::source::Source;

/// Keys of one slot that are loaded at once.
const LOADED: usize = 2;
/// Reads of each of them at once, at the caches in turn.
const READERS: usize = 3;
/// Within this all nodes know of a new leader.
const ANNOUNCEMENT: Duration = Duration::from_millis(200);
/// The worker gets so long to empty the queue at the end. After a failure it may have to outwait a lease of 30 seconds.
const DRAINING: Duration = Duration::from_secs(45);

/// What the clients share.
pub struct Clients<'a> {
    pub case: &'a Case,
    pub language: Language,
    pub caches: [Cache; 2],
    pub slow_loads: Loads,
}

impl Clients<'_> {
    fn rounds(&self, name: &str) -> Rounds<'_> {
        Rounds::new(self.case, &self.slow_loads, name)
    }

    fn key(&self, lane: usize, name: &str) -> String {
        format!("{NEAR_PREFIX}{:?}:{}", self.language, self.case.scene.tagged(lane, name))
    }

    /// A plain client changes a key that the first cache holds. The cache must give the new value within its bound and, while
    /// the nodes are at rest, serve it from memory.
    pub async fn follow_changes(&self, lane: usize) {
        let (case, key) = (self.case, self.key(lane, "followed"));
        let mut rounds = self.rounds(&format!("the reader of lane {lane}, which waits for a hit"));
        let (mut writer, mut writes) = (Link::new(case).elsewhere(1), Writes::default());
        while rounds.begin().await {
            let (began, value) = (Instant::now(), case.scene.value(lane, writes.begin().into()));
            let fate = match writer.call(&key, &["SET", &key, &value]).await {
                Outcome::Done(_) => Fate::Acknowledged(clock::now()),
                Outcome::Refused => Fate::Never,
                Outcome::Unknown => Fate::Unknown,
            };
            writes.end(fate);
            while matches!(fate, Fate::Acknowledged(_)) && case.goes_on() {
                let asked = clock::now();
                let Ok(read) = rounds.call(&self.caches[0], &key, Call::Read).await else { break };
                match checks::is_current(&writes, read.value.as_deref(), asked) {
                    Ok(true) if read.served == Served::Near || !case.scene.is_calm_since(began) => {
                        rounds.complete();
                        break;
                    }
                    Ok(_) => case.scene.think(lane).await,
                    Err(why) => return case.fail(format!("{key}: {why}")),
                }
            }
        }
    }

    /// The first cache writes a key twice, removes it, and so on, and reads it after each step.
    pub async fn read_own_writes(&self) {
        let (cache, mut rounds) = (&self.caches[0], self.rounds("the reader of its own writes"));
        let (mut key, mut round) = (self.key(0, "own"), 0);
        while rounds.begin().await {
            round += 1;
            let value = (round % 3 != 0).then(|| format!("{round}"));
            let written = rounds.call(cache, &key, value.as_deref().map_or(Call::Remove, Call::Put)).await;
            let is_settled = written.as_ref().is_ok_and(|reply| reply.served == Served::Cluster);
            if written.is_ok()
                && let Ok(read) = rounds.call(cache, &key, Call::Read).await
            {
                // In doubt, a deferred write removes its key.
                let may_be_gone = !is_settled || self.case.scene.setup.has(State::Full);
                self.case
                    .check(&key, checks::own_write(value.as_deref(), read.value.as_deref(), may_be_gone));
            }
            if !is_settled {
                // A write of unknown outcome may land at any time.
                key = self.key(0, &format!("own:{round}"));
            }
            rounds.complete();
        }
    }

    /// Both caches want the same new keys of one slot. An event or an eviction may cost a second load, but not in every round.
    pub async fn load(&self) {
        let (mut rounds, mut round) = (self.rounds("the loader, which waits for one load a key"), 0);
        while rounds.begin().await {
            round += 1;
            let keys = Vec::from_iter((0..LOADED).map(|nth| self.key(0, &format!("loaded:{round}:{nth}"))));
            let leader = self.early_leader(&rounds, &keys[0]).await;
            let reads = join_all(keys.iter().map(|key| self.read_together(&rounds, key))).await;
            match reads.iter().flatten().try_for_each(|reads| checks::one_load(reads)) {
                Ok(()) => rounds.complete(),
                Err(_) if !rounds.is_calm() || self.case.scene.setup.has(State::Full) => {}
                Err(why) => {
                    sleep(ANNOUNCEMENT).await;
                    let leaders = leader.zip(self.early_leader(&rounds, &keys[0]).await);
                    let has_moved = leaders.is_some_and(|(before, after)| before != after);
                    if !(has_moved || leader.is_some() && !rounds.is_calm()) {
                        return self.case.fail(format!("a new key: {why}"));
                    }
                }
            }
        }
    }

    /// A key's leader, with early fills and nodes at rest. Each new leader voids the loads under way, also when the leadership
    /// goes home, seconds after an event.
    async fn early_leader(&self, rounds: &Rounds<'_>, key: &str) -> Option<SocketAddr> {
        let scene = &self.case.scene;
        if !scene.setup.has(State::Early) || !rounds.is_calm() {
            return None;
        }
        let leads = slots::leads(scene.nodes[scene.balanced(0)]).await?;
        leads
            .into_iter()
            .find(|(slots, _)| slots.contains(&slot_of(key.as_bytes())))
            .map(|(_, leader)| leader)
    }

    /// Concurrent reads with loaders, and one more after them. `None`: one has failed.
    async fn read_together(&self, rounds: &Rounds<'_>, key: &str) -> Option<Vec<Reply>> {
        let read = |place: usize| async move {
            rounds.call(&self.caches[place % 2], key, Call::Load(&place.to_string())).await.ok()
        };
        let mut reads = join_all((0..READERS).map(read)).await;
        reads.push(read(READERS).await);
        reads.into_iter().collect()
    }

    /// Each key is written by one cache and at once by the other, and then never again, so that no later write hides a loss.
    pub async fn write_behind(&self, source: &RefCell<Source>) {
        let (mut rounds, mut round) = (self.rounds("the writer behind"), 0);
        while rounds.begin().await {
            round += 1;
            let key = self.key(0, &format!("behind:{round}"));
            for turn in [round, round + 1] {
                let value = source.borrow_mut().begin(key.as_bytes()).to_string();
                let result = rounds.call(&self.caches[turn % 2], &key, Call::WriteBehind(&value)).await;
                source.borrow_mut().end(key.as_bytes(), fate(&result));
            }
            rounds.complete();
        }
        let ended = Instant::now();
        while source.borrow().is_draining() && ended.elapsed() < DRAINING {
            sleep(GLANCE).await;
        }
        source.borrow().violations().iter().for_each(|violation| self.case.fail(violation));
    }
}
