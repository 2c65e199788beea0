//! One change at one place of a document. It costs the way there, and what is put in and taken out.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::containers::index::Spot;
use crate::types::document::entry::{Entries, FLAT_BYTES, FLAT_CHILDREN, Kind, Size, set_head, splice};
use crate::types::document::node::Node;
use crate::types::document::packer::{is_small, leaf_of, needs_leaf, reindex, unfold};
use crate::types::document::rope::{Container, INDEXED, Page, Rope, fits_run};
use crate::types::document::scalar::string_size;

/// What happens at a position. An object's index holds positions, so members are inserted and removed only at the end.
#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// Another value under the same name.
    Replace(Node<'a>),
    /// Another value under the name that it brings, and a leaf with only that value: a large one moves without a copy.
    /// A long name comes with its hash.
    Supplant(Node<'a>, &'a Rope, Option<Spot>),
    /// A further child, under the name that it brings.
    Insert(Node<'a>),
    /// More bytes for a string.
    Append(&'a [u8]),
    /// So many children go, which lie in one leaf. Of an object only one.
    Remove(usize),
}

impl<'a> Change<'a> {
    fn value(self) -> Option<Node<'a>> {
        match self {
            Change::Replace(value) | Change::Supplant(value, ..) | Change::Insert(value) => Some(value),
            Change::Append(_) | Change::Remove(_) => None,
        }
    }

    /// Bytes by which an entry with such a body grows at most, but for longer heads.
    fn growth(self, body: usize) -> usize {
        match self {
            Change::Replace(value) => value.entry.body.len().saturating_sub(body),
            Change::Supplant(value, ..) | Change::Insert(value) => value.entry.width(),
            Change::Append(more) => more.len(),
            Change::Remove(_) => 0,
        }
    }
}

/// Changes flat entries at `position`, or at `below` inside that entry, and corrects their `size`. False, and nothing has changed:
/// the result cannot be flat.
pub fn change_flat(
    bytes: &mut Vec<u8>,
    size: &mut Size,
    position: usize,
    below: &[usize],
    change: &Change,
) -> bool {
    // Of each container on the way: where it begins, its kind and the length of its body.
    let mut parents = SmallVec::<(usize, Kind, usize), 8>::new();
    let (mut siblings, mut end) = (Entries(bytes).starting_at(position), bytes.len());
    for position in below {
        let start = end - siblings.0.len();
        let Some(parent) = siblings.next() else { return true };
        parents.push((start, parent.kind, parent.body.len()));
        (siblings, end) = (parent.children().starting_at(*position), end - siblings.0.len());
    }
    let (start, inserts) = (end - siblings.0.len(), matches!(change, Change::Insert(_)));
    let Some(old) = (if inserts { Some(Default::default()) } else { siblings.next() }) else { return true };
    if let Change::Remove(count) = change {
        siblings = siblings.starting_at(count - 1);
    }
    let (end, len_before) = (end - siblings.0.len(), bytes.len());
    let growth = change.growth(old.body.len());
    if change.value().is_some_and(|value| value.large.is_some())
        || growth > 0 && parents.first().is_some_and(|(_, _, body)| body + growth > FLAT_BYTES)
        || inserts && below.last().is_some_and(|before| before + siblings.count() >= FLAT_CHILDREN)
    {
        return false;
    }
    // An only child has no comma.
    let comma = Size::of_text(parents.last().is_some_and(|(_, _, body)| *body == end - start).into());
    let old_body = old.body.len();
    match *change {
        Change::Replace(value) => {
            *size = *size + value.size() - old.size();
            splice(bytes, end - old_body..end, value.entry.body);
            set_head(bytes, start, value.entry.kind, value.entry.body.len());
        }
        Change::Supplant(value, ..) | Change::Insert(value) => {
            let gone = if inserts { comma } else { Node::flat(old).size_with_label() };
            *size = *size + value.size_with_label() - gone;
            value.entry.put_over(bytes, start..end);
        }
        Change::Append(more) if old.kind == Kind::String => {
            size.text += string_size(more) - string_size(b"");
            splice(bytes, end..end, more);
            set_head(bytes, start, Kind::String, old_body + more.len());
        }
        Change::Append(_) => {}
        Change::Remove(_) => {
            *size = *size + comma - Entries(&bytes[start..end]).size();
            splice(bytes, start..end, &[]);
        }
    }
    while let Some((start, kind, body)) = parents.pop().filter(|_| bytes.len() != len_before) {
        set_head(bytes, start, kind, body + bytes.len() - len_before);
    }
    true
}

/// Changes the child at `position`, or what lies at `below` inside it.
pub fn change_rope(rope: &mut Rope, position: usize, below: &[usize], change: &Change) {
    if position < rope.len || below.is_empty() && matches!(change, Change::Insert(_)) {
        rope.update(position, |leaf, position| match below {
            [] => change_child(leaf, position, change),
            _ => change_inside(leaf, position, below, change),
        });
    }
}

/// Changes a leaf in place if it is a run and can stay one; returns the leaves that follow it then.
fn change_run(leaf: &mut Rope, position: usize, below: &[usize], change: &Change) -> Option<Vec<Rope>> {
    let Page::Run(bytes) = Arc::make_mut(&mut leaf.page) else { return None };
    let is_done = change_flat(bytes, &mut leaf.size, position, below, change);
    leaf.memory = leaf.page.memory();
    match (is_done, below, change) {
        (false, ..) => return None,
        (_, [], Change::Insert(_)) => leaf.len += 1,
        (_, [], Change::Remove(count)) => leaf.len -= count,
        _ => {}
    }
    Some(leaf.split_to_fit())
}

fn change_child(leaf: &mut Rope, position: usize, change: &Change) -> Vec<Rope> {
    let bytes = leaf.entries().0.len();
    let by_leaves =
        matches!(*leaf.page, Page::Nested(_)) || bytes > FLAT_BYTES || change.value().is_some_and(needs_leaf);
    let in_place = match change {
        Change::Append(_) => true,
        // Where children come in order, runs stay full.
        Change::Insert(value) if position == leaf.len => {
            !by_leaves && fits_run(leaf.len + 1, bytes + value.entry.width())
        }
        _ => !by_leaves,
    };
    if in_place {
        let following = change_run(leaf, position, &[], change);
        leaf.memory = leaf.page.memory();
        return following.unwrap_or_default();
    }
    let mut old = leaf.split_off(position);
    let rest = old.split_off(match change {
        Change::Insert(_) => 0,
        Change::Remove(count) => *count,
        _ => 1,
    });
    let new = match change {
        Change::Supplant(_, moved, _) => return vec![Rope::clone(moved), rest],
        Change::Replace(value) => Some(value.named(Node::of_leaf(&old).entry.name)),
        _ => change.value(),
    };
    new.map(leaf_of).into_iter().chain([rest]).collect()
}

fn change_inside(leaf: &mut Rope, position: usize, below: &[usize], change: &Change) -> Vec<Rope> {
    if matches!(*leaf.page, Page::Nested(_)) {
        change_nested(leaf, below, change);
        return Vec::new();
    }
    change_run(leaf, position, below, change).unwrap_or_else(|| {
        let mut flat = leaf.split_off(position);
        let rest = flat.split_off(1);
        let mut nested = unfold(Node::of_leaf(&flat));
        change_nested(&mut nested, below, change);
        vec![nested, rest]
    })
}

fn change_nested(leaf: &mut Rope, location: &[usize], change: &Change) {
    let (Page::Nested(container), [position, below @ ..]) = (Arc::make_mut(&mut leaf.page), location) else {
        return;
    };
    let label = leaf.size - container.size();
    if container.kind == Kind::Object
        && below.is_empty()
        && !matches!(change, Change::Replace(_) | Change::Append(_))
    {
        change_names(container, *position, change);
    } else {
        change_rope(&mut container.children, *position, below, change);
    }
    if is_small(container) {
        *leaf = leaf_of(Node::of_container(container));
    } else {
        leaf.size = label + container.size();
        leaf.memory = leaf.page.memory();
    }
}

/// A change by which an object gains or loses a name.
fn change_names(object: &mut Container, position: usize, change: &Change) {
    let Container { children, index, .. } = object;
    if let Some(index) = index.as_mut().filter(|_| !matches!(change, Change::Insert(_))) {
        index.remove(position, children.name(position));
    }
    change_rope(children, position, &[], change);
    if let Some(index) = index.as_mut().filter(|_| !matches!(change, Change::Remove(_))) {
        let known = if let Change::Supplant(.., known) = change { *known } else { None };
        index.insert(position, known, |other| children.name(other));
    }
    if index.as_ref().map_or(children.len >= INDEXED, |index| index.positions.is_sparse()) {
        reindex(object);
    }
}
