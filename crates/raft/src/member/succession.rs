//! When a follower stands for election: some time after its leader's lease has run out in silence, or at once if the
//! leader's node is known not to answer.
//!
//! The random wait that Raft puts behind the lease keeps followers from standing all at once on mere silence. A broken
//! connection says more: the system closes a killed process's connections at once and refuses new ones. Then followers
//! stand in turn, the one after the leader in the ring of member ids first. It is a hint and no more: the lease is
//! waited for, voters ask nothing of this, and a leader that still reaches its followers renews its lease with them.
//!
//! A vote counts once it is on the voter's disk. If followers waited for less than that takes, each would begin another term
//! before anybody has won the last one. So the wait begins when a member's own vote is synced, and allows for the others' syncs by
//! the time of its own. Their disks may be slower still, so all wait longer from term to term, until somebody leads.
//!
//! A follower that has not run for a while cannot tell whether its leader was silent: messages may wait in its sockets, or the
//! whole machine was paused, the leader included. So after a pause of its own it waits once more before it stands on silence.
//!
//! A pause of the whole machine also undoes the turns and the random waits: all followers whose time came during it would stand at its
//! end, and split the vote. So they are scattered over a short while after it.

use std::time::Duration;

use slotcast_base::id::{MemberId, NodeId};
use tokio::time::Instant;

use crate::state::GroupState;

/// The others' leases may have begun a little later than this one's.
const MARGIN: Duration = Duration::from_millis(5);
/// Between the turns of two followers: time for an election.
const TURN: Duration = Duration::from_millis(60);
/// Between two attempts of the same one.
const AGAIN: Duration = Duration::from_millis(120);
/// So many terms without a leader may be votes that were split; each one after them doubles the wait, so many times at most.
const SPLIT: u32 = 2;
const DOUBLINGS: u32 = 4;
/// Syncs that a voter needs: the one that is under way, and its own.
const VOTER_SYNCS: u32 = 2;
/// So many pauses between two messages of a leader put an election off. Further ones do not, or members that are always late
/// would never replace it.
const MAX_PAUSES: u32 = 3;

/// One member's part in its leader's succession.
#[derive(Debug)]
pub struct Succession {
    link: Option<Link>,
    broke: Option<Instant>,
    /// When it last stood or voted for another; at first, when it was started.
    tried: Instant,
    /// For how long it bears silence after that or after a lease.
    patience: Duration,
    /// Terms that have begun since somebody led.
    unled: u32,
    /// When its last pause that counts ended, and how many there have been since the leader was heard.
    resumed: (Instant, u32),
    /// It does not stand before this. Later than `tried` if a pause has put the next attempt off.
    scattered: Instant,
}

/// What the bus knows about the leader's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The node.
    pub node: NodeId,
    /// How often it was connected to.
    pub connections: u64,
    /// Whether it answers.
    pub answers: bool,
}

impl Succession {
    /// Of a member that starts `now`. `patience`: random.
    pub fn new(now: Instant, patience: Duration) -> Succession {
        Succession {
            link: None,
            broke: None,
            tried: now,
            patience,
            unled: 0,
            resumed: (now, 0),
            scattered: now,
        }
    }

    /// Notes how the leader's node is connected now. A process that was killed and started again answers, over another
    /// connection than before.
    pub fn look(&mut self, link: Option<Link>, now: Instant) {
        let before = self.link.filter(|before| link.is_some_and(|link| link.node == before.node));
        self.link = link;
        let Some(link) = link else { return };
        self.unled = 0;
        let is_another = before.is_some_and(|before| before.connections != link.connections);
        let fell_silent = !link.answers && before.is_none_or(|before| before.answers);
        if is_another || fell_silent {
            self.broke = Some(now);
        }
    }

