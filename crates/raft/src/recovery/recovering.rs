//! What a member does to be trusted again, and to trust: asks for a bar when it is in doubt (`raft/recovery/doubt`), says where its
//! own log ends when others are, asks the first leader of another era whether it goes on from here (`raft/recovery/era`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteResponse;
use slotcast_base::id::{MemberId, NodeId};
use slotcast_net::bus::call::{Lane, Peer};
use tokio::time::{Instant, sleep};

use crate::format::wire::{Answer, Message};
use crate::member::inside::Inside;
use crate::recovery::doubt::{Doubt, Finding, Round, Terms, question};
use crate::recovery::era::{contradicts, era_of, term_of};
use crate::rpc::client::Client;
use crate::runtime::types::{LogId, Membership, StoredMembership, TypeConfig, Vote};
use crate::state::Member;

/// Between two looks at the log, and two rounds of questions.
const ROUND: Duration = Duration::from_millis(100);
/// For one answer, also from another region.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(600);
/// For a promise, which the voter syncs before it answers. Two of this node's own syncs are added.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(5);
/// Whoever has a bar and no leader asks for another one after this: nobody there may have a log that reaches it.
const ANOTHER_BAR: Duration = Duration::from_secs(3);
/// And after so many syncs more: the round of the promise has to end, and then an election.
const ELECTION_SYNCS: u32 = 6;
/// What is waited for is logged when it changes, and again after this.
const REMIND: Duration = Duration::from_secs(10);

impl Inside {
    /// Whether a leader, which lives on `node`, may be heard. If that is not known yet it is asked, and will try again.
    pub fn descends(self: &Arc<Self>, leader: &Vote, node: NodeId) -> bool {
        let (descent, term) = (&self.descent, leader.leader_id.term);
        let heard = descent.heard.load(Ordering::Acquire);
        if term == heard && term == descent.followed.load(Ordering::Acquire) {
            return true;
        }
        // One that has been deposed lacks what came after it, and that says nothing against this member. openraft takes
        // nothing of it, and tells it the later term: it may hear of that from nobody else, and be the only one who can be elected.
        if term < self.log.term() {
            return true;
        }
        if descent.heard.fetch_max(term, Ordering::AcqRel) > term {
            return false; // What it commits might not be in the log of a later one that is being asked.
        }
        match self.log.committed().filter(|id| era_of(term_of(id)) != era_of(term)) {
            None => descent.followed.store(term, Ordering::Release),
            Some(_) if !descent.asking.swap(true, Ordering::AcqRel) => {
                self.spawn(self.clone().ask_for_committed(*leader, node));
                return false;
            }
            Some(_) => return false,
        }
        true
    }

    /// Whether a leader's message shows that it lacks what is committed here; then this member is over. Every request that could
    /// be acknowledged beyond that entry goes through it, or begins with one that is compared with this log.
    pub fn differs_from(&self, message: &Message) -> bool {
        let Some((leader, committed)) = message.leader().zip(self.log.committed()) else { return false };
        let shows = |theirs: &LogId| contradicts(theirs, &committed);
        let differs = match message {
            Message::Append { request, .. } => {
                let entries = request.entries.iter().map(|entry| &entry.log_id);
                request.prev_log_id.iter().chain(&request.leader_commit).chain(entries).any(shows)
            }
            Message::SnapshotEnd { meta, .. } => meta.last_log_id.iter().any(shows),
            _ => false,
        };
        // A deposed leader may have anything behind what it has committed; openraft tells it so.
        if differs && leader.leader_id.term >= self.log.term() {
            self.descent.over.store(true, Ordering::Release);
            self.wake.notify_one();
        }
        self.descent.is_over()
    }

