//! Slots that transactions across shards have held for too long.

use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId};

use crate::health::nodes::seconds;
use crate::health::report::LastingHolds;
use crate::health::{Case, State};

impl Case<'_> {
    /// A deciding shard without a leader has a sentence of its own, which makes the cluster `down` and names the nodes to start.
    pub(super) fn lasting_holds(&self) -> Vec<(State, String)> {
        let mut found = Vec::new();
        for (id, report) in self.reports() {
            for holds in &report.lasting_holds {
                found.push((State::Degraded, self.lasting_holds_at(id, holds)));
            }
        }
        found
    }

    fn lasting_holds_at(&self, leader: NodeId, holds: &LastingHolds) -> String {
        let LastingHolds { shard: GroupId(shard), decider: GroupId(decider), slots, millis } = *holds;
        let time = seconds(Duration::from_millis(millis));
        let advice = match self.leader(holds.decider) {
            None => format!("Bring back the majority of shard {decider}, which frees them."),
            Some(other) if other == leader => {
                format!("If this stays so, look for a slow command or disk on {}.", self.name(leader))
            }
            Some(other) => format!(
                "If this stays so, look for a slow command or disk on {} and {}, and at the network between them.",
                self.name(leader),
                self.name(other)
            ),
        };
        format!(
            "Shard {shard} has held {slots} of its slots for {time}, for transactions that shard {decider} decides. Requests for \
             these slots wait, and then fail. {advice}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::examine;
    use crate::health::impact::Impact;
    use crate::health::report::{Known, Report};
    use crate::health::tests::{assert_says, id, leading, view, well};

    const HOLDS: LastingHolds =
        LastingHolds { shard: GroupId(1), decider: GroupId(3), slots: 2, millis: 7_400 };

    #[test]
    fn a_hold_that_lasts_is_named_with_what_it_waits_for() {
        let with = |first: &[u32], third: &[u32]| {
            let mut nodes = well();
            nodes.insert(id(1), Known::Says(Report { lasting_holds: vec![HOLDS], ..leading(first) }, 0));
            nodes.insert(id(3), Known::Says(leading(third), 0));
            examine(&view(&[], 3), &nodes)
        };
        let what = "Shard 1 has held 2 of its slots for 7 s, for transactions that shard 3 decides.";
        let served = with(&[1], &[3]);
        assert_says(&served, State::Degraded, &[what]);
        assert_says(&served, State::Degraded, &["on h:7001 and h:7003, and at the network"]);
        assert_eq!(served.impacts, [Impact::NoRequests].into());
        assert_says(&with(&[1, 3], &[]), State::Degraded, &["a slow command or disk on h:7001."]);
        let remedy = "Bring back the majority of shard 3";
        assert_says(&with(&[1], &[]), State::Down, &["Shard 3 (slots", remedy]);
    }

    #[test]
    fn a_report_without_such_holds_is_as_earlier_releases_have_it() {
        let text = serde_json::to_string(&leading(&[1])).unwrap();
        assert!(!text.contains("holds"), "{text}");
        assert_eq!(serde_json::from_str::<Report>(&text).unwrap(), leading(&[1]));
    }
}