    /// When this member should stand, if its leader's last message was taken at `heard`. `None`: it leads.
    pub fn due(&self, me: MemberId, state: &GroupState, heard: Instant, lease: Duration) -> Option<Instant> {
        let led_until = state.leader.map_or(self.tried, |_| (heard + lease).max(self.resumed.0));
        let silent = led_until.max(self.tried) + self.patience;
        let turn = self.turn(me, state, heard, lease).unwrap_or(silent);
        (!state.am_leader).then(|| turn.min(silent).max(self.scattered))
    }

    /// When a round may be given up in which this member's vote was synced at `voted_at`, on a disk whose syncs take `sync`.
    pub fn end_of_round(&self, voted_at: Instant, sync: Duration) -> Instant {
        voted_at + VOTER_SYNCS * sync + self.patience
    }

    /// The same if its leader's node is known not to answer.
    fn turn(&self, me: MemberId, state: &GroupState, heard: Instant, lease: Duration) -> Option<Instant> {
        let (leader, node) = state.leader?;
        let link = self.link.filter(|link| link.node == node)?;
        let broke = self.broke.filter(|broke| !link.answers || *broke >= heard)?;
        if !state.voters.contains_key(&me) {
            return None;
        }
        let behind = |member: &MemberId| member.wrapping_sub(leader);
        let before_me = state.voters.keys().filter(|other| **other != leader && behind(other) < behind(&me));
        let turn = broke.max(heard + lease) + MARGIN + TURN * before_me.count() as u32;
        Some(turn.max(self.tried + AGAIN))
    }

    /// This member has not run for a while, until `now`.
    pub fn resume(&mut self, heard: Instant, now: Instant) {
        let (last, pauses) = self.resumed;
        let pauses = if last <= heard { 0 } else { pauses };
        if pauses < MAX_PAUSES {
            self.resumed = (now, pauses + 1);
        }
    }

    /// A pause has lasted until about its time to stand, so it waits until `until`, which is random. An attempt is put off only once, or a
    /// member that is always late would never stand.
    pub fn scatter(&mut self, heard: Instant, until: Instant) {
        if self.scattered <= self.tried.max(heard) {
            self.scattered = until;
        }
    }

    /// It stands now. `patience`: random.
    pub fn note(&mut self, now: Instant, patience: Duration) {
        (self.tried, self.patience) = (now, patience);
        self.scattered = now;
    }

