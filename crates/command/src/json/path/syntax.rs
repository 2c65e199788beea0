//! The syntax tree of a path. Names without escapes borrow from the path's text.

use std::borrow::Cow;

use slotcast_keyspace::types::document::node::Shape;
use smallvec::SmallVec;

use crate::json::path::matches::INLINE_LEVELS;
use crate::json::path::pattern::Pattern;

/// Each selector applies to the nodes that the one before it has selected.
pub(super) type Selectors<'a> = SmallVec<Selector<'a>, INLINE_LEVELS>;

#[derive(Debug)]
pub(super) enum Selector<'a> {
    Name(Cow<'a, str>),
    /// From the end if negative, which it is only in the semantics of format 6.
    Index(i64),
    /// So many elements before the end, or the first element of a shorter array.
    FromEnd(usize),
    Wildcard,
    Slice(Box<Slice>),
    Filter(Box<Condition<'a>>),
    Union(Box<[Selector<'a>]>),
    /// Applies a selector to a node and to all nodes below it.
    Descendants(Box<Selector<'a>>),
}

impl Selector<'_> {
    /// Whether it selects one child at most.
    pub(super) fn is_plain(&self) -> bool {
        matches!(self, Self::Name(_) | Self::Index(_) | Self::FromEnd(_))
    }
}

#[derive(Debug)]
pub(super) struct Slice {
    pub start: Option<i64>,
    pub end: Option<i64>,
    pub step: i64,
}

impl Slice {
    /// The positions that it selects in an array of this length.
    pub(super) fn positions(&self, len: usize) -> impl Iterator<Item = usize> {
        let (len, step) = (len as i64, self.step);
        let (first, beyond) = if step < 0 { (len - 1, -1) } else { (0, len) };
        let bound = |index: i64| {
            (if index < 0 { index + len } else { index }).clamp(first.min(beyond), first.max(beyond))
        };
        let (start, end) = (self.start.map_or(first, bound), self.end.map_or(beyond, bound));
        std::iter::successors(Some(start), move |position| position.checked_add(step))
            .take_while(move |position| (end.cmp(position) as i64) * step.signum() > 0)
            .map(|position| position as usize)
    }
}

#[derive(Debug)]
pub(super) enum Condition<'a> {
    /// A literal alone.
    Always,
    Any(Vec<Condition<'a>>),
    All(Vec<Condition<'a>>),
    Not(Box<Condition<'a>>),
    Exists(Operand<'a>),
    Compare(Operand<'a>, Operator, Operand<'a>),
    /// `=~` with a string literal.
    Search(Operand<'a>, Pattern),
    /// `=~` with a regular expression that the document holds.
    SearchStored(Operand<'a>, Operand<'a>),
}

/// `!=` is the negation of `==`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug)]
pub(super) enum Operand<'a> {
    /// A path from `@`.
    Relative(Vec<Selector<'a>>),
    /// A path from `$`.
    Absolute(Vec<Selector<'a>>),
    String(Cow<'a, str>),
    Scalar(Shape<'static>),
}
