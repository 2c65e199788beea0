//! What a path finds.

use slotcast_keyspace::types::document::node::Node;
use smallvec::SmallVec;

/// Levels that a path and a location hold without an allocation.
pub const INLINE_LEVELS: usize = 8;

/// The position of a node in each container around it, from the root down.
///
/// Edit in descending order of locations: then no edit moves a node that is still to be edited.
pub type Location = SmallVec<usize, INLINE_LEVELS>;

/// A node, and where it is.
#[derive(Clone, Debug)]
pub struct Match<'d> {
    /// The node.
    pub node: Node<'d>,
    /// Its place in the document.
    pub location: Location,
}

/// Matches in the order of a reply. A node can occur twice (`$[0,0]`), and inside another match (`$..*`).
pub type Matches<'d> = SmallVec<Match<'d>, 1>;

/// The locations of the matches, ascending and each once.
pub fn distinct_locations(matches: Matches<'_>) -> SmallVec<Location, 1> {
    let mut locations: SmallVec<Location, 1> = matches.into_iter().map(|found| found.location).collect();
    locations.sort_unstable();
    locations.dedup();
    locations
}

/// How often the most frequent node occurs among the matches.
pub fn most_occurrences(matches: &[Match<'_>]) -> usize {
    if matches.is_sorted_by(|a, b| a.location < b.location) {
        return matches.len().min(1);
    }
    let mut locations = Vec::from_iter(matches.iter().map(|found| &found.location));
    locations.sort_unstable();
    locations.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0)
}
