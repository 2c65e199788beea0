//! The children of a large container: a B-tree by position, whose pages clones share until one of them changes a page.
//!
//! Each pointer carries the sums of what lies below it. So a child is found by its position, a part by its number, and a change
//! corrects only the sums on its way.

use std::sync::Arc;

use crate::containers::text::Text;
use crate::types::document::entry::{Entries, FLAT_BYTES, Kind, Size};
use crate::types::document::names::Names;

/// Pages below a fork.
const FANOUT: usize = 16;
/// Entries of a run: a search walks them.
const RUN_ENTRIES: usize = 24;
/// A run of so few bytes may have more entries, or its page would cost as much as they do.
const SHORT_RUN: usize = 256;
/// Members from which on an object has an index.
pub const INDEXED: usize = 16;
/// Bytes of a page with its reference counts.
const PAGE: usize = size_of::<Page>() + 2 * size_of::<usize>();

/// Whether so many entries of so many bytes may share a run. A single entry may have any length.
pub fn fits_run(len: usize, bytes: usize) -> bool {
    len <= 1 || bytes <= SHORT_RUN || len <= RUN_ENTRIES && bytes <= FLAT_BYTES
}

/// Consecutive children of one container.
#[derive(Clone, Debug)]
pub struct Rope {
    pub len: usize,
    /// With their labels.
    pub size: Size,
    pub memory: usize,
    pub page: Arc<Page>,
}

/// A node of the B-tree. All but forks are its leaves.
#[derive(Clone, Debug)]
pub enum Page {
    /// Flat entries.
    Run(Vec<u8>),
    /// One child, which is large itself.
    Nested(Box<Container>),
    /// None of them is empty.
    Fork(Vec<Rope>),
}

/// An array or object that is too large to be flat.
#[derive(Clone, Debug)]
pub struct Container {
    pub name: Option<Text>,
    pub kind: Kind,
    pub children: Rope,
    /// Positions by name.
    pub index: Option<Box<Names>>,
}

impl Page {
    /// Bytes on the heap, but for the pages below a fork.
    pub fn memory(&self) -> usize {
        PAGE + match self {
            Page::Run(bytes) => bytes.capacity(),
            Page::Nested(container) => container.memory(),
            Page::Fork(ropes) => ropes.capacity() * size_of::<Rope>(),
        }
    }
}

impl Default for Rope {
    fn default() -> Self {
        Rope::leaf(Page::Run(Vec::new()), 0, Size::default())
    }
}

/// Which of a fork's pages has a position, and the position in it. The end lies in the last.
#[inline]
fn choose(ropes: &[Rope], mut position: usize) -> (usize, usize) {
    let mut nth = 0;
    while nth + 1 < ropes.len() && position >= ropes[nth].len {
        position -= ropes[nth].len;
        nth += 1;
    }
    (nth, position)
}

impl Rope {
    pub fn leaf(page: Page, len: usize, size: Size) -> Rope {
        Rope { len, size, memory: page.memory(), page: Arc::new(page) }
    }

    fn fork(mut ropes: Vec<Rope>) -> Rope {
        ropes.shrink_to_fit();
        let len = ropes.iter().map(|rope| rope.len).sum();
        let size = ropes.iter().map(|rope| rope.size).sum();
        let below: usize = ropes.iter().map(|rope| rope.memory).sum();
        let page = Page::Fork(ropes);
        Rope { len, size, memory: below + page.memory(), page: Arc::new(page) }
    }

    /// One rope of several that have the same height.
    pub fn join(mut ropes: Vec<Rope>) -> Rope {
        ropes.retain(|rope| rope.len > 0);
        while ropes.len() > 1 {
            ropes = ropes.chunks(FANOUT).map(|ropes| Rope::fork(ropes.to_vec())).collect();
        }
        ropes.pop().unwrap_or_default()
    }

    /// The leaf of a position, and the position in it.
    #[inline]
    pub fn locate(&self, mut position: usize) -> (&Rope, usize) {
        let mut rope = self;
        while let Page::Fork(ropes) = &*rope.page {
            let (nth, within) = choose(ropes, position);
            (rope, position) = (&ropes[nth], within);
        }
        (rope, position)
    }

    /// The position at which the leaf with the `rank`-th node begins, and the node's rank from there.
    pub fn locate_node(&self, mut rank: usize) -> (usize, usize) {
        let (mut rope, mut position) = (self, 0);
        while let Page::Fork(ropes) = &*rope.page {
            let mut nth = 0;
            while nth + 1 < ropes.len() && rank >= ropes[nth].size.nodes {
                (position, rank) = (position + ropes[nth].len, rank - ropes[nth].size.nodes);
                nth += 1;
            }
            rope = &ropes[nth];
        }
        (position, rank)
    }

