//! `cluster-shards` and `cluster-copies` count only when a cluster forms, and only on one node. This tells of nodes that have others.

use std::collections::BTreeMap;

use slotcast_base::version;

use crate::arrangement::Wish;
use crate::{Configured, Shape, Topology};

impl Configured {
    /// Whether neither is, or the cluster was formed by a release that did not record it.
    pub fn is_none(&self) -> bool {
        *self == Configured::default()
    }
}

impl Topology {
    /// To be called before a wish takes effect; whether that has changed anything. The first wish is the configuration's.
    pub(super) fn note_choice(&mut self, wish: &Wish) -> bool {
        // The first wish names both numbers, and is proposed again if its proposer has not seen it commit.
        if self
            .shape
            .is_some_and(|shape| (Some(shape.shards), Some(shape.copies)) == (wish.shards, wish.copies))
        {
            return false;
        }
        let before = self.configured;
        let is_first = self.shape.is_none() && self.version >= version::CONFIGURED_SHAPE;
        if wish.shards.is_some() {
            self.configured.shards = is_first;
        }
        if wish.copies.is_some() {
            self.configured.copies = is_first;
        }
        self.configured != before
    }

    /// A sentence for each directive in which some of these nodes differ from the cluster. `nodes`: their names and configurations.
    pub fn ignored_directives(&self, nodes: &[(String, Shape)]) -> Vec<String> {
        let Some(shape) = self.shape else { return Vec::new() };
        let shards = ignored("shards", shape, nodes, |shape| shape.shards).filter(|_| self.configured.shards);
        let copies = ignored("copies", shape, nodes, |shape| shape.copies).filter(|_| self.configured.copies);
        shards.into_iter().chain(copies).collect()
    }
}

fn ignored(
    what: &str,
    cluster: Shape,
    nodes: &[(String, Shape)],
    count: fn(Shape) -> usize,
) -> Option<String> {
    let mut others: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
    for (name, configured) in nodes {
        if count(*configured) != count(cluster) {
            others.entry(count(*configured)).or_default().push(name);
        }
    }
    let others =
        Vec::from_iter(others.iter().map(|(count, names)| format!("{count} at {}", names.join(", "))));
    (!others.is_empty()).then(|| {
        format!(
            "cluster-{what} is {}, but the cluster was formed with {}, and the directive counts only then. Correct it, or choose a \
             number with CLUSTER ARRANGE {}.",
            others.join(" and "),
            count(cluster),
            what.to_uppercase()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    fn formed(version: u16) -> Topology {
        let mut topology = Topology { version, ..Topology::default() };
        topology.apply(1, &Change::Reshape(Wish { shards: Some(3), copies: Some(3), ..Wish::default() }));
        topology
    }

    fn said(topology: &Topology) -> Vec<String> {
        let node = |name: &str, shards, copies| (name.to_owned(), Shape { shards, copies });
        topology.ignored_directives(&[node("a", 3, 3), node("b", 1, 3), node("c", 1, 1)])
    }

    #[test]
    fn a_directive_is_named_until_an_operator_has_chosen_its_number() {
        let mut topology = formed(version::CONFIGURED_SHAPE);
        let both = said(&topology);
        assert!(
            both[0].starts_with("cluster-shards is 1 at b, c, but the cluster was formed with 3"),
            "{both:?}"
        );
        assert!(both[1].starts_with("cluster-copies is 1 at c,"), "{both:?}");
        topology.apply(2, &Change::Reshape(Wish { shards: Some(3), ..Wish::default() }));
        assert_eq!((topology.epoch, said(&topology)), (2, vec![both[1].clone()]));
    }

    #[test]
    fn the_first_wish_is_no_choice_when_it_comes_again() {
        let mut topology = formed(version::CONFIGURED_SHAPE);
        topology.apply(2, &Change::Reshape(Wish { shards: Some(3), copies: Some(3), ..Wish::default() }));
        assert_eq!((topology.epoch, said(&topology).len()), (1, 2));
    }

    #[test]
    fn nothing_is_said_of_a_cluster_that_an_earlier_release_has_formed() {
        let upgraded =
            Topology { version: version::CONFIGURED_SHAPE, ..formed(version::CONFIGURED_SHAPE - 1) };
        assert!(said(&upgraded).is_empty());
    }
}
