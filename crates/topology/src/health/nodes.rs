//! Findings about nodes: those that are silent or leaving, the troubles that they report, and how they differ from each other.

use std::collections::BTreeMap;
use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version::{self, FIRST};

use crate::health::loss::GONE;
use crate::health::report::{Known, Report};
use crate::health::settings::{drift, durabilities};
use crate::health::{Case, State, is_nearly_full};

/// Clocks further apart than this are told of.
const CLOCKS_MILLIS: u64 = 1_000;

impl Case<'_> {
    pub(super) fn node(&self, id: NodeId, known: &Known) -> Vec<(State, String)> {
        let name = self.name(id);
        let sentences = match known {
            Known::Silent(time) if *time >= GONE && !self.is_gone(id) => vec![format!(
                "{name} has not answered for {}, but {} reaches it. Look at the network.",
                seconds(*time),
                self.names(&self.witness_of(id))
            )],
            Known::Silent(time) => {
                let replace = "; if it is gone for good, start an empty node anywhere with the same configuration, and it takes \
                               this one's place";
                let replace = if self.has_majority() && self.is_gone(id) { replace } else { "" };
                vec![format!("{name} has not answered for {}. Start it again{replace}.", seconds(*time))]
            }
            _ if self.view.unreachable.contains(&id) => {
                vec![format!("{name} has been started again and is on its way back. Wait for it.")]
            }
            Known::Reticent
                if self
                    .view
                    .topology
                    .nodes
                    .get(&id)
                    .is_some_and(|node| node.version >= version::HEALTH_REPORTS) =>
            {
                vec![format!("{name} does not say how it is. If this stays so, see its log.")]
            }
            Known::Reticent => Vec::new(),
            Known::Says(report, ahead) => self.troubles(&name, report, *ahead),
        };
        sentences.into_iter().map(|sentence| (State::Degraded, sentence)).collect()
    }

    pub(super) fn troubles(&self, name: &str, report: &Report, ahead: i64) -> Vec<String> {
        let troubles = report.standing.iter().flat_map(|standing| &standing.troubles);
        let mut found: Vec<String> = troubles.map(|trouble| format!("{name} {trouble}")).collect();
        if let Some(why) = &report.disk_trouble {
            found.push(format!(
                "The disk of {name} takes nothing: {why}. The node acknowledges nothing until it does."
            ));
        } else if let Some((free, needed)) = report.disk.filter(|(free, needed)| free < needed) {
            found.push(format!(
                "The disk of {name} is nearly full: {} free, and logs and snapshots may soon need {}. Make room below dir.",
                megabytes(free),
                megabytes(needed)
            ));
        }
        if let Some((used, limit)) = report.memory
            && is_nearly_full(used, limit)
        {
            let instead = if report.imports.is_empty() { ", or choose a maxmemory-policy" } else { "" };
            found.push(format!(
                "The keys on {name} take {} of the {} that they may, and no key is evicted: writes will be refused. Raise \
                 maxmemory{instead}.",
                megabytes(used),
                megabytes(limit)
            ));
        }
        if ahead.unsigned_abs() > CLOCKS_MILLIS {
            let (time, side) = (
                seconds(Duration::from_millis(ahead.unsigned_abs())),
                if ahead > 0 { "ahead of" } else { "behind" },
            );
            found.push(format!(
                "The clock of {name} is {time} {side} the one of {}: keys expire by the clocks of a majority, which \
                 another wrong one may make. Let both follow a time server.",
                self.name(self.view.me)
            ));
        }
        found
    }

    /// What clients of one node miss, or would miss after a failover, although all is well as seen from here.
    pub(super) fn gaps(&self, id: NodeId, report: &Report) -> Vec<(State, String)> {
        let name = self.name(id);
        let refuses = |(GroupId(shard), count): (&GroupId, &usize)| {
            (
                State::Down,
                format!(
                    "Shard {shard} refuses {count} of its slots. If this stays so, see the log of {name}."
                ),
            )
        };
        let unreached =
            report.unreached.iter().filter(|other| self.nodes.contains_key(other) && self.lives(**other));
        let unreached = Some(self.names(unreached)).filter(|names| !names.is_empty() && self.lives(id));
        let cut = unreached.map(|names| {
            (State::Degraded, format!("{name} does not reach {names}. Look at the network between them."))
        });
        report.refused_slots.iter().map(refuses).chain(cut).collect()
    }

    pub(super) fn remarks(&self) -> Vec<String> {
        let remarks = self.reports().flat_map(|(id, report)| {
            report.standing.iter().flat_map(|standing| &standing.remarks).map(move |remark| (id, remark))
        });
        remarks.map(|(id, remark)| format!("{} {remark}", self.name(id))).collect()
    }

    /// Where half of the nodes are silent it may be this one that cannot be reached.
    pub(super) fn cut_off(&self) -> Option<(State, String)> {
        let (all, silent) = (self.nodes.len(), self.silent());
        let sentence = || {
            format!(
                "{silent} of {all} nodes do not answer {}: it may be this node that is cut off. Ask another one too.",
                self.name(self.view.me)
            )
        };
        (!self.has_majority()).then(|| (State::Degraded, sentence()))
    }

    fn silent(&self) -> usize {
        self.nodes.keys().filter(|id| !self.lives(**id)).count()
    }

    /// Without a majority nobody is let in.
    pub(super) fn has_majority(&self) -> bool {
        self.silent() * 2 < self.nodes.len()
            || self.standing_of(self.view.me).is_some_and(|standing| standing.is_governed)
    }

    /// Nodes that somebody wants to leave.
    pub(super) fn leaving(&self) -> Vec<String> {
        let topology = &self.view.topology;
        let leaving = topology.removed.iter().filter(|id| topology.nodes.contains_key(id));
        let sentence = |id: &NodeId| {
            let left = topology.shards.values().filter(|shard| shard.member_on(*id).is_some()).count();
            format!(
                "{} leaves the cluster: {left} replicas are still there. Don't stop it before they are elsewhere.",
                self.name(*id)
            )
        };
        leaving.map(sentence).collect()
    }

    /// In which settings nodes differ from each other, or from what their cluster was formed with.
    pub(super) fn settings(&self) -> Vec<String> {
        let topology = &self.view.topology;
        let at_home = self.reports().filter(|(id, _)| topology.is_at_home(*id));
        let at_home =
            Vec::from_iter(at_home.map(|(id, report)| (self.name(id), report.durability.as_deref())));
        let all = self.reports().filter_map(|(id, report)| Some((self.name(id), report.settings.as_ref()?)));
        let all = Vec::from_iter(all);
        let shapes = all.iter().filter_map(|(name, settings)| Some((name.clone(), settings.shape?)));
        let mut found = topology.ignored_directives(&Vec::from_iter(shapes));
        found.extend(durabilities(&at_home));
        found.extend(drift(&all));
        found
    }

    /// Not wrong: a rolling upgrade looks like this.
    pub(super) fn versions(&self) -> Option<String> {
        let mut by_version: BTreeMap<(u16, &str), Vec<NodeId>> = BTreeMap::new();
        for (id, node) in &self.view.topology.nodes {
            let software = match self.nodes.get(id) {
                Some(Known::Says(report, _)) => report.software.as_str(),
                Some(Known::Reticent) if node.version == FIRST => "an earlier version",
                _ => continue,
            };
            by_version.entry((node.version, software)).or_default().push(*id);
        }
        let of = |((_, software), nodes): (&(u16, &str), &Vec<NodeId>)| {
            format!("{} ({software})", self.names(nodes))
        };
        let all: Vec<String> = by_version.iter().map(of).collect();
        (all.len() > 1).then(|| {
            format!(
                "Nodes run different versions: {}. What is new works when all have the newest.",
                all.join("; ")
            )
        })
    }
}

