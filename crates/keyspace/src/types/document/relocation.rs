//! Moves a large document's pages to new allocations, a few at a time.
//!
//! The cursor is the rank of a node in the order of the text. An edit between two steps can shift it, so that a page is looked at
//! twice, or left to the next pass.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::containers::text::Text;
use crate::memory::loose::{IsLoose, relocate_box, relocate_vec};
use crate::types::document::rope::{Container, Page, Rope};

/// Pages of one step, beside those on the way down to its first.
const PAGES_AT_ONCE: usize = 16;

/// One step, from a rank on. Returns where the next begins.
pub fn relocate(root: &mut Box<Rope>, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
    if from == 0 {
        relocate_box(root, |rope| rope.clone(), is_loose);
    }
    Step { from, pages_left: PAGES_AT_ONCE, is_loose }.visit(root, 0).break_value()
}

struct Step<'a, 'b> {
    from: usize,
    pages_left: usize,
    is_loose: &'a mut IsLoose<'b>,
}

impl Step<'_, '_> {
    /// `rank` is that of the rope's first node.
    fn visit(&mut self, rope: &mut Rope, rank: usize) -> ControlFlow<usize> {
        if rank + rope.size.nodes <= self.from {
            return ControlFlow::Continue(());
        }
        if rank > self.from && self.pages_left == 0 {
            return ControlFlow::Break(rank);
        }
        if rank >= self.from {
            self.pages_left = self.pages_left.saturating_sub(1);
            self.move_page(&mut rope.page);
        }
        match Arc::get_mut(&mut rope.page) {
            Some(Page::Nested(container)) => self.visit(&mut container.children, rank + 1)?,
            Some(Page::Fork(ropes)) => {
                let mut rank = rank;
                for rope in ropes {
                    self.visit(rope, rank)?;
                    rank += rope.size.nodes;
                }
            }
            Some(Page::Run(_)) | None => {}
        }
        ControlFlow::Continue(())
    }

    /// A page that a clone shares stays: a copy would only add to the memory.
    fn move_page(&mut self, shared: &mut Arc<Page>) {
        let Some(page) = Arc::get_mut(shared) else { return };
        match page {
            Page::Run(bytes) => relocate_vec(bytes, self.is_loose),
            Page::Fork(ropes) => relocate_vec(ropes, self.is_loose),
            Page::Nested(container) => self.move_container(container),
        }
        if (self.is_loose)(std::ptr::from_ref(page).cast()) {
            *shared = Arc::new(std::mem::replace(page, Page::Run(Vec::new())));
        }
    }

    fn move_container(&mut self, container: &mut Box<Container>) {
        if let Some(name @ Text::Long(_)) = &mut container.name
            && (self.is_loose)(name.bytes().as_ptr())
        {
            *name = name.clone();
        }
        if let Some(names) = &mut container.index {
            relocate_box(names, std::mem::take, self.is_loose);
            // One step covers the index of some thousand members. A larger one is a small part of its object, and stays.
            names.positions.relocate(0, self.is_loose);
        }
        let take = |old: &mut Container| Container {
            name: old.name.take(),
            kind: old.kind,
            children: old.children.clone(),
            index: old.index.take(),
        };
        relocate_box(container, take, self.is_loose);
    }
}
