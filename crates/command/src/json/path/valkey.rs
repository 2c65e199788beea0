//! Whether a path means in valkey-json what it means here, on one document.
//!
//! There, a filter tests an object or a scalar itself instead of its children, and `[*][?…]` is one filter. A comparison of an absent
//! member or of two types is false, also with `!=`. A slice has other default ends when it goes backwards. As in slotcast's format 6,
//! an index before an array's start matches nothing, and a value that is matched twice is changed once.

use std::mem::discriminant;

use slotcast_base::version;
use slotcast_keyspace::types::document::node::{Node, Shape};

use crate::json::number::as_double;
use crate::json::path::error::PathError;
use crate::json::path::evaluation::{evaluate, plain_child};
use crate::json::path::matches::{Location, Matches, most_occurrences};
use crate::json::path::query::Path;
use crate::json::path::syntax::{Condition, Operand, Selector};

/// Each filter costs one evaluation of the path before it. A path with more counts as different.
const MAX_FILTERS: usize = 8;

/// Where a path's matches are; nowhere if it has failed.
pub(crate) fn locations(matches: Result<Matches<'_>, PathError>) -> Vec<Location> {
    matches.into_iter().flatten().map(|found| found.location).collect()
}

/// Whether a path has the same matches.
pub(crate) fn selects_alike(path: &Path<'_>, root: Node<'_>) -> bool {
    let Ok(matches) = path.find(root) else { return false };
    if most_occurrences(&matches) > 1 {
        return false;
    }
    if let Ok(earlier) = Path::parse_for_write(path.text().as_bytes(), version::REDIS_JSON - 1)
        && locations(earlier.find(root)) != locations(Ok(matches))
    {
        return false;
    }
    let mut filters = 0;
    path.selectors.iter().enumerate().all(|(at, selector)| {
        let Selector::Filter(condition) = selector else { return always_selects_alike(selector) };
        let before = &path.selectors[..at];
        filters += 1;
        if filters > MAX_FILTERS || matches!(before.last(), Some(Selector::Wildcard)) {
            return false;
        }
        let mut is_alike = true;
        let evaluated = evaluate(before, root, &mut |node, _| {
            is_alike &= node.shape() == Shape::Array
                && node.children().all(|element| tests_alike(condition, element, root));
        });
        evaluated.is_ok() && is_alike
    })
}

/// Whether JSON.SET adds the same members. valkey-json adds the last name to each object that lacks it, unless the path has `..`.
/// It reads a new name as a part of a JSON pointer, in which `/` and `~` are special.
pub(crate) fn adds_alike(path: &Path<'_>, root: Node<'_>) -> bool {
    let is_ordinary = path.is_plain() && path.last_name().is_none_or(|name| !name.contains(['/', '~']));
    is_ordinary
        || path.selectors.iter().any(|selector| matches!(selector, Selector::Descendants(_)))
        || path.vacancies(root).is_ok_and(|objects| objects.is_empty())
}

/// Whether a selector means the same on any document.
fn always_selects_alike(selector: &Selector<'_>) -> bool {
    match selector {
        Selector::Name(_) | Selector::Index(_) | Selector::FromEnd(_) | Selector::Wildcard => true,
        Selector::Slice(slice) => slice.step > 0,
        Selector::Union(parts) => parts.iter().all(Selector::is_plain),
        Selector::Descendants(inner) => always_selects_alike(inner),
        Selector::Filter(_) => false,
    }
}

fn tests_alike(condition: &Condition<'_>, element: Node<'_>, root: Node<'_>) -> bool {
    match condition {
        Condition::Any(parts) | Condition::All(parts) => {
            parts.iter().all(|part| tests_alike(part, element, root))
        }
        Condition::Exists(operand) => is_single(operand),
        Condition::Compare(left, _, right) => is_single(left) && is_single(right),
        Condition::Not(inner) => {
            let Condition::Compare(left, _, right) = &**inner else { return false };
            value(left, element, root).zip(value(right, element, root)).is_some_and(|(left, right)| {
                discriminant(&left) == discriminant(&right) || as_double(left).and(as_double(right)).is_some()
            })
        }
        Condition::Always | Condition::Search(..) | Condition::SearchStored(..) => false,
    }
}

/// Whether an operand has at most one value.
fn is_single(operand: &Operand<'_>) -> bool {
    match operand {
        Operand::Relative(selectors) | Operand::Absolute(selectors) => {
            selectors.iter().all(Selector::is_plain)
        }
        Operand::String(_) | Operand::Scalar(_) => true,
    }
}

fn value<'a>(operand: &'a Operand<'_>, element: Node<'a>, root: Node<'a>) -> Option<Shape<'a>> {
    let (start, selectors) = match operand {
        _ if !is_single(operand) => return None,
        Operand::Relative(selectors) => (element, selectors),
        Operand::Absolute(selectors) => (root, selectors),
        Operand::String(text) => return Some(Shape::String(text.as_bytes())),
        Operand::Scalar(shape) => return Some(*shape),
    };
    selectors.iter().try_fold(start, |node, selector| Some(plain_child(node, selector)?.1)).map(Node::shape)
}
