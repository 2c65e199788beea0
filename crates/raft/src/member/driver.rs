//! The task beside openraft's: publishes state and lease, has heartbeats sent and stands for election in time, purges the
//! log by bytes, takes up proposals that wait.
//!
//! It is also the group's clock. openraft's own timers know nothing of pauses, broken connections or doubt, and wake the thread for each
//! group by itself; they are off. This one looks at a group often while something comes, to send heartbeats if it leads and
//! nothing comes, and hardly ever if it follows. All groups of a node look at the same moments, so that one
//! wake-up of the thread serves them all and their heartbeats to another node travel together.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use slotcast_net::bus::call::Peer;
use tokio::time::{Instant, sleep_until};

use crate::member::inside::Inside;
use crate::member::roles::watch_roles;
use crate::member::stall::Stall;
use crate::member::succession::{Link, Succession};
use crate::recovery::doubt::NOBODY;
use crate::rpc::quorum::Quorum;
use crate::runtime::draw;
use crate::runtime::types::TypeConfig;
use crate::state::{Follower, GroupState};
use crate::storage::retention::{AWAY, CATCH_UP, Lacking, MAX_UNSENT, PROMPT, Trim, UNSURE, findable};
use crate::storage::saving::Saving;
use crate::wal::timing::DiskState;

/// While entries come their progress is published this often, or as often as heartbeats are sent; who leads and who belongs,
/// at once.
const PROGRESS: Duration = Duration::from_millis(25);
/// A leader to which nothing comes sends one of so many heartbeats: its lease outlasts three of them, however they are set.
const RESTING: u32 = 2;
/// Between two looks at a follower to which nothing comes. Each puts its election off, before the timer for that wakes the thread.
const REST: Duration = Duration::from_millis(300);
/// While a snapshot is being sent the log after its cut stays in memory up to this many times `GroupOptions::log_bytes`, if there
/// are no files and the node sets no other limit.
const SENDING_FACTOR: usize = 4;

/// Why a member stops whose leader does not continue what it has committed.
const DIFFERS: &str = "the others have gone on without writes that this node's replica had committed: those are lost. Most replicas \
                       lost power at once, or a dir was put back from an earlier time";

type Metrics = RaftMetrics<TypeConfig>;

/// Runs until the member stops.
pub async fn drive(inside: Arc<Inside>) {
    let mut metrics: WatchReceiverOf<TypeConfig, Metrics> = inside.raft.metrics();
    let mut roles = watch_roles(inside.raft.server_metrics());
    let driver = &mut Driver {
        published: Published::default(),
        succession: Succession::new(Instant::now(), draw(Duration::ZERO, inside.options.timing.election_min)),
        is_settled: false,
        beaten: None,
        stall: Stall::default(),
        term_began: (Instant::now(), 0),
        inside,
    };
    let mut reachability = driver.inside.outside.bus.reachability();
    let mut saving = Saving::new(Instant::now());
    let (mut runs, mut now, mut look) = (true, Instant::now(), Instant::now());
    while runs {
        let asleep = driver.note_pause(now);
        let due = driver.due(asleep);
        let alarm = due.map_or(look, |due| due.min(look)).max(asleep);
        let looks = tokio::select! {
            biased; // The look first: changes may never cease.
            () = sleep_until(look) => true,
            () = sleep_until(due.unwrap_or(look)), if due.is_some() => false,
            Ok(()) = reachability.changed() => false,
            () = driver.inside.wake.notified() => false,
            () = driver.inside.outside.progress.stops.notified() => false,
            changed = roles.changed() => {
                runs = changed.is_ok();
                false
            }
            // Each entry changes these several times.
            Ok(()) = metrics.changed(), if !driver.is_settled => false,
        };
        now = driver.note_pause(alarm);
        if !looks && due.is_some_and(|due| due <= now) {
            driver.stand().await;
        }
        let (purge, lacking) = {
            let metrics = metrics.borrow_watched();
            if let Some(why) = driver.stopped(&metrics) {
                driver.fail(why);
                break;
            }
            driver.observe(&metrics, looks, now);
            if driver.inside.descent.is_over() {
                driver.fail(DIFFERS.into());
                break;
            }
            let lacking = if looks { driver.lacking(&metrics, now) } else { Lacking::default() };
            (if looks { driver.trim(&metrics, &lacking) } else { None }, lacking)
        };
        if !looks {
            look = look.min(driver.inside.outside.bus.tick(driver.progress()));
            continue;
        }
        driver.inside.heed_witnesses();
        driver.forget_clients();
        driver.look_at_disk(now);
        driver.inside.inbox.forget_stale(now);
        driver.set_floor(purge.as_ref());
        if let Some(purge) = purge {
            driver.purge(purge).await;
        }
        saving.look(&driver.inside, &lacking, now).await;
        driver.beat(now).await;
        look = driver.next_look();
    }
    driver.inside.end_lease(u64::MAX);
    driver.inside.refuse_waiting();
}