    /// It has voted, for itself or another: a term has begun that nobody leads yet. A vote for nobody only answers a member in
    /// doubt (`raft/recovery/doubt`), which asks again after seconds: by then somebody must have stood. `patience`: random.
    pub fn voted(&mut self, for_nobody: bool, now: Instant, patience: Duration) {
        self.unled = if for_nobody { 0 } else { self.unled + 1 };
        self.note(now, patience * (1 << self.unled.saturating_sub(SPLIT).min(DOUBLINGS)));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::state::Member;

    const LEASE: Duration = Duration::from_millis(300);
    const PATIENCE: Duration = Duration::from_millis(200);

    fn node(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Members 4, 5 and 6 on nodes 4, 5 and 6; 5 leads.
    fn state() -> GroupState {
        let member = |n: u8| (u64::from(n), Member { node: node(n), addr: ([127, 0, 0, 1], 1).into() });
        let voters = BTreeMap::from([member(4), member(5), member(6)]);
        GroupState { leader: Some((5, node(5))), voters, ..GroupState::default() }
    }

    fn link(connections: u64, answers: bool) -> Option<Link> {
        Some(Link { node: node(5), connections, answers })
    }

    fn looking(link: Option<Link>, now: Instant) -> Succession {
        let mut succession = Succession::new(now, PATIENCE);
        succession.look(link, now);
        succession
    }

    #[test]
    fn followers_of_a_dead_leader_stand_in_turn_once_its_lease_is_over() {
        let heard = Instant::now();
        let succession = looking(link(1, false), heard);
        let due = |me| succession.due(me, &state(), heard, LEASE);
        assert_eq!(due(6), Some(heard + LEASE + MARGIN));
        assert_eq!(due(4), Some(heard + LEASE + MARGIN + TURN));
    }

    #[test]
    fn nobody_hurries_while_the_leader_answers_or_without_a_vote() {
        let heard = Instant::now();
        let (answers, silent) = (looking(link(1, true), heard), looking(link(1, false), heard));
        let on_silence = Some(heard + LEASE + PATIENCE);
        assert_eq!(answers.due(6, &state(), heard, LEASE), on_silence);
        assert_eq!(silent.due(7, &state(), heard, LEASE), on_silence, "not a voter");
        let leads = GroupState { am_leader: true, ..state() };
        assert_eq!(silent.due(5, &leads, heard, LEASE), None);
    }

    #[test]
    fn without_a_leader_the_last_attempt_or_vote_counts() {
        let started = Instant::now();
        let nobody = GroupState { leader: None, ..state() };
        let mut succession = looking(None, started);
        assert_eq!(succession.due(6, &nobody, started, LEASE), Some(started + PATIENCE));
        succession.note(started + PATIENCE, PATIENCE / 2);
        assert_eq!(succession.due(6, &nobody, started, LEASE), Some(started + PATIENCE + PATIENCE / 2));
    }

    #[test]
    fn a_new_connection_is_a_new_process_until_the_leader_is_heard_again() {
        let heard = Instant::now();
        let mut succession = looking(link(1, true), heard);
        let broke = heard + Duration::from_millis(20);
        succession.look(link(2, true), broke);
        assert_eq!(succession.due(6, &state(), heard, LEASE), Some(heard + LEASE + MARGIN));
        assert_eq!(succession.due(6, &state(), broke + TURN, LEASE), Some(broke + TURN + LEASE + PATIENCE));
    }

    #[test]
    fn terms_that_nobody_comes_to_lead_last_longer_and_longer() {
        let now = Instant::now();
        let nobody = GroupState { leader: None, ..state() };
        let mut succession = looking(None, now);
        let mut wait = |for_nobody| {
            succession.voted(for_nobody, now, PATIENCE);
            succession.due(6, &nobody, now, LEASE).map(|due| (due - now).as_millis())
        };
        assert_eq!([false; 7].map(&mut wait), [200, 200, 400, 800, 1600, 3200, 3200].map(Some));
        assert_eq!([true, false, true].map(&mut wait), [Some(200); 3]);
        (0..5).for_each(|_| assert!(wait(false).is_some()));
        succession.look(link(1, true), now);
        succession.voted(false, now, PATIENCE);
        assert_eq!(succession.due(6, &nobody, now, LEASE), Some(now + PATIENCE), "somebody has led");
    }

    #[test]
    fn pauses_put_each_attempt_off_only_once() {
        let heard = Instant::now();
        let mut succession = looking(link(1, false), heard);
        let [first, second, third] = [2, 4, 6].map(|seconds| heard + Duration::from_secs(seconds));
        succession.scatter(heard, first);
        succession.scatter(heard, second);
        assert_eq!(succession.due(6, &state(), heard, LEASE), Some(first));
        succession.voted(false, first - MARGIN, PATIENCE);
        succession.scatter(heard, third);
        assert_eq!(succession.due(6, &state(), heard, LEASE), Some(third));
    }

    #[test]
    fn a_failed_attempt_is_repeated_a_little_later() {
        let heard = Instant::now();
        let mut succession = looking(link(1, false), heard);
        let first = heard + LEASE + MARGIN;
        succession.note(first, PATIENCE);
        assert_eq!(succession.due(6, &state(), heard, LEASE), Some(first + AGAIN));
        let heard = first + LEASE;
        let next = succession.due(6, &state(), heard, LEASE);
        assert_eq!(next, Some(heard + LEASE + MARGIN), "another leader has been heard meanwhile");
    }
}
