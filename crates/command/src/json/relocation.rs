//! Finds a match again after its document has been edited. Redis remembers a match by the names and indexes that lead to it,
//! whereas a location holds positions, which an edit may give to other members.

use slotcast_keyspace::types::document::node::{Node, Shape};

use crate::json::path::matches::Location;

/// Translates ascending locations. Between two calls, only the value that was last found may be edited.
pub struct Relocation<'d> {
    original: Node<'d>,
    /// The last location in the original, and as many of its levels as the edited document has. The next location reuses the
    /// levels that it shares, so that a long name is looked up once and not for each match below it.
    sought: Location,
    found: Location,
}

impl<'d> Relocation<'d> {
    pub fn new(original: Node<'d>) -> Self {
        Self { original, sought: Location::new(), found: Location::new() }
    }

    /// Where `edited` has the value that the original has at `location`.
    pub fn find(&mut self, location: &[usize], edited: Node<'_>) -> Option<Location> {
        let shared = self.sought.iter().zip(location).take_while(|(a, b)| a == b).count();
        if shared > self.found.len() {
            return None;
        }
        self.sought = Location::from(location);
        self.found.truncate(shared);
        let mut old = location[..shared].iter().copied().try_fold(self.original, Node::child)?;
        let mut new = self.found.iter().copied().try_fold(edited, Node::child)?;
        for &position in &location[shared..] {
            let moved = position_in(new, old, position)?;
            old = old.child(position)?;
            new = new.child(moved)?;
            self.found.push(moved);
        }
        Some(self.found.clone())
    }
}

/// The position in `new` of a child of `old`. Redis does not tell the index 0 from the name "0" here.
fn position_in(new: Node<'_>, old: Node<'_>, position: usize) -> Option<usize> {
    let name = old.child(position)?.name();
    match (old.shape(), new.shape()) {
        (Shape::Array, Shape::Array) => Some(position),
        (Shape::Object, Shape::Object) => Some(new.member(name)?.0),
        (Shape::Array, Shape::Object) => Some(new.member(position.to_string().as_bytes())?.0),
        (Shape::Object, Shape::Array) => as_index(name),
        _ => None,
    }
}

/// The index that Redis takes a member's name for.
pub fn as_index(name: &[u8]) -> Option<usize> {
    str::from_utf8(name).ok()?.parse().ok()
}
