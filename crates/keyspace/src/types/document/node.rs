//! A borrowed view of a value in a document, which hides its layout. No read allocates.

use crate::containers::index::Spot;
use crate::containers::packed::same;
use crate::types::document::entry::{Entries, Entry, Kind, Size};
use crate::types::document::rope::{Container, Page, Rope};
use crate::types::document::scalar::{pack_float, pack_int, unpack_float, unpack_int, unpack_uint};

/// A scalar, or the kind of a container.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// An integer above `i64::MAX`.
    Uint(u64),
    /// Any other number. It is finite.
    Float(f64),
    /// UTF-8, without quotes and escapes.
    String(&'a [u8]),
    /// An array.
    Array,
    /// An object.
    Object,
}

impl<'a> Shape<'a> {
    /// Bytes of its text; of a container, while that is empty.
    pub fn text_size(self) -> usize {
        self.node(&mut [0; 8]).text_size()
    }

    /// Whether JSON can express it.
    pub(super) fn is_valid(self) -> bool {
        match self {
            Shape::Float(number) => number.is_finite(),
            Shape::String(string) => string.is_ascii() || str::from_utf8(string).is_ok(),
            _ => true,
        }
    }

    /// As a value without children; `room` takes a number's bytes.
    pub(super) fn node(self, room: &'a mut [u8; 8]) -> Node<'a> {
        let (kind, body): (_, &[u8]) = match self {
            Shape::Null => (Kind::Null, &[]),
            Shape::Bool(truth) => (Kind::Bool, if truth { &[1] } else { &[] }),
            Shape::Int(number) => (Kind::Int, pack_int(number, room)),
            Shape::Uint(number) if number <= i64::MAX as u64 => (Kind::Int, pack_int(number as i64, room)),
            Shape::Uint(number) => {
                *room = number.to_le_bytes();
                (Kind::Uint, room)
            }
            Shape::Float(number) => (Kind::Float, pack_float(number, room)),
            Shape::String(string) => (Kind::String, string),
            Shape::Array => (Kind::Array, &[]),
            Shape::Object => (Kind::Object, &[]),
        };
        Node::flat(Entry { name: None, kind, body })
    }
}

/// A value in a document, with all that it contains.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    /// Of a large container it has only the name and the kind.
    pub(super) entry: Entry<'a>,
    pub(super) large: Option<&'a Container>,
    /// Its nodes and its text's bytes; zero if they have to be counted.
    known: (u32, u32),
    /// Whether those bytes include its label. Measuring that reads the whole name, so it waits until the size is asked for.
    includes_label: bool,
}

impl<'a> Node<'a> {
    #[inline]
    pub(super) fn flat(entry: Entry<'a>) -> Self {
        Node { entry, large: None, known: (0, 0), includes_label: false }
    }

    #[inline]
    pub(super) fn sized(entry: Entry<'a>, size: Size) -> Self {
        Node { entry, large: None, known: (size.nodes as u32, size.text as u32), includes_label: false }
    }

    #[inline]
    pub(super) fn of_container(container: &'a Container) -> Self {
        let entry = Entry { name: container.name(), kind: container.kind, body: &[] };
        Node { entry, large: Some(container), known: (0, 0), includes_label: false }
    }

    /// The child of a leaf that has only one.
    pub(super) fn of_leaf(leaf: &'a Rope) -> Self {
        if let Page::Nested(container) = &*leaf.page {
            return Node::of_container(container);
        }
        let entry = leaf.entries().next().unwrap_or_default();
        Node { includes_label: true, ..Node::sized(entry, leaf.size) }
    }

    /// The same value as a member, or as an element.
    pub(super) fn named(self, name: Option<&'a [u8]>) -> Self {
        let entry = Entry { name, ..self.entry };
        if self.includes_label { Node::sized(entry, self.size()) } else { Node { entry, ..self } }
    }

