//! The value of a JSON key, and its edits.
//!
//! A *location* is the positions of the children on the way from the root to a value. An edit changes nothing if its location does
//! not exist or holds another kind. Edits check no limits: a command checks all its matches before it changes the first.

use std::ops::Range;

use slotcast_base::codec::Malformed;
use smallvec::SmallVec;

use crate::containers::packed::Packed;
use crate::memory::loose::{IsLoose, relocate_vec};
use crate::types::collection::Collection;
use crate::types::document::change::{Change, change_flat, change_rope};
use crate::types::document::entry::{Entries, FLAT_BYTES, Kind, Size};
use crate::types::document::node::{Node, Shape};
use crate::types::document::packer::{Packer, leaf_of};
use crate::types::document::parts;
use crate::types::document::relocation::relocate;
use crate::types::document::rope::Rope;

/// Bytes behind a small document's entry: its nodes and its text's bytes, 16 bits each. A byte prints as six at most.
const TRAILER: usize = 4;

type Location = SmallVec<usize, 8>;

/// A JSON value. The default has no nodes, not even a root, and stands for a key that is absent.
#[derive(Clone, Debug)]
pub struct Document(Layout);

#[derive(Clone, Debug)]
enum Layout {
    /// The root's entry and the trailer, which can lie in a record.
    Small(Packed),
    /// A leaf whose only child is the root.
    Large(Box<Rope>),
}

impl Default for Document {
    fn default() -> Self {
        Document::unpack(Packed::default())
    }
}

fn is_small(root: Node<'_>) -> bool {
    root.large.is_none() && root.entry.body.len() <= FLAT_BYTES
}

fn trailer(size: Size) -> [u8; TRAILER] {
    ((size.text << 16 | size.nodes) as u32).to_le_bytes()
}

#[inline]
fn size_in_trailer(packed: &Packed) -> Size {
    let both = packed.bytes().last_chunk().map_or(0, |trailer| u32::from_le_bytes(*trailer)) as usize;
    Size { nodes: both & 0xffff, text: both >> 16 }
}

impl Document {
    /// A scalar or an empty container.
    pub fn of(shape: Shape<'_>) -> Self {
        Document::copy_of(shape.node(&mut [0; 8]))
    }

    /// A value of another document, with which it shares large containers.
    pub fn copy_of(value: Node<'_>) -> Self {
        let root = value.named(None);
        if !is_small(root) {
            let mut document = Document(Layout::Large(Box::new(leaf_of(root))));
            document.shrink();
            return document;
        }
        let mut packed = Packed::default();
        let bytes = packed.unframed_mut();
        bytes.reserve_exact(root.entry.width() + TRAILER);
        root.entry.put(bytes);
        bytes.extend_from_slice(&trailer(root.size()));
        Document::unpack(packed)
    }

    /// Its bytes, if it is small.
    pub(crate) fn packed(&self) -> Option<&Packed> {
        if let Layout::Small(packed) = &self.0 { Some(packed) } else { None }
    }

    /// The document that `packed` gave this of.
    pub(crate) fn unpack(packed: Packed) -> Self {
        Document(Layout::Small(packed))
    }