    /// Asks a leader of a later era whether it holds the last entry committed here.
    async fn ask_for_committed(self: Arc<Self>, leader: Vote, node: NodeId) {
        let (member, term) = (leader.leader_id.voted_for, leader.leader_id.term);
        // Asked there, behind whatever an earlier leader has sent.
        let known = self.raft.with_raft_state(move |state| {
            let members = state.membership_state.effective().membership();
            (state.local_committed().copied(), members.get_node(&member).cloned())
        });
        let answer = match known.await {
            Ok((Some(committed), there)) => {
                let addr = there.map(|there| there.addr);
                self.ask(member, (node, addr), &Message::Continues(committed)).await
            }
            Ok((None, _)) => Some(Answer::Continues(true)),
            Err(_) => None,
        };
        match answer {
            Some(Answer::Continues(true)) => self.descent.followed.store(term, Ordering::Release),
            Some(Answer::Continues(false)) => self.descent.over.store(true, Ordering::Release),
            _ => {}
        }
        self.descent.asking.store(false, Ordering::Release);
        self.wake.notify_one();
    }

    /// Whether this member may hear a message from `node`. In doubt it first looks for a bar at a candidate (`raft/recovery/doubt`).
    pub async fn admits(self: &Arc<Self>, message: &Message, node: NodeId) -> bool {
        let eligibility = &self.outside.eligibility;
        if message.leader().is_some_and(|leader| leader.leader_id.term < self.log.term()) {
            return true; // openraft tells it that it is deposed.
        }
        let elects = matches!(message, Message::Vote(_) | Message::PreVote(_) | Message::Transfer(_));
        if elects || message.leader().is_some() {
            if !self.consults(message, node).await {
                return false;
            }
            self.heed_witnesses();
        }
        let Some(doubt) = *eligibility.doubt.lock() else { return true };
        // A term that it refuses to follow is one that it may have been in.
        let term = match message {
            Message::Vote(request) => Some(request.vote.leader_id.term),
            _ => message.leader().map(|leader| leader.leader_id.term),
        };
        if let Some(term) = term.filter(|_| doubt.terms == Terms::Forgotten) {
            self.revise(doubt, Doubt::forgetful(term));
        }
        // By then the lease cannot rest on anything that this member has answered.
        let is_latest = message.is_leased() && self.inbox.heard().elapsed() > self.outside.promises;
        if let Some(leader) = message.leader().filter(|_| is_latest && doubt.terms == Terms::Forgotten) {
            self.revise(doubt, Doubt::recalled(leader.leader_id.term));
        }
        if let Message::Vote(request) | Message::PreVote(request) = message
            && !doubt.admits(message)
            && request.last_log_id > self.log.last()
            && let Some(Answer::LastChange(change)) =
                self.ask(request.vote.leader_id.voted_for, (node, None), &Message::LastChange).await
            && doubt.is_bar(change, self.log.last())
        {
            self.revise(doubt, Doubt { bar: Some(change), ..doubt });
        }
        eligibility.doubt.lock().is_none_or(|doubt| doubt.admits(message))
    }

    /// Asks the sender of a message as a witness; whether that is settled. A leader that cannot be called is followed all the same
    /// if it has a lease, or has been waited for like a missing copy.
    async fn consults(&self, message: &Message, node: NodeId) -> bool {
        let (eligibility, term) =
            (&self.outside.eligibility, message.leader().map(|vote| vote.leader_id.term));
        if term == Some(eligibility.unconsulted.load(Ordering::Relaxed)) {
            return true;
        }
        // One that has joined while this node was away remembers nothing of it.
        let Some(peer) = self.peer_on(node) else { return true };
        if eligibility.consult(peer).await {
            return true;
        }
        let has_waited = self.inbox.heard().elapsed() >= self.options.timing.missing_copies;
        let Some(term) = term.filter(|_| message.is_leased() || has_waited) else { return false };
        eligibility.unconsulted.fetch_max(term, Ordering::Relaxed);
        true
    }