    /// The name of the member at a position.
    pub fn name(&self, position: usize) -> &[u8] {
        let (leaf, within) = self.locate(position);
        let name = match &*leaf.page {
            Page::Nested(container) => container.name(),
            _ => leaf.entries().nth(within).and_then(|entry| entry.name),
        };
        name.unwrap_or_default()
    }

    /// The entries of a run; none of any other page.
    #[inline]
    pub fn entries(&self) -> Entries<'_> {
        if let Page::Run(bytes) = &*self.page { Entries(bytes) } else { Entries(&[]) }
    }

    /// Takes a leaf's children from a position on out.
    pub fn split_off(&mut self, position: usize) -> Rope {
        if position == 0 {
            return std::mem::take(self);
        }
        if position >= self.len {
            return Rope::default();
        }
        let (all, rest) = (self.entries().0, self.entries().starting_at(position));
        let kept = all[..all.len() - rest.0.len()].to_vec();
        let rest = Rope::leaf(Page::Run(rest.0.to_vec()), self.len - position, rest.size());
        *self = Rope::leaf(Page::Run(kept), position, self.size - rest.size);
        rest
    }

    /// Halves a run until it fits; returns the leaves that follow it then.
    pub fn split_to_fit(&mut self) -> Vec<Rope> {
        if fits_run(self.len, self.entries().0.len()) {
            return Vec::new();
        }
        let mut second = self.split_off(self.len / 2);
        let (mut following, last) = (self.split_to_fit(), second.split_to_fit());
        following.push(second);
        following.extend(last);
        following
    }

    /// Changes the leaf of a position. `edit` keeps that leaf's sums and returns new leaves to follow it. Any may be empty.
    pub fn update(&mut self, position: usize, edit: impl FnOnce(&mut Rope, usize) -> Vec<Rope>) {
        let mut following = self.update_below(position, edit);
        if !following.is_empty() || self.len == 0 {
            following.insert(0, self.clone());
            *self = Rope::join(following);
        }
        while let Page::Fork(ropes) = &*self.page
            && let [only] = &ropes[..]
        {
            *self = only.clone();
        }
    }

    fn update_below(
        &mut self,
        position: usize,
        edit: impl FnOnce(&mut Rope, usize) -> Vec<Rope>,
    ) -> Vec<Rope> {
        if !matches!(*self.page, Page::Fork(_)) {
            return edit(self, position);
        }
        // A fork has no spare capacity, so its copy takes the same memory.
        let Page::Fork(ropes) = Arc::make_mut(&mut self.page) else { return Vec::new() };
        let (nth, within) = choose(ropes, position);
        let below = &mut ropes[nth];
        let (len, size, memory) = (below.len, below.size, below.memory);
        let following = below.update_below(within, edit);
        if following.is_empty() && below.len > 0 && below.memory >= memory {
            self.len = self.len + below.len - len;
            self.size = self.size + below.size - size;
            self.memory += below.memory - memory;
            return following;
        }
        let mut ropes = std::mem::take(ropes);
        ropes.splice(nth + 1..nth + 1, following);
        ropes.retain(|rope| rope.len > 0);
        ropes.dedup_by(|next, rope| rope.absorb(next));
        let second = (ropes.len() > FANOUT).then(|| Rope::fork(ropes.split_off(ropes.len() / 2)));
        *self = Rope::fork(ropes);
        second.into_iter().collect()
    }

    /// Takes the next page's content in, if that leaves a quarter of a page free.
    fn absorb(&mut self, next: &Rope) -> bool {
        let (len, padded) = (self.len + next.len, |used: usize| used + used / 3);
        *self = match (&*self.page, &*next.page) {
            (Page::Run(one), Page::Run(other)) if fits_run(padded(len), padded(one.len() + other.len())) => {
                Rope::leaf(Page::Run([&one[..], other].concat()), len, self.size + next.size)
            }
            (Page::Fork(one), Page::Fork(other)) if padded(one.len() + other.len()) <= FANOUT => {
                Rope::fork([&one[..], other].concat())
            }
            _ => return false,
        };
        true
    }
}

impl Container {
    #[inline]
    pub fn name(&self) -> Option<&[u8]> {
        self.name.as_ref().map(Text::bytes)
    }

    /// Without its label.
    pub fn size(&self) -> Size {
        self.children.size.enclosed()
    }

    pub fn memory(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| index.memory());
        size_of::<Container>() + self.name.as_ref().map_or(0, Text::memory) + self.children.memory + index
    }
}
