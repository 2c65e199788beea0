//! Whether nodes and shards are gone as far as the cluster can tell. All advice that may lose data rests on this, and so does
//! `CLUSTER ABANDON`. Whether a node that is gone stays so, only the operator knows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId, TransferId};
use slotcast_base::version;

use crate::Shard;
use crate::health::Case;
use crate::health::quorum::shortfall;
use crate::health::report::{Known, Standing};
use crate::migrations::Ranges;
use crate::view::View;

/// A node that has been silent for so long is in no failover, and one that runs has had the time to reach it.
pub const GONE: Duration = Duration::from_secs(3);

/// The way back from the loss of a majority.
const RECOVER: &str = "CLUSTER RECOVER FORCE goes on with what is left, and says what may be missing";

/// Whether a shard certainly has no replica left; `Err`: what speaks against that.
pub fn check_lost(view: &View, nodes: &BTreeMap<NodeId, Known>, shard: GroupId) -> Result<(), String> {
    Case { view, nodes }.check_lost(shard)
}

/// The slots that other shards have adopted from the `lost` ones, whether the topology says so yet or not. They are whole there, and may
/// have been written since. `Err`: a target that is not lost itself does not say.
pub fn adopted_from(
    view: &View,
    nodes: &BTreeMap<NodeId, Known>,
    lost: &BTreeSet<GroupId>,
) -> Result<Vec<(TransferId, Ranges)>, String> {
    let (case, migrations) = (Case { view, nodes }, &view.topology.migrations);
    let mut adopted = Vec::new();
    // A survey halts all migrations, but their targets keep what they had adopted before it.
    let has_begun = |open| migrations.survey.is_some() || migrations.is_at_work(open);
    for open in migrations.open.iter().filter(|open| lost.contains(&open.from) && has_begun(open)) {
        let said = case.reports().filter_map(|(_, report)| report.adopted.get(&open.id));
        match said.max_by_key(|(transfer, _)| *transfer) {
            Some(slots) => adopted.push(slots.clone()),
            None if case.check_lost(open.to).is_ok() => {}
            None => {
                return Err(format!(
                    "shard {} was taking slots from shard {}, and needs a leader to say which it has",
                    open.to.0, open.from.0
                ));
            }
        }
    }
    Ok(adopted)
}

/// The nodes with a replica, also one that is to go: until its group has let it go, it may be the only one with the keys.
pub(super) fn holders(shard: &Shard) -> impl Iterator<Item = NodeId> {
    shard.copies.keys().chain(shard.leaving.keys()).copied()
}