struct Driver {
    inside: Arc<Inside>,
    published: Published,
    succession: Succession,
    /// Whether all that will be new until who leads or belongs changes is progress.
    is_settled: bool,
    /// When the last heartbeats were sent.
    beaten: Option<Instant>,
    stall: Stall,
    /// When the term or the leader changed last, and the last entry applied then.
    term_began: (Instant, u64),
}

/// How long a member bears silence this time.
fn patience(inside: &Inside) -> Duration {
    draw(inside.options.timing.election_min, inside.options.timing.election_max)
}

/// What of the published state is worth publishing again at once.
#[derive(Default, PartialEq)]
struct Published {
    term: u64,
    leader: Option<u64>,
    ready: bool,
    membership: Option<u64>,
}

/// A purge to ask openraft for.
struct Purge {
    upto: u64,
    /// openraft purges only what a snapshot covers; it must hear first that one is possible.
    covered: bool,
}

impl Driver {
    /// Has the followers told that this member leads, if it does and they have not been told for a while.
    async fn beat(&mut self, now: Instant) {
        // A look comes a little early if the last one was late.
        let pause = self.inside.options.timing.heartbeat * 3 / 4;
        if self.inside.state.borrow().am_leader && self.beaten.is_none_or(|last| last + pause <= now) {
            self.beaten = Some(now);
            if let Err(error) = self.inside.raft.trigger().heartbeat().await {
                tracing::debug!(group = %self.inside.options.group, %error, "no heartbeat: the member has stopped");
            }
        }
    }

    /// Clients that wait for followers, or read this replica, say so again and again.
    fn forget_clients(&self) {
        let (outside, relaxed) = (&self.inside.outside, Ordering::Relaxed);
        outside.is_awaited.store(false, relaxed);
        let _ = outside.read_for.try_update(relaxed, relaxed, |looks| looks.checked_sub(1));
    }

    fn look_at_disk(&self, now: Instant) {
        let disk = self.inside.log.review_disk(now);
        *self.inside.outside.disk.lock() =
            if self.inside.inbox.is_disk_behind(now) { DiskState::Bad } else { disk };
        self.inside.fetch_if_lagging(now);
    }

    /// When to look again if nothing happens until then.
    fn next_look(&self) -> Instant {
        let Inside { state, rests, queue, options, .. } = &*self.inside;
        let state = state.borrow();
        let idle = rests.swap(true, Ordering::Relaxed)
            && state.last_applied == state.last_log
            && queue.lock().waiting.is_empty()
            && self.inside.log.pending.has_kept(Some(u64::MAX));
        let pace = match idle {
            false => self.progress(),
            true if state.am_leader => options.timing.heartbeat * RESTING,
            true => REST,
        };
        self.inside.outside.bus.tick(pace)
    }

    fn progress(&self) -> Duration {
        PROGRESS.min(self.inside.options.timing.heartbeat)
    }

