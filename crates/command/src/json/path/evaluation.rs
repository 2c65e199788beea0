//! Applies selectors to a document, depth first, so that only the final matches take memory.
//!
//! Matches come in the order of RFC 9535. An operand of a filter may have several values, or none: a comparison holds if it does
//! for some pair of them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use slotcast_keyspace::types::document::limits::MAX_DEPTH;
use slotcast_keyspace::types::document::node::{Node, Shape};

use crate::json::path::budget::{BYTES_PER_STEP, Budget};
use crate::json::path::comparison::{Term, compare};
use crate::json::path::error::PathError;
use crate::json::path::matches::Location;
use crate::json::path::pattern::{Compiler, Pattern};
use crate::json::path::syntax::{Condition, Operand, Selector};

/// Levels that a path and the paths in its filters may have entered together. Each `$` in a filter starts at the root again, so
/// the document's depth alone does not bound the stack.
const MAX_LEVELS: usize = 2 * MAX_DEPTH;

/// Whether what was sought has been found, which ends the search for it.
type Found = Result<bool, PathError>;

type Visitor<'v, 'd> = &'v mut dyn FnMut(&mut Evaluation<'d>, Node<'d>) -> Found;

/// The child that a name or an index selects, and its position.
#[inline]
pub(super) fn plain_child<'d>(node: Node<'d>, selector: &Selector<'_>) -> Option<(usize, Node<'d>)> {
    match selector {
        Selector::Name(name) => node.member(name.as_bytes()),
        Selector::Index(index) if matches!(node.shape(), Shape::Array) => {
            let position =
                usize::try_from(if *index < 0 { index + node.len() as i64 } else { *index }).ok()?;
            Some((position, node.child(position)?))
        }
        Selector::FromEnd(distance) if matches!(node.shape(), Shape::Array) => {
            let position = node.len().saturating_sub(*distance);
            Some((position, node.child(position)?))
        }
        _ => None,
    }
}

/// Reports each match with its location. Returns the steps taken, with those for compiling stored expressions.
pub(super) fn evaluate<'d>(
    selectors: &[Selector<'_>],
    root: Node<'d>,
    report: &mut dyn FnMut(Node<'d>, &[usize]),
) -> Result<usize, PathError> {
    let mut evaluation = Evaluation {
        root,
        location: Location::new(),
        budget: Budget::of(root),
        compiler: Compiler::default(),
        stored_patterns: BTreeMap::new(),
    };
    let allowed = evaluation.budget.steps();
    evaluation.follow(root, selectors, &mut |evaluation, node| {
        evaluation.budget.charge_match(evaluation.location.len())?;
        // A command that measures the match may have to read its name.
        evaluation.budget.charge_bytes(node.name().len())?;
        report(node, &evaluation.location);
        Ok(false)
    })?;
    Ok(allowed - evaluation.budget.steps() + evaluation.compiler.charged() / BYTES_PER_STEP)
}

struct Evaluation<'d> {
    root: Node<'d>,
    /// The positions entered so far. Those of a filter's paths lie on top while it is tested.
    location: Location,
    budget: Budget,
    compiler: Compiler,
    /// The document's strings that `=~` has used as expressions; `None` if invalid. The compiler's allowance bounds it.
    stored_patterns: BTreeMap<&'d [u8], Option<Pattern>>,
}