    /// Takes what was found out about a doubt, unless that has become another meanwhile.
    fn revise(&self, before: Doubt, after: Doubt) {
        let mut doubt = self.outside.eligibility.doubt.lock();
        if let Some(doubt) = doubt.as_mut().filter(|doubt| doubt.terms == before.terms) {
            *doubt = Doubt { term: doubt.term.max(after.term), ..after };
        }
    }

    /// A node that has a voter of this group, or that answers.
    fn peer_on(&self, node: NodeId) -> Option<Peer> {
        let voter =
            self.state.borrow().voters.values().find(|voter| voter.node == node).map(|voter| voter.addr);
        Some(Peer { node: Some(node), addr: voter.or_else(|| self.outside.bus.find(node).ok())? })
    }

    /// Begins to doubt its log once a witness has said that this node's disk has forgotten something.
    pub fn heed_witnesses(self: &Arc<Self>) {
        let eligibility = &self.outside.eligibility;
        if eligibility.take_accusation() {
            tracing::warn!(
                "{}: other nodes have seen this node's disk with more than it has now: was dir put back, or has the disk failed? \
                 This replica asks the others what it lacks before it votes",
                self.options.group
            );
            self.log.note_forgetful(true);
            if eligibility.doubt.lock().replace(Doubt::forgetful(self.log.term())).is_none() {
                self.spawn(resolve_doubt(self.clone()));
            }
        }
    }

    /// Asks another member. One that has joined while this one was away has no address in its log: it is asked once the
    /// metadata group has told this node where it is.
    async fn ask(
        &self,
        member: MemberId,
        (node, addr): (NodeId, Option<SocketAddr>),
        message: &Message,
    ) -> Option<Answer> {
        let peer = Peer { node: Some(node), addr: addr.or_else(|| self.outside.bus.find(node).ok())? };
        let client = Client { outside: self.outside.clone(), target: member, peer, lane: Lane::Control };
        let is_synced_first = matches!(message, Message::Vote(_)) && self.outside.bus.is_reachable(node);
        let limit = if is_synced_first { PROMISE_TIMEOUT + 2 * self.log.sync_time() } else { ANSWER_TIMEOUT };
        client.call(Lane::Control, message, limit).await.ok()
    }

    /// Answers a request for a vote for nobody (`raft/recovery/doubt`).
    pub async fn tell_end(&self, message: Message) -> Answer {
        let me = self.options.member;
        let votes = self.raft.with_raft_state(move |state| {
            let known = [state.membership_state.effective(), state.membership_state.committed()];
            known.iter().any(|members| members.voter_ids().any(|id| id == me))
        });
        let votes = votes.await.unwrap_or(false);
        match self.inbox.answer(self.receiver(), message).await {
            // What a copy has that is out of the group nobody may ever reach.
            Answer::Vote(response) if !votes => Answer::Vote(VoteResponse { last_log_id: None, ..response }),
            answer => answer,
        }
    }
}