impl Case<'_> {
    pub(super) fn standing_of(&self, id: NodeId) -> Option<&Standing> {
        match self.nodes.get(&id)? {
            Known::Says(report, _) => report.standing.as_ref(),
            Known::Reticent | Known::Silent(_) => None,
        }
    }

    pub(super) fn is_silent(&self, id: NodeId) -> bool {
        matches!(self.nodes.get(&id), Some(Known::Silent(_)))
    }

    /// Another node that reaches one which is silent here.
    pub(super) fn witness_of(&self, id: NodeId) -> Option<NodeId> {
        // Releases that report no settings do not tell whom they reach either.
        let mut others = self.reports().filter(|(other, report)| {
            *other != self.view.me && self.lives(*other) && report.settings.is_some()
        });
        others.find(|(_, report)| !report.unreached.contains(&id)).map(|(other, _)| other)
    }

    /// Whether nobody has heard of a node for some time, or it says itself that it has lost all its files.
    pub(super) fn is_gone(&self, id: NodeId) -> bool {
        match self.nodes.get(&id) {
            Some(Known::Silent(time)) => *time >= GONE && self.witness_of(id).is_none(),
            _ => self.standing_of(id).is_some_and(|standing| standing.belongs_nowhere),
        }
    }

    pub(super) fn has_lost(&self, id: NodeId, shard: GroupId) -> bool {
        self.is_gone(id) || self.standing_of(id).is_some_and(|standing| standing.empty.contains(&shard))
    }

    fn check_lost(&self, id: GroupId) -> Result<(), String> {
        let shard = self.view.topology.shards.get(&id).ok_or("there is no such shard")?;
        if let Some((leader, _)) = self.reports().find(|(_, report)| report.led.contains_key(&id)) {
            return Err(format!("{} leads it", self.name(leader)));
        }
        if let Some(holder) = holders(shard).find(|node| !self.has_lost(*node, id)) {
            let name = self.name(holder);
            return Err(match self.witness_of(holder) {
                _ if !self.is_silent(holder) => format!("{name} answers, and has a replica of it"),
                Some(witness) => {
                    format!("{name} has a replica of it, and {} reaches that node", self.name(witness))
                }
                None => format!(
                    "{name} has a replica of it, and has been silent for less than {} s",
                    GONE.as_secs()
                ),
            });
        }
        if !self.standing_of(self.view.me).is_some_and(|standing| standing.is_governed) {
            return Err(
                "this node hears no leader of the metadata group, so it may be the one that is cut off"
                    .into(),
            );
        }
        match self.nodes.keys().find(|node| self.nodes[node] == Known::Reticent) {
            Some(node) => Err(format!("{} does not say which nodes it reaches", self.name(*node))),
            None => Ok(()),
        }
    }

    /// What an operator can do about a shard that will not elect a leader; `None`: nothing that loses data is called for.
    pub(super) fn last_resort(&self, id: GroupId, shard: &Shard) -> Option<String> {
        let topology = &self.view.topology;
        shortfall((id, shard), self.nodes, |node| !self.has_lost(node, id))?;
        if let Some(region) = topology.away().keys().next()
            && topology.at_home().all(|node| self.is_gone(node))
        {
            return Some(format!(
                "If home is gone for good, CLUSTER PROMOTE {region} FORCE, sent to a node there, goes on without it.{}",
                self.caveat()
            ));
        }
        // The log of a replica that is not open yet may name other voters than the topology does.
        if holders(shard).any(|node| self.is_loading(node)) {
            return None;
        }
        let remedy = if self.has_lost_metadata() || holders(shard).any(|node| self.has_some_of(node, id)) {
            RECOVER.to_owned()
        } else if self.check_lost(id).is_ok() && topology.version >= version::ABANDONED_SHARDS {
            format!("CLUSTER ABANDON {} FORCE gives up the shard's keys, and serves its slots again", id.0)
        } else {
            return None;
        };
        let condition = match holders(shard).filter(|node| self.is_silent(*node)).count() {
            0 => "Unless you can restore the missing files",
            1 => "If it is gone for good",
            _ => "If they are gone for good",
        };
        Some(format!("{condition}, {remedy}.{}", self.caveat()))
    }

    fn is_loading(&self, id: NodeId) -> bool {
        self.standing_of(id).is_some_and(|standing| standing.is_loading)
    }

    fn has_some_of(&self, id: NodeId, shard: GroupId) -> bool {
        !self.is_silent(id) && !self.has_lost(id, shard)
    }

    /// The same for a metadata group without a leader.
    pub(super) fn last_resort_of_metadata(&self) -> Option<String> {
        let is_at_home = self.view.topology.is_at_home(self.view.me);
        (self.has_lost_metadata() && is_at_home)
            .then(|| format!("If most nodes are gone for good, {RECOVER}.{}", self.caveat()))
    }

    /// Only a leader knows the metadata group's voters. But a node's vote goes to another only when it is gone, so if half of the
    /// present voters are gone, so are half of those that would vote if all were well.
    fn has_lost_metadata(&self) -> bool {
        let topology = &self.view.topology;
        let voters = topology.meta_voters(&BTreeSet::new());
        let left =
            topology.meta.keys().filter(|id| voters.contains(&topology.meta[id]) && !self.is_gone(**id));
        let is_governed = |id: &NodeId| self.standing_of(*id).is_some_and(|standing| standing.is_governed);
        left.count() <= voters.len() / 2 && !self.nodes.keys().any(is_governed)
    }

    fn caveat(&self) -> &'static str {
        if self.has_majority() {
            ""
        } else {
            " But first make sure that it is not this node that is cut off."
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::alone::Survivor;
    use crate::change::Change;
    use crate::health::examine;
    use crate::health::report::{Electorate, Report};
    use crate::health::tests::{id, leading, view};
    use crate::migrations::Wanted;

    const LOST: GroupId = GroupId(3);

    /// A node that leads these shards, and does not reach these nodes.
    fn says(shards: &[u32], unreached: &[u8], standing: Standing) -> Known {
        let unreached = unreached.iter().copied().map(id).collect();
        let report = Report { unreached, standing: Some(standing), ..leading(shards) };
        Known::Says(Report { settings: Some(Default::default()), ..report }, 0)
    }

    fn governed() -> Standing {
        Standing { is_governed: true, ..Standing::default() }
    }

    /// Three nodes with one replica each, of which the third has gone.
    fn one_lost() -> (View, BTreeMap<NodeId, Known>) {
        let mut view = view(&[3], 1);
        Arc::make_mut(&mut view.topology).version = version::ABANDONED_SHARDS;
        let nodes = [says(&[1], &[3], governed()), says(&[2], &[3], governed()), Known::Silent(GONE)];
        (view, (1..).map(id).zip(nodes).collect())
    }

    fn advice(view: &View, nodes: &BTreeMap<NodeId, Known>) -> Vec<String> {
        let mut sentences = examine(view, nodes).sentences;
        sentences.retain(|sentence| sentence.contains("FORCE"));
        sentences
    }

    #[test]
    fn a_shard_is_given_up_only_when_all_agree_that_its_replicas_are_gone() {
        let (view, nodes) = one_lost();
        assert_eq!(check_lost(&view, &nodes, LOST), Ok(()));
        let advised = advice(&view, &nodes);
        assert!(advised[0].contains("Start h:7003 again. If it is gone for good, CLUSTER ABANDON 3 FORCE"));
        assert_eq!(advised.len(), 1);
        for (n, known, why) in [
            (3, Known::Silent(GONE / 2), "silent for less than 3 s"),
            (3, Known::Reticent, "h:7003 answers"),
            (3, says(&[], &[], governed()), "h:7003 answers"),
            (3, says(&[3], &[], governed()), "h:7003 leads it"),
            (2, says(&[2], &[], governed()), "h:7002 reaches that node"),
            (2, Known::Reticent, "h:7002 does not say"),
            (1, says(&[1], &[3], Standing::default()), "it may be the one that is cut off"),
        ] {
            let mut nodes = nodes.clone();
            nodes.insert(id(n), known);
            let refusal = check_lost(&view, &nodes, LOST).unwrap_err();
            assert!(refusal.contains(why), "{refusal}");
            assert_eq!(advice(&view, &nodes), [""; 0], "{why}");
        }
    }

    #[test]
    fn the_voters_of_the_log_decide_about_a_recovery_while_a_replica_moves() {
        const NEW: u64 = 99;
        let (mut view, mut nodes) = one_lost();
        let shard = Arc::make_mut(&mut view.topology).shards.get_mut(&LOST).unwrap();
        shard.leaving = std::mem::replace(&mut shard.copies, [(id(2), NEW)].into());
        let old = shard.leaving[&id(3)];
        let copy = Survivor { last: 7, term: 1, lacks: 0, age_millis: None };
        let answers = [(id(2), [(LOST, Some(copy))].into())].into();
        for (voters, is_stranded) in
            [(Some(vec![old]), true), (Some(vec![old, NEW]), true), (Some(vec![NEW]), false), (None, true)]
        {
            let sets = |voters: &Vec<u64>| voters.iter().map(|voter| [*voter].into()).collect();
            let said = voters.iter().map(|voters| (LOST, Electorate { last: (1, 7), voters: sets(voters) }));
            nodes.insert(id(2), says(&[2], &[3], Standing { electorates: said.collect(), ..governed() }));
            let is_advised = advice(&view, &nodes).iter().any(|sentence| sentence.contains(RECOVER));
            assert_eq!(is_advised, is_stranded, "{voters:?}");
            let stranded = view.topology.stranded(&answers, &nodes);
            assert_eq!(stranded.get(&LOST), is_stranded.then_some(&Some((id(2), copy))), "{voters:?}");
        }
        nodes.insert(id(2), says(&[2], &[3], Standing { is_loading: true, ..governed() }));
        assert_eq!(advice(&view, &nodes), [""; 0]);
    }

    #[test]
    fn the_target_of_a_migration_has_to_say_what_it_has_adopted() {
        let (mut view, mut nodes) = one_lost();
        let wanted = vec![Wanted { slots: vec![(16000, 16009)], from: LOST, to: GroupId(2) }];
        Arc::make_mut(&mut view.topology).apply(2, &Change::Migrate { wanted, now: 1 });
        let lost = [LOST].into();
        assert!(adopted_from(&view, &nodes, &lost).unwrap_err().starts_with("shard 2 was taking slots"));
        let adopted = (TransferId { migration: 1, term: 1, turn: 1 }, vec![(16000, 16004)]);
        nodes.insert(
            id(2),
            Known::Says(Report { adopted: [(1, adopted.clone())].into(), ..leading(&[2]) }, 0),
        );
        assert_eq!(adopted_from(&view, &nodes, &lost), Ok(vec![adopted.clone()]));
        Arc::make_mut(&mut view.topology).migrations.survey = Some(Default::default());
        assert_eq!(adopted_from(&view, &nodes, &lost), Ok(vec![adopted]));
        nodes.insert(id(2), says(&[], &[3], Standing { empty: [GroupId(2)].into(), ..governed() }));
        assert_eq!(adopted_from(&view, &nodes, &lost), Ok(Vec::new()), "the target is lost too");
    }

    #[test]
    fn an_empty_replica_on_a_node_that_answers_is_none() {
        let (mut view, mut nodes) = one_lost();
        view.unreachable.clear();
        nodes.insert(id(3), says(&[], &[], Standing { empty: [LOST].into(), ..governed() }));
        assert!(advice(&view, &nodes)[0].contains("CLUSTER ABANDON 3 FORCE"));
    }

    #[test]
    fn a_forced_recovery_is_advised_only_about_nodes_that_are_gone_and_with_a_warning_in_a_minority() {
        let view = view(&[2, 3], 3);
        let with = |others: Known| {
            let nodes = [says(&[], &[2, 3], Standing::default()), others.clone(), others];
            advice(&view, &(1..).map(id).zip(nodes).collect())
        };
        assert_eq!(with(Known::Silent(GONE / 2)), [""; 0]);
        assert_eq!(with(says(&[], &[], Standing::default())), [""; 0]);
        let wiped = says(&[], &[], Standing { belongs_nowhere: true, ..Standing::default() });
        for advised in [with(Known::Silent(GONE)), with(wiped)] {
            assert_eq!(advised.len(), 4, "three shards and the metadata group: {advised:#?}");
            assert!(
                advised.iter().all(|sentence| sentence.contains("RECOVER") && sentence.contains("cut off"))
            );
        }
    }
}