    fn observe(&mut self, metrics: &Metrics, looks: bool, now: Instant) {
        let leads = metrics.state == ServerState::Leader;
        let own_term =
            metrics.last_applied.is_some_and(|id| id.committed_leader_id().term == metrics.current_term);
        let ready = leads && own_term && !self.inside.outside.progress.is_vacant();
        let published = Published {
            term: metrics.current_term,
            leader: metrics.current_leader,
            ready,
            membership: metrics.membership_config.log_id().map(|id| id.index),
        };
        if published.membership != self.published.membership {
            self.observe_members(metrics);
        }
        self.extend_lease(metrics, ready, now);
        let progress = &self.inside.outside.progress;
        self.stall.look(progress.applied(), progress.reached(), now);
        self.is_settled = !leads || self.inside.lease.lasts(now);
        if published != self.published || looks {
            if published.leader != self.published.leader || published.term != self.published.term {
                self.tell(&published);
                self.term_began = (now, metrics.last_applied.map_or(0, |id| id.index));
            }
            if published.term != self.published.term && published.leader.is_none() {
                let for_nobody = metrics.vote.leader_id.voted_for == NOBODY;
                self.succession.voted(for_nobody, now, patience(&self.inside));
            }
            self.published = published;
            let state = self.state(metrics, ready);
            self.inside.state.send_if_modified(|old| {
                let changed = *old != state;
                *old = state;
                changed
            });
        }
        let elsewhere = metrics.current_leader.is_some() && !leads;
        self.inside.retry(elsewhere || self.inside.lease.lasts(now), now);
    }