pub(super) fn seconds(time: Duration) -> String {
    match time.as_secs() {
        0 => "a moment".to_owned(),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copies::{CopyState, Led};
    use crate::health::examine;
    use crate::health::tests::{assert_says, id, leading, view, well};

    #[test]
    fn what_nodes_say_of_themselves_is_judged() {
        let mut nodes = well();
        let says = |report, ahead| Known::Says(Report { software: "1".into(), ..report }, ahead);
        let copies = vec![CopyState { node: id(3), votes: false, behind: 70, silent_millis: 0 }];
        let led = BTreeMap::from([(GroupId(1), Led { last: 100, copies })]);
        nodes.insert(id(1), says(Report { led, ..Report::default() }, 0));
        let (disk, memory) = (Some((1 << 20, 9 << 20)), Some((96 << 20, 100 << 20)));
        nodes.insert(id(2), says(Report { disk, memory, ..leading(&[2]) }, 0));
        nodes.insert(id(3), says(Report { disk_trouble: Some("it is full".into()), ..leading(&[3]) }, -5000));
        let expected = [
            "The replica of shard 1 on h:7003 is being brought up: it lacks 70 entries",
            "The disk of h:7002 is nearly full: 1 MB free, and logs and snapshots may soon need 9 MB",
            "The keys on h:7002 take 96 MB of the 100 MB",
            "The disk of h:7003 takes nothing: it is full",
            "The clock of h:7003 is 5 s behind the one of h:7001",
        ];
        assert_says(&examine(&view(&[], 3), &nodes), State::Degraded, &expected);
    }

    #[test]
    fn what_only_another_node_notices_is_not_good() {
        let with = |known| {
            let (mut view, mut nodes) = (view(&[], 3), well());
            std::sync::Arc::make_mut(&mut view.topology).nodes.values_mut().for_each(|node| node.version = 6);
            nodes.insert(id(2), known);
            examine(&view, &nodes)
        };
        let cut = Report { unreached: [id(3)].into(), ..leading(&[2]) };
        assert_says(&with(Known::Says(cut, 0)), State::Degraded, &["h:7002 does not reach h:7003"]);
        let refusing = Report { refused_slots: [(GroupId(2), 500)].into(), ..leading(&[2]) };
        assert_says(&with(Known::Says(refusing, 0)), State::Down, &["Shard 2 refuses 500 of its slots"]);
        assert_says(&with(Known::Reticent), State::Degraded, &["h:7002 does not say how it is"]);
    }

    #[test]
    fn a_rolling_upgrade_is_told_of_and_is_no_trouble() {
        let mut nodes = well();
        nodes.insert(id(2), Known::Reticent);
        let health = examine(&view(&[], 3), &nodes);
        assert_says(&health, State::Good, &["h:7001, h:7003 (1); h:7002 (an earlier version)"]);
    }
}