    /// The whole value; null if there is none.
    #[inline]
    pub fn root(&self) -> Node<'_> {
        match &self.0 {
            Layout::Small(packed) => {
                Node::sized(Entries(packed.bytes()).next().unwrap_or_default(), size_in_trailer(packed))
            }
            Layout::Large(leaf) => Node::of_leaf(leaf),
        }
    }

    /// The value at a location.
    pub fn at(&self, location: &[usize]) -> Option<Node<'_>> {
        location.iter().try_fold(self.root(), |node, position| node.child(*position))
    }

    fn container(&self, location: &[usize], kind: Kind) -> Option<Node<'_>> {
        self.at(location).filter(|node| node.entry.kind == kind)
    }

    /// Replaces a value, which keeps its name and position.
    pub fn replace(&mut self, location: &[usize], value: Node<'_>) {
        match location {
            [] => *self = Document::copy_of(value),
            _ => self.change(location, &Change::Replace(value)),
        }
    }

    /// Replaces a value by a scalar or an empty container.
    pub fn set(&mut self, location: &[usize], shape: Shape<'_>) {
        self.replace(location, shape.node(&mut [0; 8]));
    }

    /// Appends UTF-8 to a string.
    pub fn append_string(&mut self, location: &[usize], more: &[u8]) {
        self.change(location, &Change::Append(more));
    }

    /// Replaces an object's member, or appends it.
    pub fn put(&mut self, object: &[usize], name: &str, value: Node<'_>) {
        let Some(node) = self.container(object, Kind::Object) else { return };
        match node.member(name.as_bytes()) {
            Some((position, _)) => self.change_child(object, position, &Change::Replace(value)),
            None => {
                self.change_child(object, node.len(), &Change::Insert(value.named(Some(name.as_bytes()))))
            }
        }
    }

    /// Inserts an element before a position of an array, or at its end.
    pub fn insert(&mut self, array: &[usize], position: usize, value: Node<'_>) {
        if self.container(array, Kind::Array).is_some_and(|node| position <= node.len()) {
            self.change_child(array, position, &Change::Insert(value.named(None)));
        }
    }

    /// Removes a value. An array's later elements move up, and an object's last member moves into the gap.
    pub fn remove(&mut self, location: &[usize]) {
        let [parent @ .., position] = location else { return *self = Document::default() };
        let object = self.container(parent, Kind::Object);
        match object.and_then(Node::last) {
            Some((last, member)) if *position < last => {
                let leaf = object.and_then(|object| object.large).map(|large| large.children.locate(last).0);
                let moved = leaf.filter(|leaf| leaf.len == 1).map_or_else(|| leaf_of(member), Rope::clone);
                let known = object.and_then(|object| object.large?.index.as_ref()?.known(last));
                self.change_child(parent, last, &Change::Remove(1));
                self.change(location, &Change::Supplant(Node::of_leaf(&moved), &moved, known));
            }
            Some((last, _)) if *position > last => {}
            _ => self.change(location, &Change::Remove(1)),
        }
    }

    /// Removes an array's elements outside a range.
    pub fn trim(&mut self, array: &[usize], keep: Range<usize>) {
        let Some(node) = self.container(array, Kind::Array) else { return };
        let len = node.len();
        let end = keep.end.min(len);
        let keep = keep.start.min(end)..end;
        if node.large.is_some() && keep.len() < len - keep.len() {
            let kept = Packer::of(node.children_from(keep.start).take(keep.len())).finish(Kind::Array);
            return self.replace(array, Node::of_container(&kept));
        }
        self.remove_range(array, keep.end..len);
        self.remove_range(array, 0..keep.start);
    }

    /// Removes an array's elements in a range, a leaf at a time; how many there were.
    pub fn remove_range(&mut self, array: &[usize], mut positions: Range<usize>) -> usize {
        positions.end = positions.end.min(self.container(array, Kind::Array).map_or(0, Node::len));
        let removed = positions.len();
        while !positions.is_empty() {
            let last = positions.end - 1;
            let large = self.at(array).and_then(|node| node.large);
            let in_leaf = 1 + large.map_or(last, |large| large.children.locate(last).1);
            let count = in_leaf.min(positions.len());
            positions.end -= count;
            self.change_child(array, positions.end, &Change::Remove(count));
        }
        removed
    }

    fn change_child(&mut self, parent: &[usize], position: usize, change: &Change) {
        let mut location = Location::from(parent);
        location.push(position);
        self.change(&location, change);
    }

    fn change(&mut self, location: &[usize], change: &Change) {
        if let Layout::Small(packed) = &mut self.0 {
            let (mut size, bytes) = (size_in_trailer(packed), packed.unframed_mut());
            // A string at the root has no container whose limit it would meet.
            let outgrows = matches!(change, Change::Append(more) if bytes.len() + more.len() > FLAT_BYTES);
            if bytes.is_empty() || !outgrows && change_flat(bytes, &mut size, 0, location, change) {
                if let Some(old) = bytes.last_chunk_mut() {
                    *old = trailer(size);
                }
                return;
            }
            self.0 = Layout::Large(Box::new(leaf_of(self.root())));
        }
        if let Layout::Large(leaf) = &mut self.0 {
            change_rope(leaf, 0, location, change);
        }
        self.shrink();
    }

    /// Lets a large document become a small one if it can.
    fn shrink(&mut self) {
        if is_small(self.root()) {
            *self = Document::copy_of(self.root());
        }
    }
}

impl Collection for Document {
    fn type_name(&self) -> &'static str {
        "ReJSON-RL"
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn len(&self) -> usize {
        match &self.0 {
            Layout::Small(packed) => size_in_trailer(packed).nodes,
            Layout::Large(leaf) => leaf.size.nodes,
        }
    }

    fn memory(&self) -> usize {
        match &self.0 {
            Layout::Small(packed) => packed.memory(),
            Layout::Large(leaf) => size_of::<Rope>() + leaf.memory,
        }
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        match &mut self.0 {
            Layout::Small(packed) => {
                relocate_vec(packed.unframed_mut(), is_loose);
                None
            }
            Layout::Large(leaf) => relocate(leaf, from, is_loose),
        }
    }

    fn write(&self, range: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        parts::write(self.root(), range.start..range.end.min(self.len()), put);
    }

    fn restore(&mut self, name: &[u8], other: &[u8]) -> Result<(), Malformed> {
        let (depth, shape) = parts::decode(other)?;
        if depth == 0 {
            let is_first = self.is_empty() && name.is_empty();
            return is_first.then(|| *self = Document::of(shape)).ok_or(Malformed);
        }
        let (mut parent, mut location) = (self.root(), Location::new());
        for _ in 1..depth {
            let (position, last) = parent.last().ok_or(Malformed)?;
            location.push(position);
            parent = last;
        }
        let name = match parent.entry.kind {
            Kind::Array if name.is_empty() => None,
            Kind::Object if Shape::String(name).is_valid() && parent.member(name).is_none() => Some(name),
            _ => return Err(Malformed),
        };
        location.push(parent.len());
        self.change(&location, &Change::Insert(shape.node(&mut [0; 8]).named(name)));
        Ok(())
    }
}