    /// Notes who votes, and keeps the control connections that an election would need at once.
    fn observe_members(&self, metrics: &Metrics) {
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.inside.options.member);
        *self.inside.outside.quorum.lock() = Quorum::of(others);
        for (id, member) in metrics.membership_config.nodes() {
            if *id != self.inside.options.member {
                self.inside.outside.bus.watch_peer(Peer { node: Some(member.node), addr: member.addr });
            }
        }
    }

    fn tell(&self, published: &Published) {
        let (group, member) = (self.inside.options.group, self.inside.options.member);
        match published.leader {
            Some(leader) if leader == member => tracing::debug!(%group, term = published.term, "leading"),
            Some(leader) => tracing::debug!(%group, term = published.term, leader, "following"),
            None => tracing::debug!(%group, term = published.term, "without a leader"),
        }
    }

    /// When to stand for election.
    fn due(&mut self, now: Instant) -> Option<Instant> {
        let (inside, bus) = (&self.inside, &self.inside.outside.bus);
        let state = inside.state.borrow();
        let link = |node| Link { node, connections: bus.connections(node), answers: bus.is_reachable(node) };
        self.succession.look(state.leader.map(|(_, node)| link(node)), now);
        if inside.outside.eligibility.doubt.lock().is_some() || inside.outside.progress.is_vacant() {
            return None;
        }
        let lease = inside.options.timing.election_max;
        let due = self.succession.due(inside.options.member, &state, inside.inbox.heard(), lease)?;
        let voted_at = inside.log.pending.voted_at().filter(|_| state.leader.is_none());
        let due =
            voted_at.map_or(due, |at| due.max(self.succession.end_of_round(at, inside.log.sync_time())));
        // Members with good disks go first.
        let delay = if *inside.outside.disk.lock() == DiskState::Bad { lease / 2 } else { Duration::ZERO };
        // A node that stops stands last. It has to at all, since it may be the only one with the whole log.
        let delay = if bus.is_stopping(bus.me()) { lease * 2 } else { delay };
        inside.log.pending.has_kept(None).then_some(due + delay)
    }

    /// The time now. If that is much later than `expected`, this thread or its machine was paused, which puts an election off.
    fn note_pause(&mut self, expected: Instant) -> Instant {
        let now = Instant::now();
        let noticeable = self.inside.options.timing.election_min / 2;
        if now > expected + noticeable {
            let heard = self.inside.inbox.heard();
            self.succession.resume(heard, now);
            // Also a member that is nearly due, or it would overtake those that should go first.
            if self.due(now).is_some_and(|due| due <= now + noticeable) {
                self.succession.scatter(heard, now + draw(Duration::ZERO, noticeable));
            }
        }
        now
    }

    /// Asks for a pre-vote; a lease that is still valid here or with the others makes it come to nothing.
    async fn stand(&mut self) {
        let now = Instant::now();
        if self.due(now).is_none_or(|due| now < due) {
            return; // The leader has been heard since, or this member was paused.
        }
        self.succession.note(now, patience(&self.inside));
        tracing::debug!(group = %self.inside.options.group, "nobody leads: standing for election");
        if let Err(error) = self.inside.raft.trigger().elect(true).await {
            tracing::debug!(group = %self.inside.options.group, %error, "no election: the member has stopped");
        }
    }

    fn extend_lease(&self, metrics: &Metrics, ready: bool, now: Instant) {
        let backing = ready.then(|| self.inside.backing(metrics, now)).flatten();
        self.inside.set_lease(metrics.current_term, backing);
    }

    fn state(&self, metrics: &Metrics, ready: bool) -> GroupState {
        let membership = metrics.membership_config.membership();
        let member = |id: u64| membership.get_node(&id).map(|member| (id, member.clone()));
        let leader = metrics.current_leader.and_then(|id| Some((id, membership.get_node(&id)?.node)));
        let heard = |id: &u64| {
            let acked = metrics.heartbeat.as_ref()?.get(id).copied().flatten()?;
            Some(Instant::now() - acked.elapsed())
        };
        let followers = metrics.replication.iter().flatten();
        let followers =
            followers.filter(|(id, _)| **id != self.inside.options.member).map(|(id, matched)| {
                (
                    *id,
                    Follower {
                        matched: matched.as_ref().map(|id| id.index),
                        heard: heard(id),
                        disk: self.inside.outside.disk_of(*id),
                    },
                )
            });
        GroupState {
            term: metrics.current_term,
            voted_for: (!metrics.vote.committed && metrics.current_term > 0)
                .then_some(metrics.vote.leader_id.voted_for),
            is_vote_pending: !self.inside.log.pending.has_kept(None),
            leader,
            am_leader: metrics.state == ServerState::Leader,
            ready,
            last_applied: self.inside.outside.progress.applied(),
            last_log: metrics.last_log_index.unwrap_or(0),
            joint: membership.get_joint_config().len() > 1,
            members_committed: *metrics.membership_config.log_id() <= metrics.last_applied,
            voters: membership.voter_ids().filter_map(member).collect(),
            learners: membership.non_write_voter_ids().filter_map(member).collect(),
            followers: followers.collect(),
            log_bytes: self.inside.log.bytes(),
            failed: None,
            halted: None,
            stalled_since: self.stall.since(),
        }
    }

    /// Keeps the log within its memory; what has to be purged for that, or so that followers without entries get a snapshot.
    fn trim(&self, metrics: &Metrics, lacking: &Lacking) -> Option<Purge> {
        let Inside { log, log_limit, backlog_limit, options, outside, .. } = &*self.inside;
        let limit = options.log_bytes.min(log_limit.load(Ordering::Relaxed));
        let (end, findable) = (log.in_files().end, findable(self.inside.kept.newest_bytes()));
        let needed = lacking.all().filter(|index| end.saturating_sub(*index) <= findable);
        let mut extent = log.fit(limit, metrics.last_applied?.index, needed);
        let (bytes, has_files) = (log.bytes(), log.behind_it().is_some());
        let unsent = lacking
            .prompt
            .iter()
            .filter(|_| bytes <= limit.saturating_add(MAX_UNSENT.min(options.log_bytes)));
        let backlog_limit = match backlog_limit.load(Ordering::Relaxed) {
            0 => options.log_bytes.saturating_mul(SENDING_FACTOR),
            limit => limit,
        };
        let holds_back = |index: &u64| *index >= extent.in_memory && extent.excess >= Some(*index);
        let is_held_back = !has_files && lacking.prompt_cuts.iter().any(holds_back);
        match backlog_limit.checked_sub(bytes) {
            _ if lacking.cuts.is_empty() => self.inside.throttle.reset(),
            Some(room) => self.inside.throttle.set_room(is_held_back.then_some(room)),
            None => self.inside.throttle.overflow(),
        }
        let behind_cuts = lacking.cuts.iter().filter(|_| !has_files && bytes <= backlog_limit);
        if let Some(stays) = unsent.chain(behind_cuts).filter(|index| **index >= extent.in_memory).min() {
            extent.excess =
                extent.excess.filter(|_| *stays > extent.in_memory).map(|last| last.min(stays - 1));
        }
        let Trim { spill, purge } = extent.trim();
        spill.into_iter().for_each(|upto| log.spill(upto));
        let upto = purge.or(outside.must_purge.load(Ordering::Relaxed).then_some(0))?;
        if metrics.purged.is_some_and(|purged| purged.index >= upto) {
            return None;
        }
        Some(Purge { upto, covered: metrics.snapshot.is_some_and(|snapshot| snapshot.index >= upto) })
    }

    /// What the others lack, if this member leads.
    fn lacking(&self, metrics: &Metrics, now: Instant) -> Lacking {
        let (mut lacking, (began, applied)) = (Lacking::default(), self.term_began);
        let mut cuts = self.inside.outside.cuts.lock();
        cuts.retain(|_, cut| cut.until.is_none_or(|until| now < until));
        for (id, matched) in metrics.replication.iter().flatten() {
            let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(id).copied().flatten());
            let silence = heard.map_or(now - began, |heard| heard.elapsed());
            let assumed = || applied.saturating_sub(UNSURE).max(self.inside.log.in_files().start);
            let next = matched.map_or_else(assumed, |id| id.index + 1);
            lacking.followers.extend((silence < AWAY).then_some(next));
            lacking.prompt.extend((silence < PROMPT && matched.is_some()).then_some(next));
            for cut in cuts.values_mut().filter(|cut| cut.target == *id) {
                if let Some(got) = matched.filter(|got| cut.until.is_some() && got.index > cut.index) {
                    cut.index = got.index;
                    if self.inside.log.is_backlog_over(got.index, MAX_UNSENT) {
                        cut.until = Some(now + CATCH_UP);
                    }
                }
                lacking.prompt_cuts.extend((silence < PROMPT).then_some(cut.index + 1));
            }
        }
        lacking.cuts.extend(cuts.values().map(|cut| cut.index + 1));
        lacking
    }

    /// Ends streams that need what is wanted away, since openraft purges nothing that is being sent. When nothing is
    /// wanted away any more (a purge asked for earlier was enough), the log that is left is there for all: openraft sends
    /// no snapshot to a follower for whom it has entries.
    fn set_floor(&self, purge: Option<&Purge>) {
        self.inside.outside.floor.store(purge.map_or(0, |purge| purge.upto + 1), Ordering::Relaxed);
    }

    async fn purge(&self, purge: Purge) {
        let trigger = self.inside.raft.trigger();
        let asked =
            if purge.covered { trigger.purge_log(purge.upto).await } else { trigger.snapshot().await };
        if let Err(error) = asked {
            tracing::debug!(group = %self.inside.options.group, %error, "no purge: the member has stopped");
        }
    }

    /// Why openraft's core or the machine has stopped.
    fn stopped(&self, metrics: &Metrics) -> Option<String> {
        let halted = self.inside.outside.progress.halted().map(ToString::to_string);
        let machine =
            halted.or_else(|| self.inside.condemned.get().or(self.inside.outside.progress.failed()).cloned());
        machine.or_else(|| metrics.running_state.as_ref().err().map(ToString::to_string))
    }

    fn fail(&self, why: String) {
        let group = self.inside.options.group;
        let halted = self.inside.outside.progress.halted().cloned();
        if !self.inside.stopped.load(Ordering::Acquire) && halted.is_none() {
            tracing::error!(%group, why, "a raft member has stopped");
        }
        let failed = halted.is_none().then_some(why);
        self.inside.state.send_modify(|state| {
            *state = GroupState {
                term: state.term,
                is_vote_pending: state.is_vote_pending,
                failed,
                halted,
                ..GroupState::default()
            };
        });
    }
}
