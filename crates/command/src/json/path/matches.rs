//! What a path finds.

use slotcast_keyspace::types::document::node::Node;
use smallvec::SmallVec;

/// Levels that a path and a location hold without an allocation.
pub const INLINE_LEVELS: usize = 8;

/// The position of a node in each container around it, from the root down.
///
/// Edit in descending order of locations: then no edit moves a node that is still to be edited.
pub type Location = SmallVec<[usize; INLINE_LEVELS]>;

/// A node, and where it is.
#[derive(Clone, Debug)]
pub struct Match<'d> {
    /// The node.
    pub node: Node<'d>,
    /// Its place in the document.
    pub location: Location,
}

/// Matches in the order of a reply. A node can occur twice (`$[0,0]`), and inside another match (`$..*`).
pub type Matches<'d> = SmallVec<[Match<'d>; 1]>;