    /// What it is.
    #[inline]
    pub fn shape(self) -> Shape<'a> {
        let body = self.entry.body;
        match self.entry.kind {
            Kind::Null => Shape::Null,
            Kind::Bool => Shape::Bool(!body.is_empty()),
            Kind::Int => Shape::Int(unpack_int(body)),
            Kind::Uint => Shape::Uint(unpack_uint(body)),
            Kind::Float => Shape::Float(unpack_float(body)),
            Kind::String => Shape::String(body),
            Kind::Array => Shape::Array,
            Kind::Object => Shape::Object,
        }
    }

    /// Its name in its parent; empty in an array and at the root.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        self.entry.name.unwrap_or_default()
    }

    /// Whether it is an array or an object.
    #[inline]
    pub fn is_container(self) -> bool {
        self.entry.kind.is_container()
    }

    /// Number of children.
    pub fn len(self) -> usize {
        self.large.map_or_else(|| self.entry.children().count(), |large| large.children.len)
    }

    /// Whether it has no children.
    pub fn is_empty(self) -> bool {
        self.large.map_or(self.entry.children().0.is_empty(), |large| large.children.len == 0)
    }

    /// The member with a name, and its position.
    pub fn member(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        if self.entry.kind != Kind::Object {
            return None;
        }
        let is_it = |(_, child): &(usize, Node)| child.name().len() == name.len() && same(child.name(), name);
        match self.large.map(|large| &large.index) {
            None => self.entry.children().map(Node::flat).enumerate().find(is_it),
            Some(None) => self.children().enumerate().find(is_it),
            Some(Some(index)) => {
                let positions = index.positions.candidates(Spot::of(name)).map(|position| *position as usize);
                positions.filter_map(|position| Some((position, self.child(position)?))).find(is_it)
            }
        }
    }

    /// The element or member at a position.
    pub fn child(self, position: usize) -> Option<Node<'a>> {
        self.children_from(position).next()
    }

    /// The last child, and its position.
    pub(super) fn last(self) -> Option<(usize, Node<'a>)> {
        let first = self.large.map_or(0, |large| large.children.len.saturating_sub(1));
        (first..).zip(self.children_from(first)).last()
    }

    /// The elements or members in order.
    #[inline]
    pub fn children(self) -> Children<'a> {
        self.children_from(0)
    }

    /// The same from a position on.
    #[inline]
    pub fn children_from(self, position: usize) -> Children<'a> {
        let run = self.entry.children().starting_at(position);
        Children { run, rope: self.large.map(|large| &large.children), position }
    }

    /// For a rank among the nodes below it: the position of the child that holds that node, and the nodes before that child.
    pub(crate) fn child_holding(self, rank: usize) -> (usize, usize) {
        let (mut position, mut within) =
            self.large.map_or((0, rank), |large| large.children.locate_node(rank));
        for child in self.children_from(position) {
            let Some(beyond) = within.checked_sub(child.nodes()) else { break };
            (position, within) = (position + 1, beyond);
        }
        (position, rank - within)
    }

    #[inline]
    pub(super) fn size(self) -> Size {
        match (self.large, self.known) {
            (Some(large), _) => large.size(),
            (None, (0, _)) => self.entry.size(),
            (None, (nodes, text)) => {
                let size = Size { nodes: nodes as usize, text: text as usize };
                if self.includes_label { size - Size::of_label(self.entry.name) } else { size }
            }
        }
    }

    pub(super) fn size_with_label(self) -> Size {
        self.size() + Size::of_label(self.entry.name)
    }

    /// Number of values in it, itself included.
    pub fn nodes(self) -> usize {
        match (self.large, self.known) {
            (None, (0, _)) => 1 + self.children().map(Node::nodes).sum::<usize>(),
            (None, (nodes, _)) => nodes as usize,
            (Some(large), _) => large.size().nodes,
        }
    }

    /// Bytes of its compact text, without its name. That reads at most the name, or a few kilobytes of the value.
    #[inline]
    pub fn text_size(self) -> usize {
        self.size().text
    }

    /// Levels of containers: 0 for a scalar, 1 for `[]`. It walks the whole value.
    pub fn depth(self) -> usize {
        usize::from(self.is_container()) + self.children().map(Node::depth).max().unwrap_or(0)
    }

    /// Bytes that it takes here. Replicas may differ in that.
    pub fn memory(self) -> usize {
        self.large.map_or_else(|| self.entry.width(), Container::memory)
    }

    /// Whether both have the same content. The order of members does not count, and `1` is not `1.0`.
    pub fn equals(self, other: Node<'_>) -> bool {
        if self.shape() != other.shape() || self.len() != other.len() {
            return false;
        }
        self.children().zip(other.children()).all(|(child, opposite)| {
            if child.name() == opposite.name() {
                return child.equals(opposite);
            }
            other.member(child.name()).is_some_and(|(_, namesake)| child.equals(namesake))
        })
    }
}

/// The children of a [`Node`].
#[derive(Clone, Debug)]
pub struct Children<'a> {
    run: Entries<'a>,
    rope: Option<&'a Rope>,
    /// Of the first child behind `run`.
    position: usize,
}

impl<'a> Children<'a> {
    fn enter_next_leaf(&mut self) -> Option<Node<'a>> {
        let (leaf, within) = self.rope.filter(|rope| self.position < rope.len)?.locate(self.position);
        self.position += leaf.len - within;
        if leaf.len == 1 {
            return Some(Node::of_leaf(leaf));
        }
        self.run = leaf.entries().starting_at(within);
        self.run.next().map(Node::flat)
    }
}

impl<'a> Iterator for Children<'a> {
    type Item = Node<'a>;

    #[inline]
    fn next(&mut self) -> Option<Node<'a>> {
        self.run.next().map(Node::flat).or_else(|| self.enter_next_leaf())
    }
}