/// Until this member is in no doubt any more, or has stopped.
pub async fn resolve_doubt(inside: Arc<Inside>) {
    let mut asked: Option<Instant> = None;
    let mut said: Option<(BTreeSet<MemberId>, Instant)> = None;
    loop {
        sleep(ROUND).await;
        let Some(doubt) = *inside.outside.eligibility.doubt.lock() else { return };
        if inside.is_stopped() {
            return;
        }
        if doubt.is_over(inside.log.last()) {
            // The witnesses forget their accusation afterwards, so entries that are only in memory do not count.
            if !inside.log.pending.has_kept(doubt.bar.flatten().map(|bar| bar.index)) {
                continue;
            }
            inside.log.note_forgetful(false);
            *inside.outside.eligibility.doubt.lock() = None;
            inside.wake.notify_one();
            return tracing::info!("{}: this node's replica is whole again", inside.options.group);
        }
        let alone = inside.inbox.heard().elapsed();
        let patience = ANOTHER_BAR + ELECTION_SYNCS * inside.log.sync_time();
        let tried = asked.is_some_and(|asked| asked.elapsed() < patience);
        if doubt.bar.is_some() && (tried || alone < patience) {
            continue;
        }
        let known = inside.raft.metrics().borrow_watched().membership_config.clone();
        let membership = known.membership().clone();
        let voters = membership.get_joint_config();
        let most_do = alone >= inside.options.timing.missing_copies;
        let mut round = Round { term: doubt.term, voters, promised: false, most_do };
        let answers = ask_all(&inside, &membership, None).await;
        let mut finding = match (doubt.terms, round.recall(inside.options.member, &answers)) {
            (Terms::Forgotten, Ok(term)) => {
                if most_do || is_last_change(&inside, &known, answers.keys()).await {
                    inside.revise(doubt, Doubt::recalled(term));
                }
                continue;
            }
            (Terms::Forgotten, Err(missing)) => Finding::Missing(missing),
            _ => round.judge(&answers),
        };
        if let Finding::Promise(term) = finding {
            round.promised = true;
            finding = round.judge(&ask_all(&inside, &membership, Some(term)).await);
        }
        match finding {
            Finding::Bar(bar) => {
                asked = Some(Instant::now());
                inside.revise(doubt, Doubt { bar: Some(bar), ..doubt });
            }
            Finding::Missing(missing) => {
                let is_new =
                    |(last, at): &(BTreeSet<MemberId>, Instant)| *last != missing || at.elapsed() > REMIND;
                if said.as_ref().is_none_or(is_new) {
                    tell(&inside, &membership, &missing);
                    said = Some((missing, Instant::now()));
                }
            }
            Finding::Promise(_) | Finding::Wait => {}
        }
    }
}

/// Whether there are others among these members, and all say that they know of no later change of members.
async fn is_last_change(
    inside: &Inside,
    known: &StoredMembership,
    members: impl Iterator<Item = &MemberId>,
) -> bool {
    let agrees = async |id: &MemberId| {
        let Some(Member { node, addr }) = known.membership().get_node(id).cloned() else { return false };
        let answer = inside.ask(*id, (node, Some(addr)), &Message::LastChange).await;
        matches!(answer, Some(Answer::LastChange(change)) if change <= *known.log_id())
    };
    let others = join_all(members.filter(|id| **id != inside.options.member).map(agrees)).await;
    !others.is_empty() && !others.contains(&false)
}

fn tell(inside: &Inside, membership: &Membership, missing: &BTreeSet<MemberId>) {
    let node = |id: &MemberId| membership.get_node(id).map(|member| member.node.short());
    let nodes: Vec<String> = missing.iter().filter_map(node).collect();
    tracing::info!(
        "{}: waiting for the replicas of {}, which may have writes that others have lost; most replicas go on \
         without them {:?} after the last leader (cluster-wait-for-copies)",
        inside.options.group,
        nodes.join(", "),
        inside.options.timing.missing_copies
    );
}

/// Asks all voters where their logs end; if there is a term, for a promise to hear no leader of an earlier one.
async fn ask_all(
    inside: &Inside,
    membership: &Membership,
    promise: Option<u64>,
) -> BTreeMap<MemberId, VoteResponse<TypeConfig>> {
    let message = || match promise {
        Some(term) => Message::Vote(question(term)),
        None => Message::PreVote(question(u64::MAX)),
    };
    let ask = async |id: MemberId| {
        if id == inside.options.member {
            return Some((id, inside.tell_end(message()).await));
        }
        let Member { node, addr } = membership.get_node(&id)?.clone();
        Some((id, inside.ask(id, (node, Some(addr)), &message()).await?))
    };
    let answers = join_all(membership.voter_ids().map(ask)).await.into_iter().flatten();
    let answered =
        |(id, answer)| if let Answer::Vote(response) = answer { Some((id, response)) } else { None };
    answers.filter_map(answered).collect()
}