impl<'d> Evaluation<'d> {
    fn follow(&mut self, node: Node<'d>, selectors: &[Selector<'_>], visit: Visitor<'_, 'd>) -> Found {
        match selectors.split_first() {
            Some((selector, rest)) => self.select(node, selector, rest, visit),
            None => visit(self, node),
        }
    }

    /// Follows `rest` from each node that `selector` selects.
    fn select(
        &mut self,
        node: Node<'d>,
        selector: &Selector<'_>,
        rest: &[Selector<'_>],
        visit: Visitor<'_, 'd>,
    ) -> Found {
        if !node.is_container() {
            return Ok(false);
        }
        self.budget.charge_step()?;
        let children = || node.children().enumerate();
        let mut follow = |this: &mut Self, child| this.follow(child, rest, visit);
        match selector {
            Selector::Name(name) => {
                self.budget.charge_bytes(name.len())?;
                self.enter(plain_child(node, selector), follow)
            }
            Selector::Index(_) | Selector::FromEnd(_) => self.enter(plain_child(node, selector), follow),
            Selector::Wildcard => self.enter(children(), follow),
            Selector::Slice(_) if node.shape() != Shape::Array => Ok(false),
            Selector::Slice(slice) => {
                let mut positions = slice.positions(node.len()).peekable();
                match positions.peek() {
                    Some(&first) if slice.step == 1 => {
                        self.enter(positions.zip(node.children_from(first)), follow)
                    }
                    _ => self.enter(positions.map_while(|at| Some((at, node.child(at)?))), follow),
                }
            }
            Selector::Filter(condition) => self
                .enter(children(), |this, child| Ok(this.holds(condition, child)? && follow(this, child)?)),
            Selector::Union(parts) => any(parts, |part| self.select(node, part, rest, visit)),
            Selector::Descendants(inner) => Ok(self.select(node, inner, rest, visit)?
                || self.enter(children(), |this, child| this.select(child, selector, rest, visit))?),
        }
    }

    fn enter(
        &mut self,
        children: impl IntoIterator<Item = (usize, Node<'d>)>,
        mut visit: impl FnMut(&mut Self, Node<'d>) -> Found,
    ) -> Found {
        if self.location.len() > MAX_LEVELS {
            return Err(PathError::TooCostly);
        }
        any(children, |(position, child)| {
            self.budget.charge_step()?;
            self.location.push(position);
            let found = visit(self, child);
            self.location.pop();
            found
        })
    }

    fn holds(&mut self, condition: &Condition<'_>, current: Node<'d>) -> Found {
        self.budget.charge_step()?;
        match condition {
            Condition::Always => Ok(true),
            Condition::Any(parts) => any(parts, |part| self.holds(part, current)),
            Condition::All(parts) => Ok(!any(parts, |part| Ok(!self.holds(part, current)?))?),
            Condition::Not(inner) => Ok(!self.holds(inner, current)?),
            Condition::Exists(operand) => self.any_node(operand, current, &mut |_, _| Ok(true)),
            Condition::Compare(left, operator, right) => self.any_term(left, current, |this, left| {
                this.any_term(right, current, |this, right| compare(left, *operator, right, &mut this.budget))
            }),
            Condition::Search(subject, pattern) => self.any_term(subject, current, |this, subject| {
                let Shape::String(text) = subject.shape() else { return Ok(false) };
                pattern.is_in(text, &mut this.budget)
            }),
            Condition::SearchStored(subject, pattern) => self.any_term(subject, current, |this, subject| {
                let Shape::String(text) = subject.shape() else { return Ok(false) };
                this.any_node(pattern, current, &mut |this, pattern| this.search_stored(text, pattern))
            }),
        }
    }

    fn any_node(&mut self, operand: &Operand<'_>, current: Node<'d>, test: Visitor<'_, 'd>) -> Found {
        match operand {
            Operand::Relative(selectors) => self.follow(current, selectors, test),
            Operand::Absolute(selectors) => self.follow(self.root, selectors, test),
            Operand::String(_) | Operand::Scalar(_) => Ok(false),
        }
    }

    fn any_term(
        &mut self,
        operand: &Operand<'_>,
        current: Node<'d>,
        mut test: impl FnMut(&mut Self, Term<'_>) -> Found,
    ) -> Found {
        match operand {
            Operand::String(string) => test(self, Term::Literal(Shape::String(string.as_bytes()))),
            Operand::Scalar(shape) => test(self, Term::Literal(*shape)),
            _ => self.any_node(operand, current, &mut |this, node| test(this, Term::Node(node))),
        }
    }

    /// A stored value that is no valid expression matches nothing: it is not the request's fault.
    fn search_stored(&mut self, text: &[u8], pattern: Node<'d>) -> Found {
        let Shape::String(source) = pattern.shape() else { return Ok(false) };
        self.budget.charge_bytes(source.len())?;
        let pattern = match self.stored_patterns.entry(source) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(self.compiler.compile(&String::from_utf8_lossy(source))?),
        };
        pattern.as_ref().map_or(Ok(false), |pattern| pattern.is_in(text, &mut self.budget))
    }
}

/// [`Iterator::any`] with a test that can fail.
fn any<T>(items: impl IntoIterator<Item = T>, mut test: impl FnMut(T) -> Found) -> Found {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}
