//! Lays values out in pages, and converts containers between their flat and their large form.

use hashbrown::HashTable;

use crate::containers::index::{Spot, hash};
use crate::containers::text::Text;
use crate::types::document::entry::{Entry, FLAT_BYTES, FLAT_CHILDREN, Kind, Size};
use crate::types::document::names::Names;
use crate::types::document::node::Node;
use crate::types::document::rope::{Container, INDEXED, Page, Rope, fits_run};

/// Collects a large container's children in full pages.
#[derive(Debug, Default)]
pub struct Packer {
    leaves: Vec<Rope>,
    /// The run that is being filled, with its sums.
    run: Vec<u8>,
    len: usize,
    size: Size,
}

impl Packer {
    pub fn of<'a>(children: impl Iterator<Item = Node<'a>>) -> Packer {
        let mut packer = Packer::default();
        children.for_each(|child| packer.push(child));
        packer
    }

    pub fn push(&mut self, child: Node<'_>) {
        if needs_leaf(child) {
            self.end_run();
            return self.leaves.push(leaf_of(child));
        }
        if !fits_run(self.len + 1, self.run.len() + child.entry.width()) {
            self.end_run();
        }
        child.entry.put(&mut self.run);
        (self.len, self.size) = (self.len + 1, self.size + child.size_with_label());
    }

    fn end_run(&mut self) {
        if self.len > 0 {
            self.leaves.push(Rope::leaf(Page::Run(self.run.clone()), self.len, self.size));
            self.run.clear();
            (self.len, self.size) = (0, Size::default());
        }
    }

    /// The container, without a name. A repeated name keeps its first position and its last value.
    pub fn finish(mut self, kind: Kind) -> Container {
        self.end_run();
        let mut container = Container { name: None, kind, children: Rope::join(self.leaves), index: None };
        if kind == Kind::Array || reindex(&mut container) {
            return container;
        }
        let (mut members, mut positions) = (Vec::<Node>::new(), HashTable::<usize>::new());
        for member in Node::of_container(&container).children() {
            let hashed = hash(member.name());
            if let Some(first) = positions.find(hashed, |first| members[*first].name() == member.name()) {
                members[*first] = member;
            } else {
                positions.insert_unique(hashed, members.len(), |other| hash(members[*other].name()));
                members.push(member);
            }
        }
        Packer::of(members.into_iter()).finish(kind)
    }
}

/// Gives an object the index that its length calls for; false if a name is repeated.
pub fn reindex(object: &mut Container) -> bool {
    let names: Vec<&[u8]> = Node::of_container(object).children().map(Node::name).collect();
    let mut index = Names::default();
    for (position, name) in names.iter().enumerate() {
        let spot = Spot::of(name);
        if index.positions.find(spot, |other| names[*other as usize] == *name).is_some() {
            return false;
        }
        index.insert(position, Some(spot), |other| names[other]);
    }
    object.index = (names.len() >= INDEXED).then(|| Box::new(index));
    true
}

/// Whether a value cannot share a run.
pub fn needs_leaf(value: Node<'_>) -> bool {
    value.large.is_some() || value.entry.width() > FLAT_BYTES
}

/// A leaf with only this value. A large one shares its pages with the original.
pub fn leaf_of(value: Node<'_>) -> Rope {
    let page = match value.large {
        Some(large) if !is_small(large) => {
            Page::Nested(Box::new(Container { name: value.entry.name.map(Text::from), ..large.clone() }))
        }
        _ => {
            let mut run = Vec::with_capacity(value.entry.width());
            put_flat(value, &mut run);
            Page::Run(run)
        }
    };
    Rope::leaf(page, 1, value.size_with_label())
}

/// A leaf with a flat container in the large form.
pub fn unfold(flat: Node<'_>) -> Rope {
    let mut container = Packer::of(flat.children()).finish(flat.entry.kind);
    container.name = flat.entry.name.map(Text::from);
    Rope::leaf(Page::Nested(Box::new(container)), 1, flat.size_with_label())
}

/// Whether a container should be flat again. That is well below the limits of a flat one, so that edits near them do not
/// convert it back and forth.
pub fn is_small(container: &Container) -> bool {
    let size = container.size();
    size.text <= FLAT_BYTES / 2 && size.nodes <= FLAT_CHILDREN * 3 / 4
}

fn put_flat(value: Node<'_>, out: &mut Vec<u8>) {
    if value.large.is_none() {
        return value.entry.put(out);
    }
    let mut body = Vec::new();
    value.children().for_each(|child| put_flat(child, &mut body));
    Entry { body: &body, ..value.entry }.put(out);
}
